"""Open a text file or standard input: decompress it, detect its encoding and track the position.

A file is read once in advance to determine its encoding. For standard input, only the first piece can be checked.
"""

from __future__ import annotations

import codecs
import contextlib
import dataclasses
import gzip
import io
import re
import stat
import sys
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Any, BinaryIO, Final, NamedTuple, cast

from pytikv.errors import InvalidArgument
from pytikv.observe.redaction import with_values
from pytikv.transfer.csv_rows import bounded_lines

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


# --- encodings --------------------------------------------------------------------------------------------------------
# Detect the character encoding of a text file: UTF-8, UTF-16, UTF-32 or Windows-1252.
#
# Text that is neither UTF-8 nor plausible as Windows-1252, such as Cyrillic or Chinese in an old code page, is refused,
# and the error names the option for the encoding. Guessing between code pages would often be wrong.


class FoundEncoding(NamedTuple):
    """The name of a codec, and a remark for the user. None for UTF-8."""

    name: str
    note: str | None = None


_KEPT_BYTES: Final = FoundEncoding(
    "utf-8", "the file is not UTF-8, and its bytes are kept: if it is text, convert it first"
)
_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark is a prefix of this one
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_LOOK_AHEAD: Final = 64
_MOST_ODD: Final = 0.1  # accepted share of implausible characters among those beyond ASCII
# Rare in Western European text: three characters beyond ASCII in a row, a capital after a small letter, a sign between
# letters.
_IMPLAUSIBLE: Final = re.compile(
    "[\u0080-\uffff]{3}|[a-zß-öø-ÿ][À-ÖØ-ÞŠŒŽŸ]|[^\\W\\d_][ƒˆ‰‹†‡¢£¤¥¦§¨¬¯¶¸¹÷×¿¡‚„±µ][^\\W\\d_]|[^\\W\\d_][‚„]"
)

_BEYOND_ASCII: Final = re.compile("[\u0080-\uffff]+")
_WORD: Final = re.compile("\\w{0,20}[\u0080-\uffff]\\w{0,20}")


def find_encoding(pieces: Iterable[bytes], *, keep_bytes: bool = False) -> FoundEncoding:
    """Return the encoding of a file. Raises InvalidArgument if it cannot be determined.

    `keep_bytes`: the values may be binary, so the file is not converted from Windows-1252.
    """
    try:
        found = _detected(pieces)
    except InvalidArgument:
        if keep_bytes:
            return _KEPT_BYTES
        raise
    return _KEPT_BYTES if keep_bytes and found.name == "cp1252" else found


def _detected(pieces: Iterable[bytes]) -> FoundEncoding:
    decoder = codecs.getincrementaldecoder("utf-8")()
    line = 1
    is_ascii = True
    for at, piece in enumerate(pieces):
        if at == 0 and (marked := _marked(piece)):
            return marked
        try:
            is_ascii &= decoder.decode(piece).isascii()
        except UnicodeDecodeError as error:
            data: bytes = error.object
            start = data.rfind(b"\n", 0, error.start) + 1
            line += data.count(b"\n", 0, start)
            if is_ascii and data[:start].isascii():
                return _western(data[start:], line)
            raise InvalidArgument(
                f"line {line} is not UTF-8, unlike earlier lines: correct it, or name the file's encoding, as in "
                "encoding='cp1252'"
            ) from None
        line += piece.count(b"\n")
    return FoundEncoding("utf-8")


def _marked(start: bytes) -> FoundEncoding | None:
    for mark, name in _MARKS:
        if start.startswith(mark):
            return FoundEncoding(name, None if name == "utf-8-sig" else f"the file is read as {name.upper()}")
    even, odd = start[0:_LOOK_AHEAD:2], start[1:_LOOK_AHEAD:2]
    if len(odd) > 1 and not any(odd) and all(even):
        return FoundEncoding("utf-16-le", "the file is read as UTF-16")
    if len(odd) > 1 and not any(even) and all(odd):
        return FoundEncoding("utf-16-be", "the file is read as UTF-16")
    return None


def _western(rest: bytes, line: int) -> FoundEncoding:
    """Return Windows-1252 if the text is plausible in it. `rest` begins with the first line that is not UTF-8."""
    text = rest.decode("cp1252", "replace")
    word = _WORD.search(text)
    shown = word[0] if word else text[:20]
    odd = sum(1 for _ in _IMPLAUSIBLE.finditer(text))
    if "\ufffd" in text or odd > _MOST_ODD * sum(1 for _ in _BEYOND_ASCII.finditer(text)):
        raise InvalidArgument(
            f"line {line} is not UTF-8 and would be {shown!r} in Windows-1252: name the file's encoding, as in "
            "encoding='cp1251'"
        )
    note = f"line {line} is not UTF-8: the file is read as Windows-1252 (cp1252), as in {shown!r}"
    return FoundEncoding("cp1252", with_values(note, repr(shown)))


def check_encoding(name: str) -> str:
    """Return Python's name of a character encoding. Raises InvalidArgument if it is unknown."""
    try:
        info = codecs.lookup(name)
        "".encode(name)  # fails for codecs that are not character encodings
    except (LookupError, ValueError):
        raise InvalidArgument(f"{name!r} is not a known encoding: use a name such as utf-8, utf-16 or cp1252") from None
    return "utf-8-sig" if info.name == "utf-8" else info.name
