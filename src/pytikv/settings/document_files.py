"""Reads a configuration file, and stops at the size limit of `documents`."""

import os
from pathlib import Path

from pytikv.settings.documents import MAX_BYTES, Extent


def read_bytes(path: str | os.PathLike[str]) -> bytes:
    """Return the content of a file, which may be a pipe. Raises LimitExceeded, OSError."""
    with Path(path).open("rb") as file:
        data = file.read(MAX_BYTES + 1)
    Extent().add(size=len(data))
    return data


def read_text(path: str | os.PathLike[str]) -> str:
    """Like `read_bytes`, for UTF-8 text. Also raises UnicodeDecodeError."""
    return read_bytes(path).decode("utf-8-sig").replace("\r\n", "\n")
