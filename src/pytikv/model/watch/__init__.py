"""`Table.watch`: the changes of a table as records."""
