"""What the reads and writes of a strict client do for the other classes of their table."""
