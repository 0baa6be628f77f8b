"""Split a serialized protobuf message into its fields, without its class. No I/O.

protobuf.dev specifies the format under "Encoding". The fields keep their bytes, so whatever is not changed stays as
its writer has stored it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.codec.envelope import EnvelopeError, read_varint, varint

_VARINT: Final = 0
_DELIMITED: Final = 2
_START_GROUP: Final = 3
_END_GROUP: Final = 4
_FIXED_SIZES: Final = {1: 8, 5: 4}


class WireField(NamedTuple):
    """One occurrence of a field. A repeated field or a map has one for each element."""

    raw: bytes
    """The tag and the value."""
    payload: bytes | None = None
    """The contents of a group, or of a length-delimited value such as a nested message."""
    is_group: bool = False

    def holds_message(self, is_group: bool) -> bool:
        """Return True if this occurrence has the wire type of a group, or else of a length-delimited message."""
        return self.payload is not None and self.is_group == is_group


WireFields = dict[int, list[WireField]]
"""The occurrences of each field number, in their stored order."""


def split(body: bytes) -> WireFields:
    """Return the fields of a message. Raises ValueError if the bytes are no message."""
    found: WireFields = {}
    start = 0
    while start < len(body):
        try:
            tag, at = read_varint(body, start, len(body))
            is_group = tag & 7 == _START_GROUP
            at, stop, end = _group_span(body, at) if is_group else _value_span(body, tag, at)
        except EnvelopeError as error:
            raise ValueError("the protobuf message is truncated") from error
        payload = body[at:stop] if is_group or tag & 7 == _DELIMITED else None
        found.setdefault(tag >> 3, []).append(WireField(body[start:end], payload, is_group))
        start = end
    return found


def _value_span(body: bytes, tag: int, at: int) -> tuple[int, int, int]:
    """Return the start and the end of the value that follows a tag, and the start of the next field."""
    wire_type = tag & 7
    if wire_type == _VARINT:
        end = read_varint(body, at, len(body))[1]
    elif wire_type == _DELIMITED:
        size, at = read_varint(body, at, len(body))
        end = at + size
    elif wire_type in _FIXED_SIZES:
        end = at + _FIXED_SIZES[wire_type]
    else:
        raise ValueError(f"the protobuf message has the invalid wire type {wire_type}")
    if end > len(body):
        raise ValueError("the protobuf message is truncated")
    return at, end, end


def _group_span(body: bytes, start: int) -> tuple[int, int, int]:
    """Like `_value_span`, for a group. Its end tag lies between the value and the next field."""
    depth, stop, at = 1, start, start
    while depth:
        stop = at
        tag, at = read_varint(body, at, len(body))
        if tag & 7 == _START_GROUP:
            depth += 1
        elif tag & 7 == _END_GROUP:
            depth -= 1
        else:
            at = _value_span(body, tag, at)[1]
    return start, stop, at


def join(fields: Mapping[int, Sequence[WireField]]) -> bytes:
    """Return the message with these fields, in the order of their numbers."""
    return b"".join(one.raw for number in sorted(fields) for one in fields[number])


def nested(number: int, payload: bytes, *, is_group: bool = False) -> WireField:
    """Return a field that holds a nested message."""
    if is_group:
        start, end = varint(number << 3 | _START_GROUP), varint(number << 3 | _END_GROUP)
        return WireField(start + payload + end, payload, is_group)
    return WireField(varint(number << 3 | _DELIMITED) + varint(len(payload)) + payload, payload)


def merged_payload(occurrences: Iterable[WireField]) -> bytes:
    """Return the value of a singular message field. Parsers merge its occurrences, as concatenation does."""
    return b"".join(one.payload or b"" for one in occurrences if not one.is_group)
