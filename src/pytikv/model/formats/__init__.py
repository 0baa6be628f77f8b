"""Records in other formats: `conversion` converts values, `sources` reads them, and `arrow` writes Arrow batches."""
