"""Read a single row by the values of a unique index or of the key, for `Table.by` and `Table.by_for_update`."""

import contextlib
import itertools
from collections.abc import Collection, Mapping, Sequence

from pytikv.client.txn.for_tables.access import Reader, read_ahead, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.columns import FieldTypes, converted
from pytikv.model.queries.language.rules import divergent_index_error
from pytikv.model.queries.language.values import equal_numbers, is_nan
from pytikv.model.records.terms import Term
from pytikv.model.records.values import ValueType
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.hooks import read_ahead_to_write
from pytikv.model.storage.layout import EncodedKey, given_key
from pytikv.model.storage.table_schema import IndexSchema


async def row_by[R](txn: Reader, rows: Rows[R], types: FieldTypes[R], fields: Mapping[str, object]) -> R | None:
    """Return the row that has the values `fields` in a unique index, or None. Raises RowError and SchemaError."""
    if fields.keys() == set(rows.schema.key_fields):
        return await rows.get(txn, _key(rows, fields))

    if types.terms:
        fields = _as_parts(rows, types, fields)
    if (last := await rows.bindings.outdated(txn)) is not None:
        await renew_beside_entries(txn, last, types, fields, is_to_write=False)
    rows = rows.bindings.known(txn) or await rows.on(txn)
    index = await _unique_index(txn, rows, fields)
    entry_keys = unique_keys(rows, types, index, fields)
    if len(entry_keys) > 1 and not reads_newest(txn):
        # A number has a key for each class. Usually only one of them exists, so one request finds it.
        entry_keys = list(await txn.batch_get(entry_keys))
    for entry_key in entry_keys:
        value = await txn.get(entry_key)
        if reads_newest(txn):
            # The index may have been dropped meanwhile.
            await rows.catalog.require(txn, index.name)
        if value is None:
            continue
        key, _ = rows.layout.read_entry(index, entry_key, value)
        (row,) = await rows.load(txn, [rows.layout.encoded_key(key)])
        if row is not None and await _has_entry(txn, rows, index, entry_key, key, row):
            return row
    return None


async def row_by_for_update[R](
    txn: AsyncTransaction, rows: Rows[R], types: FieldTypes[R], fields: Mapping[str, object]
) -> R | None:
    """Like `row_by`, but lock the unique entry and the row."""
    if fields.keys() == set(rows.schema.key_fields):
        return (await rows.get_for_update(txn, [_key(rows, fields)]))[0]

    if types.terms:
        fields = _as_parts(rows, types, fields)
    if (last := await rows.bindings.outdated(txn)) is not None:
        await renew_beside_entries(txn, last, types, fields, is_to_write=True)
    rows = rows.bindings.known(txn) or await rows.on(txn)
    index = await _unique_index(txn, rows, fields)
    # Every writer of a value locks its entry, so this lock also keeps the value free.
    entries = await txn.batch_get_for_update(unique_keys(rows, types, index, fields))
    for entry_key, value in entries.items():
        key, _ = rows.layout.read_entry(index, entry_key, value)
        (row,) = await rows.get_for_update(txn, [EncodedKey(rows.layout.encoded_key(key))])
        if row is not None and await _has_entry(txn, rows, index, entry_key, key, row):
            return row
    return None


async def renew_beside_entries[R](
    txn: Reader, last: Rows[R], types: FieldTypes[R], fields: Mapping[str, object], *, is_to_write: bool
) -> None:
    """Renew the catalog lease, and at the same time prefetch the unique entries for `fields`.

    The entries' keys are guessed from `last`, the table's `Rows` under the last known schema.
    """
    try:
        index = min(unique_indexes(last, fields), key=_is_partial)
        keys = unique_keys(last, types, index, fields)
    except RowError:
        return  # the read itself reports it, unless the catalog refuses first
    if is_to_write and isinstance(txn, AsyncTransaction):
        await last.bindings.renew_beside(txn, read_ahead_to_write(txn, keys))
    else:
        await last.bindings.renew_beside(txn, read_ahead(txn, keys))


def _as_parts[R](rows: Rows[R], types: FieldTypes[R], fields: Mapping[str, object]) -> Mapping[str, object]:
    """Translate `fields` into the computed values of a unique index over them, such as `email.lower()`.

    Return `fields` unchanged if a unique index has exactly these fields, or if none is computed from them.
    """
    unique = [one for one in rows.schema.indexes.values() if one.is_unique]
    if any(fields.keys() == set(one.fields) for one in unique):
        return fields
    computed = [one for one in unique if fields.keys() == {Term.parse(name).field for name in one.fields}]
    if not computed:
        return fields
    if len({frozenset(one.fields) for one in computed}) > 1:
        names = "; ".join(" and ".join(one.fields) for one in computed)
        raise rows.records.error(f"has several unique indexes computed from these fields ({names}): use select")
    return {name: _part(types, Term.parse(name), fields) for name in computed[0].fields}


def _part[R](types: FieldTypes[R], term: Term, fields: Mapping[str, object]) -> object:
    value = fields[term.field]
    if value is None or term.is_field:
        return value
    if not term.members:
        # A function would take a value of another type for None.
        value = converted(types.of(term.field), value)
    elif (records := types.records).holder_of(term.field):
        # The term reads a field of the message that holds the given value.
        value = records.get(records.with_field(records.create({}), term.field, value), term.field)
    return term.of(value)


def _is_partial(index: IndexSchema) -> bool:
    return index.where is not None


def _key[R](rows: Rows[R], fields: Mapping[str, object]) -> object:
    return given_key(tuple([fields[name] for name in rows.schema.key_fields]))


def unique_keys[R](
    rows: Rows[R], types: FieldTypes[R], index: IndexSchema, fields: Mapping[str, object]
) -> list[bytes]:
    """Return the possible keys of the entry of `index` for `fields`. A loose number has one for each class."""
    choices = []
    for name in index.fields:
        if fields[name] is None:
            raise rows.records.error(f"may have several rows with None in index {index.name!r}: use select")
        kind = types.of_element(name) if name == index.each else types.of(name)
        choices.append(_keys(kind, converted(kind, fields[name]), is_text=rows.schema.is_text))
    return [rows.layout.unique_key(index, values) for values in itertools.product(*choices)]


def _keys(kind: ValueType, value: object, *, is_text: bool) -> Sequence[object]:
    if is_nan(value):
        return ()
    # With text keys, each field of an index has a single class.
    if kind.is_loose and not is_text:
        return equal_numbers(value, kind)
    return (value,)


async def _unique_index[R](txn: Reader, rows: Rows[R], fields: Mapping[str, object]) -> IndexSchema:
    indexes = unique_indexes(rows, fields)
    if rows.records.has_literal_rules:
        indexes = _without_divergent(rows, indexes)
    if len(indexes) == 1 and rows.catalog.may_search(txn, indexes[0].name):
        return indexes[0]
    index = await built_index(txn, rows, indexes)
    if index.condition is not None and any(one.condition not in (None, index.condition) for one in indexes):
        raise rows.records.error(
            f"has several partial indexes over {', '.join(fields)}, and each may have a row with these values: use "
            f"select with the condition of one, such as {index.condition!r}"
        )
    return index


def _without_divergent[R](rows: Rows[R], indexes: list[IndexSchema]) -> list[IndexSchema]:
    usable = [one for one in indexes if not divergent_index_error(one, rows.records)]
    if not usable and (error := divergent_index_error(indexes[0], rows.records)):
        raise error
    return usable


def unique_indexes[R](rows: Rows[R], fields: Collection[str]) -> list[IndexSchema]:
    """Return the unique indexes over exactly `fields`. Raises RowError if there is none."""
    found = rows.layout.unique_by_fields.get(frozenset(fields))
    if found is None:
        unique = [one for one in rows.schema.indexes.values() if one.is_unique]
        names = "; ".join(" and ".join(one.fields) for one in unique)
        known = f"its unique indexes are: {names}" if unique else "it has no unique index"
        raise rows.records.error(f"has no unique index over {', '.join(fields) or 'no fields'}; {known}")
    return found


async def built_index[R](txn: Reader, rows: Rows[R], indexes: Sequence[IndexSchema]) -> IndexSchema:
    """Return one of `indexes` that is built, preferring a full index to a partial one. Raises SchemaError."""
    found = sorted(indexes, key=_is_partial)
    for index in found[:-1]:
        with contextlib.suppress(SchemaError):
            await rows.catalog.require(txn, index.name)
            return index
    await rows.catalog.require(txn, found[-1].name)
    return found[-1]


async def _has_entry[R](
    txn: Reader, rows: Rows[R], index: IndexSchema, entry_key: bytes, key: tuple[object, ...], row: R
) -> bool:
    """Return True if `row` still has the entry `entry_key`. Otherwise report the stale entry to the catalog."""
    layout = rows.layout
    if layout.is_wanted(index, row) and entry_key in layout.entry_keys(index.name, row, layout.encoded_key(key), key):
        return True
    await rows.catalog.report_wrong_entry(txn, index.name)
    return False
