"""Apply `on_delete` to the child rows of deleted parent rows.

A cascade goes level by level. It locks all guards of the deleted rows, searches for their children, and deletes or
changes these by nested writes, which may report further deleted rows. A row that is already deleted is not found again,
so cycles end. `restrict` is checked last, so a child that the same call deletes does not count.

An expired child is deleted whatever `on_delete` says. If it stayed, an older transaction could extend its expiry.
"""

import bisect
import collections
import dataclasses
import functools
import itertools
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.pages import Pages, Paging, ScanSpec
from pytikv.client.txn.for_tables.access import (
    ParallelReads,
    Reader,
    backend_of,
    has_written,
    note_later_read,
    note_presence,
    now_ts,
    snapshot_at,
)
from pytikv.client.txn.retries.loop import ask_for_locks
from pytikv.codec.tuples import encode
from pytikv.errors import TransactionAborted, TransactionTooLarge
from pytikv.model.errors import ReferenceViolation, SchemaError, shown
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.references.guards import all_guards, mark_key, refuse_unguarded
from pytikv.model.references.parents import violation
from pytikv.model.references.relations import Relations, declared_at, program_tables
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import time_of
from pytikv.model.rows.hooks import Pending
from pytikv.model.schema.catalog import link_refusals
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.links import CASCADE, RESTRICT, Link
from pytikv.model.schema.catalog.referrers import Referrer, referrers
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.layout import Layout, given_key
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import ExistingEntries, StoredRow

# With these limits, the changes of a cascade fit into the default buffer of a watch.
MAX_ROWS = 20_000
MAX_BYTES = 32 << 20

_PAGE: Final = 1024
_FIRST_PAGE_TO_REFUSE: Final = 8
"""One live child is enough for a refusal, and a pessimistic transaction locks the rows that it looks at."""

RowsFromSchema = Callable[[Reader, TableLocation], Awaitable[Rows[Any]]]
"""Returns the `Rows` of a table with a stored schema, without needing the application's class."""


class ParentTable(NamedTuple):
    """A table whose rows may have children, with the child tables that this process declares."""

    catalog: Catalog
    children: Mapping[TableLocation, Relations]
    rows_from_schema: RowsFromSchema


class _Search(NamedTuple):
    """A search for the children of the deleted `parents` through one foreign key.

    `rows` is None if the child table has no stored schema and this process does not declare the foreign key.
    """

    table: ParentTable
    referrer: Referrer
    rows: Rows[Any] | None
    parents: Sequence[tuple[Any, ...]]


class Cascade:
    """Collects the rows that one call deletes, and applies `on_delete` to their children."""

    def __init__(self, pending: Pending, table: Declaration) -> None:
        self._pending = pending
        self._txn = pending.txn
        self._table = table.schema.name
        self._rules = DeclaredRules(table)
        self._deleted: collections.deque[tuple[ParentTable, list[StoredRow]]] = collections.deque()
        self._guards: list[bytes] = []
        self._rows = 0
        self._bytes = 0

    def add(self, table: ParentTable, rows: Sequence[StoredRow]) -> None:
        """Queue the deleted `rows` of `table`, so that `run` handles their children."""
        if not self._deleted or self._deleted[-1][0] is not table:
            self._deleted.append((table, []))
        self._deleted[-1][1].extend(rows)

    async def run(self) -> None:
        """Add the cascaded changes to the pending writes. Raises ReferenceViolation or TransactionTooLarge."""
        restricting: list[_Search] = []
        while self._deleted:
            for search in await self._searches(*self._deleted.popleft()):
                if search.rows is None or search.referrer.link.on_delete == RESTRICT:
                    restricting.append(search)
                else:
                    await self._follow(search, search.rows)
        for search in restricting:
            await self._restrict(search)
        # An optimistic transaction takes its guards last, so that a refusal leaves nothing to conflict with.
        if self._guards:
            await self._txn.lock_keys(self._guards)

    async def _searches(self, table: ParentTable, rows: Sequence[StoredRow]) -> list[_Search]:
        """Lock the guards of the deleted `rows`, and return one search for each foreign key that refers to `table`."""
        found = await referrers(table.catalog, self._txn)
        if not found:
            return []
        await self._guard(table.catalog.declaration.schema.place, rows)
        keys = [row.key for row in rows]
        return [await self._search(table, referrer, keys) for referrer in found]

    async def _search(self, table: ParentTable, referrer: Referrer, keys: Sequence[tuple[Any, ...]]) -> _Search:
        place = referrer.link.child
        if referrer.has_stored_schema:
            await self._restore_wiped_schema(table, place)
            rows = await table.rows_from_schema(self._txn, place)
            # The fields may have been renamed since the link was stored.
            present = referrer.link.among((await rows.catalog.write_plan(self._txn)).links) or referrer.link
            link = referrer.link._replace(fields=present.fields)
            link = await self._rules.allowed(self._txn, link, table.children)
            return _Search(table, dataclasses.replace(referrer, link=link), rows, keys)
        child = (table.children.get(place) or declared_at(place)) if referrer.is_declared else None
        if child is None:
            return _Search(table, referrer, None, keys)
        await self._require_index(child.rows, referrer.index)
        return _Search(table, referrer, child.rows, keys)

    async def _restore_wiped_schema(self, table: ParentTable, place: TableLocation) -> None:
        """Store the schema of a child again if a test suite has deleted it with all other keys."""
        is_wiped = Leases.of(backend_of(self._txn), place.catalog_key).latest.value is None
        if is_wiped and (child := table.children.get(place) or declared_at(place)):
            await child.rows.bindings.for_writing(self._txn)

    async def _require_index(self, rows: Rows[Any], index: str | None) -> None:
        """Raise SchemaError if rows await an upgrade, because `index` may then point to the wrong parent."""
        if rows.stored.upgrades is not None and index is not None and index in rows.schema.indexes:
            await rows.catalog.require(self._txn, index)

    async def _guard(self, table: TableLocation, rows: Sequence[StoredRow]) -> None:
        refuse_unguarded(self._txn, table.name)
        # Under steady inserts, an optimistic attempt would never commit.
        ask_for_locks(self._txn)
        marks = [mark_key(table, row.row_key) for row in rows]
        spread = await self._pending.read(marks)
        self._pending.writes.update(dict.fromkeys(spread))
        guards = all_guards(marks, spread)
        if self._txn.is_pessimistic:
            await self._txn.lock_keys(guards)
        else:
            self._guards += marks + guards

    async def _follow(self, search: _Search, rows: Rows[Any]) -> None:
        """Delete or change the children. All are found first, so that too many are refused before any is locked."""
        pages = ChildSearch(self._pending, search.referrer, search.parents, _PAGE)
        hits: list[Hit] = []
        while page := await pages.next_page():
            hits += page
            self._check_size(rows, len(hits))
        if hits and rows.awaits_schema:
            # This is the first write of the child table.
            await rows.bindings.for_writing(self._txn)
            rows = await search.table.rows_from_schema(self._txn, search.referrer.link.child)
        if hits:
            await self._report_contradiction(search)
        for at in range(0, len(hits), _PAGE):
            await self._change(search, rows, hits[at : at + _PAGE])
        if hits and search.referrer.has_stored_schema:
            await self._require_same_rule(search.referrer.link, rows)

    async def _report_contradiction(self, search: _Search) -> None:
        """Raise SchemaError if this process declares the child table, and contradicts its automatic schema."""
        backend, link = backend_of(self._txn), search.referrer.link
        if not Leases.of(backend, link.child.catalog_key).latest.row.is_automatic:
            return
        for declared in self._rules.declared_rows(link):
            try:
                rows = await declared.on(self._txn)
            except SchemaError:
                continue  # a class that does not fit the table declares nothing about it
            rows.catalog.report_contradiction(backend)

    async def _require_same_rule(self, link: Link, rows: Rows[Any]) -> None:
        """Raise TransactionAborted if a migration has changed or dropped the `on_delete` that was just applied.

        The write hooks of the child table cannot refuse such a cascade, because they check only rules that are still
        stored.
        """
        present = link.among((await rows.catalog.write_plan(self._txn)).links)
        if present is None or present.on_delete != link.on_delete:
            raise TransactionAborted(
                f"the reference of {link.name!r} in table {link.child.name!r} was changed while the transaction ran: "
                "retry it"
            )

    async def _restrict(self, search: _Search) -> None:
        """Raise ReferenceViolation at the first child that is not expired."""
        size = _FIRST_PAGE_TO_REFUSE
        pages = ChildSearch(self._pending, search.referrer, search.parents, size)
        while hits := await pages.next_page():
            if search.rows is None:
                self._rely_on(hits[0])
                raise _undeclared(search.referrer, hits[0])
            while hits:
                await self._change(search, search.rows, hits[:size])
                hits, size = hits[size:], min(2 * size, _PAGE)

    def _rely_on(self, hit: Hit) -> None:
        """Make a serializable commit check that the child row `hit` still exists.

        A pessimistic transaction needs this, because it found the row at a newer timestamp and has not locked it.
        """
        is_own = hit.key in self._pending.writes or has_written(self._txn, hit.key)
        if self._txn.is_pessimistic and not is_own:
            note_presence(self._txn, hit.key, exists=True)

    async def _change(self, search: _Search, rows: Rows[Any], hits: Sequence[Hit]) -> None:
        """Apply the foreign key's `on_delete` to the child rows that `hits` point to."""
        referrer, link, pending = search.referrer, search.referrer.link, self._pending
        children = await children_at(pending, rows, referrer, hits)
        deleted = [one.row.row_key for one in children if one.is_expired or link.on_delete == CASCADE]
        staying = [one for one in children if not one.is_expired and link.on_delete != CASCADE]
        if staying and link.on_delete == RESTRICT:
            raise _restricted(referrer, staying[0])
        if link.fields in Leases.of(backend_of(self._txn), link.child.catalog_key).ending_cascades:
            for child in children:
                if not child.is_expired:
                    raise _ending(referrer, child)

        self._rows += len(children)
        self._bytes += sum(len(one.row.values[0]) for one in children)
        self._check_size(rows, 0)
        if deleted:
            await rows.writer.delete_at(self._txn, deleted, within=pending)
        if staying:
            changes = dict.fromkeys(nullable_fields(rows, link.fields))
            await rows.writer.update_rows(self._txn, [one.row.encoded_key for one in staying], changes, within=pending)

    def _check_size(self, rows: Rows[Any], further_rows: int) -> None:
        if self._rows + further_rows > MAX_ROWS or self._bytes > MAX_BYTES:
            limit = f"{MAX_BYTES:,} bytes of rows" if self._bytes > MAX_BYTES else f"{MAX_ROWS:,} rows"
            raise TransactionTooLarge(
                f"the delete in table {self._table!r} would cascade to more than {limit}, so nothing was written: "
                f"first remove the rows of table {rows.schema.name!r} that refer to it, with "
                "select(...).delete_in_steps or select(...).backfill, which use many small transactions"
            )


def _cannot_delete(referrer: Referrer, parent: tuple[Any, ...]) -> str:
    return f"cannot delete the row {shown(given_key(parent))} of table {referrer.link.target.place.name!r}"


def _restricted(referrer: Referrer, child: Child) -> ReferenceViolation:
    link = referrer.link
    text = (
        f"{_cannot_delete(referrer, child.parent)}, because the row {shown(given_key(child.row.key))} of table "
        f"{link.child.name!r} refers to it in {link.name!r}"
    )
    return violation(link, child.parent, text)


def _ending(referrer: Referrer, child: Child) -> ReferenceViolation:
    link = referrer.link
    text = (
        f"{_cannot_delete(referrer, child.parent)}, because rows of table {link.child.name!r} refer to it in "
        f"{link.name!r} with on_delete={link.on_delete!r}, which an earlier migration removes: first deploy the "
        "release with that migration, and run pytikv schema finish"
    )
    return violation(link, child.parent, text)


def _undeclared(referrer: Referrer, hit: Hit) -> ReferenceViolation:
    link = referrer.link
    text = (
        f"{_cannot_delete(referrer, hit.parent)}, because rows of table {link.child.name!r} refer to it in "
        f"{link.name!r}. This process does not declare that reference, so it cannot apply "
        f"on_delete={link.on_delete!r}: import that table with its refs"
    )
    return violation(link, hit.parent, text)


# --- children ---------------------------------------------------------------------------------------------------------
# Search for the rows that refer to some parents, by the key or index that begins with the reference's fields.
#
# An optimistic transaction searches its snapshot. A child that commits later makes its commit conflict at a guard. A
# pessimistic transaction has waited for such children, so it searches at a new timestamp. It must hold the guards by
# then. Both see their own writes, and those that the call has decided: `set_null` may move a row's entry in any index.

_SCANS_AT_ONCE: Final = 256
_OWN_CHUNK: Final = 256
_WORTH_A_SORT: Final = 64


class Hit(NamedTuple):
    """A child row that a search has found: its parent's key, and its index entry or else its row key."""

    parent: tuple[Any, ...]
    key: bytes
    value: bytes


class _DecidedKeys:
    """A sorted index of the keys in the pending writes. A cascade's searches share it, to avoid repeated sorts."""

    def __init__(self, writes: dict[bytes, bytes | None]) -> None:
        self._writes = writes
        self._keys: list[bytes] = []

    def pairs(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Return the pending key-value pairs from `start` to below `end`, without the deletes."""
        self._add_new()
        keys = self._keys[bisect.bisect_left(self._keys, start) : bisect.bisect_left(self._keys, end)]
        return [(key, value) for key in keys if (value := self._writes[key]) is not None]

    def _add_new(self) -> None:
        # No key leaves the writes, so the new ones are the last.
        new = list(itertools.islice(reversed(self._writes), len(self._writes) - len(self._keys)))
        if len(new) >= _WORTH_A_SORT:
            self._keys = sorted(self._keys + new)
        else:
            for key in new:
                bisect.insort(self._keys, key)


class ChildSearch:
    """Scans a child table for the rows that refer to `parents`. `first` is the size of each scan's first page."""

    def __init__(self, pending: Pending, referrer: Referrer, parents: Sequence[tuple[Any, ...]], first: int) -> None:
        self._txn = txn = pending.txn
        self._decided = pending.writes
        self._decided_keys: _DecidedKeys = pending.shared.setdefault(_DecidedKeys, _DecidedKeys(pending.writes))
        self._keys_only = referrer.index is None
        self._paging = Paging(first=first, growth=max(1, 1024 // first), long_after=None)
        self._waiting = collections.deque((key, *span) for key in parents for span in referrer.ranges(key))
        self._open: list[tuple[tuple[Any, ...], Pages]] = []
        self._reads: ParallelReads | None = None
        self._own = ParallelReads(txn).own if txn.is_pessimistic else None
        """The transaction's own writes, which a scan at a new timestamp does not see."""

    async def next_page(self) -> list[Hit]:
        """Return the next children, in no particular order. An empty list means that the search is done."""
        hits: list[Hit] = []
        while not hits and (self._open or self._waiting):
            reads = self._reads or await self._begin()
            earlier: list[Hit] = []
            while self._waiting and len(self._open) < _SCANS_AT_ONCE:
                parent, start, end = self._waiting.popleft()
                hits += [Hit(parent, *pair) for pair in self._decided_keys.pairs(start, end)]
                earlier += self._own_hits(parent, start, end)
                pages = reads.scan(ScanSpec(start, end, None, False, self._keys_only, self._paging))
                self._open.append((parent, pages))
            earlier += await self._fetch(reads)
            hits += [hit for hit in earlier if hit.key not in self._decided]
        return hits

    async def _begin(self) -> ParallelReads:
        if self._txn.is_pessimistic:
            backend = backend_of(self._txn)
            note_later_read(self._txn)
            self._reads = ParallelReads(snapshot_at(backend, await now_ts(backend)))
        else:
            self._reads = ParallelReads(self._txn)
        return self._reads

    def _own_hits(self, parent: tuple[Any, ...], start: bytes, end: bytes) -> list[Hit]:
        hits: list[Hit] = []
        if self._own:
            view = self._own.view(start, end, reverse=False)
            while chunk := view.chunk(_OWN_CHUNK):
                hits += [Hit(parent, key, entry.value) for key, entry in chunk if entry.found is not None]
        return hits

    async def _fetch(self, reads: ParallelReads) -> list[Hit]:
        """Fetch a page of each open scan."""
        scans, self._open = self._open, []
        own = self._own or ()
        hits: list[Hit] = []

        async def fetch(parent: tuple[Any, ...], pages: Pages) -> None:
            page = await pages.next_page()
            hits.extend(Hit(parent, key, value) for key, value in page if key not in own)
            if page and not pages.is_done:
                self._open.append((parent, pages))

        await reads.run([functools.partial(fetch, *scan) for scan in scans])
        return hits


class Child(NamedTuple):
    """A child row, with the primary key of the parent that it refers to."""

    parent: tuple[Any, ...]
    row: StoredRow
    is_expired: bool


async def children_at(pending: Pending, rows: Rows[Any], referrer: Referrer, hits: Sequence[Hit]) -> list[Child]:
    """Read the rows that `hits` point to, and return those that still refer to their parent.

    The call itself may have changed a row since the search, and in a pessimistic transaction so may others.
    """
    if rows.awaits_schema:
        layout = rows.catalog.write_plan_of(await rows.catalog.load(backend_of(pending.txn))).layout
    else:
        layout = (await rows.catalog.write_plan(pending.txn)).layout
    if referrer.index is not None and referrer.index not in layout.schema.indexes:
        if referrer.has_stored_schema:
            raise TransactionAborted(
                f"index {referrer.index!r} of table {rows.schema.name!r} was dropped while the transaction ran: "
                "retry it"
            )
        # The index belongs to another release, and this release has just taken it out of use.
        raise link_refusals.no_index(referrer.link)
    parent_of = {_row_key(layout, referrer.index, hit): hit.parent for hit in hits}
    stored = rows.stored.all_at(await pending.read(list(parent_of)))
    if referrer.index is not None:
        held = await rows.stored.held(pending.read, layout, stored, [referrer.index])
        stored = [row for row, one in zip(stored, held, strict=True) if _refers(one, parent_of[row.row_key])]
    expired: Container[bytes] = ()
    if stored and rows.schema.expires is not None:
        expired = await rows.expired(pending.read, stored, await time_of(pending.txn))
    return [Child(parent_of[row.row_key], row, row.row_key in expired) for row in stored]


def _row_key(layout: Layout, index: str | None, hit: Hit) -> bytes:
    if index is None:
        return hit.key
    key, _ = layout.read_entry(layout.schema.indexes[index], hit.key, hit.value)
    return layout.row_key(layout.encoded_key(key))


def _refers(held: ExistingEntries, parent: tuple[Any, ...]) -> bool:
    # If the row's entries cannot be computed, the one that led to it is all that is known.
    if held.unknown:
        return True
    return any(encode(entry.values[: len(parent)]) == encode(parent) for entry in held.entries)


# --- declared rules ---------------------------------------------------------------------------------------------------
# Keep a delete from following the `on_delete` in a child's stored schema, if the child's class declares another one.
#
# That happens when a release runs before `apply` or `finish`. `binding.binding` covers the rules that a class
# has only removed, which cannot be told from omitted ones before `apply`.


def _is_of_migration(table: Declaration) -> bool:
    """Return True if the class of `table` is defined inside a migration."""
    from pytikv.jobs.source_modules import source_of

    return source_of(table.records.cls.__module__) is not None


class DeclaredRules:
    """Checks stored `on_delete` actions against those that the classes declare, for one cascade from `table`."""

    def __init__(self, table: Declaration) -> None:
        self._table = table
        self._children: dict[TableLocation, Mapping[TableLocation, Relations]] = {}
        """The declared children of the tables that were reached. The rows of a nested delete do not know them."""

    async def allowed(self, txn: Reader, link: Link, children: Mapping[TableLocation, Relations]) -> Link:
        """Return the stored `link` to follow, changed to `restrict` if the child's class declares that.

        Raises SchemaError if the class declares an action that the schema does not have yet, as happens before `apply`.
        """
        child = self._children.setdefault(link.target.place, children).get(link.child)
        if child is None:
            return link
        declaration = child.rows.catalog.declaration
        # A migration may run in a process whose classes are several migrations ahead.
        if _is_of_migration(self._table) and not _is_of_migration(declaration):
            return link
        self._children.setdefault(link.child, child.children)

        rule = _rule_for(link, declaration)
        # An application that relies on `restrict` must not delete children, even before its migration is finished.
        if RESTRICT in (link.on_delete, rule):
            return link._replace(on_delete=RESTRICT)
        if rule != link.on_delete:
            # This raises SchemaError if the class declares a rule that the schema does not have yet.
            await child.rows.bindings.on(txn)
        return link

    def declared_rows(self, link: Link) -> list[Rows[Any]]:
        """Return the `Rows` of the child that declares `link`, or else all `Rows` of that table in this process."""
        if child := self._children.get(link.target.place, {}).get(link.child):
            return [child.rows]
        return [table.rows for table in program_tables() if table.schema.place == link.child]


def _rule_for(link: Link, child: Declaration) -> str | None:
    """Return the `on_delete` that the child declares for a stored link, or None if it lacks that reference."""
    for own in child.parents:
        if (own.fields, own.target.place) == (link.fields, link.target.place):
            return own.on_delete
    return None
