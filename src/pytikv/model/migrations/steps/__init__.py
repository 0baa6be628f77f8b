"""The steps that migration files list. Each says how it changes a schema, and the runner does the rest. No I/O."""
