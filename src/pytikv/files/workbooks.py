"""Read one sheet of an `.xlsx`, `.xlsb`, `.xls` or `.ods` workbook with python-calamine (extra `excel`).

The header is detected as in CSV. Cells keep their types, and a whole number is an int. A number whose displayed digits
differ from its stored value is a `Code` or a `LongNumber`. The line number of a record is its row number in the sheet.
The whole sheet is held in memory; `cell_fixes.values.check_extent` limits its size.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from pytikv.errors import ConfigError, InvalidArgument
from pytikv.files.cells import LongNumber, cell_text, is_exact_integer, significant
from pytikv.files.csv_layout import (
    MAX_ABOVE,
    CsvLayout,
    ExpectedColumns,
    detect_sheet_layout,
    join_names,
    match_names,
    without_unexpected_header,
)
from pytikv.files.csv_rows import REORDERED_HEADER, REPEATED_HEADER, BadRow, Chunk, HeaderMatcher, Note
from pytikv.observe.redaction import quoting

if TYPE_CHECKING:
    from pytikv.files.cell_fixes.values import Corrections


_CHUNK_ROWS: Final = 256
_SIXTEEN_DIGITS: Final = 10**15
_WITHOUT_CENTS: Final = 10**13
"""From this magnitude on, 15 significant digits do not include the second decimal place."""


def _refusing_headers(chunks: Iterator[Chunk | BadRow], header: HeaderMatcher) -> Iterator[Chunk | BadRow]:
    """Replace each repeated header by a `BadRow`, and reorder the rows below it to match the first header."""

    def is_header(cells: Sequence[Any]) -> bool:
        return all(type(cell) is str for cell in cells) and header.is_spelled_by(cells)

    order = None
    for chunk in chunks:
        if isinstance(chunk, BadRow) or not (order or any(map(is_header, chunk[1]))):
            yield chunk
            continue
        for line, cells in zip(*chunk, strict=True):
            if is_header(cells):
                order = header.order_of(cells, line)
                yield BadRow(line, REORDERED_HEADER if order else REPEATED_HEADER)
            else:
                yield (line,), ([cells[at] for at in order] if order else cells,)


class Sheet:
    """The header and the records of a sheet. `size_bytes` is the size of its file."""

    def __init__(self, cells: Any, head: CsvLayout, corrections: Corrections, size_bytes: int, note: Note) -> None:
        self.head = head
        self.size_bytes = size_bytes
        self._cells = cells
        self._corrections = corrections
        self._note = note
        self._line = 0
        self._warned: set[str] = set()

    def position(self) -> int:
        """Estimate how many bytes of the file were read, from the fraction of rows that were read."""
        return int(self.size_bytes * self._line // (self._cells.end[0] + 1))

    def chunks(self) -> Iterator[Chunk | BadRow]:
        """Yield the non-empty rows in chunks, with typed cells."""
        chunks = self._chunks() if self.head.lines else without_unexpected_header(self._chunks(), self.head.names)
        return _refusing_headers(chunks, HeaderMatcher(self.head.names))

    def _chunks(self) -> Iterator[tuple[Sequence[int], Sequence[list[Any]]]]:
        rows = (row for row in _rows(self._cells, self._corrections) if row[0] > self.head.lines)
        missing = [""] * (len(self.head.names) - self._cells.width)
        while chunk := list(itertools.islice(rows, _CHUNK_ROWS)):
            self._line = chunk[-1][0]
            yield [line for line, _ in chunk], [[*map(self._value, cells), *missing] for _, cells in chunk]

    def _value(self, cell: Any) -> Any:
        if type(cell) is float:
            return self._number(cell)
        if self.head.is_padded and type(cell) is str:
            return cell.strip()
        return cell

    def _number(self, number: float) -> int | float | LongNumber:
        if is_exact_integer(number):
            if abs(number) >= _SIXTEEN_DIGITS and not number % 10:
                self._warn(int(number), "may have lost its last digit, because Excel keeps 15: store long IDs as text")
            return int(number)
        if significant(number) == number:
            return number
        if abs(number) >= _WITHOUT_CENTS:
            self._warn(number, "is rounded to 15 digits, as in Excel, unless its field is a float: store it as text")
        return LongNumber(number)

    def _warn(self, number: float, text: str) -> None:
        """Warn that `text` applies to `number`. Each kind of warning is given only once."""
        if text not in self._warned:
            self._warned.add(text)
            self._note(quoting(f"{number} {text}", f"a number {text}"))


def read_sheet(
    name: str, format: str, wanted: ExpectedColumns, note: Note, *, sheet: str | None, columns: Sequence[str] | None
) -> Sheet:
    """Read the `sheet` with that name or number (from 1). By default, read the visible sheet with the wanted columns.

    `columns` names the columns of a sheet without a header. Raises InvalidArgument, ConfigError, OSError.
    """
    from pytikv.files.cell_fixes import ods, xls, xlsb, xlsx
    from pytikv.files.cell_fixes.values import Corrections

    try:
        import python_calamine as library
    except ImportError:
        raise ConfigError(f'{format} workbooks need python-calamine: run pip install "pytikv[excel]"') from None
    path = Path(name)
    finder: Any = {"xlsx": xlsx, "xlsb": xlsb, "xls": xls, "ods": ods}[format]
    # Pass calamine an open file. Given a name, it would choose the format by the suffix.
    with path.open("rb") as file, _refusing_damage(name, format):
        # calamine reads all sheets of these two formats when it opens the file.
        if format in ("xls", "ods"):
            finder.check_extents(file)
            file.seek(0)
        book = library.CalamineWorkbook.from_filelike(file)
        with_cells = [one for one in book.sheets_metadata if one.typ != library.SheetTypeEnum.ChartSheet]
        visible = [one.name for one in with_cells if one.visible == library.SheetVisibleEnum.Visible]
        hidden = [one.name for one in with_cells if one.name not in visible]
        names = visible if sheet is None else [_named(book.sheet_names, str(sheet))]
        if format in ("xlsx", "xlsb"):
            finder.check_extents(file, names)
        sheets = (book.get_sheet_by_name(one, load_merged_cells=False) for one in names)
        filled = [one for one in sheets if one.start is not None]
        if sheet is None and hidden and not _fitting(filled, wanted, columns):
            raise _hidden_sheets_error(hidden, wanted)
        cells = _only_sheet(filled, wanted, columns, note)
        corrections = Corrections(finder.find(file, cells))
    if columns:
        head = CsvLayout("", tuple(columns), tuple(columns))
        if cells.width > len(columns):
            raise InvalidArgument(f"sheet {cells.name!r} has {cells.width} columns, but {len(columns)} are named")
    else:
        head = detect_sheet_layout(_texts(cells), wanted)
    return Sheet(cells, head, corrections, path.stat().st_size, note)


@contextlib.contextmanager
def _refusing_damage(name: str, format: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument, MemoryError:
        raise
    except BaseException as error:
        # A panic of the Rust library is no Exception, and its class cannot be imported.
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        raise InvalidArgument(
            f"{name} cannot be read as {format}: it is damaged, too large or protected by a password ({error})"
        ) from None


def _named(names: Sequence[str], sheet: str) -> str:
    (found,) = match_names([sheet], names)
    if found in names:
        return found
    if sheet.isdecimal() and 1 <= int(sheet) <= len(names):
        return names[int(sheet) - 1]
    raise InvalidArgument(f"no sheet {sheet!r}; the sheets are: {', '.join(names)}")


def _only_sheet(filled: Sequence[Any], wanted: ExpectedColumns, columns: Sequence[str] | None, note: Note) -> Any:
    """Return the only sheet with the required columns. Raises InvalidArgument if there are several.

    If no sheet has them, return the first, so that the caller can report the missing columns.
    """
    if not filled:
        raise InvalidArgument("the sheet is empty: its first row must name the columns")
    if len(filled) == 1:
        return filled[0]
    fitting = _fitting(filled, wanted, columns)
    if len(fitting) > 1:
        names = ", ".join(repr(one.name) for one in fitting)
        raise InvalidArgument(f"the rows may be in any of the sheets {names}: pass sheet=...")
    chosen = (fitting or filled)[0]
    others = ", ".join(repr(one.name) for one in filled if one is not chosen)
    note(f"only the sheet {chosen.name!r} is read, not {others}")
    return chosen


def _fitting(sheets: Sequence[Any], wanted: ExpectedColumns, columns: Sequence[str] | None) -> list[Any]:
    """Return the sheets that have the wanted columns. Other spellings count only if no sheet has the exact ones."""
    as_spelled, respelled = wanted.searches()
    fitting = [one for one in sheets if columns or _has_header(one, as_spelled)]
    return fitting or [one for one in sheets if _has_header(one, respelled)]


def _hidden_sheets_error(hidden: Sequence[str], wanted: ExpectedColumns) -> InvalidArgument:
    return InvalidArgument(
        f"no visible sheet has the columns {join_names(wanted.required or wanted.known)}, but the workbook has the "
        f"hidden sheets {join_names(hidden)}: to read one of them, pass sheet=..."
    )


def _has_header(cells: Any, wanted: ExpectedColumns) -> bool:
    return any(wanted.is_met_by(wanted.header_of(row)) for _, row in _texts(cells))


def _texts(cells: Any) -> list[tuple[int, list[str]]]:
    """Return the first rows of a sheet as strings, with their row numbers, for the detection of the header."""
    return [(line, list(map(cell_text, row))) for line, row in itertools.islice(_rows(cells, None), MAX_ABOVE)]


def _rows(cells: Any, corrections: Corrections | None) -> Iterator[tuple[int, list[Any]]]:
    """Yield each non-empty row with its number. calamine keeps leading empty rows, but omits leading empty columns."""
    first_column = cells.start[1]
    for at, row in enumerate(cells.iter_rows()):
        if corrections is not None:
            corrections.apply(at, first_column, row)
        if any(type(cell) is not str or cell.strip() for cell in row):
            yield at + 1, row
