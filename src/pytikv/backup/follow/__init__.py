"""The follower, and its two targets: a log and a copy."""
