"""Snapshot reads and scans, and the scan that merges them with a transaction's own writes."""
