"""What lies below transactions: the interface to a store or a cluster, requests by key, and background work."""
