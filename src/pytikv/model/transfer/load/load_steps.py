"""The work functions of a parallel load: write the next rows of a part, or read its keys for the key log.

Each call of a work function is one step. It starts at the position that the caller knows, even if the database has a
later one, so that the caller receives the key of every row exactly once.

To reach that position in a text file, a step must read all lines before it. So it then works for several times as long
as this seek took, which keeps seeking a small share of the total time.
"""

import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import backend_of, run_own
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined
from pytikv.files.csv_rows import BadRow
from pytikv.jobs.checkpoints import Checkpoint
from pytikv.jobs.engine import SLICE_S
from pytikv.jobs.fence import FenceLease
from pytikv.jobs.parts import JobPart
from pytikv.jobs.slices import TimeSlice
from pytikv.model.formats.sources.file_sets import FileSet, PartReader, advanced, rows_of, with_left_out
from pytikv.model.formats.sources.row_source import Numbered, OpenedRows, RowStream
from pytikv.model.table import Table
from pytikv.model.transfer.load.duplicate_keys import DuplicateDetector, pack_keys
from pytikv.model.transfer.load.key_log import StepKeys, keys_of, store_keys
from pytikv.model.transfer.load.load_options import LoadContext, LoadOptions
from pytikv.model.transfer.load.load_report import LoadReport
from pytikv.model.transfer.load.loader import Loader
from pytikv.model.transfer.load.wave_rows import WaveRows

LONGEST_STEP_S: Final = 20.0
"""The longest time for which a step reads rows, and so about how long workers need to stop."""
_WORK_PER_SEARCH: Final = 8
_ROWS_PER_LOOK: Final = 256
_STEP_KEY_BYTES: Final = 32 << 20
"""A step ends at this many bytes of keys, because they must fit into the transaction that stores its position."""


class LoadStep(NamedTuple):
    """The result that a step sends to the caller. The line numbers in `report` are already those that users see."""

    keys: StepKeys
    report: LoadReport | None = None
    advice: tuple[int, str] | None = None
    kept_times: int = 0


class _StepProgress:
    """Keeps the progress of one worker's step in memory, and collects the keys of the acknowledged rows."""

    def __init__(self, part: JobPart, is_resumed: bool, began_ts: int) -> None:
        # An executor may run a step twice, so even in the first run, a stored row may be this load's own.
        self.own_since: int | None = began_ts
        # The caller enforces `max_errors` across all steps and runs.
        self.bad_before = 0
        self.skipped = self._acknowledged = rows_of(part)
        self.is_resumed = is_resumed
        self.keys = DuplicateDetector()
        self.key_bytes = self.bad = 0
        self._number = part.number
        self._written: list[bytes] = []
        self._wave: list[bytes] = []

    def begin_wave(self, passed: int, wave: WaveRows) -> None:
        self._wave = wave.keys()
        self.key_bytes += sum(map(len, self._wave))

    def save(self, acknowledged: int, bad_lines: Sequence[int] = ()) -> None:
        self.bad += len(bad_lines)
        if acknowledged > self._acknowledged:
            self._written += self._wave
            self._acknowledged = acknowledged

    def remove(self) -> None:
        pass

    def step_keys(self) -> StepKeys:
        return StepKeys(self._number, self.skipped, self._acknowledged, pack_keys(self._written))


class _StepRows:
    """Yields the rows of a part for one step, until the time or the row limit is reached, or `is_full` returns True.

    Afterwards, `is_last` says whether the rows have ended.
    """

    def __init__(
        self,
        reader: PartReader,
        time_slice: TimeSlice,
        stop: int | None,
        most_rows: int,
        is_full: Callable[[], bool] = bool,
    ) -> None:
        self._reader = reader
        self._time_slice = time_slice
        self._now: Callable[[], float] = backend_of(time_slice.db).rt.now
        self._stop = stop
        self._most_rows = most_rows
        self._is_full = is_full
        self.is_last = False
        self.opened: OpenedRows

    @contextlib.contextmanager
    def open(self) -> Iterator[OpenedRows]:
        began_at, part = self._now(), self._time_slice.part
        with self._reader.open(part, rows_of(part), self._stop) as self.opened:
            rows = itertools.chain.from_iterable(self._looks(self.opened.rows, began_at))
            yield self.opened._replace(rows=rows)

    def _looks(self, rows: Iterator[Numbered | BadRow], began_at: float) -> Iterator[Iterator[Numbered | BadRow]]:
        """Yield the rows in small groups, and check the limits of the step between the groups."""
        first = next(rows, None)
        work_s = min(_WORK_PER_SEARCH * (self._now() - began_at), LONGEST_STEP_S)
        ends_at = max(self._now() + work_s, began_at + SLICE_S)
        left = self._rows_for(work_s)
        while first is not None:
            count = min(_ROWS_PER_LOOK, left)
            # The groups must be lazy, because the reader remembers the provided fields only for the last row that it
            # read.
            yield itertools.chain([first], itertools.islice(rows, count - 1))
            left -= count
            first = next(rows, None)
            if first is not None and (not left or self._now() >= ends_at or self._is_full()):
                return
        self.is_last = True

    def _rows_for(self, work_s: float) -> int:
        """Return the row limit of a step. Under a rate limit, it allows at least `work_s` seconds' worth of rows."""
        allowance, rate = self._time_slice.allowance, self._time_slice.rate
        if allowance is None or rate is None:
            return self._most_rows
        return min(max(allowance, int(rate * work_s)), self._most_rows)


@dataclasses.dataclass(frozen=True)
class LoadSteps:
    """The work functions of one load, with their arguments.

    `is_resumed` says that an earlier run may have written rows beyond the stored positions.
    """

    table: Table[Any]
    files: FileSet
    options: LoadOptions
    is_resumed: bool
    most_rows: int
    began_ts: int

    def _load(self, time_slice: TimeSlice) -> LoadContext:
        # Collect warnings without logging them. The caller logs them, so that each appears once.
        report = LoadReport()
        return LoadContext(time_slice.db, self.table, self.options, report, report.tell)

    async def write(self, time_slice: TimeSlice) -> None:
        """Load the next rows of a part. Implements `Work`. If the load must stop, the step's report says why."""
        load, part, progress = (
            self._load(time_slice),
            time_slice.part,
            _StepProgress(time_slice.part, self.is_resumed, self.began_ts),
        )
        reader = PartReader(self.files, load.field_mapping)
        rows = _StepRows(reader, time_slice, None, self.most_rows, lambda: progress.key_bytes > _STEP_KEY_BYTES)
        source = RowStream(self.files.name, rows.open, self.files.locator([part]))
        report = await Loader(load, source, progress, fence=time_slice.fence).write_all()

        is_done = report.is_complete and rows.is_last
        read = part.notes["bytes"] if is_done else report.done_bytes
        more_bytes = max(read - part.counts.get("bytes", 0), 0)
        count = report.acknowledged - report.skipped
        part = advanced(part, rows.opened, count, is_done=is_done, bad=progress.bad, bytes=more_bytes)
        part = with_left_out(part, load.field_mapping.left_out)
        step = LoadStep(progress.step_keys(), report, load.finisher.advice, load.loss_guard.kept_times)
        # Report to the caller first, so that it learns of the written rows even if the position cannot be stored.
        time_slice.advance(part, count, step)
        if time_slice.checkpoint is not None and report.error is None:
            await _store(time_slice, time_slice.checkpoint, part, step.keys)

    async def recall(self, time_slice: TimeSlice) -> None:
        """Read the keys of rows that earlier runs have written, and write nothing. Implements `Work`.

        In the part's notes, "acknowledged" is the row at which to stop, and "number" is the part's number in the load.
        """
        part, reader = time_slice.part, PartReader(self.files, self._load(time_slice).field_mapping)
        rows = _StepRows(reader, time_slice, part.notes["acknowledged"], self.most_rows)
        with rows.open() as opened:
            keys = keys_of(self.table.rows, part.notes["number"], rows_of(part), opened.rows)
        count = keys.end - keys.first
        time_slice.advance(advanced(part, opened, count, is_done=rows.is_last), count, LoadStep(keys))


async def _store(time_slice: TimeSlice, checkpoint: Checkpoint, part: JobPart, keys: StepKeys) -> None:
    """Store a part's position and keys in the database, unless a duplicate of this step has come further.

    Raises JobCancelled.
    """

    async def write(txn: AsyncTransaction) -> None:
        await FenceLease(backend_of(txn), time_slice.fence).cover(txn)
        stored = await checkpoint.read(txn)
        if (stored.is_done, rows_of(stored)) < (part.is_done, rows_of(part)):
            await checkpoint.write(txn, part)
            await store_keys(txn, checkpoint, keys)

    try:
        await run_own(time_slice.db, write, isolation="SI")
    except CommitUndetermined:
        await run_own(time_slice.db, write, isolation="SI")
