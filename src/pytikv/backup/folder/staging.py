"""Writes files under a temporary name first, for file systems on which a write can be cut off halfway."""

from __future__ import annotations

import contextlib
import posixpath
import secrets
from typing import Any


class Staging:
    """The writes of one connection. The next one has other temporary names, so it spares what a failed write left."""

    def __init__(self) -> None:
        self._number = secrets.randbits(32)
        self._can_rename = True

    def write(self, fs: Any, path: str, data: bytes) -> None:
        """Write a file with a file system of fsspec."""
        folder, name = posixpath.split(path)
        # Only documents are replaced. The names of the other files have hashes, which show an incomplete write.
        if not self._can_rename and not name.endswith(".json"):
            fs.pipe_file(path, data)
            return
        temporary = posixpath.join(folder, f".{name}.{self._number}.part")
        fs.pipe_file(temporary, data)
        if self._can_rename and self._rename(fs, temporary, path):
            return
        # If this is cut off, the reader of a head takes the temporary file.
        fs.pipe_file(path, data)
        # A backup need not have the right to delete.
        with contextlib.suppress(Exception):
            fs.rm_file(temporary)

    def _rename(self, fs: Any, temporary: str, path: str) -> bool:
        try:
            fs.mv(temporary, path)
        except Exception:
            # Each library refuses with an error of its own. It was no refusal if the connection or the file is gone.
            fs.info(temporary)
            self._can_rename = False
        return self._can_rename
