"""What lies below transactions: the interface to a store or a cluster, requests by key, and background work."""

from pytikv._support.moved import keep_former_names

keep_former_names(__name__)
