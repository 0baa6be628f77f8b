"""The implementation of an open transaction's reads, scans, writes and locks, after their arguments are checked."""
