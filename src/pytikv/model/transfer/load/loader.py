"""Write the rows of a load wave by wave, and update its report. `model.bulk` describes the rules."""

import contextlib
import itertools
from collections.abc import Coroutine, Generator, Iterator, Sequence
from typing import Any, Final, Protocol

from pytikv.calls.outcome import settle
from pytikv.client.txn.batches.record_batches import Operation
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.for_tables.access import backend_of, runtime_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, KeyExists, Outcome, TikvError, TransactionTooLarge
from pytikv.files.readers import BadRow
from pytikv.jobs.fence import Fence, FenceLease
from pytikv.model.batch import AsyncBatchWriter
from pytikv.model.errors import ReferenceViolation
from pytikv.model.formats.sources.row_source import Numbered, OpenedRows, RowStream
from pytikv.model.storage.dispatch import recorded_in_client
from pytikv.model.transfer.load.data_loss import WouldResetField, advice_on_parent
from pytikv.model.transfer.load.duplicate_keys import DuplicateDetector, pack_keys
from pytikv.model.transfer.load.id_assignment import IdAssigner
from pytikv.model.transfer.load.load_options import LoadContext
from pytikv.model.transfer.load.load_report import LoadReport, OnLoad, Refused
from pytikv.model.transfer.load.plain_rows import Collected, PlainRows, value_of, with_stored_values
from pytikv.model.transfer.load.presplit import sample_of, split_keys_of
from pytikv.model.transfer.load.rate_limiter import RateLimiter
from pytikv.model.transfer.load.waiting_rows import WaitingRows, Wave, WaveKind, unique_conflicts, waves_of
from pytikv.model.transfer.load.wave_rows import EncodedRow, ProvidedFields, WaveRows

_MORE, _ALL, _STOP = object(), object(), object()

PLAIN_WAVE_ROWS = 32
"""The smallest wave for which encoding column by column pays off; see `plain_rows`."""

_RUN_ROWS: Final = 64
_REFUSALS: Final = (InvalidArgument, KeyExists, TransactionTooLarge)
_DRAFTS_STAY: Final = (
    "the load has stopped within a large cycle of references, so some rows of that cycle are stored without their "
    "parents: correct any bad rows, and load the source again"
)


class _Writer(AsyncBatchWriter):
    """A batch writer that takes encoded rows, because the source may modify a record after it has been read."""

    lease: FenceLease

    async def _begin_attempt(self, txn: AsyncTransaction) -> None:
        await self.lease.cover(txn)

    def add_encoded(self, operation: Operation) -> Any:
        return self._add(operation)

    def add_all_encoded(self, operations: Sequence[Operation]) -> None:
        self._waiting.update({operation.place: operation for operation in operations})

    @property
    def has_met_rows(self) -> bool:
        """Whether so many loaded keys already existed that the writer has stopped assuming that rows are new."""
        return any(count >= self._known_most for count in self._known.values())


class Progress(Protocol):
    """Where a `Loader` stores its progress: the number of acknowledged rows, and their keys."""

    skipped: int
    """The number of rows that earlier runs or steps have acknowledged. The source begins after them."""
    is_resumed: bool
    """Whether an earlier run may have written rows beyond the `skipped` ones."""
    own_since: int | None
    """The timestamp since which earlier attempts may have written rows: 0 if unknown, None if there were none."""
    bad_before: int
    """The number of bad rows that earlier runs have skipped."""
    keys: DuplicateDetector
    """Detects duplicate keys.

    Once the source is open, it knows the earlier keys that this loader must check against.
    """

    def begin_wave(self, passed: int, wave: WaveRows) -> None:
        """Record the wave that is about to be written. It ends after the first `passed` rows of the source."""

    def save(self, acknowledged: int, bad_lines: Sequence[int] = ()) -> None:
        """Store the number of acknowledged rows. `bad_lines` has the lines of the bad rows since the last call."""

    def remove(self) -> None:
        """Delete the stored progress, because the load is complete."""


class Loader:
    """Writes the rows of a source wave by wave.

    The source is read between calls to the client, never within one, so it may use the same client.

    Args:
        load: The client, the table, the options and the report.
        source: The rows.
        state: Stores the progress, if the load can be resumed.
        split: The number of regions to create before the first wave.
        on_progress: Is called with the report after each wave.
        rate: The most rows per second.
        fence: The incarnation of the table that the rows must go to. By default, the one at the first wave.
    """

    def __init__(
        self,
        load: LoadContext,
        source: RowStream,
        state: Progress | None = None,
        split: int = 0,
        on_progress: OnLoad | None = None,
        rate: float | None = None,
        fence: Fence | None = None,
    ) -> None:
        self._load = load
        self._db, self._table, self.report, self._note = load.db, load.table, load.report, load.note
        self._loss_guard, self._deferred, self._finisher = load.loss_guard, load.deferred, load.finisher
        self._wave_bytes, self._max_errors = load.options.max_bytes, load.options.max_errors
        self._source, self._state, self._split, self._on_progress = source, state, split, on_progress
        self._seen = DuplicateDetector() if state is None else state.keys
        self._duplicates = 0
        self._is_resumed = state is not None and state.is_resumed
        self._limiter = RateLimiter(backend_of(self._db).rt, rate)
        # Turn off the writer's own size limits. The loader ends each wave itself, to know the line of each rejected
        # row.
        self._writer = _Writer(
            self._db, max_items=None, max_bytes=1 << 62, concurrency=load.options.concurrency, expect_new=True
        )
        fence = fence or Fence(load.scope)
        self._writer.lease = self._lease = FenceLease(backend_of(self._db), fence)
        self._bad_lines: list[int] = []
        """The lines of the bad rows that are not acknowledged yet."""
        self._passed = 0 if state is None else state.skipped
        self._keys = IdAssigner(self._table.rows, can_repeat=state is not None, has_begun=self._passed > 0)
        self._waiting = WaitingRows(self._table.rows)
        self._plain = PlainRows(self._table.rows, self._prepare)
        self._began_s = backend_of(self._db).rt.now()

        self._added = WaveRows()
        """All rows of the current wave, including those that a later row with the same key has superseded."""
        self._latest: dict[Any, int] = {}
        """For each key in the wave, the index of the last row with that key, which is the one to write."""
        self._held: list[Numbered] = []
        """The row, if any, that is held over to the next wave because the stock of ids ran out."""
        self._collected: list[Collected] = []
        """The most recent rows of the wave, whose keys are not encoded yet.

        They are converted to plain rows together.
        """
        self._key_bytes = 0
        """The average size of a row's keys and index entries in the last wave, or 0 if that wave had few rows."""
        self._row_bytes = 0
        """The average size of a whole row in the last wave, with its value, or 0 if that wave had few rows."""
        self._room_bytes = 0
        """How many more bytes fit into the current wave."""
        self._has_failed = False
        self._sampled = False
        """Whether the source had rows when it was sampled for the pre-split."""
        self._unreadable: InvalidArgument | None = None
        """The error that has prevented reading the rest of the source, if any."""

    def run_blocking(self, db: TransactionClient) -> LoadReport:
        """Load all rows with a blocking client, and return the report. Raises IncompleteWrite if the load stops.

        The source is read in the calling thread.
        """
        with contextlib.closing(self._calls()) as calls:
            for call in calls:
                runtime_of(db).run(call)
        return self._conclude()

    async def run(self) -> LoadReport:
        """Load all rows, and return the report. Raises IncompleteWrite if the load stops."""
        await self.write_all()
        return self._conclude()

    async def write_all(self) -> LoadReport:
        """Write all rows and return the report, without raising if the load stops.

        The caller must conclude the load.
        """
        with contextlib.closing(self._calls()) as calls:
            for call in calls:
                await call
        return self.report

    def _calls(self) -> Generator[Coroutine[Any, Any, object]]:
        """Read the source, and yield the coroutines that access the database. Run each before asking for the next.

        This generator lets the blocking and the asyncio client share the loop.
        """
        report, more = self.report, _MORE
        report.skipped = report.acknowledged = self._passed
        try:
            self._max_errors = self._load.errors_left(0 if self._state is None else self._state.bad_before)
        except InvalidArgument as error:
            self._fail(error)
            return
        # Split only in the first run. If rows are skipped, an earlier run has already done it.
        if self._split and not report.skipped:
            with self._source.open() as opened:
                sample = sample_of(opened.rows)
            self._sampled = bool(sample)
            yield self._db.split(split_keys_of(self._table, sample, self._split), scatter=True)
        with contextlib.closing(self._seen), self._source.open() as opened, contextlib.closing(self._waiting):
            report.size_bytes = opened.size_bytes
            rows = self._loss_guard.followed(opened.rows, lambda source: self._keys.decided(source, self._note))
            while more is _MORE and not self._has_failed:
                if self._limiter.is_limited:
                    yield self._limiter.wait()
                more = self._fill(rows, may_reuse=opened.may_reuse)
                yield self._recorded(self._write_read(opened))
            if more is _ALL and self._waiting.count and not self._has_failed:
                yield from self._calls_for_waiting()
            elif self._waiting.count:
                self._note(
                    f"rows not written, because the load stopped while they awaited a parent: {self._waiting.count:,}"
                )
        if more is _ALL and not self._has_failed:
            yield self._confirm_generation()
        self._end(more)

    async def _confirm_generation(self) -> None:
        """Fail the load if the table was restored or truncated during the last wave."""
        try:
            await self._lease.check()
        except TikvError as error:
            self._fail(error)

    def _recorded(self, write: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        return recorded_in_client(self._table.schema, "load", self._db, write)

    def _refuse_orphans(self) -> None:
        """Report the waiting rows whose parent never appeared in the source.

        Stop the load if they exceed `max_errors`.
        """
        allowed = self._max_errors - len(self.report.errors)
        orphans = itertools.islice(self._waiting.take_orphans(self._seen), allowed + 1)
        self._end_wave({}, list(itertools.starmap(Refused, orphans)))

    def _calls_for_waiting(self) -> Generator[Coroutine[Any, Any, object]]:
        """Yield the coroutines that write the waiting rows, parents first."""
        drafts = 0
        try:
            self._refuse_orphans()
            if self._has_failed:
                return
            with contextlib.closing(waves_of(self._waiting, self._table.rows, self._wave_bytes)) as waves:
                for wave in waves:
                    drafts += len(wave.rows) if wave.form is WaveKind.DRAFTS else 0
                    if self._limiter.is_limited:
                        yield self._limiter.wait()
                        self._limiter.spend(len(wave.rows))
                    yield self._recorded(self._write_waiting(wave))
                    if self._has_failed:
                        return
                    drafts -= len(wave.rows) if wave.form is WaveKind.AFTER_DRAFTS else 0
            self.report.acknowledged = self._passed
            self._tell_progress()
        except TikvError as error:
            self._fail(error)
        finally:
            # Warn about drafts that were left behind, even after Ctrl-C.
            if drafts:
                self._note(_DRAFTS_STAY)

    def _end(self, more: object) -> None:
        report = self.report
        report.is_complete = more is _ALL and not self._has_failed
        report.error = report.error or self._unreadable
        report.seconds = backend_of(self._db).rt.now() - self._began_s
        if self._state is not None:
            if report.is_complete:
                self._state.remove()
            else:
                self._state.save(report.acknowledged)

    def _conclude(self) -> LoadReport:
        self._load.note_omitted_ids()
        self._finisher.has_new_ids = self._keys.fills
        self._finisher.conclude()
        return self.report

    def _fill(self, rows: Iterator[Numbered | BadRow], *, may_reuse: bool) -> object:
        """Add rows until the wave is full.

        Return _MORE if rows may be left, _ALL at the end of the source, and _STOP if the load must end.
        """
        held, self._held = self._held, []
        before, allowance = self._passed, self._limiter.allowance
        self._room_bytes = self._wave_bytes
        take = self._take_runs if self._may_be_plain() and not may_reuse else self._take_rows
        try:
            more = take(itertools.islice(itertools.chain(held, rows), allowance))
        except InvalidArgument as error:
            if not self._passed:
                raise  # the source cannot be read at all
            more, self._unreadable = _STOP, error
        if not self._add_collected():
            # A bad row before the unreadable input has stopped the load, so report that row instead.
            more, self._unreadable = _STOP, None
        self._limiter.spend(self._passed - before)
        if more is _ALL and self._passed - before == allowance:
            return _MORE
        if more is _ALL and self._sampled and not self._passed:
            raise InvalidArgument("split reads the rows twice, but this source can be read only once: leave out split")
        return more

    def _take_runs(self, rows: Iterator[Numbered | BadRow]) -> object:
        """Add `rows` to the wave as plain rows, a group at a time, until the wave is full.

        Return _MORE if rows may be left, _ALL at the end of `rows`, and _STOP if the load must end.
        """
        loss_guard = self._loss_guard
        while self._room_bytes > 0:
            count = min(self._room_bytes // self._row_bytes + 1, _RUN_ROWS)
            run: list[Numbered | BadRow] = []
            given: list[ProvidedFields] = []
            try:
                for row in itertools.islice(rows, count):
                    run.append(row)
                    given.append(loss_guard.given)
            except InvalidArgument:
                # The source has become unreadable. Still write the rows that were read before that.
                if not self._take_run(run, given):
                    return _STOP
                raise
            if not self._take_run(run, given):
                return _STOP
            if len(run) < count:
                return _ALL
        return _MORE

    def _take_run(self, run: Sequence[Numbered | BadRow], given: Sequence[ProvidedFields]) -> bool:
        """Add consecutive input rows to the wave. Return False if one of these rows stops the load."""
        collected = self._plain.collect_all(run, given)
        if not collected or not self._keys.are_all_set([row[1] for row in run]):
            return self._take_rows(self._loss_guard.replayed(run, given), takes_all=True) is not _STOP
        self._collected += collected
        self._passed += len(collected)
        self._room_bytes -= sum([len(row[1]) for row in collected]) + len(collected) * self._key_bytes
        return True

    def _take_rows(self, rows: Iterator[Numbered | BadRow], *, takes_all: bool = False) -> object:
        keys, cls = self._keys, self._table.cls
        take = self._collect if takes_all or self._may_be_plain() else self._encode
        for row in rows:
            if not isinstance(row, BadRow):
                try:
                    if type(row[1]) is not cls:
                        self._loss_guard.check_record(row[1])
                    if keys.is_needed:
                        keys.check(row[1])
                        if keys.must_reserve:
                            self._held.append(row)
                            return _MORE
                    self._room_bytes -= take(row[0], row[1])
                except InvalidArgument as error:
                    row = BadRow(row[0], str(error))
            if isinstance(row, BadRow) and not (self._add_collected() and self._may_skip(row)):
                return _STOP
            self._passed += 1
            if self._room_bytes <= 0 and not takes_all:
                return _MORE
        return _ALL

    def _may_skip(self, row: BadRow) -> bool:
        """Add a bad row to the report. Return True if the load may go on, and False if it exceeds `max_errors`."""
        self.report.errors.append(self._located(row))
        if len(self.report.errors) > self._max_errors:
            return False
        self._bad_lines.append(row.line)
        return True

    def _located(self, row: BadRow | Refused) -> Refused:
        if self._source.locate is None:
            return Refused(*row)
        return Refused(*self._source.locate(BadRow(*row)))

    def _may_be_plain(self) -> bool:
        if not self._key_bytes or self._keys.fills or self._deferred.names or self._writer.has_met_rows:
            return False
        return self._plain.are_possible

    def _encode(self, line: int, record: Any) -> int:
        """Encode a record, add it to the wave, and return its size in bytes. Raises InvalidArgument."""
        encode = self._deferred.put_operation if self._deferred.names else self._table.rows.writer.put_operation
        operation = encode(record, self._keys.next_id(record), True)
        self._add(EncodedRow(line, operation, self._loss_guard.given))
        return operation.size

    def _collect(self, line: int, record: Any) -> int:
        """Encode the value of `record`, queue it to become a plain row, and return its estimated size in bytes."""
        row = self._plain.collect(line, record, self._loss_guard.given)
        self._collected.append(row)
        return len(row[1]) + self._key_bytes

    def _add_collected(self) -> bool:
        """Encode the keys of the queued rows, and add them to the wave as plain rows.

        Return False if a bad one among them stops the load.
        """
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
        operations = self._plain.with_keys(collected) if collected else []
        self._writer.add_all_encoded(operations)
        self._latest.update({one.item: at for at, one in enumerate(operations, len(self._added))})
        self._added.extend([row[0] for row in collected], operations, [row[3] for row in collected])

    def _add(self, row: EncodedRow) -> None:
        self._prepare(row.operation, row.given)
        self._latest[self._writer.add_encoded(row.operation)] = len(self._added)
        self._added.append(row)

    def _prepare(self, operation: Operation, given: ProvidedFields) -> None:
        operation.row.may_repeat = self._is_resumed
        self._loss_guard.add(operation, given)

    async def _write_read(self, opened: OpenedRows) -> None:
        """Write the wave that was read from the source, and set `_has_failed` if the load must stop."""
        report = self.report
        self._key_bytes, self._row_bytes = _average_sizes(self._added.operations)
        try:
            self._count_duplicates()
            self._loss_guard.check_wave(self._duplicates)
            await self._lease.check()
            await self._keys.before_wave(backend_of(self._db), (key for _, key in self._latest))
        except TikvError as failure:
            self._fail(failure)
            return
        if self._state is not None:
            self._state.begin_wave(self._passed, self._added)
        errors = await self._flush()
        report.done_bytes, report.duplicates = opened.position(), self._duplicates
        try:
            errors = self._let_wait(errors)
        except TikvError as failure:
            self._fail(failure)
        self._end_wave(errors, self._refusals(errors))
        if not self._has_failed:
            # Do not advance the position while rows wait. A crash would lose them, so the next run must read them
            # again.
            if not self._waiting.count:
                report.acknowledged = self._passed
            self._tell_progress()

    def _count_duplicates(self) -> None:
        keys = pack_keys(self._added.keys())
        shared = self._seen.add(0, keys)
        self._duplicates += len(self._added) - keys.number + (0 if shared is None else shared.keys)

    def _let_wait(self, errors: dict[int, TikvError]) -> dict[int, TikvError]:
        """Move the rejected rows that may succeed later to the waiting rows. Return the errors of the others."""
        waiting = self._waiting
        waiting.forget(self._added.operations[at].row_key for at in self._latest.values() if at not in errors)
        later = {at for at, error in errors.items() if waiting.lacks_parent(error)}
        if later or waiting.count:
            # Retry unique violations too, because a waiting row may release the unique value when it is written.
            later.update(at for at, error in errors.items() if isinstance(error, KeyExists) and _is_refusal(error))
        for at in sorted(later):
            waiting.add(self._plain.in_full(self._added[at]), errors[at])
        return {at: error for at, error in errors.items() if at not in later}

    async def _write_waiting(self, wave: Wave) -> None:
        """Write a wave of waiting rows, and set `_has_failed` if the load must stop."""
        for row in wave.rows:
            self._add(row)
        written = self._writer.result.written
        errors = await self._flush()
        if wave.form is WaveKind.DRAFTS:
            self._finisher.has_drafts = self._finisher.has_drafts or self._writer.result.written > written
            self._writer.result.written = written
        self._end_wave(errors, self._refusals_of_waiting(errors))
        if errors and wave.form is not WaveKind.WHOLE and not self._has_failed:
            text = (
                "a row of a large cycle of references was refused, so the other rows of the cycle cannot be written: "
                "correct that row"
            )
            self._fail(InvalidArgument(text))
        if not self._has_failed:
            self._tell_progress()

    def _refusals(self, errors: dict[int, TikvError]) -> list[Refused]:
        return [Refused(self._added.lines[at], str(error)) for at, error in errors.items() if _is_refusal(error)]

    def _refusals_of_waiting(self, errors: dict[int, TikvError]) -> list[Refused]:
        """Return the bad rows to report for `errors`, the failed writes of a wave of waiting rows.

        A row that fails only because its parent was rejected is listed only if the load goes on, so that the error of a
        stopped load names the real cause.
        """
        causes, descendants = {}, []
        orphans = {at: self._added[at] for at, error in errors.items() if self._waiting.lacks_parent(error)}
        for at, error in {**errors, **unique_conflicts(orphans)}.items():
            if (line := self._waiting.line_of_parent(error)) is None:
                causes[at] = error
            else:
                descendants.append(
                    Refused(self._added.lines[at], f"its parent in line {line} was not written: {error}")
                )
        refused = self._refusals(causes)
        # After a database error, the parent itself may be valid, so do not blame its descendants either.
        if len(refused) < len(causes) or len(self.report.errors) + len(refused) > self._max_errors:
            return refused
        return refused + descendants

    def _end_wave(self, errors: dict[int, TikvError], refused: list[Refused]) -> None:
        """Add the result of a wave to the report, and set `_has_failed` if the load must stop."""
        report = self.report
        report.rows, report.seconds = self._writer.result.written, backend_of(self._db).rt.now() - self._began_s
        report.errors += map(self._located, sorted(refused))
        self._bad_lines += [row.line for row in refused]
        # Line numbers from several files do not give the order of the rows, so sort only those of a single source.
        if self._source.locate is None:
            report.errors.sort()
        self._loss_guard.count_kept_times(
            self._added.operations[at] for at in self._latest.values() if at not in errors
        )
        for at, error in errors.items():
            if advice := advice_on_parent(self._table.rows, error):
                line = self._located(BadRow(self._added.lines[at], "")).line
                self._finisher.advice = max(self._finisher.advice or (0, ""), (line, advice))
        self._added = WaveRows()
        self._latest.clear()
        for _, error in sorted(errors.items()):
            if not _is_refusal(error) and report.error is None:
                report.error = InvalidArgument(str(error)) if isinstance(error, WouldResetField) else error
        if report.error is not None:
            self._fail(report.error, any(error.outcome is not Outcome.NOT_APPLIED for error in errors.values()))
        elif refused and len(report.errors) > self._max_errors:
            self._has_failed = True

    def _fail(self, error: TikvError, is_in_doubt: bool = False) -> None:
        # The error's outcome must describe the whole load, which may have written rows even if this transaction has
        # not.
        settle(error, self.report.rows + self._finisher.has_drafts + is_in_doubt)
        self.report.error, self._has_failed = error, True

    def _tell_progress(self) -> None:
        if self._state is not None and self.report.acknowledged == self._passed:
            self._state.save(self._passed, self._bad_lines)
            self._bad_lines = []
        if self._on_progress is not None:
            self._on_progress(self.report)

    async def _flush(self) -> dict[int, TikvError]:
        """Write the wave, and return the error of each failed row by its index in the wave.

        If a row is rejected, the earlier row with the same key that it superseded is tried instead.
        """
        errors: dict[int, TikvError] = {}
        repeated = set[int]()
        while True:
            result = await self._writer.flush()
            failed = dict(result.errors)
            result.errors.clear()
            result.unprocessed.clear()
            errors |= {self._latest[item]: error for item, error in failed.items()}
            resets = [at for at, error in errors.items() if isinstance(error, WouldResetField) and at not in repeated]
            if resets and await self._add_as_own(resets):
                repeated.update(resets)
                for at in resets:
                    del errors[at], failed[self._added.operations[at].item]
            elif not failed or not all(map(_is_refusal, errors.values())):
                return await self._blaming_restore(errors)
            for at, operation in enumerate(self._added.operations):
                if operation.item in failed and _is_refusal(failed[operation.item]) and at not in errors:
                    self._latest[self._writer.add_encoded(operation)] = at

    async def _blaming_restore(self, errors: dict[int, TikvError]) -> dict[int, TikvError]:
        """Return `errors`, but if a restore has begun meanwhile, replace the missing-parent errors by that error.

        These rows may be valid, so they must stop the load and not count as bad rows.
        """
        orphans = [at for at, error in errors.items() if isinstance(error, ReferenceViolation)]
        if orphans:
            try:
                await self._lease.check()
                # Check the current scope too. The lease may predate the first write, which reveals the stored schema's
                # references.
                await Fence(self._load.scope).check(backend_of(self._db))
            except TikvError as failure:
                return errors | dict.fromkeys(orphans, failure)
        return errors

    async def _add_as_own(self, positions: list[int]) -> bool:
        """Queue the rows at `positions` again, keeping the stored values that an earlier attempt has generated.

        These rows have failed the reset check, perhaps only because a `default_factory` gave another value this time.
        Return False if there was no earlier attempt, or if reading the stored rows fails.
        """
        if self._state is None or self._state.own_since is None:
            return False
        taken = [self._added[at] for at in positions]
        try:
            operations = await with_stored_values(self._load, taken, self._state.own_since)
        except TikvError as error:
            self._fail(error)
            return False
        for row, operation in zip(taken, operations, strict=True):
            if operation is not row.operation:
                self._prepare(operation, row.given)
                operation.row.may_repeat = True
            self._writer.add_encoded(operation)
        return True


def _average_sizes(wave: Sequence[Operation]) -> tuple[int, int]:
    """Return the average size of the last rows of a wave, without and with their values. A small wave gives zeros."""
    if len(wave) < PLAIN_WAVE_ROWS:
        return 0, 0
    last = wave[-PLAIN_WAVE_ROWS:]
    size_bytes = sum(one.size for one in last)
    return (size_bytes - sum(map(len, map(value_of, last)))) // len(last), size_bytes // len(last)


def _is_refusal(error: TikvError) -> bool:
    """Return True if an error is caused by one row, which then counts as a bad row. Any other error stops the load."""
    return not error.retryable and isinstance(error, _REFUSALS)
