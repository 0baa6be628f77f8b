"""The steps of a `Backfill`. Unlike those of `Select.backfill`, they change only the rows that get other values.

A row may keep its values and still need another stored form: it lacks a returned field and shows the missing value, or
the table's compression has changed. Such a row is rewritten as maintenance, which keeps its revision and `updated`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.queries.writing.stepwise import StepwiseChange
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.stored_rows import StoredRow

Changes = Mapping[str, object]

_SCALARS: Final = frozenset({type(None), bool, int, str, bytes})
"""The classes whose values can be compared without encoding them."""


class BackfillSteps(StepwiseChange[Any]):
    """The job on the generated structs of a schema."""

    async def _change(self, txn: AsyncTransaction, keys: Sequence[bytes], compute: Callable[[Any], Changes]) -> int:
        rows, kept = self._rows, dict[bytes, Collection[str]]()

        def real_changes(record: Any) -> Changes:
            changes = compute(record)
            if not changes or _changes_values(rows, record, changes):
                return changes
            kept[rows.encoded_of(record)] = tuple(changes)
            return {}

        count = await super()._change(txn, keys, real_changes)
        return count + await _rewrite(rows, txn, {key: kept[key] for key in keys if key in kept})


def _changes_values(rows: Rows[Any], old: Any, changes: Changes) -> bool:
    """Tell whether changes give a record other values. Those that the writer will refuse count as other values."""
    others = {}
    for name, value in changes.items():
        if name not in rows.records.fields:
            return True
        if type(value) not in _SCALARS or type(before := getattr(old, name)) not in _SCALARS:
            others[name] = value
        elif before != value or type(before) is not type(value):
            return True
    return bool(others) and not _is_stored_alike(rows, old, others)


def _is_stored_alike(rows: Rows[Any], old: Any, changes: Changes) -> bool:
    # `==` would ignore time zones and trailing zeros, and does not know the conversions of the table.
    records, codec = rows.records, rows.codec
    try:
        new, encoded = codec.settled(records.replace(old, records.typed_changes(changes)), reads_back=True)
        return (encoded or codec.encode(new)) == codec.encode(old)
    except RowError:
        return False


async def _rewrite(rows: Rows[Any], txn: AsyncTransaction, returned: Mapping[bytes, Collection[str]]) -> int:
    """Rewrite the unchanged rows that need it, and count them. `returned` has field names by encoded keys."""
    if not returned:
        return 0
    found = rows.stored.all_at(await txn.batch_get(rows.layout.row_keys(returned)))
    whole = await rows.stored.whole(txn.batch_get, found)
    keys = [row.encoded_key for row in whole if _has_old_form(rows, row, returned[row.encoded_key])]
    names = {name for key in keys for name in returned[key]}
    return len(await rows.writer.update_rows(txn, keys, {}, refreshed=names))


def _has_old_form(rows: Rows[Any], row: StoredRow, names: Collection[str]) -> bool:
    """Tell whether a write would store these fields in another way, or change the compression of the row."""
    codec = rows.codec
    encoded = codec.encode(rows.stored.record_of(row))
    if encoded == row.values[0]:
        return False
    if any(len(codec.closed(codec.opened(value), codec.version)) != len(value) for value in row.values):
        return True
    old, new = rows.stored.untyped(row.values), rows.stored.untyped([encoded])
    return any(old.get(name, ...) != new.get(name, ...) for name in names)
