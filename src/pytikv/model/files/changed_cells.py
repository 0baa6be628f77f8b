"""Find out whether a file has other values in the dialect of its folder than it has when it is loaded alone."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.model.files.row_source import Reading, csv_pieces
from pytikv.model.files.text_rows import AS_JSON, TextRows
from pytikv.transfer.csv_rows import BadRow
from pytikv.transfer.dialects import Dialect
from pytikv.transfer.dump_text import converted
from pytikv.transfer.opening import Source, open_source


class Comparison(NamedTuple):
    """One pass over a file in two dialects. None is plain CSV."""

    name: str
    alone: Dialect | None
    in_folder: Dialect | None


class Change(NamedTuple):
    """The first column of a file in which a cell has two values."""

    name: str
    column: str


class _Reader:
    """The cells of a file in one dialect."""

    def __init__(self, source: Source, texts: TextRows[Any], reading: Reading) -> None:
        if source.null is not None:
            texts = TextRows(texts.records, null=source.null, form=texts.given, release=texts.release)
        head, self._pieces = csv_pieces(texts, source, reading, lambda _: None)
        self.nulls = texts.nulls
        self.columns = head.columns
        # Without the release, the conversions add no notes to the load's report.
        silent = TextRows(texts.records, null=reading.null if source.null is None else source.null)
        self._fields = {name: silent.cells(name, texts.given) for name in texts.fields}

    def rows(self) -> Iterator[Sequence[str]]:
        """Yield the cells of each row. A bad row has none."""
        for piece in self._pieces:
            yield from [()] if isinstance(piece, BadRow) else piece[1]

    def value(self, column: str, cell: str) -> object:
        """Return what a cell stands for, or None if its column is not loaded. Raises ValueError or TypeError."""
        if column in self._fields:
            return self._fields[column].one(cell)
        return cell if column.endswith(AS_JSON) else None


def first_change(comparison: Comparison, path: str, texts: TextRows[Any], reading: Reading) -> Change | None:
    """Read a file up to the first cell with two values. An error in either dialect is no value. Raises OSError."""
    with contextlib.suppress(InvalidArgument), contextlib.ExitStack() as stack:
        readers = []
        for dialect in (comparison.alone, comparison.in_folder):
            source = stack.enter_context(contextlib.closing(open_source(path, reading.encoding)))
            readers.append(_Reader(converted(source, dialect, reading.given), texts, reading))
        if column := _changed_column(*readers):
            return Change(comparison.name, column)
    return None


def _changed_column(alone: _Reader, in_folder: _Reader) -> str | None:
    nulls = alone.nulls | in_folder.nulls
    for own_row, row in zip(alone.rows(), in_folder.rows(), strict=False):
        if own_row == row and nulls.isdisjoint(row):
            continue
        for column, own_cell, cell in zip(in_folder.columns, own_row, row, strict=False):
            if own_cell == cell and cell not in nulls:
                continue
            with contextlib.suppress(ValueError, TypeError):
                if alone.value(column, own_cell) != in_folder.value(column, cell):
                    return column
    return None
