"""Detect the format of a file. Workbooks and Parquet are recognized by their content, whatever their names are."""

import contextlib
import os
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.files.opening import guess_format

WORKBOOKS: Final = ("xlsx", "xlsb", "xls", "ods")
_BINARY: Final = (*WORKBOOKS, "parquet")
_SUFFIXES: Final = {".xlsm": "xlsx", ".pq": "parquet"} | {f".{name}": name for name in _BINARY}
_PARQUET: Final = b"PAR1"
_COMPOUND_FILE: Final = bytes.fromhex("d0cf11e0a1b11ae1")
"""The first bytes of an `.xls` file or an encrypted `.xlsx` file (MS-CFB)."""
_MAIN_PARTS: Final = {"workbook.xml": "xlsx", "workbook.bin": "xlsb"}


def input_format(name: str, given: str | None, note: Callable[[str], None]) -> str:
    """Return the format of an input file: csv, dump, jsonl, parquet or one of `WORKBOOKS`.

    `given` is the format that the user has named, if any. Raises InvalidArgument, OSError.
    """
    if given not in (None, "csv", "dump", "jsonl", *_BINARY):
        raise InvalidArgument(f"format must be csv, dump, jsonl, parquet, xlsx, xlsb, xls or ods, not {given!r}")
    path = Path(name)
    if name != "-" and path.is_dir():
        raise InvalidArgument(f"{name} is a folder: name a file. Only a table can be loaded from a folder")
    is_file = name != "-" and path.is_file()
    if is_file and (found := _by_content(path)):
        return found
    claimed = given or _by_suffix(path)
    if claimed not in _BINARY:
        return claimed or guess_format(name)
    if name != "-":
        path.stat()
    if not is_file or _is_packed(path):
        raise InvalidArgument(f"{claimed} cannot be read from a stream or an archive: name a plain file")
    if claimed == "parquet" or not _is_text(path):
        return claimed
    note(f"{path.name} is not a workbook but a text file, and is read as CSV")
    return "csv"


def output_format(name: str, given: str | None) -> str:
    """Return csv, jsonl or parquet for the export of a table. Raises InvalidArgument."""
    chosen = given or ("jsonl" if name == "-" else _by_suffix(Path(name)) or guess_format(name))
    if chosen not in ("csv", "jsonl", "parquet"):
        raise InvalidArgument(f"format must be csv, jsonl or parquet, not {chosen!r}")
    if chosen == "parquet" and (name == "-" or _is_packed(Path(name))):
        raise InvalidArgument(
            "Parquet cannot be written to standard output, .gz or .zip: name a file that ends in .parquet"
        )
    return chosen


def is_parquet(path: Path) -> bool:
    """Return True if a file begins and ends with Parquet's magic bytes. Raises OSError."""
    return _by_content(path) == "parquet"


def _is_packed(path: Path) -> bool:
    return path.suffix.lower() in (".gz", ".zip")


def _by_suffix(path: Path) -> str | None:
    return _SUFFIXES.get((Path(path.stem) if _is_packed(path) else path).suffix.lower())


def _by_content(path: Path) -> str | None:
    with path.open("rb") as file:
        start = file.read(len(_COMPOUND_FILE))
        if start.startswith(_PARQUET):
            file.seek(-len(_PARQUET), os.SEEK_END)
            return "parquet" if file.read() == _PARQUET else None
        if start.startswith(b"PK"):
            with contextlib.suppress(zipfile.BadZipFile), zipfile.ZipFile(file) as archive:
                return _by_members(archive.namelist())
    return "xls" if start == _COMPOUND_FILE else None


def _by_members(members: list[str]) -> str | None:
    """Return the workbook format of a zip archive, or None. The main part may be in any folder, and in any case."""
    if "META-INF/manifest.xml" in members:
        return "ods"
    paths = [member.replace("\\", "/").lower() for member in members]
    if not any(path.endswith(".rels") for path in paths):
        return None
    return next(filter(None, (_MAIN_PARTS.get(path.rpartition("/")[2]) for path in paths)), None)


def _is_text(path: Path) -> bool:
    """Return True if a file that is named like a workbook is really text. Raises InvalidArgument for HTML and XML."""
    with path.open("rb") as file:
        start = file.read(512)
    if start.lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"<"):
        raise InvalidArgument(f"{path} is HTML or XML, not a workbook: open it in a spreadsheet and save it as .xlsx")
    is_utf16 = start.startswith((b"\xff\xfe", b"\xfe\xff"))
    return is_utf16 or (b"\0" not in start and not start.startswith(b"PK\3\4"))
