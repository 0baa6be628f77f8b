"""Plain text keys, as programs without pytikv's tables write them. `TextLayout` replaces `Layout`.

    row               {table}_{key}                   user_1001
    unique entry      idx_{index}_{values}            idx_email_a@b         value: the row's key, 1001
    other entry       idx_{index}_{values}_{key}      idx_age_30_1001       value: the row's key, 1001

Keys are UTF-8, after the table's `prefix`, with parts joined by `_`. Values of rows are `plain` (see `codecs`). Two
variants of other programs can also be read: unique entries that hold the whole row key (`user_1001`), unless the key is
a str, and other entries with any value, because their key ends with the row's key.

Text of a part: int in decimal, str as it is, bool `true` or `false`, UUID and date as usual (`2026-01-31`), datetime
`2026-01-31T12:00:00.000000Z` in UTC, time `12:00:00.000000`, timedelta its microseconds, an Enum its value. None has no
text. A row with None in an indexed field has no entry, so no query by that index finds it, and no key may contain None.

Text keys can be ambiguous. Therefore these are refused:

* in a declaration (`check_text`, SchemaError): a table name that contains `_` or is `idx` or `catalog`; two indexes
  where one name continues the other after `_` (`age` and `age_city`: rename one), also in two tables with the same
  prefix; fields that can have several types, or a type without a text;
* in a write (RowError): `_` in a part that another part follows. A str in a secondary index can therefore not contain
  `_`; in a key or a unique index, only the last part can;
* in a query: ranges of a part whose texts do not sort like its values. That is any int or timedelta, and a str that
  another part follows. Ranges of dates, times, UUIDs, bools and of a str at the end work. Other ranges can only filter
  rows that another condition finds, or need `scan=True`. Rows come in the order of their texts.

All tables of a store with the same prefix share `idx_`, so their indexes need different names, such as `user_email`.
"""

from __future__ import annotations

import itertools
from typing import Any

from pytikv.model.errors import SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.table_schema import IndexSchema, TableSchema
from pytikv.model.storage.text_encoding import END, TYPE_NAMES, TextEncoding, text_class


def overlap(one: str, other: str) -> bool:
    """Tell whether entries of two indexes could be confused."""
    return f"{one}_".startswith(f"{other}_") or f"{other}_".startswith(f"{one}_")


def check_text(schema: TableSchema, records: Records[Any]) -> None:
    """Raise SchemaError if the keys of a table would be ambiguous."""

    def error(text: str) -> SchemaError:
        return SchemaError(f"table {schema.name!r}: {text}")

    if "_" in schema.name or schema.name in ("idx", "catalog"):
        raise error("with text keys, the name must not contain '_' and must not be 'idx' or 'catalog'")
    for name, other in itertools.combinations(schema.indexes, 2):
        if overlap(name, other):
            raise error(f"text keys cannot distinguish index {name!r} from {other!r}: rename one (name=...)")
    indexes = [(f"index {one.name!r}", one.parts, one.each) for one in schema.indexes.values()]
    for what, parts, each in [("the key", schema.key, None), *indexes]:
        for part in parts:
            if part.is_descending:
                raise error(f"{what} cannot use Desc: text keys only sort in ascending order")
            if text_class(records, part.field, is_each=part.field == each) is None:
                raise error(
                    f"{what} cannot contain {part.field!r}: its type must be {TYPE_NAMES}, or an Enum of ints or strs"
                )
    if schema.shards:
        raise error("text keys do not support shards")
    if schema.groups or any(one.covering for one in schema.indexes.values()):
        raise error("text keys do not support field groups or covered fields")


class TextLayout(Layout):
    """The key layout of a table with text keys. Immutable."""

    _encoding_class = TextEncoding
    encoding: TextEncoding  # pyright: ignore[reportIncompatibleVariableOverride] (it is never replaced)

    def __init__(self, schema: TableSchema, records: Records[Any], codec: RowCodec[Any]) -> None:
        super().__init__(schema, records, codec)
        self._plain_keys = frozenset()

    # --- rows ---------------------------------------------------------------------------------------------------------

    def key_of_row(self, row_key: bytes) -> tuple[Any, ...]:
        """Implements `Layout.key_of_row`."""
        return self._key_of_text(row_key[len(self._rows_head) :])

    def _key_of_text(self, text: bytes) -> tuple[Any, ...]:
        return self.encoding.values_of(self.schema.key, self.encoding.split(text, len(self.schema.key)))

    def everything(self) -> list[tuple[bytes, bytes]]:
        """Implements `Layout.everything`."""
        return [(head, head + END) for head in (self._rows_head, *self._index_heads.values())]

    def index_range(self, name: str) -> tuple[bytes, bytes]:
        """Implements `Layout.index_range`. Raises SchemaError if it contains entries of a declared index."""
        for other in self.schema.indexes:
            if other != name and overlap(name, other):
                raise SchemaError(
                    f"table {self.schema.name!r}: text keys cannot distinguish index {name!r} from {other!r}, so it "
                    "cannot be deleted alone"
                )
        return super().index_range(name)

    # --- sweeps -------------------------------------------------------------------------------------------------------

    def sweep_key(self, index: str) -> bytes:
        """Implements `Layout.sweep_key`. No table has `_` in its name, so this is no table's catalog."""
        return self.catalog_key + f"_{index}".encode()

    def row_of_timed_entry(self, index: IndexSchema, key: bytes) -> bytes:
        """Implements `Layout.row_of_timed_entry`."""
        return self.row_key(key[len(self._index_heads[index.name]) :].partition(b"_")[2])

    def _late_part(self, part: int) -> bytes:
        return b"_%020d" % part

    def late_ranges(self, index: str, start_ts: int) -> list[Range]:
        """Implements `Layout.late_ranges`."""
        return [(self.sweep_key(index) + self._late_part(start_ts), self.sweep_key(index) + b"_" + END)]

    # --- index entries ------------------------------------------------------------------------------------------------

    def _values(self, index: IndexSchema, record: Any) -> list[tuple[Any, ...]]:
        return [values for values in super()._values(index, record) if None not in values]

    def _entry(
        self, index: IndexSchema, record: Any, values: tuple[Any, ...], encoded_key: bytes, key: tuple[Any, ...]
    ) -> Entry:
        text = self.encoding.joined(index, values, is_end=index.is_unique)
        where = self._index_heads[index.name] + text
        if not index.is_unique:
            where += b"_" + encoded_key
        return Entry(where, encoded_key, index.name, values, index.is_unique)

    def read_entry(self, index: IndexSchema, key: bytes, value: bytes) -> tuple[tuple[Any, ...], bytes | None]:
        """Implements `Layout.read_entry`."""
        if not index.is_unique:
            text = self._entry_texts(index, key)[-1]
            return self._key_of_text(text.encode()), None
        # Other programs store the whole key of the row. A key that is a str could begin like that itself.
        if text_class(self._records, self.schema.key[0].field) is not str:
            value = value.removeprefix(self._rows_head)
        return self._key_of_text(value), None

    def entry_values(self, index: IndexSchema, key: bytes) -> tuple[Any, ...]:
        """Return the values of the index in an entry's key. Raises RowError."""
        return self.encoding.values_of(index.parts, self._entry_texts(index, key)[: len(index.parts)], index.each)

    def _entry_texts(self, index: IndexSchema, key: bytes) -> list[str]:
        tail = key[len(self._index_heads[index.name]) :]
        if index.is_unique:
            return self.encoding.split(tail, len(index.parts))
        # The row's key follows the values, as one more part.
        return self.encoding.split(tail, len(index.parts) + 1)


def declared_layout(schema: TableSchema, records: Records[Any], codec: RowCodec[Any]) -> Layout:
    """Return the layout of a declared table. Raises SchemaError if it has text keys and does not suit them."""
    if not schema.is_text:
        return Layout(schema, records, codec)
    check_text(schema, records)
    return TextLayout(schema, records, codec)
