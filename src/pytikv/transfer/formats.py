"""Tell the format of an input file. Workbooks and Parquet are recognized by their content, whatever their name is."""

from __future__ import annotations

import contextlib
import os
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.transfer.opening import guess_format

__all__ = ["WORKBOOKS", "input_format"]

WORKBOOKS: Final = ("xlsx", "xls", "ods")
_BINARY: Final = (*WORKBOOKS, "parquet")
_SUFFIXES: Final = {".xlsm": "xlsx", ".pq": "parquet"} | {f".{name}": name for name in _BINARY}
_PARQUET: Final = b"PAR1"
_COMPOUND_FILE: Final = bytes.fromhex("d0cf11e0a1b11ae1")
"""Begins an `.xls` file and an encrypted `.xlsx` file (MS-CFB, section 2.2)."""
_MEMBERS: Final = {"xl/workbook.xml": "xlsx", "META-INF/manifest.xml": "ods"}


def input_format(name: str, given: str | None, note: Callable[[str], None]) -> str:
    """Return csv, jsonl, parquet, xlsx, xls or ods. `given` is the user's choice. Raises InvalidArgument, OSError."""
    if given not in (None, "csv", "jsonl", *_BINARY):
        raise InvalidArgument(f"format must be csv, jsonl, parquet, xlsx, xls or ods, not {given!r}")
    path = Path(name)
    is_file = name != "-" and path.is_file()
    if is_file and (found := _by_content(path)):
        return found
    is_packed = path.suffix.lower() in (".gz", ".zip")
    claimed = given or _SUFFIXES.get((Path(path.stem) if is_packed else path).suffix.lower())
    if claimed not in _BINARY:
        return claimed or guess_format(name)
    if name != "-":
        path.stat()
    if not is_file or is_packed:
        raise InvalidArgument(f"{claimed} cannot be read from a stream, a directory or an archive: name a plain file")
    if claimed == "parquet" or not _is_text(path):
        return claimed
    note(f"{path.name} is not a workbook but a text file, and is read as CSV")
    return "csv"


def _by_content(path: Path) -> str | None:
    with path.open("rb") as file:
        start = file.read(len(_COMPOUND_FILE))
        if start.startswith(_PARQUET):
            file.seek(-len(_PARQUET), os.SEEK_END)
            return "parquet" if file.read() == _PARQUET else None
        if start.startswith(b"PK"):
            with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(file) as archive:
                return next((_MEMBERS[member] for member in archive.namelist() if member in _MEMBERS), None)
    return "xls" if start == _COMPOUND_FILE else None


def _is_text(path: Path) -> bool:
    """Tell whether a file with the name of a workbook is text, as many programs export it. Refuse HTML and XML."""
    with path.open("rb") as file:
        start = file.read(512)
    if start.lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"<"):
        raise InvalidArgument(f"{path} is HTML or XML, not a workbook: open it in a spreadsheet and save it as .xlsx")
    is_utf16 = start.startswith((b"\xff\xfe", b"\xfe\xff"))
    return is_utf16 or (b"\0" not in start and not start.startswith(b"PK\3\4"))
