"""The format of parts, the files that hold a backup's key-value pairs. See `docs/reference/backup-format.md`.

A part is a sequence of *blocks*, each of which is the result of one scan request.
"""

import contextlib
import hashlib
import io
import operator
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Annotated, Final

import msgspec
import zstandard
from msgspec import Meta

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.spans import Span
from pytikv.errors import format_key

BLOCK_BYTES: Final = 1 << 20
BLOCK_PAIRS: Final = 1024
STEP_PAIRS: Final = 4096
"""To save requests, small blocks are written and checked together, up to this many pairs and `BLOCK_BYTES`.

More pairs would cost more in garbage collection and page faults.
"""
PART_BYTES: Final = 4 << 20
"""A part ends with the block that brings the part to this size, before compression."""
MAX_PART_BYTES: Final = 64 << 20
"""Readers refuse a larger part, compressed or not. The last block may hold a value of 32 MiB."""
MAX_PAIR_BYTES: Final = 32 << 20
MAX_BLOCK_PAIRS: Final = 1 << 16
VOLUME_NAME: Final = re.compile(r"volume-[0-9]{6}")
PART_NAME: Final = re.compile(r"(?:volume-[0-9]{6}/)?(txn|raw)-[0-9]{6,12}-[0-9]{6,12}-[0-9a-f]{16}\.zst(\.age)?\Z")

CATALOG_START: Final = b'{"indexes"'
_MAX_CATALOGS: Final = 100
_KEPT_PAIRS: Final = 100_000
"""A part with more pairs is decoded twice instead of being kept, because a decoded pair takes 100 extra bytes."""
_LEVEL: Final = 1
_COLUMN: Final = Meta(max_length=MAX_BLOCK_PAIRS)
Count = Annotated[int, Meta(ge=0)]
PartName = Annotated[str, Meta(pattern="^" + PART_NAME.pattern)]
PartSize = Annotated[int, Meta(ge=0, le=MAX_PART_BYTES)]
Cipher = Callable[[bytes], bytes]


class Block(msgspec.Struct, array_like=True, dict=True):
    """All pairs from the end of the previous block up to `end`, in key order.

    `expires` has the Unix time at which each key expires (0: never). `expires` is empty if no key expires.
    """

    end: bytes
    keys: Annotated[list[bytes], _COLUMN]
    values: Annotated[list[bytes], _COLUMN]
    expires: Annotated[list[Count], _COLUMN]

    @cached_property
    def size(self) -> int:
        """The total size of the keys and values. It is cached, so do not add pairs after reading it."""
        return sum(map(len, self.keys)) + sum(map(len, self.values))

    @property
    def expiring(self) -> int:
        """The number of pairs that expire."""
        return sum(map(bool, self.expires))

    def catalogs(self) -> list[bytes]:
        """Return the keys whose values begin like the catalog row of a table."""
        return [key for key, value in zip(self.keys, self.values, strict=True) if value.startswith(CATALOG_START)]

    def within(self, span: Span) -> Block:
        """Return the pairs in `span`. The result does not end after `span`."""
        low = bisect_left(self.keys, span.start)
        high = bisect_left(self.keys, span.end) if span.end else len(self.keys)
        end = min(self.end or span.end, span.end or self.end)
        if (low, high, end) == (0, len(self.keys), self.end):
            return self
        return Block(end, self.keys[low:high], self.values[low:high], self.expires[low:high])

    def select(self, wanted: list[int]) -> Block:
        """Return a block with only the pairs at the indexes in `wanted`."""
        expires = [self.expires[at] for at in wanted] if self.expires else []
        return Block(self.end, [self.keys[at] for at in wanted], [self.values[at] for at in wanted], expires)


def joined_blocks(blocks: Iterable[Block]) -> Iterator[Block]:
    """Join neighbouring blocks of transactional pairs, up to `STEP_PAIRS` and `BLOCK_BYTES`."""
    held: list[Block] = []
    pairs = size = 0
    for block in blocks:
        if held and (pairs + len(block.keys) > STEP_PAIRS or size + block.size > BLOCK_BYTES):
            yield _as_one(held, size)
            held, pairs, size = [], 0, 0
        held.append(block)
        pairs += len(block.keys)
        size += block.size
        # Reading on before a full block is written would double the memory for large values.
        if pairs >= STEP_PAIRS or size >= BLOCK_BYTES:
            yield _as_one(held, size)
            held, pairs, size = [], 0, 0
    if held:
        yield _as_one(held, size)


def _as_one(blocks: list[Block], size: int) -> Block:
    whole = Block(blocks[-1].end, [], [], [])
    for block in blocks:
        whole.keys += block.keys
        whole.values += block.values
    vars(whole)["size"] = size
    return whole


class BackupPart(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The manifest entry of a part. `size` and `sha256` describe the file, and `payload` is the size of its pairs.

    `catalogs` has the keys of the part's first catalog rows, so that their tables can be named even if the file is
    lost.
    """

    file: PartName
    span: Span
    size: PartSize
    sha256: str
    pairs: Count
    payload: Count
    expiring: Count
    catalogs: tuple[bytes, ...] = ()

    @property
    def may_have_unlisted(self) -> bool:
        """Whether `catalogs` may be incomplete: it is at its limit, or this is a placeholder for a lost file."""
        return len(self.catalogs) >= _MAX_CATALOGS or not self.file


class _Head(msgspec.Struct):
    backup: str
    span: Span


class PartBuilder:
    """Collects the blocks of one part."""

    def __init__(self, backup_id: str, span: Span) -> None:
        """Start an empty part at `span.start`. Each added block moves the end."""
        self._backup_id = backup_id
        self._span = span
        self._records: list[bytes] = []
        self._pairs = self._payload = self._expiring = 0
        self._size = 0
        self._catalogs: list[bytes] = []

    @property
    def is_full(self) -> bool:
        """Whether the part has reached `PART_BYTES`, and should be finished."""
        return self._size >= PART_BYTES

    def add(self, block: Block) -> None:
        """Append the next block. Raises BackupError if a pair is too large to be restored."""
        size = block.size
        if size > MAX_PAIR_BYTES:
            key = format_key(block.keys[-1])
            raise BackupError(f"the pair of {key} has more than {MAX_PAIR_BYTES >> 20} MiB, which no backup can hold")
        record = msgspec.msgpack.encode(block)
        self._records += (len(record).to_bytes(4), record)
        self._size += len(record)
        self._span = Span(self._span.kind, self._span.start, block.end)
        self._pairs += len(block.keys)
        self._payload += size
        self._expiring += block.expiring
        # One search of the encoded block avoids checking each value in most blocks.
        if CATALOG_START in record:
            self._catalogs += block.catalogs()

    def finish(self, stem: str, encrypt: Cipher | None = None) -> tuple[BackupPart, bytes]:
        """Return the part's manifest entry and file contents. The file name begins with `stem`."""
        head = msgspec.msgpack.encode(_Head(self._backup_id, self._span))
        data = compress([len(head).to_bytes(4), head, *self._records])
        self._records.clear()
        if encrypt is not None:
            data = encrypt(data)
        sha256 = hashlib.sha256(data).hexdigest()
        name = _name(stem, sha256, is_encrypted=encrypt is not None)
        counts = (self._pairs, self._payload, self._expiring)
        return BackupPart(name, self._span, len(data), sha256, *counts, _listed(self._span, self._catalogs)), data


def _listed(span: Span, catalogs: list[bytes]) -> tuple[bytes, ...]:
    return tuple(catalogs[:_MAX_CATALOGS]) if span.kind == "txn" else ()


def compress(pieces: list[bytes]) -> bytes:
    """Compress the concatenation of `pieces` into one zstd frame whose header has the uncompressed size."""
    # Piece by piece, because joining them would take another copy of large values.
    out = io.BytesIO()
    packer = zstandard.ZstdCompressor(level=_LEVEL)
    with packer.stream_writer(out, size=sum(map(len, pieces)), closefd=False) as stream:
        for piece in pieces:
            stream.write(piece)
    return out.getvalue()


def backup_id_of(data: bytes, decrypt: Cipher | None) -> str:
    """Return the backup id in the header of the part file `data`. Raises ValueError if it cannot be decoded."""
    plain = decompress(data if decrypt is None else decrypt(data))
    return msgspec.msgpack.decode(next(_records(plain), b""), type=_Head).backup


def _name(stem: str, sha256: str, *, is_encrypted: bool) -> str:
    # With the hash in the name, two runs that write to one folder never replace each other's parts.
    return f"{stem}-{sha256[:16]}.zst{'.age' if is_encrypted else ''}"


def stem_of(name: str) -> str:
    """Return the name of a part without its hash."""
    return name.rpartition("-")[0]


@contextlib.contextmanager
def as_damage(where: str) -> Iterator[None]:
    """Turn a decoding error inside the `with` block into BackupDamaged for the file `where`."""
    try:
        yield
    except (ValueError, RecursionError) as error:
        raise BackupDamaged(f"{where} is damaged: {error}") from None


def unpack(
    name: str, data: bytes, backup_id: str, decrypt: Cipher | None = None, *, lists_catalogs: bool = True
) -> tuple[BackupPart, Iterator[Block]]:
    """Validate a part file, and return its manifest entry and its blocks. Raises ValueError if it is damaged.

    Searching for catalog rows takes as long as hashing, so pass `lists_catalogs=False` if the manifest lists them.
    """
    sha256 = hashlib.sha256(data).hexdigest()
    if name != _name(stem_of(name), sha256, is_encrypted=decrypt is not None):
        raise ValueError("its SHA-256 is wrong")
    plain = decompress(data if decrypt is None else decrypt(data))
    records = _records(plain)
    head = msgspec.msgpack.decode(next(records, b""), type=_Head)
    if head.backup != backup_id:
        raise ValueError("it belongs to another backup")
    pairs = payload = expiring = 0
    catalogs: list[bytes] = []
    has_catalogs = lists_catalogs and CATALOG_START in plain
    kept: list[Block] = []
    rest: Span | None = head.span
    for block in _blocks(plain):
        rest = _follow(rest, block)
        at = bisect_left(block.keys, MARKER_PREFIX)
        if at < len(block.keys) and block.keys[at].startswith(MARKER_PREFIX):
            raise ValueError(f"it holds the reserved key {format_key(block.keys[at])}")
        pairs += len(block.keys)
        payload += block.size
        expiring += block.expiring
        catalogs += block.catalogs() if has_catalogs else []
        if pairs <= _KEPT_PAIRS:
            kept.append(block)
    if rest is not None:
        raise ValueError("its blocks do not cover its range")
    part = BackupPart(name, head.span, len(data), sha256, pairs, payload, expiring, _listed(head.span, catalogs))
    return part, iter(kept) if pairs <= _KEPT_PAIRS else _blocks(plain)


def decompress(data: bytes) -> bytes:
    """Decompress one zstd frame. Raises ValueError if it is damaged or too large."""
    try:
        # The decompressor allocates the size that the frame states, and fails if there is more.
        if not 0 <= zstandard.frame_content_size(data) <= MAX_PART_BYTES:
            raise ValueError(f"it does not state a size of at most {MAX_PART_BYTES >> 20} MiB")
        return zstandard.ZstdDecompressor().decompress(data, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise ValueError(f"it cannot be decompressed: {error}") from None


def _records(plain: bytes) -> Iterator[memoryview]:
    rest = memoryview(plain)
    while rest:
        end = 4 + int.from_bytes(rest[:4])
        if end > len(rest):
            raise ValueError("its last record is cut off")
        yield rest[4:end]
        rest = rest[end:]


def _blocks(plain: bytes) -> Iterator[Block]:
    records = _records(plain)
    next(records)
    return (msgspec.msgpack.decode(record, type=Block) for record in records)


def _follow(rest: Span | None, block: Block) -> Span | None:
    """Check that `block` covers the start of the span `rest` with sorted keys, and return the span that remains."""
    keys = block.keys
    if len(block.values) != len(keys) or len(block.expires) not in (0, len(keys)):
        raise ValueError("the columns of a block differ in length")
    if rest is None or not (block.end == rest.end or (block.end > rest.start and rest.contains(block.end))):
        raise ValueError("a block lies outside its range")
    own = Span(rest.kind, rest.start, block.end)
    if keys and not (own.contains(keys[0]) and own.contains(keys[-1]) and all(map(operator.lt, keys, keys[1:]))):
        raise ValueError("its keys are out of order")
    return rest.after(block.end)
