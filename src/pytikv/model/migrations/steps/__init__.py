"""The steps that migrations list. Each says how it changes a schema, and `runner` does the work. No I/O."""
