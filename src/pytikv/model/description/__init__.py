"""The description of a table: all that is needed to read its rows, as data."""
