"""Turn a page of stored pairs into rows: records, or dicts of the fields that the query needs.

By the key, the pairs are the main values of the rows. By an index they are entries, and their rows are fetched together
unless the entries have all needed fields. Expired rows are dropped here, before any condition sees them.

Like the scans, these reads see the writes that the transaction had made when the query began. So a loop gets the same
rows by the key and by an index, whatever it writes.
"""

import dataclasses
import functools
import itertools
import operator
import types
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, Final, cast

from pytikv._support.dates import datetime
from pytikv.client.txn.for_tables.access import Reader, reads_newest
from pytikv.model.errors import RowError
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.projection import Projection, needed_groups
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.usage import ReadUsage
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired, time_of
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.walk import Found

_MAX_FIRSTS: Final = 100_000
"""The most rows whose first entry a scan of an index over elements caches. A forgotten one is computed again."""


@dataclasses.dataclass(slots=True)
class RowBatch:
    """A page of rows, with the stored pair by which each row was found.

    The rows of a single index scan have its `plan` and `usage`. Rows that were sorted or merged have `keys` and
    `ranks`.
    """

    pairs: Sequence[Found]
    rows: Sequence[object]
    plan: QueryPlan | None = None
    usage: ReadUsage | None = None
    keys: Sequence[bytes] | None = None
    ranks: Sequence[bytes] | None = None

    def encoded_keys(self) -> Sequence[bytes]:
        """Return the encoded table key of each row."""
        if self.keys is None and self.plan is not None:
            self.keys = keys_of_rows(self.plan, self.pairs)
        return self.keys or ()

    def only(self, wanted: Iterable[object]) -> RowBatch:
        """Return the rows for which the corresponding item of `wanted` is true."""
        wanted = list(wanted)
        if all(wanted):
            return self
        return self._with(lambda column: list(itertools.compress(column, wanted)))

    def between(self, start: int, end: int | None) -> RowBatch:
        """Return a slice of the rows."""
        return self._with(operator.itemgetter(slice(start, end)))

    def _with(self, choose: Callable[[Sequence[Any]], Sequence[Any]]) -> RowBatch:
        keys, ranks = self.keys and choose(self.keys), self.ranks and choose(self.ranks)
        return RowBatch(choose(self.pairs), choose(self.rows), self.plan, self.usage, keys, ranks)


END: Final = RowBatch((), ())


def _existing(pairs: Sequence[Found], rows: Sequence[object]) -> RowBatch:
    return RowBatch(pairs, rows).only(_are_present(rows))


def _are_present(rows: Iterable[object]) -> Iterator[bool]:
    return map(operator.is_not, rows, itertools.repeat(None))


def rereads_rows[R](txn: Reader, rows: Rows[R], projection: Projection) -> bool:
    """Return True if a row must be read again with its field groups, so that all its values have one timestamp."""
    return bool(rows.schema.groups) and reads_newest(txn) and bool(needed_groups(rows, projection))


def keys_of_rows(plan: QueryPlan, pairs: Sequence[Found]) -> Sequence[bytes]:
    """Return the encoded table key of the row that each of `pairs`, read by `plan`, belongs to."""
    if plan.index is None or not pairs:
        return [plan.layout.encoded_of_row(row_key) for row_key, _ in pairs]
    return EntryPage(plan.layout, plan.index, pairs, plan.head_size).encoded_keys


class Loader[R]:
    """Turns the stored pairs of one index scan into rows, and fetches the rows of index entries."""

    __slots__ = ("_at_hand", "_firsts", "_own", "_plan", "_projection", "_read", "_rows", "_txn")

    def __init__(self, txn: Reader, rows: Rows[R], plan: QueryPlan, projection: Projection, reads: Reads) -> None:
        self._at_hand = reads.along
        """The groups that were read together with their main values."""
        self._txn = txn
        self._rows = rows
        self._plan = plan
        self._projection = projection
        self._own = reads.own
        self._read = reads.read
        self._firsts: dict[bytes, bytes] = {}
        """For an index over elements: the first entry of each row that has several, by the row's encoded key."""

    async def load(self, pairs: Sequence[Found]) -> RowBatch:
        """Return the rows of `pairs`, without those that are missing or expired."""
        index, fields = self._plan.index, self._projection.fields
        if index is None:
            if rereads_rows(self._txn, self._rows, self._projection):
                return _existing(pairs, await self._fetched(list(map(self._encoded_key, pairs))))
            if fields is None:
                return await self._records(pairs)
            return await self._fields(pairs, fields)
        entries = EntryPage(self._rows.layout, index, pairs, self._plan.head_size)
        if index.each is not None and not self._projection.from_entries:
            return await self._rows_of_elements(entries)
        if fields is None or not self._projection.from_entries:
            return await self._rows_of_entries(entries)

        dicts = self._rows.fields_of_entries(entries, fields)
        expires = self._rows.schema.expires
        if expires is None:
            return RowBatch(pairs, dicts)
        now = await time_of(self._txn)
        return RowBatch(pairs, dicts).only(not is_expired(row[expires], now) for row in dicts)

    # --- by the key ---------------------------------------------------------------------------------------------------

    def _fetched(self, encoded_keys: Sequence[bytes]) -> Awaitable[Sequence[Any]]:
        """Fetch the rows with `encoded_keys` in one read, as records or dicts. A missing row gives None."""
        if self._projection.fields is None:
            return self._rows.load(self._txn, encoded_keys, self._read)
        return self._rows.load_fields(self._txn, self._read, encoded_keys, self._projection.fields)

    async def _fields(self, pairs: Sequence[Found], fields: Sequence[str]) -> RowBatch:
        """Decode some fields, and read only the groups that have them."""
        values = await self._with_groups(pairs)
        dicts = await self._rows.fields_of(
            self._txn, self._read, lambda at: self._encoded_key(pairs[at]), values, fields, has_main=True
        )
        return _existing(pairs, dicts)

    async def _records(self, pairs: Sequence[Found]) -> RowBatch:
        expires = self._rows.schema.expires
        if expires is None:
            return RowBatch(pairs, await self._decoded(pairs))
        now = await time_of(self._txn)
        if self._rows.omits_expiry:
            return await self._live_records(pairs, now)
        try:
            records = await self._decoded(pairs)
        except RowError:
            # The row that does not fit its class may be expired, and is then no error.
            return await self._live_records(pairs, now)
        get = self._rows.records.get
        return RowBatch(pairs, records).only([not is_expired(get(record, expires), now) for record in records])

    async def _live_records(self, pairs: Sequence[Found], now: datetime.datetime) -> RowBatch:
        """Decode the rows of `pairs` that have not expired at `now`. Expired rows are never decoded."""
        stored = [self._rows.stored.at(*pair) for pair in pairs]
        gone = await self._rows.expired(self._read, stored, now)
        pairs = [pair for pair in pairs if pair[0] not in gone]
        return RowBatch(pairs, await self._decoded(pairs))

    async def _decoded(self, pairs: Sequence[Found]) -> list[R]:
        txn, rows = self._txn, self._rows
        if not rows.schema.groups:
            return rows.records_of(txn, pairs)
        values = await self._with_groups(pairs)
        return [rows.record(txn, key, of_row) for (key, _), of_row in zip(pairs, values, strict=True)]

    async def _with_groups(self, pairs: Sequence[Found]) -> list[list[bytes]]:
        """Return the values of each row: the main one, which was read already, and those of the needed groups."""
        groups = needed_groups(self._rows, self._projection)
        if not groups or not pairs:
            return [[value] for _, value in pairs]
        group_key = self._rows.layout.group_key
        places = [[group_key(key, group) for group in groups] for key in map(self._encoded_key, pairs)]
        unread = [place for of_row in places for place in of_row if place not in self._at_hand]
        held = await self._read(unread) if unread else self._at_hand
        return [
            [main, *(value for place in of_row if (value := held.get(place, self._at_hand.get(place))) is not None)]
            for (_, main), of_row in zip(pairs, places, strict=True)
        ]

    def _encoded_key(self, pair: Found) -> bytes:
        return self._rows.layout.encoded_of_row(pair[0])

    # --- by an index --------------------------------------------------------------------------------------------------

    async def _rows_of_entries(self, entries: EntryPage) -> RowBatch:
        """Fetch the rows of `entries`, and drop the stale entries of writers that ignore the catalog."""
        loaded = records = await self._fetched(entries.encoded_keys)
        if self._projection.fields is not None:
            # The layout takes the values of an index from attributes.
            records = [None if row is None else types.SimpleNamespace(**row) for row in loaded]

        # Nearly always all entries are right, and one comparison of the whole page shows that.
        if all(_are_present(records)) and entries.belong_to(records):
            return RowBatch(entries.pairs, loaded)
        counts = [record is not None and await self._counts(entries, at, record) for at, record in enumerate(records)]
        return RowBatch(entries.pairs, loaded).only(counts)

    async def _counts(self, entries: EntryPage, at: int, record: object) -> bool:
        """Return True if `record`, which was fetched for `entries[at]`, should be returned for that entry.

        A stale entry counts only if its row still matches the query and will not be found through another entry.
        """
        present = self._present_keys(entries, at, record)
        if entries.pairs[at][0] in present:
            return True
        if self._is_outdated(entries, at):
            return False

        # The row has changed since the entry was read, or the entry is stale. It counts if it is still in the ranges.
        await self._rows.catalog.report_wrong_entry(self._txn, entries.index.name)
        in_ranges = list(filter(self._plan.holds, present))
        if not in_ranges or reads_newest(self._txn):
            return bool(in_ranges)
        # If the row has its proper entry too, it is found by that one.
        return not await self._read(in_ranges)

    def _present_keys(self, entries: EntryPage, at: int, record: object) -> list[bytes]:
        """Return the keys of the entries that `record` should have in the index of `entries`."""
        layout, index = self._rows.layout, entries.index
        if not layout.is_wanted(index, record):
            return []
        try:
            return layout.entry_keys(index.name, record, entries.encoded_keys[at], entries.key_at(at))
        except RowError:
            # An earlier version has indexed a result that does not fit its property. Only the conditions can tell.
            if not layout.is_computed(index):
                raise
        read = functools.partial(self._rows.records.get, cast("R", record))
        if all(condition.matches(read) for condition in self._plan.conditions):
            return [entries.pairs[at][0]]
        return []

    def _is_outdated(self, entries: EntryPage, at: int) -> bool:
        """Return True if the entry with the index `at` belongs to an older version of a row that `txn` has written.

        A pessimistic transaction changes the newest version of a row, but still scans the entries that the row had at
        the start. The entries of its own version are among its writes.
        """
        own, entry_key = self._own, entries.pairs[at][0]
        return own is not None and self._rows.layout.row_key(entries.encoded_keys[at]) in own and entry_key not in own

    # --- by an index over elements ------------------------------------------------------------------------------------

    async def _rows_of_elements(self, entries: EntryPage) -> RowBatch:
        """Return the rows of `entries` of an index over elements, each only at its first matching entry.

        That entry is computed from the record, so a row appears once even if several processes read the pages.
        """
        pairs, keys, firsts = entries.pairs, entries.encoded_keys, self._firsts
        if len(firsts) > _MAX_FIRSTS and not reads_newest(self._txn):
            firsts.clear()
        # A row with n elements may be found n times, so it is fetched and checked only the first time.
        due = [at for at, (entry_key, _) in enumerate(pairs) if firsts.get(keys[at], entry_key) == entry_key]
        wanted = list(dict.fromkeys(keys[at] for at in due))
        records = dict(zip(wanted, await self._rows.load(self._txn, wanted, self._read), strict=True))

        kept = []
        for at in due:
            entry_key, record = pairs[at][0], records[keys[at]]
            if record is None:
                continue
            first = firsts.get(keys[at]) or await self._first_entry(entries, at, record)
            if first == entry_key:
                kept.append(at)
        return RowBatch([pairs[at] for at in kept], [records[keys[at]] for at in kept])

    async def _first_entry(self, entries: EntryPage, at: int, record: object) -> bytes | None:
        """Return the key of the first matching entry of `record`, and cache it if the row has several."""
        plan, encoded_key = self._plan, entries.encoded_keys[at]
        present = self._present_keys(entries, at, record)
        if entries.pairs[at][0] not in present and not self._is_outdated(entries, at):
            await self._rows.catalog.report_wrong_entry(self._txn, entries.index.name)
        found = list(filter(plan.holds, present))
        choose = max if plan.reverse else min
        first = choose(found, key=lambda key: plan.rank(key[plan.head_size :]), default=None)
        if first is not None and len(found) > 1:
            self._firsts[encoded_key] = first
        return first
