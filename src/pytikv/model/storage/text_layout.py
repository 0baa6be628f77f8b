"""Plain text keys, as applications without pytikv's tables write them. `TextLayout` replaces `Layout`.

    row               {table}_{key}                   user_1001
    unique entry      idx_{index}_{values}            idx_email_a@b         value: the row's key, 1001
    other entry       idx_{index}_{values}_{key}      idx_age_30_1001       value: the row's key, 1001

Keys are UTF-8, after the table's `prefix`, with parts joined by `_`. Values of rows are `plain` (see `codecs`). Two
variants of other software can also be read: unique entries that hold the whole row key (`user_1001`), unless the key is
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
  rows that another condition finds, or need `allow_scan()`. Rows come in the order of their texts, and with
  `reverse()` in the opposite order.

All tables of a store with the same prefix share `idx_`, so their indexes need different names, such as `user_email`.
"""

import enum
import itertools
from collections.abc import Collection, Sequence
from typing import Any, Final

from pytikv.model.errors import SchemaError, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.hints import stored_value
from pytikv.model.records.scalars import SCALARS
from pytikv.model.storage.key_encoding import KeyEncoding, Range, path_name
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema, Part

# --- text encoding ----------------------------------------------------------------------------------------------------
# The `KeyEncoding` of a table with text keys. The module's docstring describes the format and its limits.

END: Final = b"\xff"  # sorts after all UTF-8

_FORMS: Final = {scalar.cls: scalar.text_key for scalar in SCALARS if scalar.text_key}
TYPE_NAMES: Final = ", ".join(cls.__name__ for cls in _FORMS)


def text_class(records: Records[Any], field: str, *, is_each: bool = False) -> type | None:
    """Return the class of a field's values, ignoring None. Return None unless it is one class that text keys support.

    With `is_each`, return the class that list elements have in keys, which is always `str`.
    """
    if is_each:
        return str
    found = {one for one in records.classes_of(field) or () if one is not type(None)}
    if len(found) != 1:
        return None
    (only,) = found
    if issubclass(only, enum.Enum):
        kinds = {type(member.value) for member in only}
        if kinds in ({int}, {str}):
            return only
        return None
    if only in _FORMS:
        return only
    return None


def _has_int_elements(records: Records[Any], field: str) -> bool:
    """Return True if the list `field` is declared with elements that are ints, or an Enum with int values."""
    classes = records.type_of(field).element(is_computed=field not in records.fields).classes or ()
    members = [member for one in classes if issubclass(one, enum.Enum) for member in one]
    return int in classes or any(type(member.value) is int for member in members)


class TextEncoding(KeyEncoding):
    """Encodes values and ranges for a table with text keys, by joining the values' strings with `_`."""

    def encode(self, index: IndexSchema | None, values: Sequence[Any]) -> bytes:
        """Implements `KeyEncoding.encode`."""
        return self.joined(index, values, is_end=True)

    def encode_all(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[bytes]:
        """Implements `KeyEncoding.encode_all`."""
        return [self.encode(index, values) for values in rows]

    def joined(self, index: IndexSchema | None, values: Sequence[Any], *, is_end: bool) -> bytes:
        """Return `values` as strings joined by `_`. With `is_end`, nothing follows, so the last may contain `_`."""
        parts, what = self.parts_of(index), path_name(index)
        texts = [self._text(part, value, what) for part, value in zip(parts, values, strict=False)]
        followed = texts
        if is_end:
            # Nothing can be mistaken for a part after the last one.
            followed = texts[:-1]
        for part, text in zip(parts, followed, strict=False):
            if "_" in text:
                raise self._records.error(
                    f"cannot be {shown(text)} in {what}: with text keys, only the last part can contain '_'",
                    part.field,
                )
        try:
            return "_".join(texts).encode()
        except UnicodeEncodeError:
            text = f"cannot store {shown(tuple(values))} in {what}: it is not valid Unicode"
            raise self._records.error(text) from None

    def _text(self, part: Part, value: Any, what: str) -> str:
        plain = stored_value(value)
        for kind, form in _FORMS.items():
            if type(plain) is kind or (kind is not int and isinstance(plain, kind)):
                try:
                    return form.write(plain)
                except ValueError as error:
                    raise self._records.error(f"cannot be {shown(value)} in {what}: {error}", part.field) from error
        raise self._records.error(f"cannot be {shown(value)} in {what}: text keys do not support its type", part.field)

    def values_of(self, parts: tuple[Part, ...], texts: Sequence[str], each: str | None = None) -> tuple[Any, ...]:
        """Parse the strings `texts` into the values of `parts`. Raises RowError."""
        if len(texts) != len(parts):
            raise self._records.error(f"has the key {shown('_'.join(texts))}, which should have {len(parts)} parts")
        return tuple(self._value_of(part, text, part.field == each) for part, text in zip(parts, texts, strict=True))

    def _value_of(self, part: Part, text: str, is_each: bool) -> Any:
        kind = text_class(self._records, part.field, is_each=is_each)
        assert kind is not None  # ensured by `check_text`
        try:
            if issubclass(kind, enum.Flag) and str(int(text)) == text:  # combined flags are not among the members
                return kind(int(text)).value
            if issubclass(kind, enum.Enum):
                return next(member.value for member in kind if str(member.value) == text)
            form = _FORMS[kind]
            value = form.read(text)
            if form.write(value) != text:  # `01` is another key than `1`
                raise ValueError
        except ValueError, KeyError, StopIteration:
            raise self._records.error(f"has {shown(text)} in a key, not a valid {kind.__name__}", part.field) from None
        return value

    def split(self, data: bytes, count: int) -> list[str]:
        """Split a text key into at most `count` strings. Raises RowError."""
        try:
            return data.decode().split("_", count - 1)
        except UnicodeDecodeError:
            raise self._records.error(f"has a key that is not text: {shown(data)}") from None

    # --- positions ----------------------------------------------------------------------------------------------------

    def values_in(self, index: IndexSchema | None, position: bytes, fields: Collection[str]) -> dict[str, Any]:
        """Implements `KeyEncoding.values_in`."""
        parts = self.parts_of(index)
        if index is not None and not index.is_unique:
            parts += self._schema.key
        pairs = zip(parts, self.split(position, len(parts)), strict=False)
        return {part.field: self._value_of(part, text, False) for part, text in pairs if part.field in fields}

    def position_of(self, index: IndexSchema, values: Sequence[Any], encoded_key: bytes | None) -> bytes:
        """Implements `KeyEncoding.position_of`."""
        text = self.joined(index, values, is_end=encoded_key is None)
        return text if encoded_key is None else text + b"_" + encoded_key

    # --- ranges -------------------------------------------------------------------------------------------------------

    def serves_range(self, index: IndexSchema | None, part: Part) -> bool:
        """Implements `KeyEncoding.serves_range`."""
        if index is not None and part.field == index.each:
            return self._is_last(index, part) and not _has_int_elements(self._records, part.field)
        kind = text_class(self._records, part.field)
        if kind is str:
            return self._is_last(index, part)
        return kind in _FORMS and _FORMS[kind].is_sorted

    def serves_prefix(self, index: IndexSchema | None, part: Part) -> bool:
        """Implements `KeyEncoding.serves_prefix`."""
        return text_class(self._records, part.field, is_each=index is not None and part.field == index.each) is str

    def _is_last(self, index: IndexSchema | None, part: Part) -> bool:
        """Return True if `part` is the last component of the keys of `index`."""
        if index is None:
            return part == self._schema.key[-1]
        # In other indexes, the row's key follows.
        return index.is_unique and part == index.parts[-1]

    def equals(self, index: IndexSchema | None, values: Sequence[Any]) -> Range:
        """Implements `KeyEncoding.equals`."""
        if not values:
            return b"", END
        is_end = self._is_last(index, self.parts_of(index)[len(values) - 1])
        text = self.joined(index, values, is_end=is_end)
        if is_end:
            return (text, text + b"\0")
        return (text + b"_", text + b"_" + END)

    def equal_ranges(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[Range]:
        """Implements `KeyEncoding.equal_ranges`."""
        return [self.equals(index, values) for values in rows]

    def leading_size(self, index: IndexSchema | None, key: bytes, count: int) -> int:
        """Implements `KeyEncoding.leading_size`."""
        if self.lacks_terminator(index, count):
            return len(key)
        return len(key) - len(key.split(b"_", count)[-1])

    def lacks_terminator(self, index: IndexSchema | None, count: int) -> bool:
        """Implements `KeyEncoding.lacks_terminator`."""
        return count > 0 and self._is_last(index, self.parts_of(index)[count - 1])

    def between(self, index: IndexSchema | None, before: Sequence[Any], low: Any, high: Any) -> Range:
        """Implements `KeyEncoding.between`. Raises RowError for a bound that is an int."""
        # Only its bounds show that a range is one of ints, if a field does not declare the type of its elements.
        if int in (type(stored_value(low)), type(stored_value(high))):
            text = "has text keys, which do not sort like ints: declare the field as list[int], and call allow_scan()"
            raise self._records.error(text, self.parts_of(index)[len(before)].field)
        start, end = self.equals(index, before)
        if low is not None:
            start = self.encode(index, [*before, low])
        if high is not None:
            end = self.encode(index, [*before, high])
        return start, end

    def beginning(self, index: IndexSchema | None, before: Sequence[Any], text: Any) -> Range:
        """Implements `KeyEncoding.beginning`."""
        head = self.joined(index, [*before, text], is_end=self._is_last(index, self.parts_of(index)[len(before)]))
        return head, head + END


# --- text layout ------------------------------------------------------------------------------------------------------


def overlap(one: str, other: str) -> bool:
    """Return True if the text keys of indexes with these two names could collide, as for `age` and `age_city`."""
    return f"{one}_".startswith(f"{other}_") or f"{other}_".startswith(f"{one}_")


def check_text(schema: DeclaredTable, records: Records[Any]) -> None:
    """Raise SchemaError if the table cannot use text keys, because they would be ambiguous or lack a feature."""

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

    def __init__(self, schema: DeclaredTable, records: Records[Any], codec: RowCodec[Any]) -> None:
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
        return [(head, head + END) for head in (self._rows_head, *self.index_heads.values())]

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
        return self.row_key(key[len(self.index_heads[index.name]) :].partition(b"_")[2])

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
        where = self.index_heads[index.name] + text
        if not index.is_unique:
            where += b"_" + encoded_key
        return Entry(where, encoded_key, index.name, values, index.is_unique)

    def read_entry(self, index: IndexSchema, key: bytes, value: bytes) -> tuple[tuple[Any, ...], bytes | None]:
        """Implements `Layout.read_entry`."""
        if not index.is_unique:
            text = self._entry_texts(index, key)[-1]
            return self._key_of_text(text.encode()), None
        # Other software stores the whole row key here. A primary key that is a str could begin with that head itself.
        if text_class(self._records, self.schema.key[0].field) is not str:
            value = value.removeprefix(self._rows_head)
        return self._key_of_text(value), None

    def entry_values(self, index: IndexSchema, key: bytes) -> tuple[Any, ...]:
        """Return the values of the index in an entry's key. Raises RowError."""
        return self.encoding.values_of(index.parts, self._entry_texts(index, key)[: len(index.parts)], index.each)

    def _entry_texts(self, index: IndexSchema, key: bytes) -> list[str]:
        tail = key[len(self.index_heads[index.name]) :]
        if index.is_unique:
            return self.encoding.split(tail, len(index.parts))
        # The row's key follows the values, as one more part.
        return self.encoding.split(tail, len(index.parts) + 1)


def declared_layout(schema: DeclaredTable, records: Records[Any], codec: RowCodec[Any]) -> Layout:
    """Return the layout of a declared table. Raises SchemaError if it asks for text keys and cannot use them."""
    if not schema.is_text:
        return Layout(schema, records, codec)
    check_text(schema, records)
    return TextLayout(schema, records, codec)
