"""Chain the parts of a load without workers into one stream of rows, and save their positions in the progress file."""

import bisect
import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, NamedTuple, cast

from pytikv.files.csv_rows import BadRow
from pytikv.files.row_digest import RowDigest
from pytikv.jobs.ledgers import State
from pytikv.jobs.parts import JobPart, totals
from pytikv.model.formats.sources.file_sets import FileSet, PartReader, advanced, digest_of, rows_of
from pytikv.model.formats.sources.row_source import Numbered, OpenedRows, RowStream
from pytikv.model.rows.by_key import Rows
from pytikv.model.transfer.load.duplicate_keys import DuplicateDetector, pack_keys
from pytikv.model.transfer.load.key_log import KeyCoverage, StepKeys, keys_of
from pytikv.model.transfer.load.load_ledger import LoadLedger
from pytikv.model.transfer.load.wave_rows import WaveRows

_RECALLED_ROWS: Final = 1024


class PartSource(NamedTuple):
    """A source that is split into parts. `open` takes a part and the number of its rows to skip."""

    name: str
    parts: list[JobPart]
    open: Callable[[JobPart, int], AbstractContextManager[OpenedRows]]
    size_bytes: int | None = None
    locate: Callable[[BadRow], BadRow] | None = None

    @staticmethod
    def of_files(files: FileSet, reader: PartReader, parts: list[JobPart], *, has_digest: bool = False) -> PartSource:
        """Return the source for the `parts` of a file set.

        With `has_digest`, skipped rows are verified by their checksum.
        """
        size_bytes = sum(part.notes["bytes"] for part in parts)
        opener = reader.open_with_digest if has_digest else reader.open
        return PartSource(files.name, parts, opener, size_bytes, files.locator(parts))

    @staticmethod
    def of_stream(rows: RowStream) -> PartSource:
        """Return the source for an iterable, a frame or a pipe. It has one part."""
        part = JobPart(0, name=rows.name, notes={"bytes": 0, "stamp": None})
        if rows.is_text:
            return PartSource(rows.name, [part], lambda part, skip: rows.open(skip, RowDigest(digest_of(part))))
        return PartSource(rows.name, [part], lambda _, skip: rows.open(skip))


@dataclasses.dataclass
class _PartRange:
    """The range of stream rows, from `start` to before `end`, that come from one part.

    `end` is None while it is read.
    """

    part: JobPart
    opened: OpenedRows
    start: int
    end: int | None = None
    last_line: int = 0
    bad: int = 0
    """How many of its acknowledged rows were bad."""

    def within(self, rows: int) -> int:
        """Return how many of the first `rows` rows of the stream are in this range."""
        return max(min(rows, rows if self.end is None else self.end) - self.start, 0)

    def is_within(self, rows: int) -> bool:
        """Return True if this range is complete, and ends within the first `rows` rows of the stream."""
        return self.end is not None and self.end <= rows


class PartStream:
    """Chains the remaining rows of all parts into one stream, `source`.

    `skipped` is the number of rows that earlier runs have acknowledged, in any part. Row counts of the stream start
    there.
    """

    def __init__(self, parts: PartSource) -> None:
        self._parts = parts.parts
        self._open_part = parts.open
        self._size_bytes = parts.size_bytes
        self._ranges: list[_PartRange] = []
        self._done_bytes = 0
        self._opened: OpenedRows | None = None
        self.skipped = sum(map(rows_of, self._parts))
        self.source = RowStream(parts.name, self._open, parts.locate)

    @contextlib.contextmanager
    def _open(self) -> Iterator[OpenedRows]:
        self._ranges = []
        self._done_bytes = sum(part.notes["bytes"] for part in self._parts if part.is_done)
        with contextlib.closing(self._rows()) as rows:
            # Open the first part now, so that a source that cannot be read at all raises its error.
            next(rows, None)
            found = cast("Iterator[Numbered | BadRow]", rows)
            may_reuse = self._opened is not None and self._opened.may_reuse
            yield OpenedRows(found, self._size_bytes, self._position, may_reuse=may_reuse)

    def _position(self) -> int:
        return self._done_bytes + (0 if self._opened is None else self._opened.position())

    def _opened_parts(self) -> Generator[tuple[JobPart, OpenedRows]]:
        """Yield the unfinished parts, each opened at its position."""
        for part in self._parts:
            if not part.is_done:
                with self._open_part(part, rows_of(part)) as opened:
                    yield part, opened

    def _rows(self) -> Generator[Numbered | BadRow | None]:
        """Yield None when the first part is open, and then all rows."""
        count = self.skipped
        with contextlib.closing(self._opened_parts()) as parts:
            for at, (part, opened) in enumerate(parts):
                self._ranges.append(part_range := _PartRange(part, opened, count))
                self._opened, row = opened, None
                try:
                    if not at:
                        yield None
                    for row in opened.rows:
                        count += 1
                        yield row
                finally:
                    self._opened = None
                part_range.end, part_range.last_line = count, 0 if row is None else row[0]
                self._done_bytes += part.notes["bytes"]


class CheckpointedStream(PartStream):
    """A stream of the rows of all parts, which saves the position of each part in a progress file.

    `earlier` has the parts of the run to resume, or is None for a new load.
    """

    def __init__(self, parts: PartSource, ledger: LoadLedger, earlier: list[JobPart] | None, rows: Rows[Any]) -> None:
        super().__init__(parts if earlier is None else parts._replace(parts=earlier))
        self.is_resumed = earlier is not None
        self.own_since: int | None = ledger.record.notes["began_ts"] if self.is_resumed else None
        self.bad_before = totals(self._parts)["bad"]
        self.keys = DuplicateDetector()
        self._ledger = ledger
        self._table_rows = rows
        self._is_written = False
        self._noted = self.skipped
        """The number of rows of the stream whose keys are in the key log."""

    def _opened_parts(self) -> Generator[tuple[JobPart, OpenedRows]]:
        known = KeyCoverage(self._parts)
        for step in filter(known.admit, self._ledger.keys.read()):
            self.keys.add(step.part, step.keys)
        first = next((part for part in self._parts if not part.is_done), None)
        for part in self._parts:
            if part is not first and known.missing(part):
                with self._open_part(part, known.rows[part.number]) as opened:
                    self._recall(part, opened, known)
        for part in self._parts:
            if not part.is_done:
                # The first part may be a pipe, which can be opened only once. So recover its keys and read its new rows
                # in one pass.
                with self._open_part(part, known.rows[part.number] if part is first else rows_of(part)) as opened:
                    if part is first:
                        self._recall(part, opened, known)
                    yield part, opened

    def _recall(self, part: JobPart, opened: OpenedRows, known: KeyCoverage) -> None:
        """Read the acknowledged rows of a part that the key log lacks, and add their keys to it."""
        while count := min(known.missing(part), _RECALLED_ROWS):
            source = itertools.islice(opened.rows, count)
            step = keys_of(self._table_rows, part.number, known.rows[part.number], source)
            if not known.admit(step):
                return  # the source has become shorter
            self.keys.add(part.number, step.keys)
            self._ledger.keys.add(step)

    def begin_wave(self, passed: int, wave: WaveRows) -> None:
        # Create the progress file before the first write, so that the next run knows that rows may exist.
        self._write_once()
        at, all_keys = 0, wave.keys()
        for one in self._ranges:
            first, end = one.within(self._noted), one.within(passed)
            if first < end:
                stop = bisect.bisect_right(wave.lines, one.last_line) if one.is_within(passed) else len(wave)
                keys, done = pack_keys(all_keys[at:stop]), rows_of(one.part)
                self._ledger.keys.add(StepKeys(one.part.number, done + first, done + end, keys))
                at = stop
        self._noted = passed

    def save(self, acknowledged: int, bad_lines: Sequence[int] = ()) -> None:
        """Store the position that each part has after the first `acknowledged` rows of the stream."""
        self._write_once()
        for line in bad_lines if self._ranges else ():
            ended = (one for one in self._ranges if line <= one.last_line)
            next(ended, self._ranges[-1]).bad += 1
        for one in self._ranges:
            rows, is_done = one.within(acknowledged), one.is_within(acknowledged)
            if rows or is_done:
                self._ledger.note(advanced(one.part, one.opened, rows, is_done=is_done, bad=one.bad))
        self._ranges = [one for one in self._ranges if not one.is_within(acknowledged)]

    def _write_once(self) -> None:
        if not self._is_written:
            self._ledger.write(State(self._ledger.record, self._parts))
            self._is_written = True

    def remove(self) -> None:
        self._ledger.remove()
