"""What the calls of an open transaction do: its reads, scans, writes and locks, on top of the other folders."""
