"""The key log, which lets a resumed load detect duplicate keys without reading its earlier rows again.

The log is a series of `StepKeys`, stored in a file beside the progress file, or else with the job in the database. If
some entries are missing or damaged, the load reads the corresponding rows again.
"""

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
from pytikv.jobs.checkpoints import Checkpoint, read_attachments
from pytikv.jobs.parts import JobPart, totals
from pytikv.model.formats.conversion.columns import Keyless, Numbered
from pytikv.model.formats.sources.file_sets import PartReader, extent_of, left_out_of, rows_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.transfer.load.duplicate_keys import PackedKeys, pack_keys, unpack_keys
from pytikv.model.transfer.load.load_options import LoadContext

CHUNK_BYTES = 512 << 10

_FRAME: Final = struct.Struct(">II")
"""The frame before each log entry: the size and the CRC-32 of the entry."""
_HEAD: Final = struct.Struct(">IQQIII")
"""The header of a log entry: part, first row, end row, key count, and the lengths of the lowest and highest key."""


class StepKeys(NamedTuple):
    """An entry of the key log: the keys of a part's rows from `first` to before `end`. Unreadable rows have no key."""

    part: int
    first: int
    end: int
    keys: PackedKeys

    def encode(self) -> bytes:
        """Serialize the entry, with its size and checksum."""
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
    """Decodes the key log from chunks of any size. It ignores everything from the first damaged entry on."""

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
    """Tracks how many leading rows of each part are covered by the key log entries that were read so far."""

    def __init__(self, parts: Sequence[JobPart]) -> None:
        self._positions = list(map(rows_of, parts))
        self.rows = [0] * len(parts)

    def admit(self, step: StepKeys) -> bool:
        """Accept the log entry `step` if it continues its part without a gap, and has only acknowledged rows.

        Return True if it was accepted. Its rows then count as covered.
        """
        if step.part >= len(self.rows):
            return False
        if not step.first <= self.rows[step.part] < step.end <= self._positions[step.part]:
            return False
        self.rows[step.part] = step.end
        return True

    def missing(self, part: JobPart) -> int:
        """Return how many acknowledged rows of a part the key log lacks. They must be read again for their keys."""
        return self._positions[part.number] - self.rows[part.number]


def keys_of(rows: Rows[Any], part: int, first: int, source: Iterable[Numbered | BadRow]) -> StepKeys:
    """Compute the log entry for the rows in `source`, which begin at row `first` of `part`, without writing them."""
    keys, end = [], first
    for row in source:
        end += 1
        # Skip bad rows silently, because the earlier run has already reported them.
        if not isinstance(row, (BadRow, Keyless)):
            with contextlib.suppress(InvalidArgument):
                keys.append(rows.writer.put_operation(row[1], None, True).place)
    return StepKeys(part, first, end, pack_keys(keys))


class KeyLogFile:
    """The key log of a load that has a progress file. It is stored beside that file. Raises OSError."""

    def __init__(self, progress_file: Path) -> None:
        self._path = progress_file.with_name(f".{progress_file.name}.keys")

    def read(self) -> Iterator[StepKeys]:
        """Yield all intact entries of the log."""
        decoder = _Decoder()
        with contextlib.suppress(FileNotFoundError), self._path.open("rb") as file:
            for chunk in iter(functools.partial(file.read, CHUNK_BYTES), b""):
                yield from decoder.feed(chunk)

    def add(self, step: StepKeys) -> None:
        """Append the keys of a step."""
        with self._path.open("ab") as file:
            file.write(step.encode())

    def trim(self, parts: Sequence[JobPart]) -> None:
        """Remove the entries beyond the positions of `parts`, and any entry that a crash has cut off."""
        if not self._path.exists():
            return
        with replace_atomically(self._path) as file:
            file.writelines(step.encode() for step in filter(KeyCoverage(parts).admit, self.read()))

    def remove(self) -> None:
        """Delete the file."""
        self._path.unlink(missing_ok=True)


async def store_keys(txn: AsyncTransaction, checkpoint: Checkpoint, step: StepKeys) -> None:
    """Store a key log entry in the database, as attachments of the job's part."""
    data = step.encode()
    for at in range(0, len(data), CHUNK_BYTES):
        await checkpoint.attach(txn, b"%016x-%016x/%08x" % (step.first, step.end, at), data[at : at + CHUNK_BYTES])


async def stored_keys(txn: Reader, run: int) -> AsyncIterator[StepKeys]:
    """Yield the key log entries that the database has for the job with the id `run`."""
    decoder = _Decoder()
    async for chunk in read_attachments(txn, run):
        for step in decoder.feed(chunk):
            yield step


# --- earlier rows -----------------------------------------------------------------------------------------------------
# Use the key log to check the rows of earlier runs: whether they still exist, and whether a reload would replace them.

_SAMPLE_KEYS: Final = 16
"""About this many rows of each sampled log entry are looked up."""
_SAMPLE_STEPS: Final = 256
_COMPARED_ROWS: Final = 1_000_000
"""The number of rows whose keys are compared, and held in memory, at once."""


class Sample(NamedTuple):
    """The result of looking up a sample of the rows that earlier runs have acknowledged.

    Attributes:
        size: The number of rows in the sample.
        missing: How many of these are not in the table.
        rows: The number of all acknowledged rows.
        bad: How many of those were bad rows, and so were never written.
    """

    size: int
    missing: int
    rows: int
    bad: int

    @property
    def are_some_deleted(self) -> bool:
        """Whether more sampled rows are missing than the bad rows can explain."""
        return self.missing > self.bad or self._share_deleted > 0.5

    @property
    def _share_deleted(self) -> float:
        return self.missing / self.size - self.bad / self.rows if self.size else 0


@dataclasses.dataclass
class EarlierRows:
    """The rows that earlier runs have acknowledged, up to the positions in `parts`. `steps` reads their key log."""

    load: LoadContext
    parts: Sequence[JobPart]
    steps: Callable[[], AsyncIterator[StepKeys]]

    async def sample(self) -> Sample:
        """Look up an evenly spaced sample of the rows in the table, to detect whether they were deleted since."""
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
        """Return True if rereading the acknowledged rows of `earlier` from the `new` parts gives all their old keys.

        If so, a reload replaces the rows of the earlier run, and leaves none behind under another key.
        """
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
        """Return True if rereading the rows of `steps` gives all their logged keys.

        It advances the bookmarks in `sources`, so that the next call need not parse the files from their start.
        """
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
        """Find the parts that an earlier run has loaded without a column that now matches a field.

        Return the name of that column by part number.
        """
        field_mapping = self.load.field_mapping

        @functools.cache
        def would_load(name: str) -> bool:
            return field_mapping.would_load(name) or (are_files and field_mapping.would_respell(name))

        return {part.number: name for part in self.parts for name in left_out_of(part) if would_load(name)}

    async def redetected(self, reader: PartReader, new: Sequence[JobPart]) -> dict[int, set[str]]:
        """Find the started parts for which file options, such as the date format, are now detected differently.

        Return the names of those options by part number.
        """
        by_extent = {extent_of(part): part for part in new}
        begun = [part for part in self.parts if rows_of(part) and extent_of(part) in by_extent]

        def compare() -> dict[int, set[str]]:
            found = {part.number: reader.redetected(part, by_extent[extent_of(part)]) for part in begun}
            return {number: options for number, options in found.items() if options}

        return await backend_of(self.load.db).rt.run_blocking(compare)


def _spread(keys: list[bytes]) -> list[bytes]:
    """Return an evenly spaced sample of `keys` that includes the first and the last."""
    return keys[:: len(keys) // _SAMPLE_KEYS + 1] + keys[-1:]
