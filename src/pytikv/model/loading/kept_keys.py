"""The keys that a load keeps with its positions, so that a continued load finds repeats without its earlier rows.

They are in a file beside the progress file, or in attachments of the job in the store. Both hold a series of
`StepKeys`. If some are missing or damaged, the load reads these rows again.
"""

from __future__ import annotations

import contextlib
import functools
import struct
import zlib
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Part
from pytikv.jobs.slots import Slot, read_attachments
from pytikv.model.files.columns import Numbered
from pytikv.model.files.file_sets import rows_of
from pytikv.model.loading.shared_keys import PackedKeys, pack_keys
from pytikv.model.rows.by_key import Rows
from pytikv.transfer.csv_rows import BadRow

CHUNK_BYTES = 512 << 10

_FRAME: Final = struct.Struct(">II")
"""The size and the CRC-32 of what follows."""
_HEAD: Final = struct.Struct(">IQQIII")
"""The part, its first row, the end, the number of keys, and the lengths of the lowest and the highest key."""


class StepKeys(NamedTuple):
    """The keys of the rows of a part from `first` to before `end`. Rows that could not be read have none."""

    part: int
    first: int
    end: int
    keys: PackedKeys

    def encode(self) -> bytes:
        """Return the bytes to keep."""
        number, low, high, packed = self.keys
        body = _HEAD.pack(self.part, self.first, self.end, number, len(low), len(high)) + low + high + packed
        return _FRAME.pack(len(body), zlib.crc32(body)) + body


def _decode(body: bytes) -> StepKeys:
    part, first, end, number, low_size, high_size = _HEAD.unpack_from(body)
    high_at = _HEAD.size + low_size
    packed_at = high_at + high_size
    keys = PackedKeys(number, body[_HEAD.size : high_at], body[high_at:packed_at], body[packed_at:])
    return StepKeys(part, first, end, keys)


class _Decoder:
    """Decodes a series of `StepKeys` that comes in chunks of any size, up to its first damaged byte."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._is_damaged = False

    def feed(self, chunk: bytes) -> Iterator[StepKeys]:
        if self._is_damaged:
            return
        self._buffer += chunk
        while len(self._buffer) >= _FRAME.size:
            size, checksum = _FRAME.unpack_from(self._buffer)
            end = _FRAME.size + size
            if len(self._buffer) < end:
                return
            body = bytes(self._buffer[_FRAME.size : end])
            if size < _HEAD.size or zlib.crc32(body) != checksum:
                self._is_damaged = True
                return
            del self._buffer[:end]
            yield _decode(body)


class Coverage:
    """Counts, for each part, the rows from its start whose keys are known."""

    def __init__(self, parts: Sequence[Part]) -> None:
        self._positions = list(map(rows_of, parts))
        self.rows = [0] * len(parts)

    def admit(self, step: StepKeys) -> bool:
        """Count a step and return True, if it continues the known rows and lies before the position of its part."""
        if step.part >= len(self.rows):
            return False
        if not step.first <= self.rows[step.part] < step.end <= self._positions[step.part]:
            return False
        self.rows[step.part] = step.end
        return True

    def missing(self, part: Part) -> int:
        """Return how many of a part's written rows must be read again for their keys."""
        return self._positions[part.number] - self.rows[part.number]


def keys_of(rows: Rows[Any], part: int, first: int, source: Iterable[Numbered | BadRow]) -> StepKeys:
    """Return the keys of some rows that an earlier run has written."""
    keys, end = [], first
    for row in source:
        end += 1
        # The earlier run has reported the rows that do not fit.
        if not isinstance(row, BadRow):
            with contextlib.suppress(InvalidArgument):
                keys.append(rows.writer.put_operation(row[1], None, True).place)
    return StepKeys(part, first, end, pack_keys(keys))


class KeyFile:
    """The keys of a load with a progress file. Raises OSError."""

    def __init__(self, progress_file: Path) -> None:
        self._path = progress_file.with_name(f".{progress_file.name}.keys")

    def read(self) -> Iterator[StepKeys]:
        """Yield the keys of all steps."""
        decoder = _Decoder()
        with contextlib.suppress(FileNotFoundError), self._path.open("rb") as file:
            for chunk in iter(functools.partial(file.read, CHUNK_BYTES), b""):
                yield from decoder.feed(chunk)

    def add(self, step: StepKeys) -> None:
        """Append the keys of a step."""
        with self._path.open("ab") as file:
            file.write(step.encode())

    def trim(self, parts: Sequence[Part]) -> None:
        """Drop the keys of the rows that will be loaded again, and what a crash has cut off."""
        if not self._path.exists():
            return
        draft = self._path.with_name(self._path.name + ".new")
        with draft.open("wb") as file:
            file.writelines(step.encode() for step in filter(Coverage(parts).admit, self.read()))
        draft.replace(self._path)

    def remove(self) -> None:
        """Delete the file."""
        self._path.unlink(missing_ok=True)


async def store_keys(txn: AsyncTransaction, slot: Slot, step: StepKeys) -> None:
    """Attach the keys of a step to its part in the store."""
    data = step.encode()
    for at in range(0, len(data), CHUNK_BYTES):
        await slot.attach(txn, b"%016x-%016x/%08x" % (step.first, step.end, at), data[at : at + CHUNK_BYTES])


async def stored_keys(txn: Reader, run: int) -> AsyncIterator[StepKeys]:
    """Yield what `store_keys` has written for a job."""
    decoder = _Decoder()
    async for chunk in read_attachments(txn, run):
        for step in decoder.feed(chunk):
            yield step
