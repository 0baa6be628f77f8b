"""The envelope of BatchCommands, encoded and decoded by hand because it wraps every hot request and response.

BatchCommandsRequest and BatchCommandsResponse share the layout that matters, so one pair of functions serves both:
field 1 is a list of messages that each hold one command in a `oneof` (`slot` is its field number, `body` the serialized
command), and field 2 is the packed list of ids, one for each command. Decoding skips all other fields, except for the
health feedback of a response.

Nothing here parses a body. Decoding checks every length against the end of its buffer, raises EnvelopeError for
malformed input, and allocates memory in proportion to its input.

Source: kvproto, proto/tikvpb.proto; protobuf's encoding guide.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

HEALTH_FEEDBACK_FIELD: Final = 4
_ENTRY_TAG: Final = 0x0A
_PACKED_IDS_TAG: Final = 0x12
ID_TAG: Final = 0x10
"""TiKV does not pack the ids, but writes this tag before each one."""
_FEEDBACK_TAG: Final = HEALTH_FEEDBACK_FIELD << 3 | 2
_SMALL: Final = 2048
_SHORT: Final = 16_000
_CACHED_HEADS: Final = 1024
_find_varints: Final = re.compile(rb"[\x80-\xff]{0,9}[\x00-\x7f]").findall
_match_ids: Final = re.compile(rb"(?:\x10[\x80-\xff]{0,9}[\x00-\x7f])+").match


class EnvelopeError(ValueError):
    """The bytes are not a valid envelope."""


class Command(NamedTuple):
    """One command: the field number of its `oneof` (0: none set), its serialized body, and its id."""

    slot: int
    body: bytes
    id: int


def _encode_varint(value: int) -> bytes:
    out = bytearray()
    while value > 127:
        out.append(value & 127 | 128)
        value >>= 7
    out.append(value)
    return bytes(out)


_VARINTS: Final = tuple(_encode_varint(value) for value in range(_SMALL))
_TAGS: Final = tuple(_encode_varint(slot << 3 | 2) for slot in range(512))


def varint(value: int) -> bytes:
    """Encode an unsigned number of up to 64 bits."""
    return _VARINTS[value] if value < _SMALL else _encode_varint(value)


def slot_tag(slot: int) -> bytes:
    """Return the tag that starts a message in field `slot`."""
    return _TAGS[slot]


@lru_cache(_CACHED_HEADS)
def entry_head(slot: int, size: int) -> bytes:
    """Return what comes before a command of `size` bytes in an envelope."""
    opening = _TAGS[slot] + varint(size)
    return b"\x0a" + varint(size + len(opening)) + opening


def encode_one(slot: int, body: bytes, command_id: int, tail: bytes = b"") -> bytes:
    """Encode an envelope with one command. `tail` is appended to the body."""
    size = len(body) + len(tail)
    opening = _TAGS[slot] + (_VARINTS[size] if size < _SMALL else _encode_varint(size))
    size += len(opening)
    ident = _VARINTS[command_id] if command_id < _SMALL else _encode_varint(command_id)
    return b"".join(
        (
            b"\x0a",
            _VARINTS[size] if size < _SMALL else _encode_varint(size),
            opening,
            body,
            tail,
            b"\x12",
            _VARINTS[len(ident)],
            ident,
        )
    )


def encode(commands: Iterable[tuple[int, bytes, int]], tail: bytes = b"") -> bytes:
    """Encode an envelope with any number of commands, each (slot, body, id).

    `tail` is appended to each body. Slot 0 makes an empty entry.
    """
    more = len(tail)
    parts: list[bytes] = []
    idents: list[bytes] = []
    for slot, body, command_id in commands:
        if slot:
            size = len(body) + more
            opening = _TAGS[slot] + (_VARINTS[size] if size < _SMALL else _encode_varint(size))
            size += len(opening)
            parts += (b"\x0a", _VARINTS[size] if size < _SMALL else _encode_varint(size), opening, body, tail)
        else:
            parts.append(b"\x0a\x00")
        idents.append(_VARINTS[command_id] if command_id < _SMALL else _encode_varint(command_id))
    packed = b"".join(idents)
    if packed:
        parts += (b"\x12", varint(len(packed)), packed)
    return b"".join(parts)


def read_varint(data: bytes, pos: int, end: int) -> tuple[int, int]:
    """Return the number at `pos`, and the position after it. Raises EnvelopeError if it does not end before `end`."""
    if pos < end and data[pos] < 128:
        return data[pos], pos + 1
    if pos + 1 < end and data[pos + 1] < 128:
        return data[pos] & 127 | data[pos + 1] << 7, pos + 2
    value = shift = 0
    while pos < end and shift < 70:
        byte = data[pos]
        pos += 1
        value |= (byte & 127) << shift
        if byte < 128:
            return value & 0xFFFFFFFFFFFFFFFF, pos
        shift += 7
    raise EnvelopeError("a number is truncated or too long")


def number_of(ident: bytes) -> int:
    """Decode an id that `split` returned."""
    if len(ident) == 2:
        return ident[0] & 127 | ident[1] << 7
    number = 0
    for byte in ident[::-1]:
        number = number << 7 | byte & 127
    return number & 0xFFFFFFFFFFFFFFFF


def _skip(data: bytes, pos: int, end: int, wire_type: int) -> int:
    """Return the position after the field's value."""
    if wire_type == 0:
        return read_varint(data, pos, end)[1]
    if wire_type == 2:
        size, pos = read_varint(data, pos, end)
        pos += size
    elif wire_type == 1:
        pos += 8
    elif wire_type == 5:
        pos += 4
    else:
        raise EnvelopeError(f"a field has the unknown wire type {wire_type}")
    if pos > end:
        raise EnvelopeError("a field is truncated")
    return pos


def _decode_entry(data: bytes, pos: int, end: int) -> tuple[int, bytes]:
    slot = 0
    body = b""
    # The usual entry is a short command with a field number below 16.
    if end - pos > 1 and data[pos] & 0x87 == 2:
        size, start = data[pos + 1], pos + 2
        if size > 127 and start < end:
            size, start = size & 127 | data[start] << 7, start + 1
        if start + size == end and size <= _SHORT:
            return data[pos] >> 3, data[start:end]
    while pos < end:
        tag, pos = read_varint(data, pos, end)
        if tag & 7 == 2:
            size, pos = read_varint(data, pos, end)
            if pos + size > end:
                raise EnvelopeError("a command is truncated")
            slot, body = tag >> 3, data[pos : pos + size]
            pos += size
        else:
            pos = _skip(data, pos, end, tag & 7)
    return slot, body


def _decode_single(data: bytes, start: int) -> Command | None:
    """Decode the most common envelope: one short command with a field number below 16. None: use `_decode_any`."""
    try:
        size, pos = data[start + 1], start + 2
        if size > 127:
            size, pos = size & 127 | data[pos] << 7, pos + 1
        stop = pos + size
        tag, size, pos = data[pos], data[pos + 1], pos + 2
        if size > 127:
            size, pos = size & 127 | data[pos] << 7, pos + 1
        if (
            pos + size != stop
            or size > _SHORT
            or data[start] != 0x0A
            or tag & 0x87 != 2
            or data[stop] != 0x12
            or stop + 2 + data[stop + 1] != len(data)
        ):
            return None
        ident, end = read_varint(data, stop + 2, len(data))
    except IndexError, EnvelopeError:
        return None
    return Command(tag >> 3, data[pos:stop], ident) if end == len(data) else None


def decode(data: bytes, start: int = 0) -> list[Command]:
    """Decode the commands of an envelope that fills `data` from `start` on. Raises EnvelopeError."""
    single = _decode_single(data, start)
    return _decode_any(data, start) if single is None else [single]


def _decode_any(data: bytes, start: int) -> list[Command]:
    slots, bodies, idents, _ = split(data, start)
    new = tuple.__new__
    return [new(Command, (slots[at], bodies[at], number_of(ident))) for at, ident in enumerate(idents)]


def split(data: bytes, start: int = 0) -> tuple[list[int], list[bytes], list[bytes], bytes | None]:
    """Return the slots, the bodies and the encoded ids of an envelope's commands, and its serialized HealthFeedback.

    The three lists have the same length. Raises EnvelopeError.
    """
    slots: list[int] = []
    bodies: list[bytes] = []
    idents: list[bytes] = []
    feedback = None
    pos, end = start, len(data)
    while pos < end:
        tag = data[pos]
        # The usual field is a command of less than 126 bytes with a field number below 16.
        if tag == _ENTRY_TAG and (begin := pos + 4) <= end:
            size, inner = data[pos + 3], data[pos + 2]
            if data[pos + 1] - 2 == size < 126 and inner & 0x87 == 2:
                pos = begin + size
                slots.append(inner >> 3)
                bodies.append(data[begin:pos])
                continue
        if tag == ID_TAG and (run := _match_ids(data, pos)):
            # A tag looks like a number too.
            idents += _find_varints(run[0])[1::2]
            pos = run.end()
            continue
        tag, begin = (tag, pos + 1) if tag < 128 else read_varint(data, pos, end)
        if tag & 7 == 2:
            size, begin = read_varint(data, begin, end)
            pos = begin + size
        else:
            pos = _skip(data, begin, end, tag & 7)
        if pos > end:
            break
        if tag == _ENTRY_TAG:
            slot, body = _decode_entry(data, begin, pos)
            slots.append(slot)
            bodies.append(body)
        elif tag in (_PACKED_IDS_TAG, ID_TAG):
            idents += _split_ids(data[begin:pos])
        elif tag == _FEEDBACK_TAG:
            feedback = data[begin:pos]
    if pos > end:
        raise EnvelopeError("a field is truncated")
    if len(slots) != len(idents):
        raise EnvelopeError(f"the envelope has {len(slots)} commands but {len(idents)} ids")
    return slots, bodies, idents, feedback


def _split_ids(packed: bytes) -> list[bytes]:
    idents = _find_varints(packed)
    # The search skips the bytes that belong to no valid number.
    if sum(map(len, idents)) != len(packed):
        raise EnvelopeError("an id is truncated or too long")
    return idents


def find_field(data: bytes, number: int) -> bytes | None:
    """Return the last bytes, string or message field with this number in a message, or None. Raises EnvelopeError."""
    wanted = number << 3 | 2
    found: bytes | None = None
    pos, end = 0, len(data)
    while pos < end:
        tag, pos = read_varint(data, pos, end)
        stop = _skip(data, pos, end, tag & 7)
        if tag == wanted:
            size, pos = read_varint(data, pos, end)
            found = data[pos : pos + size]
        pos = stop
    return found
