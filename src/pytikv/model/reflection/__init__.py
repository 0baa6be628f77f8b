"""Read a table without its class, by what the store says about it."""
