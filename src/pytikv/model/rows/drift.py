"""Rows that a class reads with other values than they store, for example after it got a validator. No I/O.

Such a row has *drifted* if that changes its index entries. It usually has the entries of its stored values, which an
earlier release wrote and still expects. So a write looks up which entries exist, and stores the values as they are
read. After that, all releases compute the same entries.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.loose import Loose
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.stored_rows import StoredRow, StoredRows
from pytikv.model.storage.table_schema import TableSchema
from pytikv.model.storage.upgrades import plain_fields

_UNFIT: Final = (RowError, AttributeError)


class _Rows(Protocol):
    schema: TableSchema
    records: Records[Any]
    codec: RowCodec[Any]
    stored: StoredRows[Any]


class Drift(NamedTuple):
    """The fields whose stored values give other entries, and the entries of the stored values."""

    fields: Sequence[str] = ()
    entries: Sequence[Entry] = ()
    is_unsure: bool = False
    """Whether a nested value differs too. Its stored form cannot be read without the class's code."""


_NONE: Final = Drift()


def can_drift(rows: _Rows) -> bool:
    """Tell whether the class runs code when it reads a row, or an index may depend on a nested class that does."""
    fields = rows.records.fields.keys()
    looks_inside = (one.where or one.covering or not fields >= set(one.fields) for one in rows.schema.indexes.values())
    return rows.records.runs_code or (rows.records.is_deep and any(looks_inside))


def with_record(rows: _Rows, row: StoredRow) -> StoredRow:
    """Return a whole row with its record if its values give one, so that they are decoded only once."""
    if row.record is None:
        codec, values = rows.codec, row.values
        try:
            record = codec.decode_one(values[0]) if len(values) == 1 else codec.decode(values)
            return StoredRow(row.key, row.encoded_key, row.row_key, values, record)
        except RowError:
            pass
    return row


def drift_of(rows: _Rows, layout: Layout, row: StoredRow) -> Drift:
    """Return how a row has drifted in the indexes of a layout. A row that does not fit its class has no drift."""
    try:
        record = rows.stored.as_stored(row)
        again = rows.codec.encode(record, rows.schema.main_fields if rows.schema.groups else None)
        return _NONE if again == row.values[0] else _compare(rows, layout, row, record, again)
    except _UNFIT:
        return _NONE


def _compare(rows: _Rows, layout: Layout, row: StoredRow, record: Any, again: bytes) -> Drift:
    fields = {name: getattr(record, name) for name in rows.records.fields if hasattr(record, name)}
    stored, read = (plain_fields(rows.codec, rows.records, [one], by_field=True) for one in (row.values[0], again))
    differing = [name for name in fields if name in stored and stored[name] != read.get(name)]
    # A nested value may also differ by members of a newer release, which must not be overwritten.
    flat = {name: _typed(rows, name, stored[name], fields[name]) for name in differing if _is_flat(stored[name])}

    def entries(changes: Mapping[str, Any]) -> list[Entry]:
        loose = Loose(rows.records.view, fields | dict(changes))
        found: list[Entry] = []
        for name in layout.schema.indexes:
            with contextlib.suppress(*_UNFIT):
                found += layout.entries(loose, row.encoded_key, row.key, (name,))
        return found

    is_unsure = len(flat) < len(differing)
    if not flat or (of_stored := entries(flat)) == (of_record := entries({})):
        return Drift(is_unsure=is_unsure)
    drifted = [name for name, value in flat.items() if entries({name: value}) != of_record]
    return Drift(drifted or list(flat), of_stored, is_unsure)


def _is_flat(plain: Any) -> bool:
    return all(map(_is_flat, plain)) if isinstance(plain, list) else not isinstance(plain, dict)


def _typed(rows: _Rows, name: str, plain: Any, read: Any) -> Any:
    """Return a stored value with the type of its field, without running code of the class."""
    import msgspec

    for hint in (rows.records.fields[name].hint, type(read)):
        with contextlib.suppress(TypeError, ValueError, msgspec.ValidationError):
            return msgspec.convert(plain, hint)
    return plain
