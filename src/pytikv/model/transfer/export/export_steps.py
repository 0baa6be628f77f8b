"""The steps of an export, the writers of text formats, and the working directory with its ledger.

Each step writes the next rows of a part to one file, called a piece.
"""

import contextlib
import copy
import dataclasses
import gzip
import hashlib
import json
import os
import re
import shutil
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, Protocol

from pytikv._support.atomic_files import replace_atomically
from pytikv._support.dates import datetime
from pytikv.client.txn.admin.deletion_notes import range_delete_since
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.for_tables.barrier import AsyncHeldBarrier, barrier_name
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.errors import InvalidArgument, SnapshotTooOld, TikvError
from pytikv.files.csv_rows import QuotedText
from pytikv.files.csv_writer import CsvWriter
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.fence import Fence, read_fence
from pytikv.jobs.ledgers import FileLedger, State
from pytikv.jobs.parts import JobPart, Label, Record, totals
from pytikv.jobs.resuming import Restart
from pytikv.jobs.slices import TimeSlice
from pytikv.jobs.summary import Summary
from pytikv.model.formats.conversion.json_objects import ObjectReader
from pytikv.model.formats.conversion.notations import with_clear_point
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.formats.conversion.round_trip import RoundTripCheck
from pytikv.model.formats.conversion.text_values import has_numbers
from pytikv.model.formats.conversion.written import Written
from pytikv.model.formats.sources.arrow_input import require_pyarrow
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import reachable
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.storage.layout import Span
from pytikv.model.table import Table

PIECE_ROWS = 20_000
_PIECE_BYTES: Final = 32 << 20


class FileFormat(NamedTuple):
    """The format options of an export. Unlike a `FileWriter`, they can be sent to a worker. `is_packed` means gzip."""

    format: str
    types: Mapping[str, Any] | None = None
    delimiter: str = ","
    null: str = ""
    spreadsheet: bool = True
    is_packed: bool = False

    def files(self, rows: Rows[Any]) -> FileWriter:
        """Return the writer for a table in this format. Raises InvalidArgument, ConfigError."""
        if self.format != "parquet":
            return self.text_files(rows)
        require_pyarrow("Parquet files")
        from pytikv.model.formats.arrow.parquet import ParquetFileWriter

        return ParquetFileWriter(rows, _with_nanoseconds(rows.records, self.types))

    def text_files(self, rows: Rows[Any]) -> TextFileWriter:
        """Return the writer for a table in CSV or JSON lines."""
        csv = CsvWriter(self.delimiter, self.null, spreadsheet=self.spreadsheet and self.format == "csv")
        return TextFileWriter(rows, self.format, csv, self.null, is_packed=self.is_packed)


def _with_nanoseconds(records: Records[Any], types: Any) -> Any:
    """Add string columns to `types` for the times of a reflected protobuf table. Arrow's times have microseconds."""
    if not (records.is_reflected and records.has_own_json and isinstance(types, Mapping | None)):
        return types
    times = {datetime.timedelta} if "datetime" in (types or {}) else {datetime.datetime, datetime.timedelta}
    names = [name for name, field in records.fields.items() if any(arm in times for arm in reachable(field.hint))]
    return {**dict.fromkeys(names, "string"), **(types or {})}


def rest_of(table: Table[Any], part: JobPart) -> QueryPlan:
    """Return the query plan that scans the rest of a part, after its position."""
    whole = table.queries.planner.plan(Query())
    (start, end), size = part.rest, whole.head_size
    return dataclasses.replace(whole, spans=[[Span(start[:size], start[size:], end[size:])]])


@dataclasses.dataclass
class ExportSteps:
    """The work function of an export job, with its arguments.

    If `completes` is set, the last step of a part also joins its pieces into one file, as an export to a folder needs.
    """

    table: Table[Any]
    form: FileFormat
    folder: WorkFolder
    completes: bool

    @cached_property
    def _files(self) -> FileWriter:
        return self.form.files(self.table.rows)

    async def work(self, time_slice: TimeSlice) -> None:
        """Write the next piece of a part, and advance its position. Implements `Work`.

        Each call takes only one step, because the ledger learns of a worker's progress only when the call returns.
        """
        assert time_slice.ts is not None
        files = self.folder.of_part(time_slice.ts, time_slice.part.number)
        if not self.folder.path.is_dir():
            raise InvalidArgument(
                f"a worker cannot see {self.folder.path}: export to a file system that all workers share"
            )
        files.folder.mkdir(exist_ok=True)
        rows, written = await self._write_piece(time_slice, files)
        is_done = written.last_key is None
        position = written.last_key or time_slice.part.end
        part = time_slice.part.moved(position, is_done=is_done, rows=rows, formulas=written.formulas)
        if is_done and self.completes:
            self._complete(part, files)
        time_slice.advance(part, rows)

    async def _write_piece(self, time_slice: TimeSlice, files: PartFiles) -> tuple[int, Written]:
        first, rows = time_slice.part.counts.get("rows", 0), 0
        most_rows = min(PIECE_ROWS, time_slice.allowance or PIECE_ROWS)

        def goes_on(count: int) -> bool:
            nonlocal rows
            rows += count
            return rows < most_rows and out.tell() < _PIECE_BYTES

        def publish(temporary: Path, _: Path) -> None:
            if rows:
                temporary.replace(files.piece(first, first + rows))

        plan = rest_of(self.table, time_slice.part)
        with replace_atomically(files.folder / "piece", publish) as out:
            written = await self._files.write(time_slice.db.snapshot(time_slice.ts, cache=False), plan, out, goes_on)
        return rows, written

    def _complete(self, part: JobPart, files: PartFiles) -> None:
        rows = part.counts["rows"]
        with replace_atomically(files.complete(rows)) as out:
            self._files.join(files.pieces(rows), out)


# --- export formats ---------------------------------------------------------------------------------------------------
# The interface of a file format, and its implementation for text. Parquet is in `formats.arrow.parquet`.


class FileWriter(Protocol):
    """Writes the rows of a table in one file format. Threads and tasks may share it.

    `identity` describes the format and its options. Pieces can be joined only if their writers had the same identity.
    """

    suffix: str
    identity: str

    async def write(self, txn: Reader, plan: QueryPlan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
        """Write the rows of `plan`.

        After each page, call `goes_on` with its row count, and stop if it returns False.
        """
        ...

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Combine the files `parts`, which `write` has produced, into one complete file."""


class TextFileWriter:
    """Writes the rows of one table as JSON lines or CSV. Implements `FileWriter`."""

    def __init__(self, rows: Rows[Any], format: str, csv: CsvWriter, null: str, *, is_packed: bool) -> None:
        self.identity = format + csv.variant
        self.suffix = format + (".gz" if is_packed else "")
        self.format = format
        self.csv = csv
        self._rows = rows
        self._is_json = format == "jsonl"
        self._is_packed = is_packed
        self._converter = converter = RecordConverter(rows.records, null=null)
        self._head = b"" if self._is_json else csv.header(converter.header).encode()
        self._key_at = [at for at, name in enumerate(converter.fields) if name in rows.schema.key_fields]
        # A spreadsheet that splits at semicolons has a decimal comma, so it and a load could take `1.250` for 1250.
        numbers = [at for at, field in enumerate(rows.records.fields.values()) if has_numbers(field)]
        self._doubtful_at = numbers if csv.delimiter == ";" else []
        self._read_object = ObjectReader(converter, converter.note)
        self._read_cells = converter.columns(converter.header).one
        self._round_trip = RoundTripCheck(rows.records, rows.schema.key_fields, format)

    async def write(self, txn: Reader, plan: QueryPlan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
        """Write the rows of `plan` without a header, until they end or `goes_on` returns False."""
        pages = RowPages(txn, self._rows, plan)
        # Concurrent calls share this writer, so each needs its own copy to count formulas.
        csv = copy.copy(self.csv)
        with gzip.GzipFile(fileobj=out, mode="wb") if self._is_packed else contextlib.nullcontext(out) as data:
            while rows := await pages.next_records():
                data.write(self._lines(rows, csv))
                if not goes_on(len(rows)):
                    return Written(pages.last_key, csv.formulas)
        return Written(None, csv.formulas)

    def _lines(self, rows: list[Any], csv: CsvWriter) -> bytes:
        """Format records as lines. Raises RowError if a record would not load back unchanged."""
        sample = self._round_trip.sample(rows)
        if self._is_json:
            objects = list(map(self._converter.to_json, rows))
            self._round_trip.check(sample, objects, lambda line: self._read_object(line.decode()))
            return b"".join([line + b"\n" for line in objects])
        cells = [self._converter.to_cells(row) for row in rows]
        for row in cells if self._doubtful_at else ():
            for at in self._doubtful_at:
                if text := row[at]:
                    row[at] = with_clear_point(text)
        self._round_trip.check(sample, cells, lambda row: self._read_cells([self._as_read(cell) for cell in row]))
        return "".join([csv.line(row, self._key_at) for row in cells]).encode("utf-8", "surrogateescape")

    def _as_read(self, cell: str | None) -> str:
        if cell is None:
            return self._converter.null
        return QuotedText(cell) if cell in self._converter.nulls else cell

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Write the header, followed by the content of the files `parts`."""
        out.write(gzip.compress(self._head) if self._is_packed else self._head)
        for path in parts:
            with path.open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)


# --- the working directory --------------------------------------------------------------------------------------------
# The working directory of an export: the ledger of its job, and the pieces that its parts have written.
#
#     .NAME.export/job.jsonl                    the ledger
#     .NAME.export/TS-00003/0-20000.csv         a *piece*: these rows of part 3, without a header
#     .NAME.export/TS-00003/all-31415.csv       the complete file of that part, if the target is a directory
#
# At one timestamp, the name of a piece determines its content. So it does no harm if a step runs twice, or if a worker
# of a killed run writes its piece late.

_LEDGER: Final = "job.jsonl"
_MANIFEST: Final = "manifest.json"
"""The file that pytikv 0.3.0 and earlier wrote in place of the ledger."""
_PIECE: Final = re.compile(r"(\d+)-(\d+)\.")


class PartFiles(NamedTuple):
    """The files of one part in the working directory."""

    folder: Path
    suffix: str

    def piece(self, first: int, end: int) -> Path:
        """Return the path of the piece with the part's rows from `first` to before `end`."""
        return self.folder / f"{first}-{end}.{self.suffix}"

    def complete(self, rows: int) -> Path:
        """Return the path of the finished file that has all `rows` rows of the part, and a header."""
        return self.folder / f"all-{rows}.{self.suffix}"

    def pieces(self, rows: int) -> list[Path]:
        """Return the pieces that together hold the first `rows` rows. Raises InvalidArgument if one is missing."""
        names = [path.name for path in self.folder.glob("*")]
        firsts = {int(found[2]): int(found[1]) for found in map(_PIECE.match, names) if found}
        # A repeated step may leave overlapping pieces. Each piece begins where another ends, so follow the chain
        # backwards.
        chain, end = [], rows
        while end:
            if end not in firsts:
                raise InvalidArgument(
                    f"{self.folder} lacks rows that were exported: all workers must write to the same file system. "
                    f"Delete {self.folder.parent} to start again"
                )
            chain.append(self.piece(firsts[end], end))
            end = firsts[end]
        return chain[::-1]


class WorkFolder(NamedTuple):
    """The working directory of an export. `suffix` is the file extension of its pieces."""

    path: Path
    suffix: str

    def of_part(self, ts: int, number: int) -> PartFiles:
        """Return the files of part `number` of the export at the timestamp `ts`."""
        return PartFiles(self.path / f"{ts}-{number:05}", self.suffix)


class ExportIdentity(NamedTuple):
    """The properties that must be equal for an export to resume an unfinished one."""

    store: str
    """The cluster and keyspace. In any other, the export's timestamp would show other rows or none."""
    format: str
    table: str
    fingerprint: str


def _without_marks(identity: str) -> ExportIdentity:
    """Parse an identity, and remove the apostrophes by which `CsvWriter.variant` records how formulas are escaped."""
    held = ExportIdentity(*json.loads(identity))
    return held._replace(format=held.format.replace("'", ""))


async def check_timestamp(db: AsyncTransactionClient, ts: int) -> None:
    """Raise InvalidArgument or SnapshotTooOld if the database cannot be read at `ts`."""
    await db.snapshot(ts)
    async with AsyncHeldBarrier(db, "export-check", ts):
        pass


async def refuse_range_delete(db: AsyncTransactionClient, keys: tuple[bytes, bytes], ts: int) -> None:
    """Raise SnapshotTooOld if a range delete has removed a part of the key range `keys` since `ts`."""
    if deleted := await range_delete_since(backend_of(db), ts, [keys]):
        raise SnapshotTooOld(
            f"since the export's timestamp, {deleted} has removed keys of the table with their old versions: export "
            "again, at a later timestamp"
        )


class ExportLedger(FileLedger):
    """The ledger of an export: a file in its working directory, plus a summary in the database for `pytikv jobs`.

    `ts` is the timestamp that the user has asked for, or None. `admit` is called with the number of parts before
    anything is written, and may raise to refuse the export.
    """

    def __init__(
        self,
        db: AsyncTransactionClient,
        folder: WorkFolder,
        identity: ExportIdentity,
        fence: Fence,
        ts: int | None,
        admit: Callable[[int], None],
    ) -> None:
        assert fence.scope is not None
        table, target = fence.scope.table, hashlib.sha256(os.fsencode(folder.path)).hexdigest()[:8]
        label = Label(f"export:{table}.{target}", "export", f"table {identity.table}", table=table)
        super().__init__(folder.path / _LEDGER, label, json.dumps(identity), fence)
        self._db = db
        self._scope = fence.scope
        self._folder = folder
        self._store = identity.store
        self._ts = ts
        self._admit = admit
        parts: dict[int, JobPart] = {}
        self._parts = parts
        self._summary = Summary(db, label, 0, lambda: totals(parts.values())["rows"])
        self.restart_reason = ""
        """Why the unfinished export in the working directory was discarded, or an empty string."""

    @property
    def has_job(self) -> bool:
        """Whether the working directory has progress from which a later run could resume."""
        return self._path.exists() or (self._folder.path / _MANIFEST).exists()

    async def load(self) -> State | None:
        """Return the unfinished export to resume, or None to start anew.

        Raises InvalidArgument if the working directory belongs to an export of other data.
        """
        state = self.read() or self._read_manifest()
        if state is None:
            return None
        record = state.record
        assert record.ts is not None
        if ExportIdentity(*json.loads(record.identity)).store == self._store:
            try:
                await check_timestamp(self._db, record.ts)
                await self.refuse_range_delete(record.ts)
                # The table may have been restored or truncated since. Read which incarnation of it existed at the
                # export's timestamp, because the files of pytikv 0.4 do not record that.
                record = record._replace(generation=(await read_fence(self._db, self._scope, record.ts)).generation)
            except InvalidArgument, SnapshotTooOld, RestoreUnfinished:
                # The old timestamp can no longer be read, so that export can never finish. Start anew.
                return None
        if _without_marks(record.identity) != _without_marks(self.identity) or self._ts not in (None, record.ts):
            path = self._folder.path
            raise InvalidArgument(f"{path} belongs to an unfinished export of other data: finish or delete it")
        if record.identity != self.identity:
            self.restart_reason = "it escaped spreadsheet formulas differently"
        else:
            self.restart_reason = self._reason_to_restart(record, Restart())
        if self.restart_reason:
            await self.release(record)
            return None
        return state

    async def begin(self, state: State, found: State | None) -> State:
        if found is None or len(found.parts) != len(state.parts):
            self._admit(len(state.parts))
        if found is None:
            self.discard()
            self._folder.path.mkdir()
        elif not self._path.exists():
            self._adopt_files(found)
        await super().begin(state, found)
        (self._folder.path / _MANIFEST).unlink(missing_ok=True)
        self._parts.update(enumerate(state.parts))
        await self._summary.begin(state.record.rate)
        return state

    def note(self, part: JobPart) -> None:
        super().note(part)
        self._parts[part.number] = part

    async def poll(self, record: Record) -> Record:
        try:
            return await self._summary.poll(record)
        except JobCancelled:
            # The summary served only to deliver the cancellation to this run, so remove it.
            await self._summary.withdraw()
            raise

    async def refuse_range_delete(self, ts: int) -> None:
        """Raise SnapshotTooOld if a range delete has removed keys of the table since `ts`."""
        await refuse_range_delete(self._db, self._scope.keys, ts)

    async def release(self, record: Record) -> None:
        """Delete the summary and the GC barrier of an export that will not be resumed.

        If that fails, the barrier expires.
        """
        await self._summary.withdraw()
        with contextlib.suppress(TikvError):
            await self._db.delete_gc_barrier(barrier_name("export", record.ts, record.barrier))

    async def close(self) -> None:
        self.discard()
        await self._summary.withdraw()
        await self._summary.forget_abandoned()

    def discard(self) -> None:
        """Delete the working directory."""
        # Delete the ledger first, so that a crash cannot leave it pointing to deleted pieces.
        for name in (_LEDGER, _MANIFEST):
            (self._folder.path / name).unlink(missing_ok=True)
        if self._folder.path.exists():
            shutil.rmtree(self._folder.path)

    def _read_manifest(self) -> State | None:
        path = self._folder.path / _MANIFEST
        if not path.is_file():
            return None
        try:
            held = json.loads(path.read_bytes())
            parts = [_part_of(number, *map(bytes.fromhex, borders)) for number, borders in enumerate(held["parts"])]
            formulas = held.get("formulas", 0)
            for number, rows in held["rows"].items():
                part = parts[int(number)]
                parts[part.number] = part.moved(part.end, is_done=True, rows=int(rows), formulas=formulas)
                formulas = 0
            # The earliest releases did not record the cluster, so assume this one.
            identity = ExportIdentity(
                held.get("store", self._store), held["format"], held["table"], held["fingerprint"]
            )
            return State(Record(self.label, json.dumps(identity), ts=int(held["ts"])), parts)
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise InvalidArgument(f"{path} is not a valid export manifest: {error}") from None

    def _adopt_files(self, state: State) -> None:
        """Convert the files of pytikv 0.3.0 and earlier: the file of each finished part becomes its only piece."""
        assert state.record.ts is not None
        for part in state.parts:
            file = self._folder.path / f"{part.number:05}.{self._folder.suffix}"
            if part.counts.get("rows") and file.exists():
                files = self._folder.of_part(state.record.ts, part.number)
                files.folder.mkdir(exist_ok=True)
                file.replace(files.piece(0, part.counts["rows"]))


def _part_of(number: int, head: bytes, start: bytes, end: bytes) -> JobPart:
    return JobPart(number, head + start, head + end)
