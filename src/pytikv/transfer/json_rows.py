"""Read the objects of a JSON file: one per line, spread over several lines, or in an array.

`read_objects` yields the text of each object with the line on which it ends. Text keeps all digits of numbers. JSON
lines are not parsed here. In the other formats, one object at a time is in memory, and a syntax error ends the
reading: after it, nothing tells a row from an object within a row.
"""

from __future__ import annotations

import datetime
import json
import re
from collections.abc import Iterator
from typing import Any, Final, TextIO

from pytikv.errors import InvalidArgument
from pytikv.transfer.csv_rows import MAX_ROW_CHARS, BadRow, bounded_lines, too_long

_PIECE_CHARS: Final = 1 << 16
_TAIL: Final = 12  # an incomplete literal or escape is reported up to this many characters before the end
_GAP: Final = re.compile(r"[\s,\]]*(?:\[[\s,\]]*)?")  # between objects, including the brackets of the array
_SPACE: Final = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")|\s+', re.DOTALL)
# Only the end of a value is needed, so each object is dropped as soon as it is parsed.
_DECODER: Final = json.JSONDecoder(object_pairs_hook=lambda pairs: None)

Found = tuple[int, str] | BadRow


def read_objects(text: TextIO) -> Iterator[Found]:
    """Yield the text of each object with its line, or a BadRow. The content of JSON lines is not checked."""
    line, record = _first_line(text)
    if not record:
        return
    first = record.lstrip()[0]
    if first == "[" or len(record) > MAX_ROW_CHARS or (first == "{" and not _is_value(record)):
        yield from _Objects(text, record, line).read()
        return
    yield line, record
    for number, record in enumerate(bounded_lines(text, line + 1), line + 1):
        if not record.isspace():
            yield number, record


def _first_line(text: TextIO) -> tuple[int, str]:
    """Return the first line that is not blank, with its number. Of an array or a very long line, only the start."""
    line = 1
    while (start := text.readline(_PIECE_CHARS)).isspace():
        line += start.endswith(("\n", "\r"))
    if start.endswith(("\n", "\r")) or start.lstrip().startswith("["):
        return line, start
    return line, start + text.readline(max(1, MAX_ROW_CHARS + 1 - len(start)))


def _is_value(record: str) -> bool:
    try:
        _DECODER.decode(record)
    except (ValueError, RecursionError):
        return False
    return True


class _Objects:
    """Reads objects that are not one per line. `buffer` contains unread text from position `at`."""

    def __init__(self, text: TextIO, buffer: str, line: int) -> None:
        self._text = text
        self._buffer = buffer
        self._at = 0
        self._line = line  # the line at position `at`
        self._column = 0  # number of characters of its first line that the buffer no longer has
        self._in_array = False

    def read(self) -> Iterator[Found]:
        while self._skip_gap():
            try:
                end = self._end_of_value()
            except InvalidArgument:
                raise
            except (ValueError, RecursionError) as error:
                why = f"line {self._line}: {explained(error)}"
                raise InvalidArgument(f"{why}; correct it, since the rows after it cannot be found") from None
            record = self._buffer[self._at : end]
            self._go_to(end)
            yield (self._line, record) if record[0] == "{" else BadRow(self._line, "not a JSON object")
        if self._in_array:
            yield BadRow(self._line, "the array is not closed, so the file may be incomplete")

    def _go_to(self, at: int) -> None:
        self._line += self._buffer.count("\n", self._at, at)
        self._at = at

    def _more(self) -> bool:
        """Read as much again as is left, so that an object of any size is parsed only a few times."""
        left = self._buffer[self._at :]
        if len(left) > MAX_ROW_CHARS:
            raise too_long(f"the value at line {self._line}")
        piece = self._text.read(min(max(_PIECE_CHARS, len(left)), MAX_ROW_CHARS + 1 - len(left)))
        if piece:
            line_start = self._buffer.rfind("\n", 0, self._at) + 1
            self._column = self._at - line_start + (0 if line_start else self._column)
            self._buffer, self._at = left + piece, 0
        return bool(piece)

    def _skip_gap(self) -> bool:
        """Go to the next value. Return False at the end of the input."""
        while True:
            if gap := _GAP.match(self._buffer, self._at):
                if "[" in gap[0] or "]" in gap[0]:
                    self._in_array = gap[0].rfind("[") > gap[0].rfind("]")
                self._go_to(gap.end())
            if self._at < len(self._buffer):
                return True
            if not self._more():
                return False

    def _end_of_value(self) -> int:
        """Return the end of the value at the current position. Raises ValueError if it is not JSON."""
        while True:
            try:
                return _DECODER.raw_decode(self._buffer, self._at)[1]
            except json.JSONDecodeError as error:
                is_cut = error.pos >= len(self._buffer) - _TAIL or error.msg.startswith("Unterminated string")
                if not is_cut or not self._more():
                    error.colno += self._column if error.lineno == 1 else 0
                    raise


def explained(error: Exception) -> str:
    """Return why a row cannot be read."""
    if isinstance(error, json.JSONDecodeError):
        return f"not JSON: {error.msg} at column {error.colno}"
    return "nested too deeply" if isinstance(error, RecursionError) else str(error)


# --- values -----------------------------------------------------------------------------------------------------------


class Digits(str):
    """A number as it is written in JSON text."""

    __slots__ = ()


def _refuse(constant: str) -> Any:
    raise ValueError(f"{constant} is not valid JSON: write null")


def read_json(record: str) -> Any:
    """Parse JSON. Numbers with a fraction or an exponent become `Digits`. Raises ValueError."""
    return json.loads(record, parse_float=Digits, parse_constant=_refuse)


def compact_json(record: str) -> str:
    """Remove the spaces between the parts of a JSON text."""
    return _SPACE.sub(lambda match: match[1] or "", record)


def json_text(value: Any) -> str:
    """Return compact JSON for a result of `read_json`."""
    if isinstance(value, Digits):
        return str(value)
    if isinstance(value, dict):
        return "{" + ",".join(f"{json_text(name)}:{json_text(member)}" for name, member in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(json_text, value)) + "]"
    return json.dumps(value, ensure_ascii=False)


_EXTENDED: Final = frozenset(("$oid", "$date", "$numberLong", "$numberInt", "$numberDouble", "$numberDecimal", "$uuid"))


def plain_member(value: Any) -> Any:
    """Unwrap a value of MongoDB's extended JSON, such as `{"$oid": "..."}` or `{"$date": ...}`.

    MongoDB writes dates before 1970 and after 9999 in milliseconds. They become ISO 8601 text if Python supports them.
    """
    if type(value) is not dict or len(value) != 1:
        return value
    ((name, inner),) = value.items()
    if name not in _EXTENDED:
        return value
    if name != "$date":
        return inner
    inner = plain_member(inner)
    if isinstance(inner, str) and not inner.lstrip("-").isdigit():
        return inner
    try:
        return _date_of(int(inner))
    except (OverflowError, TypeError, ValueError):
        return value


def _date_of(milliseconds: int) -> str:
    epoch = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
    return (epoch + datetime.timedelta(milliseconds=milliseconds)).isoformat().replace("+00:00", "Z")
