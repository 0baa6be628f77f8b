"""Rows as Arrow batches. `rows` has the public classes; the other modules import pyarrow, so they are imported late."""
