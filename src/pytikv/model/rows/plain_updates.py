"""A fast path for the updates of a backfill, which creates no objects for entries and changes.

Most write hooks do nothing for an update that leaves the key, the indexed fields and the references alone. Such an
update is *plain*: it only replaces the row's value. The callers pass all other rows to the table's writer, which also
raises the errors. Both paths store the same fields.
"""

import operator
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.for_tables.access import write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.changes import UPDATE, Write
from pytikv.model.rows.expiry import is_expired, time_at
from pytikv.model.schema.catalog.write_plans import WritePlan

Changes = Mapping[str, Any]

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class PlainUpdates[R]:
    """Makes the plain updates in one transaction of a job."""

    def __init__(self, rows: Rows[R], txn: AsyncTransaction) -> None:
        self._rows = rows
        self._txn = txn
        self._codec = rows.codec
        self._fixed = tuple(dict.fromkeys([*rows.schema.key_fields, *rows.layout.indexed_fields]))
        """The fields that a plain update does not change."""
        self._checked_names: tuple[str, ...] = ()

    def are_possible(self, write_plan: WritePlan) -> bool:
        """Return True if the table, the transaction and `write_plan` allow plain updates."""
        rows, schema = self._rows, self._rows.schema
        if self._txn.is_pessimistic:
            return False
        # Each row must be one map, whose entries follow from its stored fields.
        if schema.is_text or schema.groups or rows.codec.name == "protobuf" or rows.records.is_reflected:
            return False
        if rows.layout.sees_records:
            return False
        # No other release may need anything from the write.
        if write_plan.layout is not rows.layout or write_plan.other_groups:
            return False
        if not write_plan.ready.issuperset(schema.indexes):
            return False
        if any(field not in self._fixed for link in write_plan.links for field in link.fields):
            return False
        return all(one.allows_plain_updates for one in rows.writer.pipeline.hooks_for(write_plan))

    async def change(
        self, values: Mapping[bytes, bytes], compute: Callable[[R], Changes]
    ) -> tuple[int, dict[bytes, Changes]] | None:
        """Apply the changes that `compute` returns to the live rows in `values`, which maps row keys to stored values.

        Return the number of plain updates, and by row key the changes that the caller must make through the writer. If
        a row has another version or does not fit the class, do nothing and return None.
        """
        stored, rows = list(values.values()), self._rows
        records = self._codec.decode_page(stored)
        if records is None:
            return None
        # The function gets records of its own, because it may change them.
        copies = self._codec.decode_page(stored) or ()
        write = rows.writer.request(UPDATE)
        write.start_ts = self._txn.start_ts
        expires, now = rows.schema.expires, time_at(write.start_ts)
        fixed_of = operator.attrgetter(*self._fixed, self._fixed[0])  # with a single name it would return no tuple

        written: dict[bytes, bytes] = {}
        left: dict[bytes, Changes] = {}
        for row_key, value, old, copy in zip(values, stored, records, copies, strict=True):
            if expires is not None and is_expired(getattr(old, expires), now):
                continue
            if not (changes := compute(copy)):
                continue
            if (new := self._changed(write, value, old, changes, fixed_of)) is not None:
                written[row_key] = new
            else:
                left[row_key] = dict(changes)
        await write_all(self._txn, written)
        return len(written), left

    def _changed(
        self, write: Write[R], stored: bytes, old: R, changes: Changes, fixed_of: Callable[[R], Sequence[Any]]
    ) -> bytes | None:
        codec, records = self._codec, self._rows.records
        names = tuple(changes)
        # Most rows get the same fields, and only an object of another library can be refused for its value.
        if names != self._checked_names or not _SCALARS.issuperset(map(type, changes.values())):
            self._rows.writer.check_changes(changes)
            self._checked_names = names
        if not changes.keys().isdisjoint(self._fixed):
            return None
        try:
            new = write.stamped(records.replace(old, records.typed_changes(changes)))
            # The table itself may have set an indexed field, such as the time of the last write.
            if not all(map(operator.is_, fixed_of(old), fixed_of(new))):
                return None
            new, value = codec.check_for_write(new)
            # If this class would have stored the same bytes, the row has no unknown fields to preserve.
            if stored == codec.encode(old):
                return value or codec.encode(new)
            return self._merged(stored, old, new, changes)
        except RowError:
            return None

    def _merged(self, stored: bytes, old: R, new: R, named: Collection[str]) -> bytes:
        fields = self._rows.schema.main_fields
        return self._codec.updated([stored], old, new, [fields], self._codec.version, named)[0]
