"""The report of an export: its progress, and its notes for the user."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from pytikv._pickles import loads_older_pickles, state_with_new_fields
from pytikv.model.loading.latest_schema import latest_schema
from pytikv.model.table import Table
from pytikv.transfer.csv_writer import formulas_note

logger: Final = logging.getLogger("pytikv.export")

_CONTINUED: Final = (
    "this run continued an unfinished export, so the rows are as they were when that one began: "
    "export again for the present rows"
)


@loads_older_pickles
@dataclasses.dataclass(slots=True)
class ExportReport:
    """The result of an export. It is updated during the export.

    Attributes:
        ts: Timestamp of the rows.
        parts: Number of parts.
        done_parts: Number of finished parts, those of an earlier run included.
        rows: Number of exported rows.
        files: The files that were written. Empty for standard output.
        formulas: Number of cells of CSV that a spreadsheet would run as formulas.
        notes: What a user of the files should know, such as that the rows are old. Each is logged as a warning.
    """

    ts: int
    parts: int
    done_parts: int = 0
    rows: int = 0
    files: list[Path] = dataclasses.field(default_factory=list)
    formulas: int = 0
    notes: list[str] = dataclasses.field(default_factory=list)

    def __getstate__(self) -> object:
        return state_with_new_fields(self, "notes")


OnExport = Callable[[ExportReport], None]


def with_notes(report: ExportReport, table: Table[Any], *, has_old_rows: bool) -> ExportReport:
    """Add the notes to the report of a finished export, and log them."""
    if has_old_rows:
        report.notes.append(_CONTINUED)
    if omitted := _omitted_fields(table):
        report.notes.append(f"the class omits {', '.join(map(repr, omitted))}, so the export is no copy of the table")
    if report.formulas:
        report.notes.append(formulas_note(report.formulas))
    for note in report.notes:
        logger.warning("the export of table %r: %s", table.name, note)
    return report


def _omitted_fields(table: Table[Any]) -> list[str]:
    """Return the fields of a stored schema that the class does not show, except those that wait to be dropped."""
    records = table.rows.records
    if records.has_extras or records.kind == "reflected" or (schema := latest_schema(table.rows)) is None:
        return []
    stored = schema.record
    shown = list(map(stored.find, records.fields))
    return [name for name, field in stored.fields.items() if field not in shown and not field.is_dropping]
