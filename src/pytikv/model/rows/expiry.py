"""Row expiry. Every read, write and sweep of a table with `expires=` uses these functions.

A row is expired if the time in that field is not after the time of the reader's timestamp. The local clock does not
matter, so a snapshot always shows the same rows. The field is read as a record has it: with its default and upgrades.

A serializable transaction fails to commit if a row expires meanwhile that it has read by key, or whose time it extends.
Rows that a query finds do not count, because in a busy table one of them would expire during each attempt.

A write that needs the key or a unique value of an expired row deletes that row in the same transaction, even if the row
is one of those that it writes. So the stored rows always agree with their indexes, also for a release that does not
declare the expiry and still sees every row.

A sweep walks the index on the expiry time, and may already be past an entry that commits late. So a write of a row that
expires very soon also stores a *late note*, which lists the entry for the next sweep.
"""

import collections
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.client.txn.for_tables.access import Reader, has_written, is_serializable, note_expiry, read_ts
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import decode, encode
from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError
from pytikv.model.rows.changes import Write
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.storage.layout import Entry, Layout
from pytikv.model.storage.stored_rows import Read, StoredRow, StoredRows
from pytikv.types import MAX_TIMESTAMP, Timestamp

LATE_S: Final = 10
"""Part of the table format: the next sweep finds the rows of a transaction that commits within this time."""

_ENTRIES_IN_NOTE: Final = 256
_LAST_MS: Final = Timestamp(MAX_TIMESTAMP).physical_ms
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def is_expired(until: object, now: datetime.datetime) -> bool:
    """Return True if a row whose expiry field holds `until` is expired at `now`.

    None never expires. Neither does a time without a zone, which only a class without `expires` can have stored.
    """
    return isinstance(until, datetime.datetime) and until.tzinfo is not None and until <= now


def time_at(ts: int) -> datetime.datetime:
    """Return the time of a timestamp, in UTC."""
    return _EPOCH + datetime.timedelta(milliseconds=Timestamp(ts).physical_ms)


async def time_of(txn: Any) -> datetime.datetime:
    """Return the time against which a transaction or snapshot judges expiry.

    A reader whose reads each see the newest data asks PD for the time, so call this once for a page of rows.
    """
    return time_at(await read_ts(txn))


def rely_on(txn: Reader, row_key: bytes, until: object) -> None:
    """If `txn` is serializable, make its commit fail after `until`, the expiry of a row that it has read by key."""
    if is_serializable(txn) and isinstance(txn, AsyncTransaction) and not has_written(txn, row_key):
        _commit_before(txn, row_key, until)


def _commit_before(txn: AsyncTransaction, row_key: bytes, until: object) -> None:
    if isinstance(until, datetime.datetime) and until.tzinfo is not None and until > time_at(txn.start_ts):
        rounded_up_ms = -((_EPOCH - until) // datetime.timedelta(milliseconds=1))
        # Timestamps end in the year 4199.
        if rounded_up_ms <= _LAST_MS:
            note_expiry(txn, row_key, Timestamp.compose(rounded_up_ms))


def has_late(times: Iterable[datetime.datetime | None], start_ts: int) -> bool:
    """Return True if one of the expiry `times` is so close to `start_ts`, or before it, that it needs a late note."""
    return is_expired(min(filter(None, times), default=None), _late_until(start_ts))


def _late_until(start_ts: int) -> datetime.datetime:
    return time_at(start_ts) + datetime.timedelta(seconds=LATE_S)


def late_notes(layout: Layout, start_ts: int, entries: Iterable[Entry]) -> dict[bytes, bytes]:
    """Return the late notes to store with the new `entries`, as key-value pairs; see `upkeep.sweep`.

    They list the entries of the expiry index that a sweep may have passed by the time the transaction commits.
    """
    name, soon = layout.schema.expiry_index or "", _late_until(start_ts)
    late = [entry.key for entry in entries if entry.index_name == name and is_expired(entry.values[0], soon)]
    values = [encode(late[at : at + _ENTRIES_IN_NOTE]) for at in range(0, len(late), _ENTRIES_IN_NOTE)]
    return {layout.late_key(name, int(start_ts), value): value for value in values}


def noted_entries(note: bytes) -> tuple[bytes, ...]:
    """Return the stored keys of the entries in a late note. Raises InvalidArgument if it is damaged."""
    entries = decode(note)
    if not all(isinstance(entry, bytes) for entry in entries):
        raise InvalidArgument("a stored list of expiring index entries is damaged")
    return entries


class Expiry(WriteHook):
    """The write hook for expiry. It finds expired rows, deletes those that block a write, and stores late notes."""

    sees_unread_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(
        self, field: str, stored: StoredRows[Any], delete_expired: Callable[..., Awaitable[set[bytes]]]
    ) -> None:
        self.field = field
        self._stored = stored
        self._delete_expired = delete_expired

    def until(self, row: StoredRow) -> object:
        """Return the expiry time of `row`, even if other fields do not fit the class, or None if it is unreadable."""
        if row.record is not None and isinstance(until := getattr(row.record, self.field, None), datetime.datetime):
            return until
        try:
            return self._stored.field(row, self.field)
        except RowError:
            return None

    async def expired(
        self, read: Read, rows: Sequence[StoredRow], now: datetime.datetime, relier: Reader | None = None
    ) -> set[bytes]:
        """Return the row keys of those `rows` that are expired at `now`. Field groups are read only if needed.

        `relier` is a transaction that has read these rows by key. If it is serializable, its commit then fails once one
        of the live rows has expired.
        """
        partial = [row for row in rows if self._stored.needs_groups(row, (self.field,))]
        whole = {row.row_key: row for row in await self._stored.whole(read, partial)}
        if relier is not None and is_serializable(relier):
            for row in rows:
                rely_on(relier, row.row_key, self.until(whole.get(row.row_key, row)))
        return {row.row_key for row in rows if is_expired(self.until(whole.get(row.row_key, row)), now)}

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        if write.options.judges_expiry and (old := [row.old for row in write.rows if row.old is not None]):
            write.now_ts = await read_ts(pending.txn)
            expired = await self.expired(pending.read, old, time_at(write.now_ts), pending.txn)
            for row in write.rows:
                row.is_expired = row.row_key in expired

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        """Delete the expired rows whose unique values the new rows claim, unless the new rows are expired too."""
        if write.is_serializable:
            self._rely_on_extended(write, pending.txn)
        if not any(entry.is_exclusive for _, new in write.written() for entry in new.entries):
            return
        write.now_ts = write.now_ts or await read_ts(pending.txn)
        taken = {}
        for row, new in write.written():
            for entry in row.claims:
                if (value := write.seen[entry.key]) is not None and not self._is_past(write, new):
                    taken[entry.key] = write.owner(entry.index_name, entry.key, value)
        owners = set(taken.values()) - {b"", *(row.encoded_key for row in write.rows)}
        if await self._delete_expired(pending.txn, write.write_plan.layout.row_keys(sorted(owners)), within=pending):
            write.seen |= {key: None for key in taken if key in pending.writes and pending.writes[key] is None}

    def _rely_on_extended(self, write: Write[Any], txn: AsyncTransaction) -> None:
        """If a write extends a row's time, require the commit before the old expiry, so that no row is revived."""
        for row, new in write.written():
            until = None if row.old is None else self.until(row.old)
            if not isinstance(until, datetime.datetime) or until.tzinfo is None:
                continue
            if not is_expired(self._until_of_new(new), until):
                _commit_before(txn, row.row_key, until)

    def _is_past(self, write: Write[Any], new: NewRow[Any]) -> bool:
        return is_expired(self._until_of_new(new), time_at(write.now_ts))

    def _until_of_new(self, new: NewRow[Any]) -> object:
        return getattr(new.record, self.field)

    def decide(self, write: Write[Any]) -> None:
        # Without a read or a unique value, no time was needed.
        if write.now_ts:
            self._give_way(write)
        layout, written = write.encoder.layout, write.written()
        entries = [entry for row, new in written for entry in new.entries if entry.key not in row.kept]
        write.changes |= late_notes(layout, write.start_ts, entries)
        # A row that replaces an expired one must not inherit the groups that only other releases write.
        for group in write.write_plan.other_groups:
            write.changes |= {layout.group_key(row.encoded_key, group): None for row, _ in written if row.is_expired}

    def _give_way(self, write: Write[Any]) -> None:
        """Turn the put of an already expired row into a delete, if another row has or gets one of its unique values."""
        now = time_at(write.now_ts)
        past = [(row, new) for row, new in write.written() if is_expired(self._until_of_new(new), now)]
        if not past:
            return
        wanted = collections.Counter(one.key for _, new in write.written() for one in new.entries if one.is_exclusive)
        freed = {key for row in write.rows for key in row.deletes}
        for row, new in past:
            is_taken = any(entry.key not in freed and write.is_foreign(entry, row) for entry in row.claims)
            if is_taken or any(wanted[entry.key] > 1 for entry in new.entries):
                row.new = None
                row.compare(row.before)
