"""Lock and write records, byte for byte as TiKV writes them.

A *lock* announces that a transaction will change a key. A *write* record says that a transaction has changed the key
(PUT, DELETE), has locked the key (LOCK) or was rolled back (ROLLBACK). Both start with a type and fixed fields,
followed by optional fields, each with a tag byte, in a fixed order. Decoding stops at an unknown tag, because newer
versions add their fields at the end.

*Short values*, up to 255 bytes, are part of the record. Longer values are in ``default`` at the start_ts.

*Last change* is a pair: (0, 0) unknown; (0, 1) there is no older PUT, or the latest change is a DELETE; (ts, n) the
latest change older than this record is at `ts`, about n versions below.

*Shared locks*: a record of type SHARED is a container. Its `members` are LOCK or PESSIMISTIC locks of different
transactions; its own primary and timestamps are empty. Members are stored in the order of their start_ts (in TiKV: in
any order), so that equal containers have equal bytes.

Decoding checks only the structure. `mvcc.consistency` checks whether timestamps make sense.

Sources: TiKV components/txn_types/src/{lock,write,types}.rs.
"""

import dataclasses
import enum
import operator
import re
import struct
from collections.abc import Sequence
from typing import Final

from pytikv.codec import envelope
from pytikv.errors import StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

SHORT_VALUE_MAX: Final = 255
_PROTECTED: Final = b"p"
_SHRINK_ONLY: Final = 1
_start_ts: Final = operator.attrgetter("start_ts")


class LockType(enum.IntEnum):
    """The type of a lock. The value is the first byte of its record."""

    PUT = ord("P")
    DELETE = ord("D")
    LOCK = ord("L")
    PESSIMISTIC = ord("S")
    SHARED = ord("H")


class WriteType(enum.IntEnum):
    """The type of a write record. The value is its first byte."""

    PUT = ord("P")
    DELETE = ord("D")
    LOCK = ord("L")
    ROLLBACK = ord("R")


# Dictionaries, because calling an enum class takes four times as long.
_LOCK_TYPES: Final = {int(kind): kind for kind in LockType}
_WRITE_TYPES: Final = {int(kind): kind for kind in WriteType}
_WRITE_OF_LOCK: Final = {LockType.PUT: WriteType.PUT, LockType.DELETE: WriteType.DELETE, LockType.LOCK: WriteType.LOCK}
LOCK_OPS: Final = {
    LockType.PUT: kvrpcpb.Op.Put,
    LockType.DELETE: kvrpcpb.Op.Del,
    LockType.LOCK: kvrpcpb.Op.Lock,
    LockType.PESSIMISTIC: kvrpcpb.Op.PessimisticLock,
    LockType.SHARED: kvrpcpb.Op.SharedLock,
}
"""The protobuf names of lock types."""


def short_value(value: bytes | None) -> bytes:
    """Encode the short value of a record. The result is empty if there is no short value."""
    if value is None:
        return b""
    if len(value) > SHORT_VALUE_MAX:
        raise ValueError(f"a short value has at most {SHORT_VALUE_MAX} bytes, not {len(value)}")
    return b"v%c%b" % (len(value), value)


def _last_change(ts: int, versions: int) -> bytes:
    return b"l" + fixed(ts) + varint(versions) if ts or versions else b""


def _parse_last_change(parser: Parser) -> tuple[int, int]:
    ts, versions = parser.fixed(), parser.varint()
    if ts and not versions:
        raise Damage("its last change has a timestamp but no distance")
    return ts, versions if ts else min(versions, 1)


@dataclasses.dataclass(slots=True)
class Lock:
    """A lock record, or the container of shared locks. Copy a lock that is in use before you change it."""

    lock_type: LockType
    primary: bytes
    """The wire key that decides the transaction."""
    start_ts: int
    ttl_ms: int = 0
    short_value: bytes | None = None
    for_update_ts: int = 0
    """Not 0 if the transaction is pessimistic."""
    txn_size: int = 0
    min_commit_ts: int = 0
    use_async_commit: bool = False
    secondaries: tuple[bytes, ...] = ()
    """Wire keys, only in the primary's lock of an async commit."""
    rollback_ts: tuple[int, ...] = ()
    """Transactions whose protected rollback the commit of this lock might overwrite."""
    last_change_ts: int = 0
    versions_to_last_change: int = 0
    txn_source: int = 0
    is_locked_with_conflict: bool = False
    generation: int = 0
    """Not 0 if written by a pipelined transaction."""
    use_one_pc: bool = False
    """Only for locks in memory; not stored."""
    members: tuple[Lock, ...] = ()
    """The locks in a SHARED container, by start_ts."""
    shrink_only: bool = False
    """Whether a SHARED container accepts no new members."""

    @property
    def is_shared(self) -> bool:
        """Whether this is a container of shared locks."""
        return self.lock_type is LockType.SHARED

    @property
    def is_pessimistic_lock(self) -> bool:
        """Whether this is a pessimistic lock, taken before the mutation is known."""
        return self.lock_type is LockType.PESSIMISTIC

    @property
    def is_pessimistic_txn(self) -> bool:
        """Whether the lock belongs to a pessimistic transaction."""
        return self.for_update_ts != 0

    @property
    def write_type(self) -> WriteType | None:
        """The type of record that committing the lock writes; None for pessimistic locks and containers."""
        return _WRITE_OF_LOCK.get(self.lock_type)

    def member(self, start_ts: int) -> Lock | None:
        """Return the lock of one transaction in a container, or None."""
        return next((lock for lock in self.members if lock.start_ts == start_ts), None)

    def with_member(self, lock: Lock) -> Lock:
        """Return a container with `lock`, which replaces an existing lock of the same transaction."""
        if lock.lock_type not in (LockType.LOCK, LockType.PESSIMISTIC):
            raise ValueError(f"a shared lock must be LOCK or PESSIMISTIC, not {lock.lock_type.name}")
        others = [one for one in self.members if one.start_ts != lock.start_ts]
        return dataclasses.replace(self, members=tuple(sorted([*others, lock], key=_start_ts)))

    def without_member(self, start_ts: int) -> Lock:
        """Return a container without the lock of one transaction."""
        return dataclasses.replace(self, members=tuple(one for one in self.members if one.start_ts != start_ts))

    def encode(self) -> bytes:
        """Encode the record."""
        if self.is_shared:
            return self._encode_shared()
        before, after = self.frame()
        return b"%c%b%b%b" % (self.lock_type, before, short_value(self.short_value), after)

    def frame(self) -> tuple[bytes, bytes]:
        """Return the bytes between the type and the short value, and the bytes after the short value.

        A transaction's locks often differ only in the type and the value. Then this is computed once for all.
        """
        parts = []
        for tag, number in ((b"f", self.for_update_ts), (b"t", self.txn_size), (b"c", self.min_commit_ts)):
            if number:
                parts.append(tag + fixed(number))
        if self.use_async_commit:
            parts.append(b"a" + varint(len(self.secondaries)))
            parts.extend(map(compact_bytes, self.secondaries))
        if self.rollback_ts:
            parts.append(b"r" + varint(len(self.rollback_ts)))
            parts.extend(map(fixed, self.rollback_ts))
        parts.append(_last_change(self.last_change_ts, self.versions_to_last_change))
        if self.txn_source:
            parts.append(b"s" + varint(self.txn_source))
        if self.is_locked_with_conflict:
            parts.append(b"F")
        if self.generation:
            parts.append(b"g" + fixed(self.generation))
        return compact_bytes(self.primary) + varint(self.start_ts) + varint(self.ttl_ms), b"".join(parts)

    def _encode_shared(self) -> bytes:
        flags = b"i" + bytes((_SHRINK_ONLY,)) if self.shrink_only else b""
        members = [compact_bytes(lock.encode()) for lock in self.members]
        return b"H" + flags + b"h" + varint(len(members)) + b"".join(members)

    def info(self, wire_key: bytes) -> kvrpcpb.LockInfo:
        """Return the lock in the form that clients get. `wire_key`: the locked key."""
        if self.is_shared:
            return kvrpcpb.LockInfo(
                key=wire_key,
                lock_type=kvrpcpb.Op.SharedLock,
                shared_lock_infos=[lock.info(wire_key) for lock in self.members],
            )
        return kvrpcpb.LockInfo(
            primary_lock=self.primary,
            lock_version=self.start_ts,
            key=wire_key,
            lock_ttl=self.ttl_ms,
            txn_size=self.txn_size,
            lock_type=LOCK_OPS[self.lock_type],
            lock_for_update_ts=self.for_update_ts,
            use_async_commit=self.use_async_commit,
            min_commit_ts=self.min_commit_ts,
            secondaries=self.secondaries,
        )


def decode_lock(data: bytes) -> Lock:
    """Decode a lock record. Raises StorageError if it is damaged."""
    try:
        parser = Parser(data)
        kind = _LOCK_TYPES.get(parser.byte())
        if kind is None:
            raise Damage("unknown type")
        return _parse_shared(parser) if kind is LockType.SHARED else _parse_lock(kind, parser)
    except Damage as error:
        raise StorageError(f"damaged lock record: {error}") from error


def _parse_lock(kind: LockType, parser: Parser) -> Lock:
    lock = Lock(kind, parser.compact_bytes(), parser.varint())
    if parser.more:
        lock.ttl_ms = parser.varint()
    while parser.more:
        tag = parser.byte()
        if tag == 0x76:  # v
            lock.short_value = parser.take(parser.byte())
        elif tag == 0x66:  # f
            lock.for_update_ts = parser.fixed()
        elif tag == 0x74:  # t
            lock.txn_size = parser.fixed()
        elif tag == 0x63:  # c
            lock.min_commit_ts = parser.fixed()
        elif tag == 0x61:  # a
            lock.use_async_commit = True
            lock.secondaries = tuple([parser.compact_bytes() for _ in range(parser.varint())])
        elif tag == 0x72:  # r
            lock.rollback_ts = tuple([parser.fixed() for _ in range(parser.varint())])
        elif tag == 0x6C:  # l
            lock.last_change_ts, lock.versions_to_last_change = _parse_last_change(parser)
        elif tag == 0x73:  # s
            lock.txn_source = parser.varint()
        elif tag == 0x46:  # F
            lock.is_locked_with_conflict = True
        elif tag == 0x67:  # g
            lock.generation = parser.fixed()
        else:
            break
    return lock


def _parse_shared(parser: Parser) -> Lock:
    container = Lock(LockType.SHARED, b"", 0)
    members: dict[int, Lock] = {}
    while parser.more:
        tag = parser.byte()
        if tag == 0x69:  # i
            flags = parser.byte()
            if flags & ~_SHRINK_ONLY:
                raise Damage("unknown flags")
            container.shrink_only = bool(flags)
        elif tag == 0x68:  # h
            for _ in range(parser.varint()):
                inner = Parser(parser.compact_bytes())
                kind = _LOCK_TYPES.get(inner.byte())
                if kind is None or kind is LockType.SHARED:
                    raise Damage("a member has an unknown type")
                lock = _parse_lock(kind, inner)
                members[lock.start_ts] = lock
        else:
            break
    container.members = tuple(sorted(members.values(), key=_start_ts))
    return container


@dataclasses.dataclass(slots=True)
class Write:
    """A write record. Its key contains the commit_ts, or the start_ts of a rollback."""

    write_type: WriteType
    start_ts: int
    short_value: bytes | None = None
    has_overlapped_rollback: bool = False
    """Whether the record also marks a protected rollback of the transaction that started at its commit_ts."""
    gc_fence: int | None = None
    """None: never rewritten. 0: rewritten while it was the newest version. Else: the commit_ts of the next version."""
    last_change_ts: int = 0
    versions_to_last_change: int = 0
    txn_source: int = 0

    @classmethod
    def rollback(cls, start_ts: int, *, protected: bool) -> Write:
        """Create a rollback record. A protected record is never merged into a later record."""
        return cls(WriteType.ROLLBACK, start_ts, _PROTECTED if protected else None)

    @property
    def is_protected(self) -> bool:
        """Whether this is a protected rollback."""
        return self.write_type is WriteType.ROLLBACK and self.short_value == _PROTECTED

    def is_fenced_at(self, ts: int) -> bool:
        """Return whether a reader at `ts` must ignore this record, although it is the newest that the reader sees.

        The version at `gc_fence` is at or below `ts` but does not exist: garbage collection removed it together with
        this record, which was then written again to mark a rollback.
        """
        return self.gc_fence is not None and 0 < self.gc_fence <= ts

    def encode(self) -> bytes:
        """Encode the record."""
        before, after = self.frame()
        return b"%c%b%b%b" % (self.write_type, before, short_value(self.short_value), after)

    def frame(self) -> tuple[bytes, bytes]:
        """Return the bytes between the type and the short value, and the bytes after the short value.

        See `Lock.frame`.
        """
        parts = [b"R"] if self.has_overlapped_rollback else []
        if self.gc_fence is not None:
            parts.append(b"F" + fixed(self.gc_fence))
        parts.append(_last_change(self.last_change_ts, self.versions_to_last_change))
        if self.txn_source:
            parts.append(b"S" + varint(self.txn_source))
        return varint(self.start_ts), b"".join(parts)


# The most common record: a PUT with a current timestamp (a varint of nine bytes, all but the last with the high bit
# set) and a short value, without other fields. It is recognised by unpacking it once.
_opening = struct.Struct("<BQBBB").unpack_from
_CONTINUED: Final = 0x8080808080808080
_OPENING_BYTES: Final = 12
_OPENINGS: Final = re.compile(rb"(?:P[\x80-\xff]{8}[\0-\x7f]v.)*", re.DOTALL)
_opening_of: Final = operator.itemgetter(slice(_OPENING_BYTES))
_after_opening: Final = operator.itemgetter(slice(_OPENING_BYTES, None))


def short_put_value(data: bytes) -> bytes | None:
    """Return the value of the most common record, a PUT with only a short value. None: use `decode_write`."""
    if len(data) < _OPENING_BYTES:
        return None
    kind, start_ts, last, tag, size = _opening(data)
    if (
        kind == 0x50  # P
        and tag == 0x76  # v
        and size + _OPENING_BYTES == len(data)
        and last < 0x80
        and start_ts & _CONTINUED == _CONTINUED
    ):
        return data[_OPENING_BYTES:]
    return None


def short_put_values(records: Sequence[bytes]) -> list[bytes] | None:
    """Like `short_put_value` for each record, but faster. None: one of them needs `decode_write`."""
    openings = b"".join(map(_opening_of, records))
    if len(openings) != _OPENING_BYTES * len(records) or not _OPENINGS.fullmatch(openings):
        return None
    values: list[bytes] = list(map(_after_opening, records))
    return values if list(openings[_OPENING_BYTES - 1 :: _OPENING_BYTES]) == list(map(len, values)) else None


def _nine_byte_start_ts(data: bytes) -> int:
    """Return the start_ts of such a record. Joins its groups of seven bits in pairs, then in fours, then all."""
    bits = int.from_bytes(data[1:9], "little")
    bits = (bits & 0x007F007F007F007F) | (bits & 0x7F007F007F007F00) >> 1
    bits = (bits & 0x00003FFF00003FFF) | (bits & 0x3FFF00003FFF0000) >> 2
    return (bits & 0x0FFFFFFF) | (bits >> 4 & 0xFFFFFFF0000000) | data[9] << 56


def decode_write(data: bytes) -> Write:
    """Decode a write record. Raises StorageError if it is damaged."""
    value = short_put_value(data)
    if value is not None:
        return Write(WriteType.PUT, _nine_byte_start_ts(data), value)
    if (write := _other_common_put(data)) is not None:
        return write
    try:
        parser = Parser(data)
        kind = _WRITE_TYPES.get(parser.byte())
        if kind is None:
            raise Damage("unknown type")
        write = Write(kind, parser.varint())
        _parse_fields(write, parser)
        return write
    except Damage as error:
        raise StorageError(f"damaged write record: {error}") from error


_PUT_START_BYTES: Final = 10
_is_put_start = re.compile(rb"P[\x80-\xff]{8}[\0-\x7f]").match
_COMMON_SOURCES: Final = {b"": 0, b"S\xff\x01": 255}
"""The ends of a record without a `txn_source`, and of one that a restore or a copy has written."""


def _other_common_put(data: bytes) -> Write | None:
    """Decode a PUT of a long value, or one of a restore. None: the record needs the parser."""
    if not _is_put_start(data):
        return None
    value, end = None, _PUT_START_BYTES
    if len(data) >= _OPENING_BYTES and data[end] == 0x76:  # v
        end = _OPENING_BYTES + data[end + 1]
        value = data[_OPENING_BYTES:end]
    source = _COMMON_SOURCES.get(data[end:])
    if source is None or end > len(data):
        return None
    return Write(WriteType.PUT, _nine_byte_start_ts(data), value, txn_source=source)


def _parse_fields(write: Write, parser: Parser) -> None:
    while parser.more:
        tag = parser.byte()
        if tag == 0x76:  # v
            write.short_value = parser.take(parser.byte())
        elif tag == 0x52:  # R
            write.has_overlapped_rollback = True
        elif tag == 0x46:  # F
            write.gc_fence = parser.fixed()
        elif tag == 0x6C:  # l
            write.last_change_ts, write.versions_to_last_change = _parse_last_change(parser)
        elif tag == 0x53:  # S
            write.txn_source = parser.varint()
        else:
            break


# --- varints ----------------------------------------------------------------------------------------------------------
# Numbers and byte strings in lock and write records: encoders, and a parser.
#
# A *varint* is LEB128. *Compact bytes* are a length, as LEB128 of its zig-zag form (twice the length), and the bytes.
# Fixed numbers are eight big-endian bytes. The parser raises `Damage` for invalid data, which the decoders of records
# turn into a StorageError.
#
# Source: TiKV components/tikv_util/src/codec/{number,bytes}.rs.

_VARINT_BYTES_MAX = 10
_NINE_BYTES = 1 << 56
_TEN_BYTES = 1 << 63
_pack_nine = struct.Struct("<QB").pack


class Damage(ValueError):
    """The record is damaged. The text says why."""


def varint(value: int) -> bytes:
    """Encode an unsigned number of up to 64 bits.

    Current timestamps take nine bytes, and have a fast path: their groups of seven bits are moved apart in halves.
    """
    if not _NINE_BYTES <= value < _TEN_BYTES:
        return envelope.varint(value)
    bits = (value & 0x0FFFFFFF) | (value & 0xFFFFFFF0000000) << 4
    bits = (bits & 0x00003FFF00003FFF) | (bits & 0x0FFFC0000FFFC000) << 2
    bits = (bits & 0x007F007F007F007F) | (bits & 0x3F803F803F803F80) << 1
    return _pack_nine(bits | _CONTINUED, value >> 56)


def compact_bytes(data: bytes) -> bytes:
    """Encode a byte string."""
    return varint(len(data) << 1) + data


def fixed(value: int) -> bytes:
    """Encode a number of 64 bits in eight bytes."""
    return value.to_bytes(8, "big")


class Parser:
    """A position in a record."""

    __slots__ = ("at", "data")

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    @property
    def more(self) -> bool:
        """Whether there are more bytes."""
        return self.at < len(self.data)

    def byte(self) -> int:
        """Read one byte."""
        if self.at >= len(self.data):
            raise Damage("it is truncated")
        self.at += 1
        return self.data[self.at - 1]

    def take(self, size: int) -> bytes:
        """Read `size` bytes."""
        end = self.at + size
        if end > len(self.data):
            raise Damage("it is truncated")
        taken = self.data[self.at : end]
        self.at = end
        return taken

    def fixed(self) -> int:
        """Read a number of eight bytes."""
        return int.from_bytes(self.take(8), "big")

    def varint(self) -> int:
        """Read a LEB128 number of at most 64 bits."""
        data, at = self.data, self.at
        value = shift = 0
        for byte in data[at : at + _VARINT_BYTES_MAX]:
            at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                if value >> 64:
                    break
                self.at = at
                return value
            shift += 7
        too_long = shift == 7 * _VARINT_BYTES_MAX or value >> 64
        raise Damage("a number has more than 64 bits" if too_long else "it is truncated")

    def compact_bytes(self) -> bytes:
        """Read a byte string."""
        size = self.varint()
        if size & 1:
            raise Damage("a length is negative")
        return self.take(size >> 1)
