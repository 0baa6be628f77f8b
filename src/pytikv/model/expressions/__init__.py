"""The conditions of indexes and checks as data: their stored form and their meaning. No I/O."""
