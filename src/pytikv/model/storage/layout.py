"""The keys of rows and index entries, and the values of entries.

    row             (table, 0[, shard], *key)              fields in no group (codecs)
    field group     (table, 1[, shard], *key, group)       fields of the group
    unique entry    (table, index[, shard], *values)       key of the row [, covered fields]
    other entry     (table, index[, shard], *values, *key) nothing [, covered fields]
    note            (table, 3[, shard], *key)              start_ts of a write; only pytikv 0.6 and earlier
    sweep position  (table, 4, index)                      how far expired rows are deleted (`schema.sweep`)
    late note       (table, 4, index[, shard], ts, hash)   entries that a sweep may have passed

Keys are tuples (`tuples.encode`) after the table's `prefix`. Descending parts are `Desc`. If one of the values of a
unique index is None, any number of rows may share them, so the entry has the other form. The value of an
entry is the byte 01, because some clients cannot tell an empty value from a missing one, and a tuple: `(key,)` or
`(None,)`, with the covered fields (`RowCodec.encode_covered`) as a second part.

The shard of a row is 256 plus the crc32 of its encoded key modulo `shards`. For a unique entry it is computed from the
values, since they are all that a lookup knows.

`key_encoding` has the part of a key that follows its head and shard. Tables with text keys use `text_layout` instead.
"""

import contextlib
import dataclasses
import itertools
import operator
import zlib
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, ClassVar, Final, NamedTuple

from pytikv._support.interrupts import pass_interrupt
from pytikv.codec.tuples import decode, encode, encode_int, prefix_range
from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError, shown
from pytikv.model.expressions.evaluation import MixedZonesError, index_test
from pytikv.model.expressions.nodes import Expression
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.partial_records import PartialRecord
from pytikv.model.storage.key_encoding import KeyEncoding, Range, without_desc
from pytikv.model.storage.location import GROUPS, SWEEPS
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema, verdict
from pytikv.model.storage.tuple_pages import cut, decode_column

FIRST_SHARD: Final = 256  # from here on all shards take the same number of bytes
_FEW_ROWS: Final = 8
_INSTANT_BYTES: Final = 9
ENTRY_HEAD: Final = b"\x01"
BARE_ENTRY: Final = ENTRY_HEAD + encode((None,))
_NESTED_KEY: Final = ENTRY_HEAD + b"\x05%b\0"
"""The value of a unique entry: a nested tuple, which is encoded like an ascending key without None."""
_EXACT: Final = frozenset({int, str, bytes, type(None)})
"""Equal values of these classes have equal entries. That is not true of 1 and 1.0, for example."""


class Span(NamedTuple):
    """A half-open range of stored keys with a common `head`. `start` and `end` do not include the head."""

    head: bytes
    start: bytes
    end: bytes


@dataclasses.dataclass(slots=True)
class Entry:
    """An index entry of a row. `is_exclusive` is True if no other row may have an entry with the same key."""

    key: bytes
    value: bytes
    index_name: str
    values: tuple[Any, ...]
    is_exclusive: bool


class EncodedKey(bytes):
    """Marks a primary key that is already encoded, so that it can be passed where a caller's key is expected."""

    __slots__ = ()


def given_key(parts: tuple[Any, ...]) -> Any:
    """Return the values of a key as callers give them: a single value, or a tuple if there are several."""
    return parts[0] if len(parts) == 1 else parts


def object_key(kind: str, name: str, prefix: bytes) -> bytes:
    """Return the key prefix of a counter, a sequence or a lease. It cannot collide with the keys of a table."""
    return prefix + encode((f"~{kind}", name))


def shard_parts(shards: int) -> list[bytes]:
    """Return the encoded number of each shard, as it follows the head in keys. Without shards, return `[b""]`."""
    return [encode((FIRST_SHARD + shard,)) for shard in range(shards)] or [b""]


def shard_part(data: bytes, shards: int) -> bytes:
    """Return the encoded number of the shard that `data` hashes to, or `b""` without shards."""
    return encode((FIRST_SHARD + zlib.crc32(data) % shards,)) if shards else b""


class Layout:
    """Computes and decodes the database keys of one table's rows and index entries. Immutable."""

    _encoding_class: ClassVar[type[KeyEncoding]] = KeyEncoding

    def __init__(self, schema: DeclaredTable, records: Records[Any], codec: RowCodec[Any]) -> None:
        self.schema = schema
        self._records = records
        self._codec = codec
        place = schema.place
        self.catalog_key = place.catalog_key
        self._rows_head = place.rows_head
        self._groups_head = schema.prefix + encode((schema.name,)) + GROUPS
        self.index_heads = {name: place.index_head(name) for name in schema.indexes}
        self._indexes = tuple(schema.indexes.values())
        self._bare = {name: dataclasses.replace(index, covering=()) for name, index in schema.indexes.items()}
        self._conditions = {one.name: index_test(one.condition, records.get) for one in self._indexes if one.condition}
        self.encoding = self._encoding_class(schema, records)
        self.is_key_plain = not any(part.is_descending for part in schema.key)
        self.key_of: Callable[[Any], tuple[Any, ...]] = records.key_picker(schema.key_fields)
        """Returns the primary key of a record, as a tuple."""
        self.pickers = {name: records.key_picker(index.fields, index.each) for name, index in schema.indexes.items()}
        self._elements = {
            index.each: records.entry_converter(index.each, of_elements=True) for index in self._indexes if index.each
        }
        self.sees_records = any(index.where or self.is_computed(index) for index in self._indexes)
        """Whether an index has a condition, a term or a property, so that its entries need the whole record."""
        self.indexed_fields = tuple({name: None for one in self._indexes for name in (*one.fields, *one.covering)})
        """The fields and properties that occur in the entries of any index."""
        self.indexed_values = records.picker(self.indexed_fields) if self.indexed_fields else lambda _: ()
        """Returns the values that a record has in `indexed_fields`."""
        self._key_fields = schema.key_fields
        self._plain_keys = self._kinds_of_plain_keys()
        self._shards = shard_parts(schema.shards) if schema.shards else []
        self._shard_bytes = len(self._shard(b""))

    def _kinds_of_plain_keys(self) -> frozenset[type]:
        """Return the key types that can be encoded without conversion: `int` if the key is one ascending int field."""
        part = self.schema.key[0]
        is_plain = len(self.schema.key) == 1 and not part.is_descending
        classes = set(self._records.fields[part.field].classes or ()) - {type(None)}
        return frozenset({int}) if is_plain and classes == {int} else frozenset()

    @cached_property
    def paths_by_prefix(self) -> dict[tuple[str, ...], set[str | None]]:
        """For each tuple of leading fields: the names of the indexes that begin with it, and None for the key."""
        found: dict[tuple[str, ...], set[str | None]] = {}
        for name, fields in [(None, self._key_fields), *((index.name, index.fields) for index in self._indexes)]:
            for size in range(1, len(fields) + 1):
                found.setdefault(fields[:size], set()).add(name)
        return found

    @cached_property
    def unique_by_fields(self) -> dict[frozenset[str], list[IndexSchema]]:
        """The unique indexes over each set of fields."""
        found: dict[frozenset[str], list[IndexSchema]] = {}
        for index in self._indexes:
            if index.is_unique:
                found.setdefault(frozenset(index.fields), []).append(index)
        return found

    def is_computed(self, index: IndexSchema) -> bool:
        """Return True if `index` contains a property, or a nested or computed value."""
        return not self._records.fields.keys() >= set(index.fields)

    def runs_code(self, index: IndexSchema) -> bool:
        """Return True if the entries of `index` depend on a property or a `where` function of the application."""
        return index.runs_code(self._records.fields)

    # --- rows ---------------------------------------------------------------------------------------------------------

    def given_parts(self, key: Any) -> tuple[Any, ...]:
        """Return the values of a key that a caller passed: one value, or a tuple if the key has several parts."""
        count = len(self._key_fields)
        values = key if isinstance(key, tuple) and count > 1 else (key,)
        if len(values) != count:
            fields = ", ".join(self.schema.key_fields)
            raise self._records.error(f"has a key of {count} parts ({fields}): {shown(key)} does not fit")
        return values

    def encoded(self, key: Any) -> bytes:
        """Encode a key that a caller passed. Raises RowError."""
        if type(key) in self._plain_keys:
            return encode_int(key)
        if type(key) is EncodedKey:
            return bytes(key)
        parts = self.given_parts(key)
        if not all(map(operator.contains, self._exact_classes, map(type, parts))):
            parts = tuple(map(self._records.lookup_value, self._key_fields, parts))
        return self.encoding.encode(None, parts)

    @cached_property
    def _exact_classes(self) -> list[Collection[type]]:
        """For each part of the key: the classes whose values need no conversion."""
        return [self._records.type_of(name).exact for name in self._key_fields]

    def is_former_key(self, stored: tuple[Any, ...], proper: tuple[Any, ...]) -> bool:
        """Return True if the key `stored` differs from `proper` only in its numeric types, as 1 does from 1.0.

        `rows.former_keys` explains how such rows arise.
        """
        encoded = self.encoded_key(proper)
        if self.encoded_key(stored) == encoded:
            return False
        converters = map(self._records.key_converter, self._key_fields)
        return self.encoded_key([convert(part) for convert, part in zip(converters, stored, strict=True)]) == encoded

    def encoded_key(self, key: Sequence[Any]) -> bytes:
        """Encode the key values of a row, without the head. Raises RowError."""
        if len(key) == 1 and type(key[0]) in self._plain_keys:
            return encode_int(key[0])
        return self.encoding.encode(None, key)

    def row_key(self, encoded_key: bytes) -> bytes:
        """Return the complete database key of a row: its head, its shard and `encoded_key`."""
        if self._shards:
            return self._rows_head + self._shard(encoded_key) + encoded_key
        return self._rows_head + encoded_key

    def unsharded_key(self, encoded_key: bytes) -> bytes:
        """Return the stored key of a row without its shard. It identifies the row, and sorts like the table's key."""
        return self._rows_head + encoded_key

    def row_keys(self, encoded_keys: Iterable[bytes]) -> list[bytes]:
        """Like `row_key`, for many rows."""
        if self._shards:
            return list(map(self.row_key, encoded_keys))
        return list(map(operator.add, itertools.repeat(self._rows_head), encoded_keys))

    def group_key(self, encoded_key: bytes, group: str) -> bytes:
        """Return the database key under which the row with `encoded_key` stores the field group `group`."""
        return self._groups_head + self._shard(encoded_key) + encoded_key + encode((group,))

    def group_range(self) -> Range:
        """Return the key range that contains all field groups of the table, declared or not."""
        return self.schema.place.group_range

    def _shard(self, data: bytes) -> bytes:
        return self._shards[zlib.crc32(data) % len(self._shards)] if self._shards else b""

    def key_of_row(self, row_key: bytes) -> tuple[Any, ...]:
        """Return the key values of the row stored at `row_key`."""
        key = decode(row_key[len(self._rows_head) + self._shard_bytes :])
        return key if self.is_key_plain else without_desc(key)

    def keys_of_rows(self, row_keys: Sequence[bytes]) -> Sequence[tuple[Any, ...]]:
        """Like `key_of_row`, for many rows."""
        count = len(self.schema.key)
        if len(row_keys) > _FEW_ROWS and not self.schema.is_text:
            # A key of another shape is decoded on its own, which also gives the error for a damaged one.
            with contextlib.suppress(InvalidArgument):
                pieces = tuple((at, at + 1) for at in range(count))
                columns = cut(row_keys, len(self._rows_head) + self._shard_bytes, count, pieces)
                return list(zip(*map(decode_column, columns), strict=True))
        return list(map(self.key_of_row, row_keys))

    def encoded_of_row(self, row_key: bytes) -> bytes:
        """Return the encoded key of the row stored at `row_key`."""
        return row_key[len(self._rows_head) + self._shard_bytes :]

    def spans(self, index: str | None, start: bytes, end: bytes) -> list[Span]:
        """Return one span per shard between two encoded bounds, over the entries of `index` or the rows (None)."""
        head = self._rows_head if index is None else self.index_heads[index]
        return [Span(head + shard, start, end) for shard in self._shards or [b""]]

    def groups_of(self, index: str | None, ranges: Iterable[Range], points: Container[bytes]) -> list[list[Span]]:
        """Return the `spans` of each of `ranges`. A range that starts at one of `points` is one key, in one shard."""
        head = self._rows_head if index is None else self.index_heads[index]
        if not self._shards:
            return [[Span(head, start, end)] for start, end in ranges]
        return [
            [Span(head + self._shard(start), start, end)] if start in points else self.spans(index, start, end)
            for start, end in ranges
        ]

    def ranges(self, index: str | None) -> list[Range]:
        """Return the key ranges, one per shard, of all entries of `index`, or of all rows if it is None."""
        return [(span.head + span.start, span.head + span.end) for span in self.spans(index, b"", b"\xff")]

    def everything(self) -> list[tuple[bytes, bytes]]:
        """Return the key ranges of the rows, the field groups and the declared indexes, with the rows first."""
        return [prefix_range(self._rows_head), self.group_range(), *map(prefix_range, self.index_heads.values())]

    def store_indexes_as(self, names: Mapping[str, str]) -> None:
        """Store each index under the name that `names` maps it to. Call this before the layout's first use."""
        self.index_heads = {name: self.schema.place.index_head(stored) for name, stored in names.items()}

    def index_head(self, name: str) -> bytes:
        """Return the first bytes of the keys of a declared index."""
        return self.index_heads[name]

    def index_range(self, name: str) -> tuple[bytes, bytes]:
        """Return the range of all entries of an index, declared or not."""
        return prefix_range(self.schema.place.index_head(name))

    # --- sweeps -------------------------------------------------------------------------------------------------------

    def sweep_key(self, index: str) -> bytes:
        """Return the key that stores how far expired rows have been deleted. Late notes have this key as a prefix."""
        return self.schema.place.head + SWEEPS + encode((index,))

    def row_of_timed_entry(self, index: IndexSchema, key: bytes) -> bytes:
        """Return the row key for an entry of the expiry index, which is not unique and has only a datetime."""
        return self.row_key(key[len(self.index_heads[index.name]) + self._shard_bytes + _INSTANT_BYTES :])

    def _late_part(self, part: int) -> bytes:
        return encode((part,))

    def late_key(self, index: str, start_ts: int, note: bytes) -> bytes:
        """Return the key of a *late note*, which lists expiry entries that a sweep may already have passed."""
        # The import is here because it loads OpenSSL, which most programs do not need.
        import hashlib

        digest = int.from_bytes(hashlib.sha256(note).digest()[:8])
        return self.sweep_key(index) + self._shard(note) + self._late_part(start_ts) + self._late_part(digest)

    def late_ranges(self, index: str, start_ts: int) -> list[Range]:
        """Return the key ranges, one per shard, of the late notes (see `late_key`) written from `start_ts` on."""
        heads = [self.sweep_key(index) + shard for shard in self._shards or [b""]]
        return [(head + self._late_part(start_ts), head + b"\xff") for head in heads]

    # --- index entries ------------------------------------------------------------------------------------------------

    def entries(
        self, record: Any, encoded_key: bytes, key: tuple[Any, ...], names: Iterable[str] | None = None
    ) -> list[Entry]:
        """Return the entries of `record` in the indexes `names` (default: all). Raises RowError for invalid values."""
        found = []
        for index in self._indexes if names is None else map(self.schema.indexes.__getitem__, names):
            if index.where is not None and not self.is_wanted(index, record):
                continue
            # Text keys have no entries for None, so they need `_values` too.
            if index.each is None and not self.schema.is_text:
                found.append(self._entry(index, record, self.pickers[index.name](record), encoded_key, key))
            else:
                found += [self._entry(index, record, one, encoded_key, key) for one in self._values(index, record)]
        return found

    def has_same_entries(self, old: Any, new: Any) -> bool:
        """Return True if two versions of a row surely have the same entries. `sees_records` must be False."""
        before, after = self.indexed_values(old), self.indexed_values(new)
        if all(map(operator.is_, before, after)):
            return True
        return _EXACT.issuperset(map(type, before + after)) and before == after

    def entry_keys(self, name: str, record: Any, encoded_key: bytes, key: tuple[Any, ...]) -> list[bytes]:
        """Return the keys of the entries of `record` in the index `name`, ignoring its `where` condition.

        `record` needs only the fields of the index.
        """
        index = self._bare[name]
        return [self._entry(index, record, values, encoded_key, key).key for values in self._values(index, record)]

    def is_wanted(self, index: IndexSchema, record: Any) -> bool:
        """Return True if `record` meets the `where` of `index`. A function sees only the fields outside of groups."""
        if index.where is None:
            return True
        if isinstance(index.where, Expression):
            return self._meets_condition(index, record)
        if self.schema.groups:
            fields = {name: self._records.get(record, name) for name in self.schema.main_fields}
            record = PartialRecord(self._records.view, fields)
        try:
            return verdict(index.where, record)
        except Exception as error:
            pass_interrupt()
            hint = " (it cannot read the fields in groups)" if self.schema.groups else ""
            raise self._records.error(
                f"cannot evaluate where= of index {index.name!r} for {shown(record)}{hint}: {error!r}"
            ) from error

    def _meets_condition(self, index: IndexSchema, record: Any) -> bool:
        try:
            return self._conditions[index.name](record)
        except MixedZonesError as error:
            raise self._records.error(f"cannot evaluate where= of index {index.name!r}, because {error}") from None

    def _values(self, index: IndexSchema, record: Any) -> Sequence[tuple[Any, ...]]:
        values = self.pickers[index.name](record)
        if index.each is None:
            return (values,)
        at = index.fields.index(index.each)
        if values[at] is None:
            return []
        try:
            if isinstance(values[at], (str, bytes)):
                raise TypeError
            elements = dict.fromkeys(values[at])
        except TypeError:
            raise self._records.error(
                f"is indexed by its elements, so it must be a list of hashable values, not {shown(values[at])}",
                index.each,
            ) from None
        convert = self._elements[index.each]
        return [(*values[:at], convert(element), *values[at + 1 :]) for element in elements]

    def _entry(
        self, index: IndexSchema, record: Any, values: tuple[Any, ...], encoded_key: bytes, key: tuple[Any, ...]
    ) -> Entry:
        name = index.name
        head, encoded = self.index_heads[name], self.encoding.encode(index, values)
        is_exclusive = index.is_unique and None not in values
        if self._shards:
            head += self._shard(encoded if is_exclusive else encoded_key)
        if index.covering:
            covered = self._codec.encode_covered(record, index.covering)
            value = ENTRY_HEAD + encode((key if is_exclusive else None, covered))
        elif not is_exclusive:
            value = BARE_ENTRY
        elif self.is_key_plain and None not in key:
            value = _NESTED_KEY % encoded_key
        else:
            value = ENTRY_HEAD + encode((key,))
        where = head + encoded if is_exclusive else head + encoded + encoded_key
        return Entry(where, value, name, values, is_exclusive)

    def unique_key(self, index: IndexSchema, values: Sequence[Any]) -> bytes:
        """Return the stored key of a unique entry. None of the values may be None."""
        encoded = self.encoding.encode(index, values)
        return self.index_heads[index.name] + self._shard(encoded) + encoded

    # --- reading entries ----------------------------------------------------------------------------------------------

    def read_entry(self, index: IndexSchema, key: bytes, value: bytes) -> tuple[tuple[Any, ...], bytes | None]:
        """Return the row's key and the encoded covered fields of an index entry. Raises RowError."""
        try:
            held = (None,) if value == BARE_ENTRY else decode(value[len(ENTRY_HEAD) :])
            row_key = held[0]
            if row_key is None:
                parts = decode(key[len(self.index_heads[index.name]) + self._shard_bytes :])
                row_key = without_desc(parts[len(index.parts) :])
            if not isinstance(row_key, tuple) or len(row_key) != len(self.schema.key):
                raise InvalidArgument("it does not contain a primary key")
            covered = held[1] if len(held) > 1 else None
            if not isinstance(covered, (bytes, type(None))):
                raise InvalidArgument("its covered fields are not bytes")
            return row_key, covered
        except (InvalidArgument, IndexError) as error:
            raise self.unreadable(index, error) from error

    def unreadable(self, index: IndexSchema, error: Exception) -> RowError:
        """Return the error for an entry that cannot be decoded."""
        return self._records.error(f"has an unreadable entry in index {index.name!r}: {error}")
