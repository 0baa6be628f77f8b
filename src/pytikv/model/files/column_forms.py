"""Detect the formats of the numbers and dates in all columns of a source. No I/O.

A file is looked at before its values are read. A stream cannot be, so each of its values is read by itself, and the
load stops as soon as a column shows that this was wrong.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from pytikv.model.files.columns import Pieces, UnclearColumn
from pytikv.model.files.notations import ColumnForm, Form
from pytikv.model.files.text_values import has_dates, has_numbers
from pytikv.model.records.classes import Records
from pytikv.transfer.csv_rows import BadRow, Note

T = TypeVar("T")


class ColumnForms:
    """Detects date orders and decimal marks that are not `given`. Raises UnclearColumn for an ambiguous column."""

    def __init__(self, records: Records[Any], columns: Sequence[str], given: Form) -> None:
        self.given = dict.fromkeys(columns, given)
        self._zone = given.zone
        self._looks: list[tuple[int, str, ColumnForm]] = []
        for at, name in enumerate(columns):
            field = records.fields.get(name)
            if field and ((has_dates(field) and not given.order) or (has_numbers(field) and not given.decimal)):
                self._looks.append((at, name, ColumnForm(has_dates=has_dates(field))))

    def of_file(self, pieces: Pieces, note: Note) -> dict[str, Form]:
        """Return the format of each column. The rows are read only if a format must be detected."""
        for piece in pieces if self._looks else ():
            if isinstance(piece, BadRow):
                continue
            for at, _, look in self._looks:
                look.look([cells[at] for cells in piece[1] if isinstance(cells[at], str)])
        found = {name: _named(name, look.form)._replace(zone=self._zone) for _, name, look in self._looks}
        marks = {form.decimal for form in found.values() if form.decimal}
        for _, name, look in self._looks:
            if marks != {"."} and look.pointed and found[name].decimal is None:
                note(
                    f"column {name!r} contains {look.pointed!r}, whose point is read as a decimal mark: "
                    "it may separate thousands, so pass decimal='point' or decimal='comma'"
                )
        return self.given | found

    def check(self, cells: Sequence[str]) -> None:
        """Raise UnclearColumn if this row of a stream and an earlier one disagree on the decimal mark."""
        for at, name, look in self._looks:
            if not look.has_dates and ("." in cells[at] or "," in cells[at]):
                look.look([cells[at]])
                _named(name, look.check_stream)

    def checked(self, pieces: Pieces) -> Iterator[Any]:
        """Yield the pieces of a stream, each after its `check`."""
        for piece in pieces:
            for cells in () if isinstance(piece, BadRow) else piece[1]:
                self.check(cells)
            yield piece


def _named(name: str, call: Callable[[], T]) -> T:
    try:
        return call()
    except ValueError as error:
        raise UnclearColumn(f"column {name!r} {error}") from None
