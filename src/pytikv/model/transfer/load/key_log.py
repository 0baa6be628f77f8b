"""The keys that a load keeps with its positions, so that a continued load finds repeats without its earlier rows.

They are in a file beside the progress file, or in attachments of the job in the store. Both hold a series of
`StepKeys`. If some are missing or damaged, the load reads these rows again.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import struct
import zlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv._support.atomic_files import replace_atomically
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow
from pytikv.jobs.parts import JobPart, totals
from pytikv.jobs.slots import Slot, read_attachments
from pytikv.model.formats.conversion.columns import Keyless, Numbered
from pytikv.model.formats.sources.file_sets import PartReader, extent_of, left_out_of, rows_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.transfer.load.duplicate_keys import PackedKeys, pack_keys, unpack_keys
from pytikv.model.transfer.load.load_options import LoadContext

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


class KeyCoverage:
    """Counts, for each part, the rows from its start whose keys are known."""

    def __init__(self, parts: Sequence[JobPart]) -> None:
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

    def missing(self, part: JobPart) -> int:
        """Return how many of a part's written rows must be read again for their keys."""
        return self._positions[part.number] - self.rows[part.number]


def keys_of(rows: Rows[Any], part: int, first: int, source: Iterable[Numbered | BadRow]) -> StepKeys:
    """Return the keys of some rows that an earlier run has written."""
    keys, end = [], first
    for row in source:
        end += 1
        # The earlier run has reported the rows that do not fit.
        if not isinstance(row, (BadRow, Keyless)):
            with contextlib.suppress(InvalidArgument):
                keys.append(rows.writer.put_operation(row[1], None, True).place)
    return StepKeys(part, first, end, pack_keys(keys))


class KeyLogFile:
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

    def trim(self, parts: Sequence[JobPart]) -> None:
        """Drop the keys of the rows that will be loaded again, and what a crash has cut off."""
        if not self._path.exists():
            return
        with replace_atomically(self._path) as file:
            file.writelines(step.encode() for step in filter(KeyCoverage(parts).admit, self.read()))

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


# --- earlier rows -----------------------------------------------------------------------------------------------------
# What the kept keys tell about the rows of a load's earlier runs: whether they exist, and would be replaced.

_SAMPLE_KEYS: Final = 16
"""How many rows of a step are looked up."""
_SAMPLE_STEPS: Final = 256
_COMPARED_ROWS: Final = 1_000_000
"""The keys of so many rows are in memory at once."""


class Sample(NamedTuple):
    """How many rows were looked up, and how many of these are missing. `bad` of all `rows` were never written."""

    size: int
    missing: int
    rows: int
    bad: int

    @property
    def are_some_deleted(self) -> bool:
        """Whether more rows are missing than the bad ones explain."""
        return self.missing > self.bad or self._share_deleted > 0.5

    @property
    def _share_deleted(self) -> float:
        return self.missing / self.size - self.bad / self.rows if self.size else 0


@dataclasses.dataclass
class EarlierRows:
    """The rows before the positions in `parts`. `steps` yields their keys."""

    load: LoadContext
    parts: Sequence[JobPart]
    steps: Callable[[], AsyncIterator[StepKeys]]

    async def sample(self) -> Sample:
        """Look up some rows, at even distances."""
        known, sums = KeyCoverage(self.parts), totals(self.parts)
        keys, gap = set[bytes](), 0
        async for step in self.steps():
            if known.admit(step):
                gap -= step.end - step.first
                if gap < 0:
                    keys.update(map(self.load.row_key, _spread(unpack_keys(step.keys.packed))))
                    gap = sums["rows"] // _SAMPLE_STEPS
        snapshot, found = await self.load.db.snapshot(cache=False), 0
        # Rows may be large, so only a few are in memory at once.
        rest = iter(sorted(keys))
        while some := list(itertools.islice(rest, _SAMPLE_KEYS)):
            found += len(await snapshot.batch_get(some))
        return Sample(len(keys), len(keys) - found, sums["rows"], sums["bad"])

    async def have_same_keys(self, reader: PartReader, earlier: Sequence[JobPart], new: Sequence[JobPart]) -> bool:
        """Read the written rows of some `earlier` parts from the `new` ones, and tell whether all keys come again."""
        by_extent = {extent_of(part): part for part in new}
        if any(rows_of(part) and extent_of(part) not in by_extent for part in earlier):
            return False
        sources = {part.number: by_extent[extent_of(part)] for part in earlier if extent_of(part) in by_extent}
        known, rt = KeyCoverage(self.parts), backend_of(self.load.db).rt
        batch, rows, are_kept = list[StepKeys](), 0, True
        async for step in self.steps():
            if are_kept and step.part in sources:
                known.admit(step)
                batch.append(step)
                rows += step.end - step.first
            if rows >= _COMPARED_ROWS:
                are_kept = await rt.run_blocking(self._steps_have_same_keys, reader, sources, batch)
                batch, rows = [], 0
        if not are_kept or any(map(known.missing, earlier)):
            return False
        return await rt.run_blocking(self._steps_have_same_keys, reader, sources, batch)

    def _steps_have_same_keys(self, reader: PartReader, sources: dict[int, JobPart], steps: list[StepKeys]) -> bool:
        """Compare the keys of some steps. The bookmarks in `sources` follow, for the next steps."""
        with contextlib.suppress(InvalidArgument):
            for number, group in itertools.groupby(sorted(steps), lambda step: step.part):
                part, own = sources[number], list(group)
                first, end = own[0].first, max(step.end for step in own)
                with reader.open(part, first, end) as opened:
                    keys = set(unpack_keys(keys_of(self.load.table.rows, number, first, opened.rows).keys.packed))
                if not all(keys.issuperset(unpack_keys(step.keys.packed)) for step in own):
                    return False
                if opened.bookmark is not None:
                    sources[number] = part._replace(notes={**part.notes, "bookmark": opened.bookmark.at(end)})
            return True
        return False

    def incomplete(self, *, are_files: bool) -> dict[int, str]:
        """Return the parts whose rows lack a value that this load would store, each with the name of such a value."""
        field_mapping = self.load.field_mapping

        @functools.cache
        def would_load(name: str) -> bool:
            return field_mapping.would_load(name) or (are_files and field_mapping.would_respell(name))

        return {part.number: name for part in self.parts for name in left_out_of(part) if would_load(name)}

    async def redetected(self, reader: PartReader, new: Sequence[JobPart]) -> dict[int, set[str]]:
        """Return `PartReader.redetected` by the numbers of the parts that have written rows and are affected."""
        by_extent = {extent_of(part): part for part in new}
        begun = [part for part in self.parts if rows_of(part) and extent_of(part) in by_extent]

        def compare() -> dict[int, set[str]]:
            found = {part.number: reader.redetected(part, by_extent[extent_of(part)]) for part in begun}
            return {number: options for number, options in found.items() if options}

        return await backend_of(self.load.db).rt.run_blocking(compare)


def _spread(keys: list[bytes]) -> list[bytes]:
    """Return some keys at even distances, with the first and the last."""
    return keys[:: len(keys) // _SAMPLE_KEYS + 1] + keys[-1:]
