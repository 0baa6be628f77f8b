"""References between tables: their declaration, and the part of a write that keeps them valid."""
