"""Let a strict load write the rows again that its earlier run, or a repeated task, has written.

If the source lacks a field with a `default_factory`, each attempt gives the row another value, so the stored one would
be lost. The row keeps the stored value instead. That loses nothing even if another program has written the row.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.batches.record_batches import Operation
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.errors import SnapshotTooOld
from pytikv.model.loading.load_options import Load
from pytikv.model.loading.plain_rows import value_of
from pytikv.model.loading.resets import Resets
from pytikv.model.loading.wave_rows import Taken
from pytikv.model.records.hints import is_record
from pytikv.model.records.kinds import records_of
from pytikv.model.rows.new_rows import NewRow


async def with_stored_values(load: Load, taken: Sequence[Taken], began_ts: int) -> list[Operation]:
    """Return the puts of some rows. Those written since `began_ts` (0: unknown) keep their generated values."""
    rows, resets = load.table.rows, Resets(load.release)
    stored = await _written_since(load, [one.operation.row_key for one in taken], began_ts)
    operations = []
    for one in taken:
        operation, old = one.operation, stored.get(one.operation.row_key)
        if old is not None and one.given is not None:
            is_plain = not isinstance(operation.row, NewRow)
            new = rows.codec.decode([value_of(operation)]) if is_plain else operation.row.record
            for path in resets.of_row(old, new, one.given):
                new = _keeping(old, new, path.split("."), load)
            operation = rows.writer.put_operation(new, None, True)
        operations.append(operation)
    return operations


async def _written_since(load: Load, row_keys: list[bytes], ts: int) -> dict[bytes, Any]:
    """Return the records of the rows that may have been written since a timestamp."""
    snapshot = snapshot_at(backend_of(load.db), None)
    stored = (await load.table.rows.on(snapshot)).stored
    before: dict[bytes, bytes] = {}
    if ts:
        with contextlib.suppress(SnapshotTooOld):
            before = await snapshot_at(backend_of(load.db), ts).batch_get(row_keys)
    changed = {key: value for key, value in (await snapshot.batch_get(row_keys)).items() if value != before.get(key)}
    return {
        row.row_key: stored.record_of(row) for row in await stored.whole(snapshot.batch_get, stored.all_at(changed))
    }


def _keeping(old: Any, new: Any, path: list[str], load: Load) -> Any:
    """Return `new` with the value that `old` has in a field, if the class generates that field."""
    kind: Any = type(new)
    if type(old) is not kind:
        return new
    if kind in (list, tuple) and len(old) == len(new):
        return kind(_keeping(before, after, path, load) for before, after in zip(old, new, strict=True))
    if kind is dict:
        return {key: _keeping(old.get(key), value, path, load) for key, value in new.items()}
    if not is_record(kind):
        return new
    records, (name, *inner) = records_of(kind, load.table.name), path
    if name not in records.fields:
        return new
    value = records.get(old, name)
    if inner:
        value = _keeping(value, records.get(new, name), inner, load)
    elif records.fields[name].constant and records.fields[name].constant[0] == records.get(new, name):
        # No attempt of this load has written another value than the default.
        return new
    elif str(value) == load.options.null:
        # The class has not generated this value. A run with another `null` has read it from the source.
        return new
    return records.with_field(new, name, value)
