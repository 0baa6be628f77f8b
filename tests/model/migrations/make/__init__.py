"""Schemas as values, migration files, and `make`."""
