"""The blocking twins of the client, the transaction and the snapshot. `make generate` writes most of their methods."""

from pytikv._support.moved import keep_former_names

keep_former_names(__name__)
