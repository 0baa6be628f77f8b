"""Detect the character encoding of a text file: UTF-8, UTF-16, UTF-32 or Windows-1252.

Text that is neither UTF-8 nor plausible as Windows-1252, such as Cyrillic or Chinese in an old code page, is refused,
and the error names the option for the encoding. Guessing between code pages would often be wrong.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.observe.redaction import with_values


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
