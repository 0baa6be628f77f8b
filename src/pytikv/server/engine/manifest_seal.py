"""A file beside RocksDB's MANIFEST, its list of data files, that stores how much of that list is known to be on disk.

RocksDB takes a damaged end of the list for a write that a power failure has torn. It then opens without the data files
that were listed there, and deletes them. So the list is compared with its seal before RocksDB sees it.

A MANIFEST only grows, and each opening begins one with a new name. So an old seal, as after a crash or a run of an
earlier version, only weakens the check.
"""

from __future__ import annotations

import os
import re
import zlib
from pathlib import Path
from typing import Final

from pytikv._interrupts import pass_interrupt
from pytikv.errors import StorageError
from pytikv.rt.locks import mutex

_FILE_NAME: Final = "pytikv.manifest"
_SEAL: Final = re.compile(r"(MANIFEST-\d+) (\d+) (\d+)")
"""The name, the sealed size, and the CRC-32 of these bytes."""


def check_manifest(directory: str) -> None:
    """Raise StorageError if RocksDB would forget data files of the store. Also raises OSError."""
    folder = Path(directory)
    current = _text_of(folder / "CURRENT")
    if not current and any(folder.glob("*.sst")):
        raise StorageError(
            f"corrupted data in {directory}: the file CURRENT is empty or missing. Nothing was changed. Restore a "
            "copy, or write a line with the name of the newest MANIFEST file into it"
        )
    seal = _SEAL.fullmatch(_text_of(folder / _FILE_NAME))
    if seal is None or seal[1] != current:
        return
    size, checksum = int(seal[2]), int(seal[3])
    if zlib.crc32((folder / current).read_bytes()[:size]) != checksum:
        raise StorageError(
            f"corrupted data in {directory}: {current}, the list of data files, is damaged. Nothing was changed. "
            f"Restore a copy. To see what is left, copy the directory, delete {_FILE_NAME} in the copy and open that, "
            "which removes the data that is no longer listed"
        )


class ManifestSeal:
    """Writes the seal of an open store. Thread-safe. The constructor raises OSError."""

    def __init__(self, directory: str) -> None:
        folder = Path(directory).absolute()
        self._lock = mutex()
        self._path = folder / _FILE_NAME
        self._manifest = folder / _text_of(folder / "CURRENT")
        self._size = 0
        self._checksum = 0
        self.renew()

    def renew(self) -> None:
        """Seal what RocksDB has added to the list, which it does only when its data files change."""
        try:
            with self._lock:
                if os.stat(self._manifest).st_size > self._size:
                    self._extend()
        except OSError:
            # The data is safe, and the old seal remains true.
            pass_interrupt()

    def _extend(self) -> None:
        with self._manifest.open("rb") as manifest:
            manifest.seek(self._size)
            added = manifest.read()
            # RocksDB may not have synced these bytes yet, and the seal must not reach the disk before them.
            os.fsync(manifest.fileno())
        self._size, self._checksum = self._size + len(added), zlib.crc32(added, self._checksum)
        draft = self._path.with_suffix(".draft")
        draft.write_text(f"{self._manifest.name} {self._size} {self._checksum}\n", "ascii")
        draft.replace(self._path)


def _text_of(path: Path) -> str:
    try:
        return path.read_text("ascii", "replace").strip()
    except FileNotFoundError:
        return ""
