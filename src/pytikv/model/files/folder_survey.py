"""Read all text files of a folder before its load, so that the same text has the same meaning in each of them.

A file that cannot be read is passed over here. The load reports it when its turn comes.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.model.files.column_forms import ColumnForms
from pytikv.model.files.columns import Pieces
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.parquet_folders import SourceFile
from pytikv.model.files.row_source import Reading, Survey, checked_format, csv_pieces
from pytikv.model.files.text_rows import TextRows
from pytikv.transfer.csv_rows import BadRow
from pytikv.transfer.dialects import choose_dialect
from pytikv.transfer.dump_signs import Signs, signs_of
from pytikv.transfer.dump_text import converted
from pytikv.transfer.json_rows import read_objects
from pytikv.transfer.opening import Source, open_source

_NUMBER_OR_DAY: Final = re.compile(r'"[\s(+-]*(?:[\d\s\']*[.,]\d|\d\d?[/-])')
"""Only an object of JSON with such a string can show a format."""


def survey_folder(files: Sequence[SourceFile], texts: TextRows[Any], reading: Reading) -> Survey:
    """Decide what the options leave open. Raises InvalidArgument if the files are ambiguous, and OSError."""
    given = reading.given
    by_delimiter: dict[str, list[Signs]] = {}
    for file, source in _opened(() if given.is_complete else files, reading, ("csv",)):
        with contextlib.suppress(InvalidArgument):
            signs = signs_of(source, given.delimiter, file.name)
            by_delimiter.setdefault(signs.delimiter, []).append(signs)
    survey = Survey({one: choose_dialect(alike, given, texts.note) for one, alike in by_delimiter.items()}, {})

    detector = ColumnForms(texts.records, texts.fields, texts.given)
    if detector.is_complete:
        return survey
    has_csv = False
    for file, source in _opened(files, reading, ("csv", "dump")):
        has_csv = True
        with contextlib.suppress(InvalidArgument):
            plain = converted(source, survey.dialect_of(source, given, _ignore), given)
            head, pieces = csv_pieces(texts, plain, reading, _ignore)
            detector.look_at_file(file.name, head.columns, pieces)
    for file, source in _opened(files, reading, ("jsonl",)):
        with contextlib.suppress(InvalidArgument):
            detector.look_at_file(file.name, texts.fields, _json_pieces(texts, source))
    return survey._replace(forms=detector.of_files(texts.note if has_csv else _ignore))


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
