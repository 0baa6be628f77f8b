"""The catalog: which indexes a table has in the store, and how programs agree on their states."""
