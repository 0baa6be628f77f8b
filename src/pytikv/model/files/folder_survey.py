"""Read all text files of a folder before its load, so that one file can show how others of its kind are written.

A file that cannot be read is passed over here. The load reports it when its turn comes.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.model.files.column_forms import ColumnForms
from pytikv.model.files.columns import Pieces
from pytikv.model.files.folder_forms import forms_of_files
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.parquet_folders import SourceFile
from pytikv.model.files.row_source import Reading, checked_format, csv_pieces
from pytikv.model.files.text_rows import TextRows
from pytikv.transfer.csv_rows import BadRow, Note
from pytikv.transfer.dialects import Dialect, choose_dialect, choose_dialects
from pytikv.transfer.dump_signs import Signs, signs_of
from pytikv.transfer.dump_text import converted
from pytikv.transfer.json_rows import read_objects
from pytikv.transfer.opening import Source, open_source

_NUMBER_OR_DAY: Final = re.compile(r'"[\s(+-]*(?:[\d\s\']*[.,]\d|\d\d?[/-])')
"""Only an object of JSON with such a string can show a format."""


def survey_folder(
    files: Sequence[SourceFile], texts: TextRows[Any], reading: Reading, note: Note
) -> dict[str, dict[str, Any]]:
    """Decide what the options leave open, and return it as the `Bookmark.facts` of each file.

    Raises InvalidArgument if the files are ambiguous, and OSError.
    """
    facts: dict[str, dict[str, Any]] = {file.name: {} for file in files}
    dialects = _dialects(files, reading, note)
    for name, dialect in dialects.items():
        facts[name]["dialect"] = list(dialect or ())
    if ColumnForms(texts.records, texts.fields, texts.given).columns:
        for alike in [*_csv_columns(files, texts, reading, dialects), _json_columns(files, texts, reading)]:
            for name, forms in forms_of_files(alike, note).items():
                facts[name]["forms"] = forms
    return facts


def _dialects(files: Sequence[SourceFile], reading: Reading, note: Note) -> dict[str, Dialect | None]:
    given = reading.given
    if given.is_complete:
        return dict.fromkeys([file.name for file in files], choose_dialect([], given, note))
    by_delimiter: dict[str, list[Signs]] = {}
    for file, source in _opened(files, reading, ("csv",)):
        with contextlib.suppress(InvalidArgument):
            signs = signs_of(source, given.delimiter, file.name)
            by_delimiter.setdefault(signs.delimiter, []).append(signs)
    dialects: dict[str, Dialect | None] = {}
    for alike in by_delimiter.values():
        dialects |= choose_dialects(alike, given, note)
    return dialects


def _csv_columns(
    files: Sequence[SourceFile], texts: TextRows[Any], reading: Reading, dialects: Mapping[str, Dialect | None]
) -> list[dict[str, ColumnForms]]:
    """Look at the columns of each file, and group the files by their separators."""
    by_delimiter: dict[str, dict[str, ColumnForms]] = {}
    for file, source in _opened([one for one in files if one.name in dialects], reading, ("csv", "dump")):
        with contextlib.suppress(InvalidArgument):
            head, pieces = csv_pieces(texts, converted(source, dialects[file.name], reading.given), reading, _ignore)
            columns = ColumnForms(texts.records, head.columns, texts.given)
            columns.look(pieces)
            by_delimiter.setdefault(head.delimiter, {})[file.name] = columns
    return list(by_delimiter.values())


def _json_columns(files: Sequence[SourceFile], texts: TextRows[Any], reading: Reading) -> dict[str, ColumnForms]:
    found = {}
    for file, source in _opened(files, reading, ("jsonl",)):
        with contextlib.suppress(InvalidArgument):
            columns = ColumnForms(texts.records, texts.fields, texts.given)
            columns.look(_json_pieces(texts, source))
            found[file.name] = columns
    return found


def _ignore(note: str) -> None:
    """The load makes the same remarks when it reads the file."""


def _opened(
    files: Sequence[SourceFile], reading: Reading, formats: Sequence[str]
) -> Iterator[tuple[SourceFile, Source]]:
    for file in files:
        try:
            if checked_format(str(file.path), reading, _ignore) not in formats:
                continue
            source = open_source(str(file.path), reading.encoding)
        except InvalidArgument:
            continue
        with contextlib.closing(source):
            yield file, source


def _json_pieces(texts: TextRows[Any], source: Source) -> Pieces:
    reader = ObjectReader(texts, _ignore, lambda _: {})
    for found in read_objects(source.text):
        if not isinstance(found, BadRow) and _NUMBER_OR_DAY.search(found[1]):
            yield [found[0]], [reader.texts_in(found[1])]
