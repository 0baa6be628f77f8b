"""The blocking client, transaction and snapshot. `make generate` writes most of their methods."""
