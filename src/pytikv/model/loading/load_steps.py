"""The work functions of a parallel load: write the next rows of a part, or reread the keys of earlier runs' rows.

Each turn is one step. It begins at the position that the caller knows, even if the store has a later one, so that the
caller gets the key of every row once. A text file must be read from its start to reach that position. A step therefore
works for several times as long as this search took, so that searching stays a small share of the time.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import backend_of, run_own, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import CommitUndetermined, InvalidArgument
from pytikv.jobs.engine import TURN_S
from pytikv.jobs.parts import Part
from pytikv.jobs.slots import Slot
from pytikv.jobs.turns import Turn
from pytikv.model.files.file_sets import FileSet, PartReader, rows_of
from pytikv.model.files.row_source import Numbered, OpenedRows, RowStream
from pytikv.model.loading.load_options import Load, LoadOptions
from pytikv.model.loading.load_report import LoadReport
from pytikv.model.loading.loader import Loader
from pytikv.model.loading.shared_keys import PackedKeys, pack_keys
from pytikv.model.table import Table
from pytikv.transfer.csv_rows import BadRow
from pytikv.transfer.duplicates import Duplicates

LONGEST_STEP_S: Final = 20.0
"""Workers take up to this long to stop."""
_WORK_PER_SEARCH: Final = 8
_ROWS_PER_LOOK: Final = 256


class Step(NamedTuple):
    """What the caller learns of a step. The lines in `report` are those that users see."""

    part: int
    keys: PackedKeys | None
    report: LoadReport | None = None
    advice: tuple[int, str] | None = None
    kept_times: int = 0
    missing: int = 0
    """How many of the rows that `recall` has read are missing from the table."""


class _NotedKeys(Duplicates):
    """A `Duplicates` that also collects all keys in `keys`."""

    def __init__(self) -> None:
        super().__init__()
        self.keys: list[bytes] = []

    def add(self, keys: Iterable[bytes], rows: int) -> None:
        wave = list(keys)
        self.keys += wave
        super().add(wave, rows)


class _Slice:
    """The rows of a part that one step takes."""

    def __init__(self, reader: PartReader, turn: Turn, stop: int | None, most_rows: int) -> None:
        self._reader = reader
        self._part = turn.part
        self._allowance = turn.allowance
        self._now: Callable[[], float] = backend_of(turn.db).rt.now
        self._stop = stop
        self._most_rows = most_rows
        self.rows = 0
        self.is_last = False

    @contextlib.contextmanager
    def open(self) -> Iterator[OpenedRows]:
        began_at = self._now()
        with self._reader.open(self._part, rows_of(self._part), self._stop) as opened:
            yield opened._replace(rows=self._limited(opened.rows, began_at))

    def _limited(self, rows: Iterator[Numbered | BadRow], began_at: float) -> Iterator[Numbered | BadRow]:
        worthwhile_at = None
        while some := list(itertools.islice(rows, 1)):
            if worthwhile_at is None:
                now = self._now()
                worthwhile_at = now + min(_WORK_PER_SEARCH * (now - began_at), LONGEST_STEP_S)
            elif self._is_enough(began_at, worthwhile_at):
                return
            # Yield the rows one by one, because the reader remembers the source's fields only for the latest row.
            for row in itertools.chain(some, itertools.islice(rows, min(_ROWS_PER_LOOK, self._most_rows) - 1)):
                self.rows += 1
                yield row
        self.is_last = True

    def _is_enough(self, began_at: float, worthwhile_at: float) -> bool:
        if self.rows >= self._most_rows:
            return True
        now = self._now()
        is_spent = self._allowance is not None and self.rows >= self._allowance
        return now >= worthwhile_at and (is_spent or now >= began_at + TURN_S)


@dataclasses.dataclass(frozen=True)
class LoadSteps:
    """The work functions of one load. With `is_resumed`, an earlier run may have written rows beyond the positions."""

    table: Table[Any]
    files: FileSet
    options: LoadOptions
    is_resumed: bool
    most_rows: int

    def _load(self, turn: Turn) -> Load:
        # Only the caller logs notes, so that each appears once.
        report = LoadReport()
        return Load(turn.db, self.table, self.options, report, report.tell)

    async def write(self, turn: Turn) -> None:
        """Implements `Work`. A step that has stopped says why in its report."""
        load, part, keys = self._load(turn), turn.part, _NotedKeys()
        rows = _Slice(PartReader(self.files, load.release), turn, None, self.most_rows)
        source = RowStream(self.files.name, rows.open, locate=self.files.locator([part]))
        report = await Loader(load, source, duplicates=keys, can_repeat=True, is_resumed=self.is_resumed).write_all()

        is_done = report.is_complete and rows.is_last
        bad = len(report.errors) if report.is_complete else 0
        read = part.notes["bytes"] if is_done else report.done_bytes
        more_bytes = max(read - part.counts.get("bytes", 0), 0)
        part = part.moved(None, is_done=is_done, rows=report.acknowledged, bad=bad, bytes=more_bytes)
        step = Step(part.number, pack_keys(keys.keys), report, load.ending.advice, load.losses.kept_times)
        # The caller must learn of the written rows even if their position cannot be stored.
        turn.advance(part, report.acknowledged, step)
        if turn.slot is not None and report.error is None:
            await _store(turn, turn.slot, part)

    async def recall(self, turn: Turn) -> None:
        """Implements `Work`: read the keys of the rows that earlier runs have written, and write nothing.

        The part's note "acknowledged" is the number of these rows.
        """
        layout, keys = self.table.rows.layout, []
        reader = PartReader(self.files, self._load(turn).release)
        rows = _Slice(reader, turn, turn.part.notes["acknowledged"], self.most_rows)
        with rows.open() as opened:
            for row in opened.rows:
                # The earlier run has reported the rows that do not fit.
                if not isinstance(row, BadRow):
                    with contextlib.suppress(InvalidArgument):
                        keys.append(layout.encoded_key(layout.key_of(row[1])))
        part = turn.part.moved(None, is_done=rows.is_last, rows=rows.rows)
        missing = await _count_missing(turn, layout.row_keys(keys)) if part.notes["checks"] else 0
        packed = pack_keys([layout.unsharded_key(key) for key in keys])
        turn.advance(part, rows.rows, Step(part.notes["number"], packed, missing=missing))


async def _count_missing(turn: Turn, row_keys: list[bytes]) -> int:
    missing = 0
    for at in range(0, len(row_keys), _ROWS_PER_LOOK):
        some = set(row_keys[at : at + _ROWS_PER_LOOK])
        missing += len(some) - len(await snapshot_at(backend_of(turn.db), None).batch_get(some))
    return missing


async def _store(turn: Turn, slot: Slot, part: Part) -> None:
    """Store a position, unless another run of the step has come further. Raises JobCancelled."""

    async def write(txn: AsyncTransaction) -> None:
        stored = await slot.read(txn)
        if (stored.is_done, rows_of(stored)) < (part.is_done, rows_of(part)):
            await slot.write(txn, part)

    try:
        await run_own(turn.db, write, isolation="SI")
    except CommitUndetermined:
        await run_own(turn.db, write, isolation="SI")
