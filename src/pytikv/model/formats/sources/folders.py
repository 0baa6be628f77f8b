"""List the files in the folder of a load, and parse the partition columns in the names of its subfolders.

Hive, Spark, pandas, Polars and DuckDB write the rows of each value of a column into a folder `column=value`, and most
of them leave the column out of the files. Names and values are percent-encoded.
"""

import hashlib
import os
import re
import urllib.parse
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import Note
from pytikv.files.formats import is_parquet
from pytikv.files.opening import guess_format

Partitions = dict[str, str | None]
"""The value of each partition column as a string, or None for null."""

_TEXTS: Final = ("csv", "dump", "jsonl")
_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
_LOGS: Final = {"_delta_log": "Delta Lake", ".hoodie": "Hudi", "metadata/*.metadata.json": "Iceberg"}
"""Patterns that identify the transaction logs of table formats. Their folders also contain deleted rows."""
_BOOKKEEPING: Final = re.compile(
    r"_SUCCESS|_temporary|_(common_)?metadata|_(started|committed)_\d+|\.DS_Store|\..*\.crc|.*_\$folder\$"
)
"""Matches the marker, checksum and temporary files of other tools. Any other skipped file gets a warning."""
_SKIPPED_SHOWN: Final = 20


class SourceFile(NamedTuple):
    """A file of a load. `name` is relative to the loaded folder, and `partitions` come from that relative path."""

    path: Path
    name: str
    size_bytes: int
    changed_ns: int
    partitions: Partitions


def source_file(top: Path, path: Path) -> SourceFile:
    """Return the `SourceFile` for `path`, which is in the folder `top` or is `top` itself. Raises OSError."""
    below, found = Path(path.name) if path == top else path.relative_to(top), path.stat()
    return SourceFile(path, below.as_posix(), found.st_size, found.st_mtime_ns, _partitions(below.parent.parts))


def folder_files(top: Path, note: Note = lambda _: None) -> list[SourceFile]:
    """Return all files in a folder in the order of their paths. Raises InvalidArgument, OSError."""
    files = []
    skipped: list[Path] = []
    for path in _walk(top, set(), skipped):
        if not path.is_file():
            raise _no_parquet(path)
        files.append(source_file(top, path))
    if skipped:
        names = ", ".join(path.relative_to(top).as_posix() for path in skipped[:_SKIPPED_SHOWN])
        more = f" and {len(skipped) - _SKIPPED_SHOWN:,} more" if len(skipped) > _SKIPPED_SHOWN else ""
        note(f"names that begin with . or _ are skipped: {names}{more}. To load such a file, rename it")
    return files


def is_text_folder(files: Sequence[SourceFile], format: str | None) -> bool:
    """Return True if a folder has only CSV and JSON files, judging by `format` or else by the file names."""
    if format is not None and format not in ("parquet", *_TEXTS):
        raise InvalidArgument(f"the format of a folder must be csv, dump, jsonl or parquet, not {format!r}")
    if not files or format == "parquet":
        return False
    return all(not is_parquet(file.path) and (format is not None or _has_text_name(file)) for file in files)


def _has_text_name(file: SourceFile) -> bool:
    try:
        return guess_format(str(file.path)) in _TEXTS
    except InvalidArgument:
        return False


def check_parquet(folder: str, files: Sequence[SourceFile]) -> None:
    """Raise InvalidArgument unless a folder has Parquet files, and no others."""
    for file in files:
        if not is_parquet(file.path):
            raise _no_parquet(file.path)
    if not files:
        raise InvalidArgument(f"the folder {folder} has no Parquet, CSV or JSON files")


def _no_parquet(path: Path) -> InvalidArgument:
    return InvalidArgument(
        f"{path} is not a complete Parquet file: move it out of the folder, which must have only Parquet files, or "
        "only files that are named as CSV or JSON"
    )


def partitions_above(source: str) -> Partitions:
    """Return the partition columns in the absolute path of a file or a folder, including the folder's own name."""
    path = Path(os.path.abspath(source))
    return _partitions((path if path.is_dir() else path.parent).parts)


def fingerprint(files: Sequence[SourceFile]) -> str:
    """Return a short hash of the names and sizes of the files."""
    return hashlib.sha256(ascii([(file.name, file.size_bytes) for file in files]).encode()).hexdigest()[:12]


def _walk(folder: Path, seen: set[Path], skipped: list[Path]) -> Iterator[Path]:
    if folder.resolve() in seen:
        raise InvalidArgument(
            f"a symbolic link leads to the folder {folder.resolve()} twice, the second time as {folder}: remove the "
            "link"
        )
    seen.add(folder.resolve())
    for pattern, kind in _LOGS.items():
        if any(folder.glob(pattern)):
            raise InvalidArgument(
                f"{folder} is a table of {kind}, whose files also have deleted rows: "
                "read it with a library for that format, and load its Arrow stream"
            )
    # Paths would be compared without their case on Windows, and the order decides which duplicate a load keeps.
    for path in sorted(folder.iterdir(), key=lambda path: path.name):
        if not _is_marker(path.name):
            yield from _walk(path, seen, skipped) if path.is_dir() else (path,)
        elif not _BOOKKEEPING.fullmatch(path.name):
            skipped.append(path)


def _is_marker(name: str) -> bool:
    """Return True if a file name is hidden or reserved by convention, like `.x.crc` or `_SUCCESS`, and is skipped."""
    return name.startswith(".") or (name.startswith("_") and "=" not in name) or name.endswith("_$folder$")


def _partitions(folders: Iterable[str]) -> Partitions:
    found: Partitions = {}
    for folder in folders:
        name, _, value = folder.partition("=")
        if name and name != folder:
            # Keep invalid bytes as surrogates, so that they cause an error only if the column is loaded.
            name, text = (urllib.parse.unquote(one, errors="surrogateescape") for one in (name, value))
            found[name] = None if text == _NULL else text
    return found
