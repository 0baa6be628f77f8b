"""The result type of the file writers of an export. It is separate so that text and Parquet writers can share it."""

from typing import NamedTuple


class Written(NamedTuple):
    """Where a writer has stopped, and how many of its cells looked like spreadsheet formulas."""

    last_key: bytes | None
    """The stored key up to which all rows are written, or None if no row is left."""
    formulas: int = 0
