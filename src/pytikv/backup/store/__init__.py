"""All that reads or writes a store."""
