"""Scan all text files of a folder before the load, so that an ambiguous file stops it before the first write.

Each file is read as it would be alone. The load also stops if its neighbours' notation would give it other values.

A file that cannot be read is skipped here. The load reports the error when it reaches that file.
"""

import contextlib
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow, Note
from pytikv.files.database_dumps import converted
from pytikv.files.dialects import Dialect, advice_for, choose_dialect, common_dialect
from pytikv.files.dump_evidence import DumpEvidence, scan_for_evidence
from pytikv.files.opening import Source, open_source
from pytikv.files.readers import read_objects
from pytikv.model.formats.conversion.amounts import noting_currencies
from pytikv.model.formats.conversion.columns import Chunks
from pytikv.model.formats.conversion.format_detection import (
    FormatDetector,
    ambiguous_point_note,
    disagreement_error,
    refuse_disagreement,
    refuse_mixed_currencies,
)
from pytikv.model.formats.conversion.json_objects import ObjectReader
from pytikv.model.formats.conversion.record_converter import AS_JSON, RecordConverter
from pytikv.model.formats.sources.folders import partitions_above
from pytikv.model.formats.sources.row_source import (
    FileOptions,
    checked_format,
    csv_chunks,
    has_semicolons,
    number_columns,
)

_NUMBER_OR_DAY: Final = re.compile(r'"[\s(+-]*(?:[\d\s\']*[.,]\d|\d\d?[/-])')
"""Matches a JSON string that may be a formatted number or date. Objects without one are not worth parsing."""


class FileScan(NamedTuple):
    """A request to scan the file `name`, either for its dialect, or for its value formats when read in `dialect`."""

    name: str
    is_for_dialect: bool
    dialect: Dialect | None = None


class Columns(NamedTuple):
    """The result of scanning the file `name` for its value formats. `delimiter` is empty for JSON."""

    name: str
    delimiter: str
    forms: FormatDetector
    signs: dict[str, str]
    """The currency sign, or "", of each number column."""


class FolderPrescan:
    """Decides on the dialect and the value formats of each text file in a folder. It does no I/O itself.

    The caller runs three rounds of scans, possibly on workers, and passes their results back:

    1. `dialect_scans` and `decide_dialects` find the dialects.
    2. `format_scans` and `decide_forms` find the value formats.
    3. `comparisons` and `refuse_changes` check that the dialect of its neighbours would change no value of a file.

    `facts` then has the `Bookmark.facts` of each file. The methods raise InvalidArgument if the files are ambiguous.
    """

    def __init__(self, names: Sequence[str], converter: RecordConverter[Any], reading: FileOptions, note: Note) -> None:
        self.facts: dict[str, dict[str, Any]] = {name: {} for name in names}
        self._given = reading.given
        self._note = note
        detector = FormatDetector(converter.records, converter.fields, converter.given)
        self._needs_forms = bool(detector.columns or number_columns(converter, converter.fields))
        self._dialects: dict[str, Dialect | None] = {}
        self.comparisons: list[DialectComparison] = []

    def dialect_scans(self) -> list[FileScan]:
        """Return the scans that collect evidence about the dialects.

        There are none if the options settle the dialect.
        """
        return [] if self._given.is_complete else [FileScan(name, True) for name in self.facts]

    def decide_dialects(self, found: Iterable[DumpEvidence | None]) -> None:
        """Choose the dialect of each file from the results of `dialect_scans`, and plan the `comparisons`."""
        if self._given.is_complete:
            self._dialects = dict.fromkeys(self.facts, choose_dialect([], self._given, self._note))
        by_delimiter: dict[str, list[DumpEvidence]] = {}
        for evidence in filter(None, found):
            with _naming(evidence.name):
                self._dialects[evidence.name] = choose_dialect([evidence], self._given, self._note)
            if not evidence.foreign:
                by_delimiter.setdefault(evidence.delimiter, []).append(evidence)
        for alike in by_delimiter.values():
            common = common_dialect(alike, self._given)
            unlike = [file.name for file in alike if common and self._dialects[file.name] != common]
            self.comparisons += [DialectComparison(name, self._dialects[name], common) for name in unlike]
        for name, dialect in self._dialects.items():
            self.facts[name]["dialect"] = list(dialect or ())

    def format_scans(self) -> list[FileScan]:
        """Return the scans that detect the value formats. Call `decide_dialects` first."""
        return [FileScan(name, False, self._dialects.get(name)) for name in self.facts] if self._needs_forms else []

    def decide_forms(self, found: Iterable[Columns | None]) -> None:
        """Choose the value formats of each file from the results of `format_scans`."""
        by_delimiter: dict[str, dict[str, FormatDetector]] = {}
        assumed_points: dict[str, str] = {}
        files = list(filter(None, found))
        refuse_mixed_currencies({file.name: file.signs for file in files})
        for name, delimiter, forms, _ in files:
            with _naming(name):
                self.facts[name]["forms"] = forms.to_json(forms.decided())
            by_delimiter.setdefault(delimiter, {})[name] = forms
            for column in forms.undecided():
                assumed_points.setdefault(column.name, ambiguous_point_note(column))
        for alike in by_delimiter.values():
            refuse_disagreement(alike)
        for note in assumed_points.values():
            self._note(note)

    def refuse_changes(self, found: Iterable[Change | None]) -> None:
        """Raise InvalidArgument if one of the `comparisons` has found a cell that the neighbours' dialect changes."""
        common = {one.name: one.in_folder for one in self.comparisons}
        files: dict[tuple[str, str], list[str]] = {}
        for name, column in filter(None, found):
            files.setdefault((column, advice_for(common[name])), []).append(name)
        for (column, advice), names in files.items():
            cause = "other files use different escapes or a different null marker"
            raise disagreement_error(column, names, cause, advice)


@contextlib.contextmanager
def _naming(name: str) -> Iterator[None]:
    try:
        yield
    except InvalidArgument as error:
        raise type(error)(f"{name}: {error}. If other files have another format, load them separately") from None


def scan_file(
    look: FileScan, path: str, converter: RecordConverter[Any], reading: FileOptions
) -> DumpEvidence | Columns | None:
    """Run a `FileScan` on the file at `path`. Return None if the file is invalid, or of a format that needs no scan.

    Raises OSError.
    """
    with contextlib.suppress(InvalidArgument):
        format = checked_format(path, reading, _ignore)
        if format not in (("csv",) if look.is_for_dialect else ("csv", "dump", "jsonl")):
            return None
        # If the options settle the dialect, the file need not be searched for escapes.
        may_escape_quotes = False if reading.given.is_complete else None
        with contextlib.closing(open_source(path, reading.encoding, may_escape_quotes=may_escape_quotes)) as source:
            if look.is_for_dialect:
                return scan_for_evidence(source, reading.delimiter, look.name)
            if format == "jsonl":
                return _scanned(look.name, "", converter, converter.fields, _json_chunks(converter, source))
            plain = converted(source, look.dialect, reading.given)
            head, chunks = csv_chunks(converter, plain, reading, _ignore, partitions_above(path))
            semicolons = has_semicolons(plain, head)
            if plain.null is not None:
                converter = RecordConverter(converter.records, null=plain.null, form=converter.given)
            return _scanned(look.name, head.delimiter, converter, head.columns, chunks, semicolons=semicolons)
    return None


def _scanned(
    name: str,
    delimiter: str,
    converter: RecordConverter[Any],
    columns: Sequence[str],
    chunks: Chunks,
    *,
    semicolons: bool = False,
) -> Columns:
    """Detect the formats and currency signs of a file. If the formats are given, stop at the first amounts."""
    forms = FormatDetector(converter.records, columns, converter.given, has_semicolons=semicolons)
    # JSON takes no currency signs.
    numbers = number_columns(converter, columns) if delimiter else {}
    signs: dict[str, str] = {}
    chunks = noting_currencies(chunks, numbers, converter.nulls, signs)
    forms.look(chunks)
    for _ in chunks if numbers else ():
        if len(signs) == len(numbers):
            break
    return Columns(name, delimiter, forms, signs)


def _ignore(note: str) -> None:
    """Discard a warning. The load gives the same warning when it reads the file."""


def _json_chunks(converter: RecordConverter[Any], source: Source) -> Chunks:
    reader = ObjectReader(converter, _ignore, lambda _: {})
    for found in read_objects(source.text):
        if not isinstance(found, BadRow) and _NUMBER_OR_DAY.search(found[1]):
            yield [found[0]], [reader.texts_in(found[1])]


# --- changed cells ----------------------------------------------------------------------------------------------------
# Find out whether the dialect of its neighbours would give a file other values than its own.


class DialectComparison(NamedTuple):
    """A request to read the file `name` in two dialects and compare the values. None means plain CSV."""

    name: str
    alone: Dialect | None
    in_folder: Dialect | None


class Change(NamedTuple):
    """The result of a `DialectComparison`: the file, and the column of its first cell that differs."""

    name: str
    column: str


class _Reader:
    """Reads the cells of a file in one dialect, and parses them on demand."""

    def __init__(self, path: str, source: Source, converter: RecordConverter[Any], reading: FileOptions) -> None:
        if source.null is not None:
            converter = RecordConverter(
                converter.records, null=source.null, form=converter.given, field_mapping=converter.field_mapping
            )
        head, self._chunks = csv_chunks(converter, source, reading, _ignore, partitions_above(path))
        self.nulls = converter.nulls
        self.columns = head.columns
        # This converter has no `FieldMapping`, so it adds no warnings to the load's report.
        silent = RecordConverter(converter.records, null=reading.null if source.null is None else source.null)
        self._fields = {name: silent.cells(name, converter.given) for name in converter.fields}

    def rows(self) -> Iterator[Sequence[str]]:
        """Yield the cells of each row. A bad row has none."""
        for chunk in self._chunks:
            yield from [()] if isinstance(chunk, BadRow) else chunk[1]

    def value(self, column: str, cell: str) -> object:
        """Return the parsed value of a cell, or None if its column is not loaded. Raises ValueError or TypeError."""
        if column in self._fields:
            return self._fields[column].one(cell)
        return cell if column.endswith(AS_JSON) else None


def first_change(
    comparison: DialectComparison, path: str, converter: RecordConverter[Any], reading: FileOptions
) -> Change | None:
    """Return the first cell whose value differs between the two dialects, or None. Raises OSError.

    A cell that is invalid in either dialect does not count as a difference.
    """
    with contextlib.suppress(InvalidArgument), contextlib.ExitStack() as stack:
        readers = []
        for dialect in (comparison.alone, comparison.in_folder):
            source = stack.enter_context(contextlib.closing(open_source(path, reading.encoding)))
            readers.append(_Reader(path, converted(source, dialect, reading.given), converter, reading))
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
