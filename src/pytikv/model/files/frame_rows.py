"""Convert the columns of data frames, Arrow streams and Parquet files to records."""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from typing import Any

from pytikv.errors import InvalidArgument
from pytikv.model.files.arrow_input import Frame, open_parquet
from pytikv.model.files.columns import Numbered, RowReader
from pytikv.model.files.parquet_folders import Partitions, SourceFile
from pytikv.model.files.text_rows import AS_JSON, TextRows
from pytikv.model.files.typed_cells import typed_reader
from pytikv.observe.redaction import with_values
from pytikv.transfer.csv_head import refuse_rivals
from pytikv.transfer.csv_rows import FILE_NULLS, BadRow


def frame_reader(texts: TextRows[Any], names: Sequence[str], constants: Sequence[str] = ()) -> RowReader[Any]:
    """Return the reader of a frame's columns and then `constants`. Raises InvalidArgument if they do not fit."""
    wanted = texts.wanted
    columns = wanted.header_of([*names, *constants])
    refuse_rivals([*names, *constants], columns)
    if twice := [name for name in wanted.known if columns.count(name) > 1]:
        raise InvalidArgument(f"the source has the column {twice[0]!r} twice")
    texts.note_respelled([*names, *constants], columns)
    texts.note_ignored(columns)
    if missing := [name for name in wanted.required if name not in columns and name + AS_JSON not in columns]:
        raise InvalidArgument(
            f"table {texts.records.table!r} needs the column {missing[0]!r}, but the columns are {', '.join(columns)}"
        )
    # Programs write the names of folders, always with a decimal point.
    of_folders = dict.fromkeys(columns[len(names) :], texts.given._replace(decimal="."))
    forms = dict.fromkeys(columns, texts.given) | of_folders
    # Frames have nulls of their own, so a text means None only if the caller has named it.
    return typed_reader(texts, columns, forms, has_null_texts=texts.nulls is not FILE_NULLS)


def frame_rows(
    frame: Frame, reader: RowReader[Any], constants: Collection[Any] = (), done: int = 0, skip: int = 0
) -> Iterator[Numbered | BadRow]:
    """Yield the records of a frame, numbered from `done` + 1, without the first `skip`.

    `constants` has the one value of each further column.
    """
    width = len(frame.names)
    # Some column must be read, or nothing would count the rows.
    for values in frame.read([column.at for column in reader.columns if column.at < width] or [0]):
        columns = [values.get(at, itertools.repeat(None)) for at in range(width)]
        rows = list(zip(*columns, *map(itertools.repeat, constants), strict=False))
        if len(rows) > skip:
            yield from reader.numbered(range(done + skip + 1, done + len(rows) + 1), rows[skip:])
        done, skip = done + len(rows), max(skip - len(rows), 0)


class ParquetRows:
    """The records of Parquet files. `above`: the columns in the path to all files. `names_files`: there are several.

    A column of the file takes precedence over that of a folder. Raises InvalidArgument, OSError.
    """

    def __init__(self, texts: TextRows[Any], above: Partitions, *, names_files: bool) -> None:
        self._texts = texts
        self._reader = functools.cache(functools.partial(frame_reader, texts))
        self._names_files = names_files
        self._wanted = texts.wanted
        self._above = {name: text for name, text in above.items() if self._column(name) in self._wanted.known}
        self._differing: set[str] = set()
        self.done = 0
        """The number of rows, from the start of the latest file, that have been read or skipped."""

    def _column(self, name: str) -> str:
        return self._wanted.columns_of([name])[0]

    def check(self, files: Sequence[SourceFile]) -> list[Sequence[int]]:
        """Check the columns of all files, so that a load does not stop half-way for them. Return their row groups."""
        first_with: dict[frozenset[str], str] = {}
        groups = []
        for file in files:
            with open_parquet(str(file.path)) as frame:
                constants, _ = self._partitions(file, frame)
            try:
                self._reader(tuple(frame.names), tuple(constants))
            except InvalidArgument as error:
                if not self._names_files:
                    raise
                raise InvalidArgument(f"{file.name}: {error}") from None
            groups.append(frame.groups)
            if frame.rows:
                first_with.setdefault(frozenset(self._wanted.header_of([*frame.names, *constants])), file.name)
            for name, text in constants.items():
                if name not in file.partitions:
                    note = f"column {name!r} is {text!r} in all rows, from the name of their folder"
                    self._texts.note(with_values(note, repr(text)))
        given = frozenset[str]().union(*first_with)
        if given:
            self._texts.note_missing(given)
        for column in filter(given.__contains__, self._wanted.known):
            if lacking := [name for columns, name in first_with.items() if column not in columns]:
                self._texts.note(f"column {column!r} gets its default in files that lack it, such as {lacking[0]}")
        return groups

    def _partitions(self, file: SourceFile, frame: Frame) -> tuple[Partitions, Partitions]:
        """Return the columns that only the folders have, and by field those that the file has too."""
        stored = self._wanted.columns_of(frame.names)
        innermost = {self._column(name): (name, text) for name, text in (self._above | file.partitions).items()}
        constants = dict(pair for column, pair in innermost.items() if column not in stored)
        fields = self._texts.records.fields
        return constants, {name: text for name, (_, text) in innermost.items() if name in stored and name in fields}

    def rows(
        self, file: SourceFile, before: int = 0, start: int = 0, stop: int | None = None
    ) -> Generator[Numbered | BadRow, None, None]:
        """Yield the records of a file from `start` to before `stop`. `before` is added to their numbers."""
        self.done = start
        with open_parquet(str(file.path), start, stop) as frame:
            constants, in_both = self._partitions(file, frame)
            expected = self._values(in_both)
            reader = self._reader(tuple(frame.names), tuple(constants))
            for row in frame_rows(frame, reader, constants.values(), before + start):
                self.done += 1
                if not isinstance(row, BadRow):
                    if expected:
                        self._compare(row[1], expected, file)
                elif self._names_files:
                    row = BadRow(row.line, f"row {self.done} of {file.name}: {row.reason}")
                yield row

    def _values(self, partitions: Partitions) -> dict[str, Any]:
        """Convert the texts of fields. One that does not fit stays a text, and so differs from every row."""
        values = {name: text for name, text in partitions.items() if text is not None}
        for name, text in values.items():
            with contextlib.suppress(InvalidArgument):
                values[name] = self._texts.value(name, text) if text else text
        return values

    def _compare(self, record: Any, expected: Mapping[str, Any], file: SourceFile) -> None:
        for name, value in expected.items():
            if name not in self._differing and self._texts.records.get(record, name) != value:
                self._differing.add(name)
                self._texts.note(
                    f"column {name!r} of {file.name} differs from the name of its folder, which is ignored"
                )
