"""The parent's half of the rule: what a delete does to the rows that refer to the deleted ones.

A cascade goes level by level: it takes all guards of the deleted rows, searches their children, and deletes or changes
these by nested writes, which may report further deleted rows. A row that is already deleted is not found again, so
cycles end. `restrict` is checked last, so a child that the same call deletes does not count.

An expired child is deleted whatever `on_delete` says. If it stayed, an older transaction could extend its time.
"""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.for_tables.access import Reader, has_written, note_presence
from pytikv.client.txn.retries.loop import ask_for_locks
from pytikv.errors import TransactionAborted, TransactionTooLarge
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.links import CASCADE, RESTRICT, Link
from pytikv.model.catalog.referrers import Referrer, referrers
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.errors import ReferenceViolation, shown
from pytikv.model.references.children import Child, ChildSearch, Hit, children_at
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.references.declared_rules import DeclaredRules
from pytikv.model.references.guards import all_guards, mark_key, refuse_unguarded
from pytikv.model.references.parents import violation
from pytikv.model.references.relations import Relations, declared_at
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.pending import Pending
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.place import Place
from pytikv.model.storage.stored_rows import StoredRow

# With these limits, the changes of a cascade fit into the default buffer of a watch.
MAX_ROWS = 20_000
MAX_BYTES = 32 << 20

_PAGE: Final = 1024
_FIRST_PAGE_TO_REFUSE: Final = 8
"""One live child is enough for a refusal, and a pessimistic transaction locks the rows that it looks at."""

ManagedRows = Callable[[Reader, Place], Awaitable[Rows[Any]]]
"""Returns rows of a managed table that need no class."""


class ParentTable(NamedTuple):
    """A table whose rows may have children, and the child tables that this program declares."""

    catalog: Catalog
    children: Mapping[Place, Relations]
    managed_rows: ManagedRows


class _Search(NamedTuple):
    """The children of some deleted rows by one reference. `rows` is None if this program does not declare it."""

    referrer: Referrer
    rows: Rows[Any] | None
    parents: Sequence[tuple[Any, ...]]


class Cascade:
    """The consequences of the deletes of one call."""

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
        """Note deleted rows of a table that may have children."""
        if not self._deleted or self._deleted[-1][0] is not table:
            self._deleted.append((table, []))
        self._deleted[-1][1].extend(rows)

    async def run(self) -> None:
        """Add the consequences to the pending writes. Raises ReferenceViolation and TransactionTooLarge."""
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
        """Keep new children away from deleted rows, and return the searches for the existing ones."""
        found = await referrers(table.catalog, self._txn)
        if not found:
            return []
        await self._guard(table.catalog.declaration.schema.place, rows)
        keys = [row.key for row in rows]
        return [await self._search(table, referrer, keys) for referrer in found]

    async def _search(self, table: ParentTable, referrer: Referrer, keys: Sequence[tuple[Any, ...]]) -> _Search:
        place = referrer.link.child
        if referrer.is_managed:
            rows = await table.managed_rows(self._txn, place)
            # The fields may have been renamed since the link was stored.
            present = referrer.link.among((await rows.catalog.duty(self._txn)).links) or referrer.link
            link = referrer.link._replace(fields=present.fields)
            link = await self._rules.allowed(self._txn, link, table.children)
            return _Search(dataclasses.replace(referrer, link=link), rows, keys)
        child = (table.children.get(place) or declared_at(place)) if referrer.is_declared else None
        if child is None:
            return _Search(referrer, None, keys)
        await self._require_index(child.rows, referrer.index)
        return _Search(referrer, child.rows, keys)

    async def _require_index(self, rows: Rows[Any], index: str | None) -> None:
        """Raise SchemaError if an upgrade changes the index. Its entries then do not tell which parent a row has."""
        if rows.stored.upgrades is not None and index is not None and index in rows.schema.indexes:
            await rows.catalog.require(self._txn, index)

    async def _guard(self, table: Place, rows: Sequence[StoredRow]) -> None:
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
        for at in range(0, len(hits), _PAGE):
            await self._change(search, rows, hits[at : at + _PAGE])
        if hits and search.referrer.is_managed:
            await self._require_same_rule(search.referrer.link, rows)

    async def _require_same_rule(self, link: Link, rows: Rows[Any]) -> None:
        """Raise TransactionAborted if a migration has changed or dropped the rule that this cascade has followed.

        `managed.ending_references` cannot refuse such a cascade, because it checks only rules that are still stored.
        """
        present = link.among((await rows.catalog.duty(self._txn)).links)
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
        """Let a serializable commit check a stored child that was found at a new timestamp, and gets no lock."""
        is_own = hit.key in self._pending.writes or has_written(self._txn, hit.key)
        if self._txn.is_pessimistic and not is_own:
            note_presence(self._txn, hit.key, exists=True)

    async def _change(self, search: _Search, rows: Rows[Any], hits: Sequence[Hit]) -> None:
        """Do to some children what their reference says."""
        referrer, link, pending = search.referrer, search.referrer.link, self._pending
        children = await children_at(pending, rows, referrer, hits)
        deleted = [one.row.row_key for one in children if one.is_expired or link.on_delete == CASCADE]
        staying = [one for one in children if not one.is_expired and link.on_delete != CASCADE]
        if staying and link.on_delete == RESTRICT:
            raise _restricted(referrer, staying[0])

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


def _undeclared(referrer: Referrer, hit: Hit) -> ReferenceViolation:
    link = referrer.link
    text = (
        f"{_cannot_delete(referrer, hit.parent)}, because rows of table {link.child.name!r} refer to it in "
        f"{link.name!r}. This program does not declare that reference (on_delete={link.on_delete!r}), so it leaves "
        "these rows alone: import that table with its refs, or delete the rows first"
    )
    return violation(link, hit.parent, text)
