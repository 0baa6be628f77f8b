"""The schema of a table as a value. No I/O."""
