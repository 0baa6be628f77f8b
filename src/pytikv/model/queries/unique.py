"""Read the one row that has some values in a unique index or in the key, for `Table.by`."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Mapping, Sequence
from typing import TypeVar

from pytikv.client.txn.access import Reader, reads_newest
from pytikv.model.errors import SchemaError
from pytikv.model.queries.columns import FieldTypes, converted
from pytikv.model.queries.values import ValueType, equal_numbers, is_nan
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.table_schema import IndexSchema

__all__ = ["row_by"]

R = TypeVar("R")


async def row_by(txn: Reader, rows: Rows[R], types: FieldTypes[R], fields: Mapping[str, object]) -> R | None:
    """Return the row with these values, or None. Raises RowError and SchemaError."""
    schema = rows.schema
    if fields.keys() == set(schema.key_fields):
        return await rows.get(txn, given_key(tuple([fields[name] for name in schema.key_fields])))

    index = await _unique_index(txn, rows, fields)
    choices = []
    for name in index.fields:
        if fields[name] is None:
            raise rows.records.error(f"may have several rows with None in index {index.name!r}: use query")
        kind = types.of_element(name) if name == index.each else types.of(name)
        choices.append(_keys(kind, converted(kind, fields[name]), is_text=schema.is_text))
    for values in itertools.product(*choices):
        if (row := await _row_of_entry(txn, rows, index, values)) is not None:
            return row
    return None


def _keys(kind: ValueType, value: object, *, is_text: bool) -> Sequence[object]:
    if is_nan(value):
        return ()
    return equal_numbers(value, kind) if kind.is_loose and not is_text else (value,)


async def _unique_index(txn: Reader, rows: Rows[R], fields: Mapping[str, object]) -> IndexSchema:
    """Return a unique index with exactly these fields that is built."""
    unique = [one for one in rows.schema.indexes.values() if one.is_unique]
    found = [one for one in unique if fields.keys() == set(one.fields)]
    if not found:
        names = "; ".join(" and ".join(one.fields) for one in unique)
        known = f"its unique indexes are: {names}" if unique else "it has no unique index"
        raise rows.records.error(f"has no unique index over {', '.join(fields) or 'no fields'}; {known}")
    for index in found[:-1]:
        with contextlib.suppress(SchemaError):
            await rows.catalog.require(txn, index.name)
            return index
    await rows.catalog.require(txn, found[-1].name)
    return found[-1]


async def _row_of_entry(txn: Reader, rows: Rows[R], index: IndexSchema, values: Sequence[object]) -> R | None:
    layout = rows.layout
    entry_key = layout.unique_key(index, values)
    value = await txn.get(entry_key)
    if reads_newest(txn):
        await rows.catalog.require(txn, index.name)  # the index may have been dropped meanwhile
    if value is None:
        return None
    key, _ = layout.read_entry(index, entry_key, value)
    encoded = layout.encoded_key(key)
    (row,) = await rows.load(txn, [encoded])
    if row is not None and entry_key not in layout.entry_keys(index.name, row, encoded, key):
        await rows.catalog.doubt(txn, index.name)
        return None
    return row
