"""What the reads and writes of a client do for the other classes of their table."""
