"""Describe a declaration with its code, and compare descriptions. No I/O."""
