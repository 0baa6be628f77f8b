"""The work function of an export: each step writes the next rows of a part to one file, called a piece."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv._properties import cached_property
from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Part
from pytikv.jobs.turns import Turn
from pytikv.model.files.arrow_input import require_pyarrow
from pytikv.model.files.written import Written
from pytikv.model.loading.export_folder import PartFiles, WorkFolder
from pytikv.model.loading.export_formats import Files, TextFiles
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.layout import Span
from pytikv.model.table import Table
from pytikv.transfer.csv_writer import CsvWriter
from pytikv.transfer.dumper import replace_atomically

PIECE_ROWS = 20_000
_PIECE_BYTES: Final = 32 << 20


class FileForm(NamedTuple):
    """The arguments of an export that shape its files. Unlike `Files`, they can be sent to a worker."""

    format: str
    types: Mapping[str, Any] | None = None
    delimiter: str = ","
    null: str = ""
    spreadsheet: bool = False
    is_packed: bool = False

    def files(self, rows: Rows[Any]) -> Files:
        """Return the writer of a table's files. Raises InvalidArgument, ConfigError."""
        if self.format != "parquet":
            return self.text_files(rows)
        require_pyarrow("Parquet files")
        from pytikv.model.arrow.parquet import ParquetFiles

        return ParquetFiles(rows, self.types)

    def text_files(self, rows: Rows[Any]) -> TextFiles:
        """Like `files`, for CSV and JSON lines."""
        csv = CsvWriter(self.delimiter, self.null, spreadsheet=self.spreadsheet)
        return TextFiles(rows, self.format, csv, self.null, is_packed=self.is_packed)


def rest_of(table: Table[Any], part: Part) -> Plan:
    """Return the plan that reads the rows after the position of a part."""
    whole = table.queries.planner.plan(Query())
    (start, end), size = part.rest, whole.head_size
    return dataclasses.replace(whole, spans=[[Span(start[:size], start[size:], end[size:])]])


@dataclasses.dataclass
class ExportSteps:
    """Exports the parts of a table. With `completes`, the last step of a part joins its pieces."""

    table: Table[Any]
    form: FileForm
    folder: WorkFolder
    completes: bool

    @cached_property
    def _files(self) -> Files:
        return self.form.files(self.table.rows)

    async def work(self, turn: Turn) -> None:
        """Implements `Work`. A turn is one step, because the ledger learns of a worker's steps only after its turn."""
        assert turn.ts is not None
        files = self.folder.of_part(turn.ts, turn.part.number)
        if not self.folder.path.is_dir():
            raise InvalidArgument(
                f"a worker cannot see {self.folder.path}: export to a file system that all workers share"
            )
        files.folder.mkdir(exist_ok=True)
        rows, written = await self._write_piece(turn, files)
        is_done = written.last_key is None
        position = written.last_key or turn.part.end
        part = turn.part.moved(position, is_done=is_done, rows=rows, formulas=written.formulas)
        if is_done and self.completes:
            self._complete(part, files)
        turn.advance(part, rows)

    async def _write_piece(self, turn: Turn, files: PartFiles) -> tuple[int, Written]:
        first, rows = turn.part.counts.get("rows", 0), 0
        most_rows = min(PIECE_ROWS, turn.allowance or PIECE_ROWS)

        def goes_on(count: int) -> bool:
            nonlocal rows
            rows += count
            return rows < most_rows and out.tell() < _PIECE_BYTES

        def publish(temporary: Path, _: Path) -> None:
            if rows:
                temporary.replace(files.piece(first, first + rows))

        plan = rest_of(self.table, turn.part)
        with replace_atomically(files.folder / "piece", publish) as out:
            written = await self._files.write(turn.db.snapshot(turn.ts, cache=False), plan, out, goes_on)
        return rows, written

    def _complete(self, part: Part, files: PartFiles) -> None:
        rows = part.counts["rows"]
        with replace_atomically(files.complete(rows)) as out:
            self._files.join(files.pieces(rows), out)
