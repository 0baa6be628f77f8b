"""Load many rows into a table."""
