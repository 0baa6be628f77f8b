"""Reads the parts of a table at one timestamp, and writes them to standard output or into files."""

from __future__ import annotations

import dataclasses
import functools
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from pytikv.client.requests.by_region import run_bounded
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.for_tables.barrier import AsyncHeldBarrier
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.model.errors import RowError
from pytikv.model.loading.export_formats import Files, TextFiles
from pytikv.model.loading.export_manifest import Manifest, read_manifest
from pytikv.model.loading.export_report import ExportReport, OnExport, count_rows, with_notes
from pytikv.model.regions import TablePart, part_plan, table_parts
from pytikv.model.table import Table
from pytikv.transfer.dumper import check_target, exported_file, replace_atomically, standard_output

_MANIFEST: Final = "manifest.json"


async def export_to_stdout(
    db: AsyncTransactionClient, table: Table[Any], form: TextFiles, ts: int | None, on_progress: OnExport | None
) -> ExportReport:
    """Write the parts to standard output, one after another."""
    if ts is not None:
        await _check_timestamp(db, ts)
    async with AsyncHeldBarrier(db, "export", ts) as held:
        parts = await table_parts(db, table, held)
        report = ExportReport(parts[0].ts, len(parts))
        out = standard_output(form.format)
        form.join([], out)  # only the header
        tell = functools.partial(count_rows, report, on_progress)
        for part in parts:
            await form.write(db.snapshot(part.ts), part_plan(table, part), out, tell)
            report.done_parts += 1
    out.flush()
    report.formulas = form.csv.formulas
    return with_notes(report, table, has_old_rows=False)


async def _check_timestamp(db: AsyncTransactionClient, ts: int) -> None:
    """Raise InvalidArgument or SnapshotTooOld if the store cannot be read at `ts`."""
    await db.snapshot(ts)
    async with AsyncHeldBarrier(db, "export-check", ts):
        pass


@dataclasses.dataclass
class FileExport:
    """One export into files. Its working directory has a manifest and one file for each finished part."""

    _table: Table[Any]
    _form: Files
    _target: Path
    _is_folder: bool
    _on_progress: OnExport | None

    def __post_init__(self) -> None:
        self._work = self._target.parent / f".{self._target.name}.export"

    async def run(self, db: AsyncTransactionClient, ts: int | None, concurrency: int) -> ExportReport:
        """Export the parts that are missing, and put all of them into the target."""
        if ts is not None:
            await _check_timestamp(db, ts)
        self._prepare_target()
        manifest = await self._open(db, ts)
        numbers, done = range(len(manifest.parts)), manifest.rows
        report = ExportReport(manifest.parts[0].ts, len(numbers), len(done), sum(done.values()))
        report.formulas = manifest.formulas
        if refusal := await self._write_missing(db, manifest, report, concurrency):
            # A correction of the row would not be visible at this timestamp, so the export cannot be resumed.
            shutil.rmtree(self._work)
            raise refusal
        if self._is_folder:
            report.files = [self._join([number], self._target / self._file(number).name) for number in numbers]
        else:
            report.files = [self._join(numbers, self._target)]
        shutil.rmtree(self._work)
        return with_notes(report, self._table, has_old_rows=manifest.is_continued and ts is None)

    def _prepare_target(self) -> None:
        # An error about a missing folder should name it, and not the working directory.
        self._target.parent.stat()
        if self._is_folder:
            self._target.mkdir(exist_ok=True)
        else:
            check_target(self._target)

    async def _open(self, db: AsyncTransactionClient, ts: int | None) -> Manifest:
        """Open the working directory of an earlier run, or create one."""
        table, path = self._table, self._work / _MANIFEST
        store = f"{db.cluster_id}/{db.config.keyspace or ''}"
        if path.is_file():
            held = read_manifest(path, store)
            first = held.parts[0]
            if held.store != store or not await _is_spoiled(db, first.ts):
                wanted = (store, self._form.identity, table.name, table.schema.fingerprint)
                if (held.store, held.format, first.table, first.fingerprint) == wanted and ts in (None, first.ts):
                    return held
                raise InvalidArgument(
                    f"{self._work} belongs to an unfinished export of other data: finish or delete it"
                )
            shutil.rmtree(self._work)
        manifest = Manifest(store, self._form.identity, await table_parts(db, table, ts))
        self._refuse_surplus_parts(len(manifest.parts))
        self._work.mkdir(exist_ok=True)
        manifest.write(path)
        return manifest

    def _refuse_surplus_parts(self, parts: int) -> None:
        """Raise InvalidArgument if a target directory would keep old parts, which readers would take for new rows."""
        for path in sorted(self._target.glob(f"{'[0-9]' * 5}.{self._form.suffix}")):
            if int(path.name[:5]) >= parts:
                raise InvalidArgument(
                    f"{path} is a part of an earlier export that this one would not replace: "
                    "delete the old parts, or name another directory"
                )

    async def _write_missing(
        self, db: AsyncTransactionClient, manifest: Manifest, report: ExportReport, concurrency: int
    ) -> RowError | None:
        """Export the parts that have no file yet. Return the error about a row that cannot be exported."""
        earlier_formulas = manifest.formulas

        async def one(number: int) -> None:
            manifest.rows[number] = await self._write_part(db, manifest.parts[number], self._file(number), report)
            report.done_parts += 1
            if isinstance(self._form, TextFiles):
                manifest.formulas = report.formulas = earlier_formulas + self._form.csv.formulas
            manifest.write(self._work / _MANIFEST)

        jobs = [functools.partial(one, number) for number in range(report.parts) if number not in manifest.rows]
        async with AsyncHeldBarrier(db, "export", report.ts, resumable=True):
            try:
                if jobs:
                    await run_bounded(backend_of(db).rt, jobs, concurrency)
            except RowError as error:
                return error
        return None

    async def _write_part(self, db: AsyncTransactionClient, part: TablePart, path: Path, report: ExportReport) -> int:
        """Export one part into its file. Return the number of rows."""
        count = 0

        def counted(rows: int) -> None:
            nonlocal count
            count += rows
            count_rows(report, self._on_progress, rows)

        with replace_atomically(path) as out:
            await self._form.write(db.snapshot(part.ts), part_plan(self._table, part), out, counted)
        return count

    def _file(self, number: int) -> Path:
        return self._work / f"{number:05}.{self._form.suffix}"

    def _join(self, numbers: Sequence[int], target: Path) -> Path:
        with exported_file(target) as out:
            self._form.join(list(map(self._file, numbers)), out)
        return target


async def _is_spoiled(db: AsyncTransactionClient, ts: int) -> bool:
    """Tell whether an earlier export from this store can never be finished, because its timestamp cannot be read."""
    try:
        await _check_timestamp(db, ts)
    except (InvalidArgument, SnapshotTooOld):
        return True
    return False
