"""Add partition columns, from folder names such as `country=NO`, to the rows of text files and sheets. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Any

from pytikv.files.csv_layout import ExpectedColumns
from pytikv.files.csv_rows import BadRow, QuotedText, ShortRow
from pytikv.model.formats.conversion.columns import Chunks
from pytikv.model.formats.conversion.notations import ValueFormat
from pytikv.model.formats.conversion.record_converter import AS_JSON, RecordConverter
from pytikv.model.formats.conversion.typed_cells import allows_none
from pytikv.model.formats.sources.folders import Partitions
from pytikv.observe.redaction import with_values


def without_partition_columns(wanted: ExpectedColumns, partitions: Partitions) -> ExpectedColumns:
    """Return `wanted`, but without requiring the columns that the `partitions` of the file provide."""
    given = _columns(wanted, partitions)
    return wanted._replace(required=tuple(name for name in wanted.required if name not in given))


def _columns(wanted: ExpectedColumns, partitions: Partitions) -> list[str]:
    return [wanted.columns_of([name])[0] for name in partitions]


class PartitionColumns:
    """The partition columns of one file. The file's own `columns` take precedence over them.

    `in_path` has the partitions in the file's whole path, and `within` those below the loaded folder. One in `within`
    that matches no field is reported as a dropped column, and any other is ignored.
    """

    def __init__(
        self, converter: RecordConverter[Any], in_path: Partitions, within: Partitions, columns: Sequence[str] = ()
    ) -> None:
        self._converter = converter
        self.values: Partitions = {}
        """The value of each partition column, by field name."""
        own = {name.removesuffix(AS_JSON) for name in columns}
        for (name, text), column in zip(in_path.items(), _columns(converter.wanted, in_path), strict=True):
            field = converter.records.fields.get(column)
            if column in own:
                continue
            if field is None:
                converter.note_dropped([name] if name in within else [])
            elif text is not None or allows_none(field):
                self.values[column] = text
                if name not in within:
                    note = f"column {name!r} is {text!r} in all rows, from the name of their folder"
                    converter.note(with_values(note, repr(text)))

    def forms(self) -> dict[str, ValueFormat]:
        """Return the format of each partition value. Partition folder names always use a decimal point."""
        return dict.fromkeys(self.values, self._converter.given._replace(decimal="."))

    def added_to(self, chunks: Chunks) -> Chunks:
        """Return the chunks with the partition `values` prepended to each row."""
        return self._added(chunks) if self.values else chunks

    def _added(self, chunks: Chunks) -> Iterator[Any]:
        converter = self._converter
        cells = [converter.null if text is None else _cell(text, converter.nulls) for text in self.values.values()]
        for chunk in chunks:
            yield chunk if isinstance(chunk, BadRow) else (chunk[0], [_joined(cells, row) for row in chunk[1]])


def _cell(text: str, nulls: frozenset[str]) -> str:
    return QuotedText(text) if text in nulls else text


def _joined(first: list[str], rest: Sequence[Any]) -> list[Any]:
    if not isinstance(rest, ShortRow):
        return [*first, *rest]
    short = ShortRow([*first, *rest])
    short.width = len(first) + rest.width
    return short
