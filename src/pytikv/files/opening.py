"""Open a text file or standard input: decompress it, decode it and track the position.

The text is UTF-8 unless the caller names another encoding. A file is read once in advance, so that a wrong encoding is
refused before the first row is written.
"""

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
from pytikv.files.csv_rows import bounded_lines

_FORMATS: Final = {".csv": "csv", ".tsv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl", ".json": "jsonl"}
_CHUNK_BYTES: Final = 1 << 17
_UTF_8: Final = "utf-8-sig"


@dataclasses.dataclass(slots=True)
class Source:
    """An open text file or stream.

    Attributes:
        text: The decompressed and decoded content.
        size_bytes: The size on disk, or None if it is unknown.
        position: Returns how many of these bytes were read.
        close: Closes the input.
        name: The name of the file, or of the member in an archive.
        again: Opens the same file once more, at its start. None for a stream.
        may_escape_quotes: Whether a backslash precedes a quote anywhere. `read_csv` clears it if that is no escape.
        null: The null marker, if the input is a database dump.
        convert: Converts the lines of a database dump to plain CSV.
        delimiter: The separator, if the input is a database dump. Otherwise None.
        is_null_assumed: Whether `null` is only the default of the format.
        trusts_quotes: Whether quotes always enclose a cell, so that the lines need no check for stray quotes.
    """

    text: io.TextIOWrapper
    size_bytes: int | None
    position: Callable[[], int]
    close: Callable[[], None]
    name: str = ""
    again: Callable[[], Source] | None = None
    may_escape_quotes: bool = True
    null: str | None = None
    convert: Callable[[Iterator[str]], Iterator[str]] = iter
    delimiter: str | None = None
    is_null_assumed: bool = False
    trusts_quotes: bool = False

    def lines(self) -> Iterator[str]:
        """Return an iterator over the lines. An overlong line raises InvalidArgument before all of it is in memory."""
        return self.convert(bounded_lines(self.text))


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

    `encoding` defaults to UTF-8. With `keep_bytes`, undecodable bytes are preserved (surrogateescape). A file is read
    once in advance to check its encoding and to find `Source.may_escape_quotes`. Pass that value, if it is known, to
    skip this pass. Raises InvalidArgument, OSError.
    """
    codec = check_encoding(encoding) if encoding else _UTF_8

    def text_of(data: BinaryIO) -> io.TextIOWrapper:
        if keep_bytes:
            return io.TextIOWrapper(data, codec, "surrogateescape", newline="")
        return io.TextIOWrapper(io.BufferedReader(_Decodable(data, codec)), codec, newline="")

    if name == "-" or not stat.S_ISREG(Path(name).stat().st_mode):
        stream, close = _stream(name)
        return Source(text_of(stream), None, lambda: 0, close, name)
    if may_escape_quotes is None:
        with _unpacked(name) as (_, data, _), text_of(data) as text:
            may_escape_quotes = _has_escaped_quote(text)

    def opened() -> Source:
        stack = contextlib.ExitStack()
        raw, data, inner = stack.enter_context(_unpacked(name))
        return Source(text_of(data), size, raw.tell, stack.close, inner, opened, may_escape_quotes)

    size = Path(name).stat().st_size
    return opened()


def _stream(name: str) -> tuple[BinaryIO, Callable[[], None]]:
    """Open standard input or a pipe. Return it and the function that closes it."""
    stream: Any = sys.stdin.buffer if name == "-" else Path(name).open("rb")  # noqa: SIM115  # closed by the Source
    return stream, (lambda: None) if name == "-" else stream.close


def _has_escaped_quote(text: io.TextIOWrapper) -> bool:
    """Decode a whole text, and return True if it contains a backslash before a quote."""
    is_found, last = False, ""
    while chunk := text.read(_CHUNK_BYTES):
        is_found = is_found or '\\"' in last + chunk
        last = chunk[-1]
    return is_found


class _Checked(io.RawIOBase):
    """Wraps a decompressing reader, and raises InvalidArgument if the file is damaged or truncated."""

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
    return cast("BinaryIO", io.BufferedReader(_Checked(data, name), _CHUNK_BYTES))


@contextlib.contextmanager
def _unpacked(name: str) -> Iterator[tuple[BinaryIO, BinaryIO, str]]:
    """Open a file, and yield the raw file, a reader of its decompressed content, and the name of that content."""
    with Path(name).open("rb", _CHUNK_BYTES) as raw:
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
    """Return True if an archive member is one of the metadata files that macOS adds."""
    path = PurePosixPath(member)
    return "__MACOSX" in path.parts or path.name == ".DS_Store" or path.name.startswith("._")


# --- encodings --------------------------------------------------------------------------------------------------------


class _Decodable(io.RawIOBase):
    """Wraps a binary reader, and raises InvalidArgument at the first byte that is invalid in `encoding`.

    Unlike the error of `TextIOWrapper`, this one names the line.
    """

    def __init__(self, data: BinaryIO, encoding: str) -> None:
        self._data: Any = data
        self._encoding = encoding
        self._decoder = codecs.getincrementaldecoder(encoding)()
        self._line = 1
        self._is_at_start = True

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data: bytes = self._data.read1(len(buffer))
        _, flags = self._decoder.getstate()
        try:
            text = self._decoder.decode(data, final=not data)
        except UnicodeDecodeError as error:
            self._decoder.setstate((b"", flags))
            valid = self._decoder.decode(error.object[: error.start])
            raise self._refusal(self._line + valid.count("\n")) from None
        except UnicodeError:
            raise self._refusal(self._line) from None
        # UTF-16 without a byte order mark can be valid UTF-8, with a zero byte beside each letter.
        if self._is_at_start and "\0" in text[:2]:
            raise self._refusal(1)
        self._is_at_start = False
        self._line += text.count("\n")
        buffer[: len(data)] = data
        return len(data)

    def _refusal(self, line: int) -> InvalidArgument:
        name = "UTF-8" if self._encoding == _UTF_8 else self._encoding
        return InvalidArgument(
            f"line {line} is not {name}: name the file's encoding, as in encoding='cp1252'. The usual ones are cp1252 "
            "(Western Europe, America), cp1250 (Central Europe), cp1251 (Cyrillic), gb18030, cp932 and utf-16"
        )


def check_encoding(name: str) -> str:
    """Return Python's name of a character encoding. Raises InvalidArgument if it is unknown."""
    try:
        info = codecs.lookup(name)
        "".encode(name)  # fails for codecs that are not character encodings
    except LookupError, ValueError:
        raise InvalidArgument(f"{name!r} is not a known encoding: use a name such as utf-8, utf-16 or cp1252") from None
    return _UTF_8 if info.name == "utf-8" else info.name
