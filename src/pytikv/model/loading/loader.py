"""Write the rows of a load wave by wave, and keep its report. `bulk` describes the rules."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv._pickles import loads_older_pickles
from pytikv.calls.outcome import settle
from pytikv.client.txn.batches.record_batches import Operation
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, runtime_of
from pytikv.errors import IncompleteWrite, InvalidArgument, KeyExists, Outcome, TikvError, TransactionTooLarge
from pytikv.model.batch import AsyncBatchWriter
from pytikv.model.files.row_source import Numbered, OpenedRows, RowStream
from pytikv.model.loading.cycles import Form, Wave, unique_conflicts, waves_of
from pytikv.model.loading.deferred_fields import DeferredFields, advice_on_parent
from pytikv.model.loading.load_keys import LoadKeys
from pytikv.model.loading.losses import Losses, Reset
from pytikv.model.loading.plain_rows import Collected, Given, PlainRows, value_of
from pytikv.model.loading.presplit import borders_of, sample_of
from pytikv.model.loading.waiting_rows import Taken, WaitingRows
from pytikv.model.storage.dispatch import recorded_in_client
from pytikv.model.table import Table
from pytikv.settings import strictness
from pytikv.transfer.checkpoint import Checkpoint
from pytikv.transfer.duplicates import Duplicates
from pytikv.transfer.readers import BadRow

logger: Final = logging.getLogger("pytikv.load")

_MORE, _ALL, _STOP = object(), object(), object()

PLAIN_WAVE_ROWS = 32
"""Plain rows are worth their columns in waves of this many rows."""

_REFUSALS: Final = (InvalidArgument, KeyExists, TransactionTooLarge)
_DRAFTS_STAY: Final = (
    "the load has stopped within a large cycle of references, so some rows of that cycle are stored without their "
    "parents: correct any bad rows, and load the source again"
)


class Refused(NamedTuple):
    """A row that was not written, and why. `line`: its last line in the file, or its number in an iterable."""

    line: int
    reason: str


@loads_older_pickles
@dataclasses.dataclass(slots=True)
class LoadReport:
    """The result of a load. It is updated during the load.

    Attributes:
        rows: Number of rows written.
        skipped: Number of rows that an earlier run had written.
        acknowledged: Number of rows, from the start of the source, that need not be read again.
        errors: The refused rows, in order.
        error: The error that stopped the load. An error of the store is NOT_APPLIED only if no row was written.
        done_bytes: Number of bytes read from the file.
        size_bytes: Size of the file, or None if unknown.
        notes: Remarks on how the source was read, such as columns that match no field. Each is logged as a warning.
        duplicates: Number of rows whose key an earlier row of the source had, without the skipped rows.
    """

    rows: int = 0
    skipped: int = 0
    acknowledged: int = 0
    errors: list[Refused] = dataclasses.field(default_factory=list)
    error: TikvError | None = None
    is_complete: bool = False
    seconds: float = 0.0
    done_bytes: int = 0
    size_bytes: int | None = None
    notes: list[str] = dataclasses.field(default_factory=list)
    duplicates: int = 0

    def tell(self, note: str) -> None:
        """Add a note, unless the report already has it."""
        if note not in self.notes:
            self.notes.append(note)

    @property
    def rows_per_second(self) -> float:
        """Number of rows written per second."""
        if not self.seconds:
            return 0.0
        return self.rows / self.seconds


OnLoad = Callable[[LoadReport], None]


def warn_of(report: LoadReport, table: str, note: str) -> None:
    """Add a new note to a report, and log it at once, because the load may never return the report."""
    if note not in report.notes:
        report.tell(note)
        logger.warning("the load into table %r: %s", table, note)


class _Writer(AsyncBatchWriter):
    """Takes rows that are already encoded, so that a load can keep them while the source changes its records."""

    def add_encoded(self, operation: Operation) -> Any:
        return self._add(operation)

    def add_all_encoded(self, operations: Sequence[Operation]) -> None:
        self._waiting.update({operation.place: operation for operation in operations})

    @property
    def has_met_rows(self) -> bool:
        """Whether so many rows existed that the writer no longer expects new ones."""
        return any(count >= self._known_most for count in self._known.values())


@dataclasses.dataclass(eq=False)
class Loader:
    """One load, wave by wave. The source is read between calls to the client, so the source may use the client too."""

    _db: AsyncTransactionClient
    _table: Table[Any]
    _source: RowStream
    _losses: Losses
    _concurrency: int
    _wave_bytes: int
    _max_errors: int
    _state: Checkpoint | None
    _split: int
    _on_progress: OnLoad | None
    report: LoadReport
    _deferred: DeferredFields
    _latest: dict[Any, int] = dataclasses.field(default_factory=dict)
    """For each item of the wave, the position in `_added` of the row that the writer has."""
    _duplicates: Duplicates = dataclasses.field(default_factory=Duplicates)
    _passed: int = 0
    _added: list[Taken] = dataclasses.field(default_factory=list)
    """The rows of the wave with their lines, also those that a later row with the same key has displaced."""
    _advice: tuple[int, str] | None = None
    """The last line that lacks a parent in another table, and how to load it."""
    _has_failed: bool = False
    _has_drafts: bool = False
    """Whether drafts were written, which the report does not count as rows."""
    _is_resumed: bool = False
    """Whether an earlier run may have written rows beyond the acknowledged ones."""
    _sampled: bool = False
    """Whether the source had rows when it was read for the split."""
    _unreadable: InvalidArgument | None = None
    """Why the rest of the source could not be read."""

    _held: list[Numbered] = dataclasses.field(default_factory=list)
    """The row at which a wave ended, because it needs an id."""
    _collected: list[Collected] = dataclasses.field(default_factory=list)
    """The latest rows of the wave, which become plain rows together."""
    _key_bytes: int = 0
    """What the keys and entries of a row took in the last wave, on average. 0 if that wave had few rows."""

    def __post_init__(self) -> None:
        # The loader cuts the waves, not the writer, because it must know the line of each refused row.
        self._writer = _Writer(
            self._db, max_items=None, max_bytes=1 << 62, concurrency=self._concurrency, expect_new=True
        )
        self._keys = LoadKeys(self._table.rows, can_repeat=self._state is not None)
        self._waiting = WaitingRows(self._table.rows)
        self._plain = PlainRows(self._table.rows, self._prepare)
        self._began_s = backend_of(self._db).rt.now()

    def run_blocking(self, db: TransactionClient) -> LoadReport:
        """Like `run`, in the calling thread."""
        with contextlib.closing(self._calls()) as calls:
            for call in calls:
                runtime_of(db).run(call)
        return self.report

    async def run(self) -> LoadReport:
        """Load all rows, and return the report."""
        with contextlib.closing(self._calls()) as calls:
            for call in calls:
                await call
        return self.report

    def _calls(self) -> Generator[Coroutine[Any, Any, object], None, None]:
        """Read the source, and yield the calls to the client. Each must have ended before the next is asked for."""
        report, more = self.report, _MORE
        done = 0 if self._state is None else self._state.load()
        self._is_resumed = self._state is not None and self._state.exists
        # An earlier run has split the regions before it wrote its first row.
        if self._split and not done:
            with self._source.open() as opened:
                sample = sample_of(opened.rows)
            self._sampled = bool(sample)
            yield self._db.split(borders_of(self._table, sample, self._split), scatter=True)
        with self._source.open() as opened, contextlib.closing(self._duplicates), contextlib.closing(self._waiting):
            report.size_bytes = opened.size_bytes
            rows = self._losses.followed(opened.rows, lambda source: self._keys.decided(source, self._note))
            report.skipped = report.acknowledged = self._passed = self._skip(rows, done)
            while more is _MORE and not self._has_failed:
                more = self._fill(rows)
                yield self._recorded(self._write_read(opened))
            if more is _ALL and self._waiting.count and not self._has_failed:
                yield from self._calls_for_waiting()
            elif self._waiting.count:
                self._note(f"rows that were not written because their parents had not come: {self._waiting.count:,}")
        self._end(more)

    def _recorded(self, write: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        return recorded_in_client(self._table.schema, "load", self._db, write)

    def _skip(self, rows: Iterator[Numbered | BadRow], count: int) -> int:
        """Pass the rows of an earlier run, and return their number. Later rows may repeat their keys."""
        skipped = 0
        for row in itertools.islice(rows, count):
            skipped += 1
            if not isinstance(row, BadRow):
                # The earlier run has reported the rows that do not fit.
                with contextlib.suppress(InvalidArgument):
                    self._duplicates.remember(self._table.rows.writer.put_operation(row[1], None, True).place)
        return skipped

    def _refuse_orphans(self) -> None:
        """Report the waiting rows that need no second attempt, and set `_has_failed` if they are too many."""
        allowed = self._max_errors - len(self.report.errors)
        orphans = itertools.islice(self._waiting.take_orphans(self._duplicates), allowed + 1)
        self._end_wave({}, list(itertools.starmap(Refused, orphans)))

    def _calls_for_waiting(self) -> Generator[Coroutine[Any, Any, object], None, None]:
        """Yield the calls that write the waiting rows, parents first."""
        drafts = 0
        try:
            self._refuse_orphans()
            if self._has_failed:
                return
            with contextlib.closing(waves_of(self._waiting, self._table.rows, self._wave_bytes)) as waves:
                for wave in waves:
                    drafts += len(wave.rows) if wave.form is Form.DRAFTS else 0
                    yield self._recorded(self._write_waiting(wave))
                    if self._has_failed:
                        return
                    drafts -= len(wave.rows) if wave.form is Form.AFTER_DRAFTS else 0
            self.report.acknowledged = self._passed
            self._tell_progress()
        except TikvError as error:
            self._fail(error)
        finally:
            # This also runs after Ctrl-C.
            if drafts:
                self._note(_DRAFTS_STAY)

    def _note(self, note: str) -> None:
        warn_of(self.report, self._table.name, note)

    def _end(self, more: object) -> None:
        report = self.report
        report.is_complete = more is _ALL and not self._has_failed
        report.error = report.error or self._unreadable
        if report.duplicates and not self._losses.keep_last:
            self._note(self._duplicates.note)
        # The times of drafts are not those of the source.
        if not self._deferred.names:
            self._losses.note_kept_times()
        elif report.rows:
            self._note(self._deferred.note)
        if self._advice is not None:
            self._note(f"parents are missing: {self._advice[1]}")
        if self._keys.fills and report.rows and (report.errors or not report.is_complete):
            self._note("the written rows got new ids, so another load would add them again: leave them out of it")
        report.seconds = backend_of(self._db).rt.now() - self._began_s
        if self._state is not None:
            if report.is_complete:
                self._state.remove()
            else:
                self._state.save(report.acknowledged, now=True)
        if not report.is_complete:
            self._report_stop()
        elif report.errors:
            logger.warning("the load into table %r %s", self._table.name, _shortfall(report))

    def _report_stop(self) -> None:
        done, text = self.report, f"the load into table {self._table.name!r} {_shortfall(self.report)}"
        kept = ". The written rows stay" if done.rows else ""
        outcome = None if done.error is None else done.error.outcome
        error = IncompleteWrite(text + self._advice_on_stop() + kept, result=done, outcome=outcome)
        error.__cause__ = done.error
        settle(error, done.rows + self._has_drafts)
        strict = self._db.config.strict
        strictness.report(strictness.Hazard.INCOMPLETE_LOAD, error, strict=strict, text=text, log=logger)

    def _advice_on_stop(self) -> str:
        if self.report.error is not None:
            return ""
        if self._advice is not None and self._advice[0] == self.report.errors[-1].line:
            return f". To store the parent, {self._advice[1]}. To skip such rows, pass max_errors=..."
        return ". Correct the row, or pass max_errors=... to skip bad rows"

    def _fill(self, rows: Iterator[Numbered | BadRow]) -> object:
        """Add rows until the wave is full.

        Return _MORE if rows may be left, _ALL at the end of the source, and _STOP if the load must end.
        """
        held, self._held = self._held, []
        try:
            more = self._take_rows(itertools.chain(held, rows))
        except InvalidArgument as error:
            if not self._passed:
                raise  # the source cannot be read at all
            more, self._unreadable = _STOP, error
        if not self._add_collected():
            # The load stops at an earlier row than the one that cannot be read.
            more, self._unreadable = _STOP, None
        if more is _ALL and self._sampled and not self._passed:
            raise InvalidArgument("split reads the rows twice, but this source can be read only once")
        return more

    def _take_rows(self, rows: Iterator[Numbered | BadRow]) -> object:
        keys, cls, room_bytes = self._keys, self._table.cls, self._wave_bytes
        take = self._collect if self._may_be_plain() else self._encode
        for row in rows:
            if not isinstance(row, BadRow):
                try:
                    if type(row[1]) is not cls:
                        self._losses.check_record(row[1])
                    if keys.is_needed:
                        keys.check(row[1])
                        if keys.must_reserve:
                            self._held.append(row)
                            return _MORE
                    room_bytes -= take(row[0], row[1])
                except InvalidArgument as error:
                    row = BadRow(row[0], str(error))
            if isinstance(row, BadRow) and not (self._add_collected() and self._may_skip(row)):
                return _STOP
            self._passed += 1
            if room_bytes <= 0:
                return _MORE
        return _ALL

    def _may_skip(self, row: BadRow) -> bool:
        """Report a bad row, and tell whether the load goes on."""
        self.report.errors.append(Refused(*row))
        return len(self.report.errors) <= self._max_errors

    def _may_be_plain(self) -> bool:
        if not self._key_bytes or self._keys.fills or self._deferred.names or self._writer.has_met_rows:
            return False
        return self._plain.are_possible

    def _encode(self, line: int, record: Any) -> int:
        """Add a record to the wave, and return its size. Raises InvalidArgument."""
        encode = self._deferred.put_operation if self._deferred.names else self._table.rows.writer.put_operation
        operation = encode(record, self._keys.next_id(record), True)
        self._add(Taken(line, operation, self._losses.given))
        return operation.size

    def _collect(self, line: int, record: Any) -> int:
        """Like `_encode`, for a plain row. Its size is an estimate."""
        row = self._plain.collect(line, record, self._losses.given)
        self._collected.append(row)
        return len(row[1]) + self._key_bytes

    def _add_collected(self) -> bool:
        """Add the collected rows to the wave. Return False if the load stops at one of them."""
        collected, self._collected = self._collected, []
        with contextlib.suppress(InvalidArgument):
            self._add_plain(collected)
            return True
        for at, row in enumerate(collected):
            try:
                self._add_plain([row])
            except InvalidArgument as error:
                if not self._may_skip(BadRow(row[0], str(error))):
                    self._passed -= len(collected) - at
                    return False
        return True

    def _add_plain(self, collected: Sequence[Collected]) -> None:
        rows = self._plain.with_keys(collected) if collected else []
        operations = [row.operation for row in rows]
        self._writer.add_all_encoded(operations)
        self._latest.update({one.item: at for at, one in enumerate(operations, len(self._added))})
        self._added += rows

    def _add(self, row: Taken) -> None:
        """Make a row a part of the wave."""
        self._prepare(row.operation, row.given)
        self._latest[self._writer.add_encoded(row.operation)] = len(self._added)
        self._added.append(row)

    def _prepare(self, operation: Operation, given: Given) -> None:
        operation.row.may_repeat = self._is_resumed
        self._losses.add(operation, given)

    async def _write_read(self, opened: OpenedRows) -> None:
        """Write the wave that was read from the source, and set `_has_failed` if the load must stop."""
        report = self.report
        self._key_bytes = _key_bytes(self._added)
        try:
            self._duplicates.add([row.operation.place for row in self._added], len(self._added))
            self._losses.check_wave(self._duplicates.count)
            await self._keys.before_wave(backend_of(self._db), (key for _, key in self._latest))
        except TikvError as failure:
            self._fail(failure)
            return
        # The file tells the next run that this one may have written rows.
        if self._state is not None and not self._state.exists:
            self._state.save(report.acknowledged, now=True)
        errors = await self._flush()
        report.done_bytes, report.duplicates = opened.position(), self._duplicates.count
        try:
            errors = self._let_wait(errors)
        except TikvError as failure:
            self._fail(failure)
        self._end_wave(errors, self._refusals(errors))
        if not self._has_failed:
            # Waiting rows are lost in a crash, so the next run must read them again.
            if not self._waiting.count:
                report.acknowledged = self._passed
            self._tell_progress()

    def _let_wait(self, errors: dict[int, TikvError]) -> dict[int, TikvError]:
        """Keep the refused rows that later rows may help, and return the errors of the others."""
        waiting = self._waiting
        waiting.forget(self._added[at].operation.row_key for at in self._latest.values() if at not in errors)
        later = {at for at, error in errors.items() if waiting.lacks_parent(error)}
        if later or waiting.count:
            # A waiting row may give up the unique value that another row needs.
            later.update(at for at, error in errors.items() if isinstance(error, KeyExists) and _is_refusal(error))
        for at in sorted(later):
            waiting.add(self._added[at], errors[at])
        return {at: error for at, error in errors.items() if at not in later}

    async def _write_waiting(self, wave: Wave) -> None:
        """Write a wave of waiting rows, and set `_has_failed` if the load must stop."""
        for row in wave.rows:
            self._add(row)
        written = self._writer.result.written
        errors = await self._flush()
        if wave.form is Form.DRAFTS:
            self._has_drafts = self._has_drafts or self._writer.result.written > written
            self._writer.result.written = written
        self._end_wave(errors, self._refusals_of_waiting(errors))
        if errors and wave.form is not Form.WHOLE and not self._has_failed:
            text = "a row of a large cycle of references was refused, and all others need it: correct that row"
            self._fail(InvalidArgument(text))
        if not self._has_failed:
            self._tell_progress()

    def _refusals(self, errors: dict[int, TikvError]) -> list[Refused]:
        return [Refused(self._added[at].line, str(error)) for at, error in errors.items() if _is_refusal(error)]

    def _refusals_of_waiting(self, errors: dict[int, TikvError]) -> list[Refused]:
        """Like `_refusals`. The descendants of a refused row are only listed if that row does not stop the load."""
        causes, descendants = {}, []
        orphans = {at: self._added[at] for at, error in errors.items() if self._waiting.lacks_parent(error)}
        for at, error in {**errors, **unique_conflicts(orphans)}.items():
            if (line := self._waiting.line_of_parent(error)) is None:
                causes[at] = error
            else:
                descendants.append(Refused(self._added[at].line, f"its parent in line {line} was not written: {error}"))
        refused = self._refusals(causes)
        # After an error of the store, nothing is known against the parent.
        if len(refused) < len(causes) or len(self.report.errors) + len(refused) > self._max_errors:
            return refused
        return refused + descendants

    def _end_wave(self, errors: dict[int, TikvError], refused: list[Refused]) -> None:
        """Add the result of a wave to the report, and set `_has_failed` if the load must stop."""
        report = self.report
        report.rows, report.seconds = self._writer.result.written, backend_of(self._db).rt.now() - self._began_s
        report.errors += refused
        report.errors.sort()
        self._losses.count_kept_times(self._added[at].operation for at in self._latest.values() if at not in errors)
        for at, error in errors.items():
            if advice := advice_on_parent(self._table.rows, error):
                self._advice = max(self._advice or (0, ""), (self._added[at].line, advice))
        self._added = []
        self._latest.clear()
        for _, error in sorted(errors.items()):
            if not _is_refusal(error) and report.error is None:
                report.error = InvalidArgument(str(error)) if isinstance(error, Reset) else error
        if report.error is not None:
            self._fail(report.error, any(error.outcome is not Outcome.NOT_APPLIED for error in errors.values()))
        elif refused and len(report.errors) > self._max_errors:
            self._has_failed = True

    def _fail(self, error: TikvError, is_in_doubt: bool = False) -> None:
        # The error must say that the load as a whole has written rows, even if its own transaction has not.
        settle(error, self.report.rows + self._has_drafts + is_in_doubt)
        self.report.error, self._has_failed = error, True

    def _tell_progress(self) -> None:
        if self._state is not None:
            self._state.save(self.report.acknowledged, now=True)
        if self._on_progress is not None:
            self._on_progress(self.report)

    async def _flush(self) -> dict[int, TikvError]:
        """Write the wave, and return the errors by position. For a refused row, try the one that it displaced."""
        errors: dict[int, TikvError] = {}
        while True:
            result = await self._writer.flush()
            failed = dict(result.errors)
            result.errors.clear()
            result.unprocessed.clear()
            errors |= {self._latest[item]: error for item, error in failed.items()}
            if not failed or not all(map(_is_refusal, failed.values())):
                return errors
            for at, row in enumerate(self._added):
                if row.operation.item in failed and at not in errors:
                    self._latest[self._writer.add_encoded(row.operation)] = at


def _key_bytes(wave: Sequence[Taken]) -> int:
    """Estimate the size of a row without its value from the last rows of a wave. Return 0 if the wave is small."""
    if len(wave) < PLAIN_WAVE_ROWS:
        return 0
    last = [row.operation for row in wave[-PLAIN_WAVE_ROWS:]]
    return sum(one.size - len(value_of(one)) for one in last) // len(last)


def _is_refusal(error: TikvError) -> bool:
    """Tell whether an error is the fault of one row. Any other error ends the load."""
    return not error.retryable and isinstance(error, _REFUSALS)


def _shortfall(report: LoadReport) -> str:
    """Say what a load has not written, and why."""
    counts = f"rows written: {report.rows:,}, bad rows: {len(report.errors):,}"
    if report.error is not None:
        return f"has stopped ({counts}): {report.error}"
    if report.is_complete:
        line, reason = report.errors[0]
        return f"has skipped bad rows ({counts}), the first in line {line}: {reason}"
    line, reason = report.errors[-1]
    return f"has stopped at a bad row ({counts}), in line {line}: {reason}"
