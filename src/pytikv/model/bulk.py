# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Load many rows into a table, from iterables, data frames, Arrow streams or files.

    report = load(db, flights, "flights.csv.zip", null="NA", checkpoint="flights.state")
    report.is_complete, report.rows, report.errors

Rows are written in *waves* of `max_bytes`, index entries included. The rows of a wave are sorted and divided among
`concurrency` transactions. The next wave begins when all of them have a response. This limits memory to one wave, and
if several rows have the same key, the last good one wins. New rows are inserted without reading (see `batch`). The
table can be used during the load, since every row is written in a transaction.

*Acknowledged* is the number of rows, from the start of the source, that were written or reported. `checkpoint` names a
file that stores this number after each wave, so that the same call continues there after a crash. Rows that are written
twice do no harm. The file is removed when the load is complete.

*Errors.* Rows that do not fit the class or that the table refuses (UniqueViolation) are reported with their line (with
their number, from 1, for an iterable) and skipped, up to `max_errors`. One more stops the load, and so does an error of
the store. These errors are in the report and are not raised: check `is_complete`. A load that stopped or skipped rows
also logs a warning. Ctrl-C is raised as usual; the checkpoint then holds the last complete wave.

*Ids and revisions.* A row replaces the stored one whatever its revision is, and gets a higher revision than that. If
the table has `ids`, its sequence is moved past the ids of each wave, or gives the rows their ids if they have none.

*Pre-split.* `split=n` first reads the whole source to take a sample. It then splits the regions of the table, rows and
each index, into n parts of about equal size, so that all stores have work from the first wave on. An embedded store has
no regions to split.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
import operator
import random
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, TypeVar, overload

from pytikv._pickles import loads_older_pickles
from pytikv.calls.outcome import settle
from pytikv.client.arguments import check_count
from pytikv.client.txn.access import backend_of, core_of, runtime_of
from pytikv.client.txn.blocking import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.record_batches import Operation
from pytikv.errors import InvalidArgument, KeyExists, Outcome, TikvError, TransactionTooLarge, WrongType
from pytikv.model.batch import AsyncBatchWriter
from pytikv.model.dispatch import recorded_in_client
from pytikv.model.errors import read_only
from pytikv.model.files.releases import Release
from pytikv.model.files.row_source import Numbered, OpenedRows, Reading, RowStream, row_source
from pytikv.model.rows.load_keys import LoadKeys
from pytikv.model.table import ReflectedTable, Table
from pytikv.transfer.checkpoint import Checkpoint
from pytikv.transfer.duplicates import Duplicates
from pytikv.transfer.readers import BadRow

__all__ = ["LoadReport", "Refused", "load"]

R = TypeVar("R")

logger: Final = logging.getLogger("pytikv.load")

_WAVE_BYTES: Final = 192 << 10  # on a cluster, two transactions for each of the eight that run at once
_CONCURRENCY: Final = 8
_SAMPLE: Final = 4096
_MAX_SPLIT: Final = 1024
_MORE, _ALL, _STOP = object(), object(), object()

_key_of_item: Final = operator.itemgetter(1)
_REFUSALS: Final = (InvalidArgument, KeyExists, TransactionTooLarge)


class ArrowStream(Protocol):
    """An object that offers an Arrow stream, as the frames of pandas and Polars and the relations of DuckDB do."""

    def __arrow_c_stream__(self) -> object: ...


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
        notes: Remarks on how the file was read, such as its encoding or columns that match no field.
        duplicates: Number of rows whose key an earlier row of this run had. Only the first million keys are remembered.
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


@overload  # generated
def load(
    db: TransactionClient,
    table: Table[R],
    rows: Iterable[R] | Iterable[Mapping[str, Any]] | ArrowStream | str | Path,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = _WAVE_BYTES,
    concurrency: int = _CONCURRENCY,
    on_progress: OnLoad | None = None,
) -> LoadReport: ...
@overload
def load(
    db: AsyncTransactionClient,
    table: Table[R],
    rows: Iterable[R] | Iterable[Mapping[str, Any]] | ArrowStream | str | Path,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = _WAVE_BYTES,
    concurrency: int = _CONCURRENCY,
    on_progress: OnLoad | None = None,
) -> Coroutine[Any, Any, LoadReport]: ...
def load(
    db: Any,
    table: Table[Any],
    rows: Any,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = _WAVE_BYTES,
    concurrency: int = _CONCURRENCY,
    on_progress: OnLoad | None = None,
) -> Any:
    """Write rows into a table, replacing rows with the same keys. Bad rows are not raised: check `is_complete`.

    Args:
        db: The client.
        table: The table.
        rows: Records, mappings by field name, a data frame, an Arrow stream, a folder of Parquet files, or the name of
            a file: `.parquet`, `.xlsx`, `.xlsb`, `.xls`, `.ods`, or `.csv`, `.tsv`, `.json`, `.jsonl`, these also as
            `.gz` or `.zip`; `-` is standard input.
        format: "csv", "jsonl", "parquet", "xlsx", "xlsb", "xls", "ods", or "dump", the text format of PostgreSQL's
            `COPY` and MySQL's `INTO OUTFILE`. None: by the file's name and content.
        delimiter: Separator in CSV. None: detected.
        columns: Names of the columns, for CSV or a sheet without a header.
        null: The only text that means None in CSV; "" is the empty cell. None: an empty cell, `NULL` or `\\N`.
        encoding: Character encoding. None: UTF-8, UTF-16 or Windows-1252, whichever the file has.
        decimal: Decimal mark, `.` or `,`. None: detected per column.
        date_format: `DD/MM/YYYY` or `MM/DD/YYYY`. None: detected per column.
        time_zone: Time zone of times in the file that name none: `Europe/Berlin`, `+01:00`. None: they have no time
            zone, so they cannot be in keys.
        sheet: Name or number (from 1) of the sheet in a workbook. None: the only one with the needed columns.
        max_errors: Number of bad rows to skip.
        checkpoint: File that stores the progress, so that the same call continues after an interruption.
        split: Number of regions to create before loading, 0 for none. The rows are then read twice.
        max_bytes: Size of the rows that are written together.
        concurrency: Number of transactions at once, 1 to 1024.
        on_progress: Function that is called with the report as it grows.

    Raises:
        InvalidArgument: The columns of the file do not fit the class, or rows that need ids have a `checkpoint`.
        ConfigError: The format needs an extra that is not installed.
        OSError: The file cannot be read.
    """
    check_count("max_errors", max_errors, low=0)
    check_count("split", split, low=0, high=_MAX_SPLIT)
    report = LoadReport()
    reading = Reading(format, delimiter, columns, null, encoding, decimal, date_format, time_zone, sheet)
    if isinstance(table, ReflectedTable):
        raise read_only(table.name)
    source = row_source(_release_of(table, report.tell), rows, reading)
    if split and isinstance(rows, Iterator):
        raise InvalidArgument("split reads the rows twice: give it a list or a file, not an iterator")
    if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
        raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")
    core = core_of(db)
    # The loader cuts the waves, not the writer, because it must know the line of each refused row.
    writer = _Writer(core, max_items=None, max_bytes=1 << 62, concurrency=concurrency, expect_new=True)
    state = None if checkpoint is None else source.checkpoint(Path(checkpoint), table.name, report.tell)
    wave_bytes = check_count("max_bytes", max_bytes)
    loader = _Loader(core, table, source, writer, wave_bytes, max_errors, state, split, on_progress, report)
    return loader.run_blocking(db) if isinstance(db, TransactionClient) else loader.run()


def _release_of(table: Table[Any], note: Callable[[str], None]) -> Release:
    rows = table.rows
    oldest = (rows.stored.upgrades or rows.codec).version
    revision = rows.revisions.field if rows.revisions else None
    return Release(rows.records, note, rows.codec.renamed, oldest, table.schema.key_fields, revision)


# --- the load ---------------------------------------------------------------------------------------------------------


class _Writer(AsyncBatchWriter):
    """Takes rows that are already encoded, so that a load can keep them while the source changes its records."""

    def add_encoded(self, operation: Operation) -> Any:
        return self._add(operation)


@dataclasses.dataclass(eq=False)
class _Loader:
    """One load, wave by wave. The source is read between calls to the client, so the source may use the client too."""

    _db: AsyncTransactionClient
    _table: Table[Any]
    _source: RowStream
    _writer: _Writer
    _wave_bytes: int
    _max_errors: int
    _state: Checkpoint | None
    _split: int
    _on_progress: OnLoad | None
    report: LoadReport
    _latest: dict[Any, int] = dataclasses.field(default_factory=dict)
    """For each item of the wave, the position in `_added` of the row that the writer has."""
    _duplicates: Duplicates = dataclasses.field(default_factory=Duplicates)
    _passed: int = 0
    _added: list[tuple[int, Operation]] = dataclasses.field(default_factory=list)
    """The rows of the wave with their lines, also those that a later row with the same key has displaced."""
    _has_failed: bool = False
    _sampled: bool = False
    """Whether the source had rows when it was read for the split."""
    _unreadable: InvalidArgument | None = None
    """Why the rest of the source could not be read."""

    _held: list[Numbered] = dataclasses.field(default_factory=list)
    """The row at which a wave ended, because it needs an id."""

    def __post_init__(self) -> None:
        self._keys = LoadKeys(self._table.rows, can_repeat=self._state is not None)
        self._rows: Iterator[Numbered | BadRow] = iter(())
        """The rows of the open source that are still to be read."""
        self._began_s = backend_of(self._db).rt.now()

    def run_blocking(self, db: TransactionClient) -> LoadReport:
        done, borders = self._begin()
        if borders:
            runtime_of(db).run(self._db.split(borders, scatter=True))
        with self._source.open() as opened:
            self._pass(opened, done)
            more = self._fill()
            while runtime_of(db).run(self._wave(opened)) and more is _MORE:
                more = self._fill()
        return self._end(more)

    async def run(self) -> LoadReport:
        done, borders = self._begin()
        if borders:
            await self._db.split(borders, scatter=True)
        with self._source.open() as opened:
            self._pass(opened, done)
            more = self._fill()
            while await self._wave(opened) and more is _MORE:
                more = self._fill()
        return self._end(more)

    def _begin(self) -> tuple[int, list[bytes]]:
        """Return the number of rows that an earlier run wrote, and the keys at which to split regions."""
        done = 0
        if self._state is not None:
            done = self._state.load()
        # The earlier run has split the regions before it wrote its first row.
        if not self._split or done:
            return done, []
        with self._source.open() as opened:
            sample = _sample(opened.rows)
        self._sampled = bool(sample)
        return done, _borders(self._table, sample, self._split)

    def _pass(self, opened: OpenedRows, done: int) -> None:
        report = self.report
        report.size_bytes = opened.size_bytes
        self._rows = self._keys.decided(opened.rows, report.tell)
        self._passed = sum(1 for _ in itertools.islice(self._rows, done))
        report.skipped = report.acknowledged = self._passed

    def _end(self, more: object) -> LoadReport:
        report = self.report
        report.is_complete = more is _ALL and not self._has_failed
        report.error = report.error or self._unreadable
        if report.duplicates:
            report.tell(self._duplicates.note)
        if self._keys.fills and report.rows and (report.errors or not report.is_complete):
            report.tell("the written rows got new ids, so another load would add them again: leave them out of it")
        report.seconds = backend_of(self._db).rt.now() - self._began_s
        if self._state is not None:
            if report.is_complete:
                self._state.remove()
            else:
                self._state.save(report.acknowledged, now=True)
        if report.errors or not report.is_complete:
            logger.warning("the load into table %r %s", self._table.name, _shortfall(report))
        return report

    def _fill(self) -> object:
        """Add rows until the wave is full. Return _MORE, or _ALL at the end of the source, or _STOP to end the load."""
        encode, latest, writer = self._table.rows.put_operation, self._latest, self._writer
        keys, held, self._held = self._keys, self._held, []
        try:
            for row in itertools.chain(held, self._rows):
                if not isinstance(row, BadRow):
                    try:
                        id = None
                        if keys.is_needed:
                            keys.check(row[1])
                            if keys.must_reserve:
                                self._held.append(row)
                                return _MORE
                            id = keys.next_id(row[1])
                        operation = encode(row[1], id, True)
                        latest[writer.add_encoded(operation)] = len(self._added)
                        self._added.append((row[0], operation))
                    except InvalidArgument as error:
                        row = BadRow(row[0], str(error))
                if isinstance(row, BadRow) and not self._note(row.line, row.reason):
                    return _STOP
                self._passed += 1
                if writer.waiting_bytes >= self._wave_bytes:
                    return _MORE
        except InvalidArgument as error:
            if not self._passed:
                raise  # the source cannot be read at all
            self._unreadable = error
            return _STOP
        if self._sampled and not self._passed:
            raise InvalidArgument("split reads the rows twice, but this source can be read only once")
        return _ALL

    def _note(self, line: int, reason: str) -> bool:
        """Report a bad row. Return False if it exceeds `max_errors`."""
        self.report.errors.append(Refused(line, reason))
        return len(self.report.errors) <= self._max_errors

    def _wave(self, opened: OpenedRows) -> Coroutine[Any, Any, bool]:
        return recorded_in_client(self._table.schema, "load", self._db, self._write(opened))

    async def _write(self, opened: OpenedRows) -> bool:
        """Write the wave. Return False if the load must stop."""
        report = self.report
        try:
            await self._keys.before_wave(backend_of(self._db), map(_key_of_item, self._latest))
        except TikvError as failure:
            settle(failure, report.rows)
            report.error, self._has_failed = failure, True
            return False
        errors = await self._flush()
        report.rows, report.seconds = self._writer.result.written, backend_of(self._db).rt.now() - self._began_s
        report.done_bytes = opened.position()
        goes_on = True
        for at, error in sorted(errors.items()):
            if _is_refusal(error):
                goes_on = self._note(self._added[at][0], str(error)) and goes_on
            else:
                report.error = report.error or error
        report.errors.sort()
        is_in_doubt = any(error.outcome is not Outcome.NOT_APPLIED for error in errors.values())
        # The hashes of numbers collide, as those of -1 and -2 do.
        self._duplicates.add(map(repr, map(_key_of_item, self._latest)), len(self._added))
        report.duplicates, self._added = self._duplicates.count, []
        self._latest.clear()
        # The error must say that the load as a whole has written rows, even if its own transaction has not.
        if report.error is not None:
            settle(report.error, report.rows + is_in_doubt)
        if report.error is not None or not goes_on:
            self._has_failed = True
            return False
        report.acknowledged = self._passed
        if self._state is not None:
            self._state.save(report.acknowledged, now=True)
        if self._on_progress is not None:
            self._on_progress(report)
        return True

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
            for at, (_, operation) in enumerate(self._added):
                if operation.item in failed and at not in errors:
                    self._latest[self._writer.add_encoded(operation)] = at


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


# --- pre-split --------------------------------------------------------------------------------------------------------


def _sample(rows: Iterator[Numbered | BadRow]) -> list[Any]:
    """Return a random sample of the records (reservoir sampling)."""
    rng = random.Random(0)
    sample: list[Any] = []
    for number, row in enumerate(row for row in rows if not isinstance(row, BadRow)):
        if len(sample) < _SAMPLE:
            sample.append(row[1])
        elif (at := rng.randrange(number + 1)) < _SAMPLE:
            sample[at] = row[1]
    return sample


def _borders(table: Table[Any], sample: list[Any], parts: int) -> list[bytes]:
    """Return the keys that divide the sampled rows, and the entries of each index, into equal parts."""
    by_head: dict[bytes, list[bytes]] = {low: [] for low, _ in table.rows.layout.everything()}
    heads = sorted(by_head, reverse=True)
    for record in sample:
        with contextlib.suppress(InvalidArgument):  # it will be reported when it is loaded
            for key in table.rows.new_row(record).puts:
                by_head[next(head for head in heads if key >= head)].append(key)
    borders = set(by_head)
    for keys in by_head.values():
        keys.sort()
        borders.update(keys[len(keys) * part // parts] for part in range(1, parts) if keys)
    return sorted(borders)
