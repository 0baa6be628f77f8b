"""The blocking twins of the client, the transaction and the snapshot. `make generate` writes most of their methods."""
