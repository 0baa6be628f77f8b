"""The stored formats, as bytes and values. No I/O."""
