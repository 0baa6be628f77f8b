"""Compare a declaration with what the store remembers, before a program reads or writes."""
