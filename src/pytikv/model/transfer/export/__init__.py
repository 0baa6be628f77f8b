"""Export the rows of a table to files."""
