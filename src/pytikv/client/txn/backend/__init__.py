"""The layer below transactions: the interface to a cluster or embedded store, requests by key, and background work."""
