"""Rewrite the rows of a job without making objects for their entries and changes.

Most rules of a table (see `Participant`) do nothing for an update that leaves the key, the indexed fields and the
references alone. Such an update is *plain*: it only replaces the row's value. The callers pass all other rows to the
table's writer, which also raises the errors. Both ways store the same fields.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, Generic, TypeVar

from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.changes import UPDATE, Write
from pytikv.model.rows.expiry import is_expired, time_at

R = TypeVar("R")

Changes = Mapping[str, Any]

_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


class PlainUpdates(Generic[R]):
    """The plain updates of one step."""

    def __init__(self, rows: Rows[R], txn: AsyncTransaction) -> None:
        self._rows = rows
        self._txn = txn
        self._codec = rows.codec
        self._fixed = tuple(dict.fromkeys([*rows.schema.key_fields, *rows.layout.indexed_fields]))
        """The fields that a plain update does not change."""
        self._checked_names: tuple[str, ...] = ()

    def are_possible(self, duty: Duty) -> bool:
        """Tell whether the transaction can make plain updates under its duty."""
        rows, schema = self._rows, self._rows.schema
        checks = rows.catalog.record_checks
        if self._txn.is_pessimistic or (checks is not None and checks.are_due(backend_of(self._txn))):
            return False
        # Each row must be one map, whose entries follow from its stored fields.
        if schema.is_text or schema.groups or rows.records.kind in ("protobuf", "reflected"):
            return False
        if rows.layout.sees_records or rows.writer.encoder.can_drift:
            return False
        # No other release may need anything from the write.
        if duty.layout is not rows.layout or duty.leaves_notes or duty.renamed or duty.other_groups:
            return False
        if not duty.ready.issuperset(schema.indexes):
            return False
        if any(field not in self._fixed for link in duty.links for field in link.fields):
            return False
        return all(one.allows_plain_updates for one in rows.writer.way.participants_for(duty))

    async def migrate(self, values: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Write rows of older versions with the present one. Return the new values of the rows that were plain."""
        written = self._with_new_heads(values)
        for row_key, stored in values.items():
            if row_key in written:
                continue
            try:
                value = self._migrated(stored)
            except RowError:
                continue
            if value is not None:
                written[row_key] = value
        await write_all(self._txn, written)
        return written

    def _with_new_heads(self, values: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Return the new values of those rows that the class would store alike, apart from the version."""
        codec, stored = self._codec, list(values.values())
        head = codec.head_like(stored[0])
        if head is None or self._rows.stored.is_old(stored[0]) or (records := codec.decode_page(stored, head)) is None:
            return {}
        try:
            # A decoded record may lack its defaults until it is settled.
            again = [value or codec.encode(record) for record, value in map(codec.settled, records)]
        except RowError:
            return {}
        triples = zip(values, stored, again, strict=True)
        return {row_key: new for row_key, old, new in triples if new == codec.head + old[len(head) :]}

    def _migrated(self, stored: bytes) -> bytes | None:
        codec = self._codec
        (upgraded,) = self._rows.stored.upgraded((stored,))
        old = codec.decode_one(upgraded)
        new, value = codec.settled(old)
        value = value or codec.encode(new)
        if codec.opened(value) != codec.opened(upgraded):
            value = self._merged(upgraded, old, new, ())
        # An upgrade or a default may have given the row other entries.
        before = codec.stored_part(stored, self._fixed)
        return value if before is not None and before == codec.stored_part(value, self._fixed) else None

    async def change(
        self, values: Mapping[bytes, bytes], compute: Callable[[R], Changes]
    ) -> tuple[int, dict[bytes, Changes]] | None:
        """Make the changes that a function returns for the live rows.

        Return the number of plain updates, and the changes that remain by the stored keys of their rows. If not all
        rows have the present version and fit the class, do nothing and return None.
        """
        stored, rows = list(values.values()), self._rows
        records = self._codec.decode_page(stored)
        if records is None or (rows.stored.upgrades is not None and any(map(rows.stored.is_old, stored))):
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
            new, value = codec.settled(new)
            # If this class would have stored the same bytes, the row has nothing else to keep.
            if stored == codec.encode(old):
                return value or codec.encode(new)
            return self._merged(stored, old, new, changes)
        except RowError:
            return None

    def _merged(self, stored: bytes, old: R, new: R, named: Collection[str]) -> bytes:
        fields = self._rows.schema.main_fields
        return self._codec.updated([stored], old, new, [fields], self._codec.version, named)[0]
