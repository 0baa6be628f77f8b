"""Open a text file or standard input: decompress it, detect its encoding and track the position.

A file is read once in advance to determine its encoding. For standard input, only the first piece can be checked.
"""

from __future__ import annotations

import codecs
import contextlib
import dataclasses
import gzip
import io
import stat
import sys
import zipfile
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import Any, BinaryIO, Final, cast

from pytikv.errors import InvalidArgument
from pytikv.transfer.encodings import FoundEncoding, check_encoding, find_encoding
from pytikv.transfer.lines import bounded_lines

_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl", ".json": "jsonl"}
_PIECE_BYTES: Final = 1 << 17


@dataclasses.dataclass(slots=True)
class Source:
    """An open input.

    Attributes:
        text: The text.
        size_bytes: Size on disk, or None if unknown.
        position: Returns how many of these bytes were read.
        close: Closes the input.
        note: A remark about the encoding, for the user.
        name: Name of the file, or of the member in an archive.
        again: Opens the same text once more. None for a stream.
        may_escape_quotes: Whether the text contains a backslash before a quote. `read_csv` clears it if that is no
            escape.
        null: The unquoted cell that means null, in the text dump of a database.
        convert: Turns the lines of such a dump into those of CSV.
        delimiter: The separator of such a dump. None for any other text.
        is_null_assumed: Whether `null` is only the default of the format.
    """

    text: io.TextIOWrapper
    size_bytes: int | None
    position: Callable[[], int]
    close: Callable[[], None]
    note: str | None = None
    name: str = ""
    again: Callable[[], Source] | None = None
    may_escape_quotes: bool = True
    null: str | None = None
    convert: Callable[[Iterator[str]], Iterator[str]] = iter
    delimiter: str | None = None
    is_null_assumed: bool = False

    def lines(self) -> Iterator[str]:
        """Return the lines of the text. One that is too long raises InvalidArgument before it is read whole."""
        return self.convert(bounded_lines(self.text))


def _refuse_bytes(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError)
    data = error.object[error.start : error.start + 1].hex().upper()
    raise InvalidArgument(
        f"the file contains the byte {data}, which is not {error.encoding}: name its encoding, as in encoding='cp1252'"
    )


_REFUSING: Final = "pytikv.refuse"
codecs.register_error(_REFUSING, _refuse_bytes)  # decoding errors become InvalidArgument


def guess_format(name: str) -> str:
    """Return ``csv`` or ``jsonl`` by the name of a file, or of the file in an archive. Raises InvalidArgument."""
    for suffix in reversed(Path(name).suffixes):
        if suffix.lower() in _FORMATS:
            return _FORMATS[suffix.lower()]
    if name.lower().endswith(".zip") and Path(name).is_file():
        with _unpacked(name) as (_, _, inner):
            if inner != name:
                return guess_format(inner)
    raise InvalidArgument(f"cannot tell the format of {name!r} from its name: pass format='csv' or format='jsonl'")


def open_source(
    name: str, encoding: str | None = None, *, keep_bytes: bool = False, may_escape_quotes: bool | None = None
) -> Source:
    """Open a file, or standard input for ``-``. `.gz` and `.zip` are decompressed; a `.zip` must contain one file.

    `encoding` None: detect it. `keep_bytes`: preserve bytes that are not UTF-8 (surrogateescape). If an earlier
    reader has found the `encoding` and `may_escape_quotes`, a file is not read in advance. Raises InvalidArgument,
    OSError.
    """
    given = check_encoding(encoding) if encoding else None
    errors = "surrogateescape" if keep_bytes else _REFUSING
    if name == "-" or not stat.S_ISREG(Path(name).stat().st_mode):
        stream, close = _stream(name)
        found = FoundEncoding(given) if given else find_encoding([stream.peek(_PIECE_BYTES)], keep_bytes=keep_bytes)
        text = io.TextIOWrapper(stream, encoding=found.name, errors=errors, newline="")
        return Source(text, None, lambda: 0, close, found.note, name)
    if given and may_escape_quotes is not None:
        found, may_escape = FoundEncoding(given), may_escape_quotes
    else:
        found, may_escape = _look_through(name, given, keep_bytes=keep_bytes)

    def opened() -> Source:
        stack = contextlib.ExitStack()
        raw, data, inner = stack.enter_context(_unpacked(name))
        text = io.TextIOWrapper(data, encoding=found.name, errors=errors, newline="")
        return Source(text, size, raw.tell, stack.close, found.note, inner, opened, may_escape)

    size = Path(name).stat().st_size
    return opened()


def _stream(name: str) -> tuple[io.BufferedReader, Callable[[], None]]:
    """Open standard input or a pipe. Return it and the function that closes it."""
    stream: Any = sys.stdin.buffer if name == "-" else Path(name).open("rb")  # noqa: SIM115  # closed by the Source
    buffered = stream if hasattr(stream, "peek") else io.BufferedReader(stream)
    return buffered, (lambda: None) if name == "-" else buffered.close


def _look_through(name: str, given: str | None, *, keep_bytes: bool) -> tuple[FoundEncoding, bool]:
    """Return the encoding of a file, and whether it contains a backslash before a quote."""
    may_escape = False

    def pieces(data: BinaryIO) -> Iterator[bytes]:
        nonlocal may_escape
        while piece := data.read(_PIECE_BYTES):
            may_escape = may_escape or b'\\"' in piece
            yield piece

    with _unpacked(name) as (_, data, _):
        read = pieces(data)
        found = FoundEncoding(given) if given else find_encoding(read, keep_bytes=keep_bytes)
        for _piece in read:  # the rest, if the encoding was clear before the end
            if may_escape:
                break
    return found, may_escape or found.name.startswith("utf-16")


class _Checked(io.RawIOBase):
    """The data of a compressed file. Raises InvalidArgument if the file is damaged or truncated."""

    def __init__(self, data: BinaryIO, name: str) -> None:
        self._data = data
        self._name = name

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        try:
            return cast("int", self._data.readinto(buffer))  # type: ignore[attr-defined]  # binary files have it
        except (EOFError, zlib.error, gzip.BadGzipFile, zipfile.BadZipFile) as error:
            raise InvalidArgument(f"{self._name} is damaged or incomplete: {error}") from None


def _checked(data: Any, name: str) -> BinaryIO:
    return cast("BinaryIO", io.BufferedReader(_Checked(data, name), _PIECE_BYTES))


@contextlib.contextmanager
def _unpacked(name: str) -> Iterator[tuple[BinaryIO, BinaryIO, str]]:
    """Open a file and decompress it. Yield the file on disk, its data and the name of the data."""
    with Path(name).open("rb", _PIECE_BYTES) as raw:
        if name.lower().endswith(".gz"):
            with gzip.GzipFile(fileobj=raw) as data:
                yield raw, _checked(data, name), name
        elif name.lower().endswith(".zip"):
            with _archive(raw, name) as archive:
                member = _single_member(archive, name)
                with archive.open(member) as data:
                    yield raw, _checked(data, name), member.filename
        else:
            yield raw, raw, name


def _archive(raw: BinaryIO, name: str) -> zipfile.ZipFile:
    try:
        return zipfile.ZipFile(raw)
    except zipfile.BadZipFile as error:
        raise InvalidArgument(f"{name} is not a zip archive: {error}") from None


def _single_member(archive: zipfile.ZipFile, name: str) -> zipfile.ZipInfo:
    members = [info for info in archive.infolist() if not info.is_dir() and not _is_of_macos(info.filename)]
    if len(members) != 1:
        names = ", ".join(info.filename for info in members[:5])
        raise InvalidArgument(f"{name} must contain exactly one file, not {len(members)}: {names or 'it is empty'}")
    return members[0]


def _is_of_macos(member: str) -> bool:
    """Tell whether a member is one of the extra files that macOS adds to archives."""
    path = PurePosixPath(member)
    return "__MACOSX" in path.parts or path.name == ".DS_Store" or path.name.startswith("._")
