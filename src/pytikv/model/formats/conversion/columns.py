"""Convert rows of cells to records. No I/O.

A chunk is converted column by column, which is fast. If a cell is unusual or invalid, the rows of the chunk are
converted one by one instead, so that the error can name its row.
"""

import contextlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple, Protocol

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import FILE_NULLS, BadRow, Note, ShortRow, is_blank
from pytikv.model.errors import shown
from pytikv.model.formats.conversion.field_mapping import FieldMapping
from pytikv.model.formats.conversion.nested_fields import NestedNames
from pytikv.model.formats.conversion.text_values import has_texts
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import Field

Numbered = tuple[int, Any]
"""A line number and its record."""
Chunks = Iterable[tuple[Sequence[int], Sequence[Sequence[Any]]] | BadRow]
"""Chunks of rows, each as the line numbers and the cells of its rows, with bad rows between them."""

DEFAULT: Final = object()
"""Returned for a null cell of a field that cannot be None. The field then gets its default."""
EXTRAS: Final = "model_extra"
"""The name of the CSV column for the extra fields of a pydantic model. pydantic reserves it, so no field has it."""
_UNUSUAL: Final = (ValueError, TypeError, LookupError, ArithmeticError)
"""A parser of whole columns raises one of these if a cell needs the slower parser for single cells."""


class Keyless(NamedTuple):
    """A line number and a record whose key the source has left empty. It is a bad row unless the load assigns ids."""

    line: int
    record: Any


class AmbiguousColumn(InvalidArgument):
    """The format of a column is ambiguous. This ends the load, unlike the error of one row."""


class CellParser:
    """Parses the string cells of one field, and decides which of them mean null.

    Args:
        read: Parses one cell.
        read_many: Parses many cells quickly if all are in the most common form. Otherwise it raises one of `_UNUSUAL`.
        nulls: The null markers.
        has_own_null: Whether the null marker was specified and not assumed, so that it is never a value.
        note: Receives a warning if a marker such as `NULL` is read as None in a string field.
    """

    def __init__(
        self,
        field: Field,
        read: Callable[[str], Any],
        read_many: Callable[[Sequence[str]], Iterable[Any]] | None,
        nulls: frozenset[str],
        *,
        has_own_null: bool,
        note: Note | None = None,
    ) -> None:
        classes = field.classes or ()
        self._read = read
        self._read_many = read_many
        self._nulls = nulls
        self._field = field
        # A null cell means None if the field allows that, and otherwise the default. Without either, it is an error.
        is_nullable = type(None) in classes
        self._null: Any = None if is_nullable else DEFAULT
        self._is_needed = not is_nullable and field.is_required
        # Only in a string field can an assumed marker such as NULL have been meant as a value.
        self._note = note if str in classes and nulls is FILE_NULLS else None

        # A field that cannot be None takes some markers as values. Bytes come first, as an exception to the other case.
        if self._is_needed and tuple(classes) == (bytes,) and nulls is FILE_NULLS and not has_own_null:
            # For required bytes, an empty cell means b"". The word NULL is valid base64 too, but still means null.
            self._nulls = nulls - {""}
        elif not is_nullable and (str in classes or self._is_needed) and not (has_own_null and classes):
            # A string keeps an assumed marker as its text. A required field lets its parser accept or refuse it.
            self._nulls = frozenset()

        # Some tools quote every cell, so a quoted null marker still means null if the field cannot hold it as a value.
        takes_texts = str in classes or has_texts(field)
        self._quoted_nulls = {text for text in nulls if not takes_texts and not self._is_value(text)}

    def _is_value(self, text: str) -> bool:
        with contextlib.suppress(*_UNUSUAL):
            return text not in FILE_NULLS and self._read(text) is not None
        return False

    def _is_null(self, text: str) -> bool:
        is_null = text in self._nulls and (type(text) is str or text in self._quoted_nulls)
        if is_null and self._is_needed:
            raise ValueError("the field is not nullable and has no default")
        if is_null and text and self._note is not None:
            self._note(f"{text} in column {self._field.name!r} is read as None: to keep it as text, pass null=''")
        return is_null

    def one(self, text: str) -> Any:
        """Return the value of a cell, or `DEFAULT`. Raises ValueError or TypeError."""
        if text in self._nulls and self._is_null(text):
            return self._null
        return self._read(text)

    def many(self, texts: Sequence[str]) -> Iterable[Any]:
        """Parse many cells. Null cells become None or the field's default. Raises one of `_UNUSUAL`."""
        if self._nulls.isdisjoint(texts):
            return self._all(texts)
        marks = [self._is_null(text) for text in texts]
        values = iter(self._all([text for text, is_null in zip(texts, marks, strict=True) if not is_null]))
        instead = self._field.default if self._null is DEFAULT and self._field.default else lambda: self._null
        return [instead() if is_null else next(values) for is_null in marks]

    def _all(self, texts: Sequence[str]) -> Iterable[Any]:
        if self._read_many is not None:
            with contextlib.suppress(*_UNUSUAL):
                return self._read_many(texts)
        return list(map(self._read, texts))


class _CellReader(Protocol):
    """The interface of `CellParser`, which the parsers of typed cells share."""

    def one(self, cell: Any, /) -> Any: ...
    def many(self, cells: Sequence[Any], /) -> Iterable[Any]: ...


class Column(NamedTuple):
    """A column that maps to a field: its index in the row, the name of the field, and the parser of its cells."""

    at: int
    name: str
    cells: _CellReader


class ProvidedFieldTracker:
    """Records which fields each row provides, so that the load can avoid resetting stored values.

    A row does not provide a field if it ends before that column, or if its cell is null and stands for the default.
    """

    def __init__(self, field_mapping: FieldMapping, columns: Sequence[Column], nulls: frozenset[str]) -> None:
        self._field_mapping = field_mapping
        self._nulls = nulls
        self._all: dict[str, Any] = dict.fromkeys(column.name for column in columns)
        records = field_mapping.records
        # An empty cell explicitly provides a default of None. In protobuf, it provides any default.
        optional = [one for one in records.fields.values() if not one.is_required and not records.omits_defaults]
        self._doubtful = {one.name for one in optional if not one.constant or one.constant[0] is not None}
        self._looked_at = {*self._doubtful, *field_mapping.nested, EXTRAS}

    def followed(
        self, columns: Sequence[Column], rows: Sequence[Sequence[Any]], found: Iterable[Numbered | BadRow]
    ) -> Iterator[Numbered | BadRow]:
        """Pass on `found`, the converted `rows`, and set `FieldMapping.given` before yielding each record."""
        some = [column for column in columns if column.name in self._looked_at]
        for cells, row in zip(rows, found, strict=True):
            if not isinstance(row, BadRow):
                given = self._given(some, cells)
                if isinstance(cells, ShortRow):
                    absent = {column.name for column in columns if column.at >= cells.width}
                    given = {name: value for name, value in given.items() if name not in absent}
                self._field_mapping.given = given
            yield row

    def _given(self, columns: Sequence[Column], cells: Sequence[Any]) -> dict[str, Any]:
        changes: dict[str, Any] = {}
        defaults: list[str] = []
        extras: dict[str, Any] = {}
        for at, name, reader in columns:
            cell = cells[at]
            is_empty = self._is_empty(cell)
            if is_empty and name in self._doubtful and reader.one(cell) is DEFAULT:
                defaults.append(name)
            elif name in self._field_mapping.nested:
                changes[name] = cell
            elif name == EXTRAS and not is_empty:
                extras = json.loads(cell)
        if not changes and not defaults and not extras:
            return self._all
        given = self._all | changes
        for name in defaults:
            given.pop(name, None)
        return extras | given

    def _is_empty(self, cell: object) -> bool:
        return cell is None or (isinstance(cell, str) and cell in self._nulls)


class EmptyKeyFinder(NamedTuple):
    """Finds the rows whose key cells are all empty.

    Attributes:
        names: The key fields.
        nulls: The null markers. They count as empty if they stand for the field's default.
        has_blanks: Whether an empty string counts as empty. In Arrow it is a real value.
    """

    names: Collection[str]
    nulls: frozenset[str]
    has_blanks: bool = True

    def marked(
        self, columns: Sequence[Column], rows: Sequence[Sequence[Any]], found: Iterator[Numbered | BadRow]
    ) -> Iterator[Numbered | BadRow]:
        """Pass on `found`, the converted `rows`, but wrap each record whose key cells are all empty in `Keyless`."""
        key = [column for column in columns if column.name in self.names]
        if not key:
            return found
        at = key[0].at
        # This is a quick test for the usual case. A typed cell may be an unhashable list, and then each row is checked.
        with contextlib.suppress(TypeError):
            firsts = [cells[at] for cells in rows]
            if {None, "", *self.nulls}.isdisjoint(firsts) and not any(map(str.isspace, map(str, firsts))):
                return found
        return (self._marked(key, cells, row) for cells, row in zip(rows, found, strict=True))

    def _marked(self, key: Sequence[Column], cells: Sequence[Any], row: Numbered | BadRow) -> Numbered | BadRow:
        if isinstance(row, BadRow) or not all(self._is_missing(column, cells[column.at]) for column in key):
            return row
        return Keyless(*row)

    def _is_missing(self, column: Column, cell: object) -> bool:
        if self.has_blanks and is_blank(cell):
            return True
        is_null = cell is None or (isinstance(cell, str) and cell in self.nulls)
        return is_null and column.cells.one(cell) is DEFAULT


class RowReader[R]:
    """Converts rows with a fixed list of columns to records. `make` builds a record from a dict of field values."""

    def __init__(
        self,
        records: Records[R],
        columns: Sequence[Column],
        make: Callable[[dict[str, Any]], R],
        nested: NestedNames | None,
        given: ProvidedFieldTracker | None,
        key: EmptyKeyFinder,
    ) -> None:
        self._key = key
        self._records = records
        self.columns = columns
        self._make = make
        self._nested = nested
        self._given = given

    def with_cells(self, cells: Callable[[Column], _CellReader], *, has_blanks: bool) -> RowReader[R]:
        """Return a copy of this reader in which each column has the parser `cells(column)`."""
        columns = [one._replace(cells=cells(one)) for one in self.columns]
        return RowReader(
            self._records, columns, self._make, self._nested, self._given, self._key._replace(has_blanks=has_blanks)
        )

    def one(self, cells: Sequence[Any]) -> R:
        """Return the record of a row. Raises RowError."""
        values = {}
        for at, name, column in self.columns:
            try:
                value = column.one(cells[at])
            except (ValueError, TypeError) as error:
                raise self._records.error(f"cannot be {shown(cells[at])}: {error}", name) from None
            if value is not DEFAULT:
                values[name] = value
        record = self._make(values)
        self._note_dropped([cells])
        return record

    def _note_dropped(self, rows: Sequence[Sequence[Any]]) -> None:
        if self._nested is None:
            return
        for at, name, _ in self.columns:
            if name in self._nested.known:
                for cells in rows:
                    self._nested.in_cell(name, cells[at])

    def numbered(self, lines: Sequence[int], rows: Sequence[Sequence[Any]]) -> Iterator[Numbered | BadRow]:
        """Convert a chunk, and return a line number with a record, or a `BadRow`, for each of its rows."""
        found = self._key.marked(self.columns, rows, self._converted(lines, rows))
        return found if self._given is None else self._given.followed(self.columns, rows, found)

    def _converted(self, lines: Sequence[int], rows: Sequence[Sequence[Any]]) -> Iterator[Numbered | BadRow]:
        found = self.many(rows)
        if found is None:
            return read_each(zip(lines, rows, strict=True), self.one)
        self._note_dropped(rows)
        return zip(lines, found, strict=True)

    def many(self, rows: Sequence[Sequence[Any]]) -> Sequence[R] | None:
        """Convert rows to records. Return None if the caller must convert them one by one, as when a row is bad."""
        create = self._create_many
        if create is None or len(rows) == 1:
            return None
        try:
            texts = list(zip(*rows, strict=True))
            return create([column.many(texts[at]) for at, _, column in self.columns])
        except _UNUSUAL:
            return None

    @cached_property
    def _create_many(self) -> Callable[[Sequence[Iterable[Any]]], Sequence[R]] | None:
        """A function that builds many records from lists of column values, or None if each record needs `make`."""
        cls: Any = self._records.cls
        if not self._records.has_typed_decoder:
            return None
        names = [column.name for column in self.columns]
        fields = self._records.fields
        if not all(name in fields and fields[name].is_argument for name in names):
            return None
        parameters = self._records.positional_parameters()[: len(names)]
        if set(parameters) != set(names):
            return lambda columns: [cls(**dict(zip(names, row, strict=True))) for row in zip(*columns, strict=True)]
        positions = {name: at for at, name in reversed(list(enumerate(names)))}
        order = [positions[name] for name in parameters]
        return lambda columns: list(map(cls, *[columns[at] for at in order]))


def read_chunks(chunks: Chunks, reader: RowReader[Any]) -> Iterator[Numbered | BadRow]:
    """Convert all chunks with `reader`, and yield a line number with a record, or a `BadRow`, for each row."""
    for chunk in chunks:
        if isinstance(chunk, BadRow):
            yield chunk
        else:
            yield from reader.numbered(*chunk)


def read_each(
    rows: Iterable[Any], convert: Callable[[Any], Any], lacks_key: Callable[[Any, Any], bool] | None = None
) -> Iterator[Numbered | BadRow]:
    """Convert pairs of a line number and a row one by one. A row that `convert` rejects becomes a `BadRow`.

    If `lacks_key(row, record)` is true, the result is a `Keyless`.
    """
    for row in rows:
        if isinstance(row, BadRow):
            yield row
            continue
        line, content = row
        try:
            record = convert(content)
            yield Keyless(line, record) if lacks_key and lacks_key(content, record) else (line, record)
        except AmbiguousColumn as error:
            raise InvalidArgument(str(error)) from None
        except InvalidArgument as error:
            yield BadRow(line, str(error))
