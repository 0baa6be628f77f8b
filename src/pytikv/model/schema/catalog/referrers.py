"""Find the foreign keys that refer to a table, and the key ranges in which a delete must look for child rows.

The information comes from the catalog rows of the child tables, so it needs no class. These rows are cached under
leases too. The delete commits only if they show no new link, and still have the indexes that it has searched.
"""

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of, conditions_of, snapshot_past_locks
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.errors import TransactionAborted
from pytikv.model.schema.catalog import link_refusals
from pytikv.model.schema.catalog.index_forms import IndexForm
from pytikv.model.schema.catalog.leases import LeasedCondition, Leases, View, due_among, is_alone, lease, renew
from pytikv.model.schema.catalog.links import UNDATED, Link, encode_parts
from pytikv.model.schema.catalog.lost_rows import rebuilt_row
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import shard_parts
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.registry import is_registered


@dataclasses.dataclass(frozen=True, slots=True)
class Referrer:
    """An incoming foreign key, with the child table's key or index that finds the rows of a given parent."""

    link: Link
    is_declared: bool
    """Whether this process declares the link. If so, `link.on_delete` is the declared action, not the stored one."""
    index: str | None
    """The name of the child's index to search, or None for its primary key."""
    descending: tuple[bool, ...]
    shards: int
    has_stored_schema: bool = False
    """Whether the child has a stored schema. A delete then needs no class for it."""

    @staticmethod
    def of(link: Link, index: str | None, form: IndexForm, rows: IndexForm, *, is_declared: bool) -> Referrer:
        """Describe how to find the child rows of `link` through `index`, or through the primary key if it is None.

        `form` is the form of that index or key, and `rows` is the form of the child table's rows.
        """
        descending = tuple(field.startswith("-") for field in form["fields"])
        return Referrer(link, is_declared, index, descending, rows.get("shards", 0))

    def ranges(self, key: Sequence[Any]) -> list[Range]:
        """Return the key ranges, one per shard, with the child rows or entries of the parent with this `key`."""
        child, parts = self.link.child, encode_parts(key, self.descending)
        head = child.rows_head if self.index is None else child.index_head(self.index)
        return [prefix_range(head + shard + parts) for shard in shard_parts(self.shards)]


async def referrers(catalog: Catalog, txn: AsyncTransaction) -> list[Referrer]:
    """Return the foreign keys that a delete in this table must enforce. `txn` aborts if another one appears.

    Raises SchemaError if a child table has no usable index, and TransactionAborted if the link or its index is newer
    than the transaction.
    """
    conditions, write_plan, found = conditions_of(txn), await catalog.write_plan(txn), list[Referrer]()
    unknown = [child for child in write_plan.children if (catalog, child) not in conditions]
    await renew(txn, due_children(txn, unknown))
    for child in sorted(write_plan.children):
        known = conditions.get((catalog, child))
        if not isinstance(known, _NoOtherLinks):
            known = _NoOtherLinks(backend_of(txn), catalog.declaration, write_plan.is_copy, child, txn.start_ts)
            await known.look()
            conditions[catalog, child] = known
        found += known.referrers
    return found


def due_children(txn: AsyncTransaction, children: Iterable[TableLocation]) -> list[Leases]:
    """Return the catalog caches of those child tables whose views need renewal at the start of `txn`."""
    return due_among([Leases.of(backend_of(txn), child.catalog_key) for child in sorted(children)], txn.start_ts)


def links_between(child: TableLocation, row: CatalogRow, parent: Declaration, is_copy: bool) -> dict[Link, bool]:
    """Return the links from `child`, whose catalog row is `row`, to `parent`. True marks a declared link.

    `is_copy` is True if the parent was restored under another name.
    """
    if row.schema:
        # The links of a child with a stored schema need no declaration.
        return {link: True for link in row.links_of(child) if link.target.place == parent.schema.place}
    declaration = parent.child_at(child)
    declared = [] if declaration is None else declaration.declared_links(row)
    if child not in parent.children:
        # The child refers to another `Table` object, which may be meant for another database. So only its stored links
        # count.
        declared = [link for link in declared if link.among(row.links_of(child))]
    declared = [link for link in declared if not row.is_detached(link, is_parent_copy=is_copy)]
    links = {link: False for link in row.links_of(child) if not link.among(declared)} | dict.fromkeys(declared, True)
    return {link: is_declared for link, is_declared in links.items() if link.target.place == parent.schema.place}


def _has_lost_path(referrer: Referrer, old: View, new: View) -> bool:
    """Return True if the referrer's index was dropped or rebuilt, so that a search may have missed child rows."""
    since = old.row.paths(referrer.link).get(referrer.index)
    return since is not None and new.value is not None and since != new.row.paths(referrer.link).get(referrer.index)


class _NoOtherLinks(LeasedCondition):
    """Lets a delete commit only if one child table has gained no link and lost no index that was searched."""

    def __init__(
        self, backend: TxnBackend, parent: Declaration, is_copy: bool, child: TableLocation, start_ts: int
    ) -> None:
        self._backend = backend
        self._leases = Leases.of(backend, child.catalog_key)
        self._parent = parent
        self._is_copy = is_copy
        self._child = child
        self._declared = parent.child_at(child)
        self._start_ts = start_ts
        self._own_locks: tuple[int, ...] = ()
        """The id under which the commit may have locked rows of the child table."""
        self.referrers: list[Referrer] = []

    async def look(self) -> None:
        """Set `referrers` from the child's catalog row. Raises SchemaError or TransactionAborted."""
        view = await self._leases.view(self._backend, self._start_ts)
        # The view may be older than the build of an index.
        if not all(view.row.paths(link) for link in self._links(view)):
            view = await self._leases.read(self._backend)
        self.referrers, self._view = await self._find(view), view

    async def renew(self, txn_id: int) -> None:
        self._own_locks = (txn_id,)
        view = await self._leases.view(self._backend, self.holds_until())
        kept = [one.link for one in self.referrers if not _has_lost_path(one, self._view, view)]
        if not all(one.link.among(kept) for one in await self._find(view)):
            raise self._too_old()
        self._view = view

    def _links(self, view: View) -> dict[Link, bool]:
        return links_between(self._child, view.row, self._parent, self._is_copy)

    async def _find(self, view: View) -> list[Referrer]:
        links = self._links(view)
        found = [await self._referrer(view, link, is_declared) for link, is_declared in links.items()]
        return [one for one in found if one is not None]

    async def _referrer(self, view: View, link: Link, is_declared: bool) -> Referrer | None:
        row, declared = view.row, self._declared
        if view.value is None and await self._has_rows(self._start_ts):
            row = self._leases.wiped_row() or await self._rebuilt_row() or row
        paths = row.paths(link)
        if not paths:
            return await self._without_index(link, is_declared, has_stored_schema=bool(row.schema))
        usable = [name for name, since in paths.items() if since <= self._start_ts]
        if not usable and await self._has_rows(self._start_ts):
            raise self._too_old()
        # Writers that do not know the link yet do not conflict with deletes. The later scan for orphans covers their
        # rows.
        is_known = link.known != UNDATED and (is_alone(self._backend) or link.known + lease() <= view.until)
        if is_known and link.is_young(self._start_ts) and await self._has_rows(link.known):
            raise self._too_old()
        own = {None, *(declared.forms if declared else ())}
        index = min(usable or paths, key=lambda name: name not in own)
        found = Referrer.of(link, index, row.form_of(index), row.rows, is_declared=is_declared)
        return dataclasses.replace(found, has_stored_schema=True) if row.schema else found

    async def _without_index(self, link: Link, is_declared: bool, *, has_stored_schema: bool) -> Referrer | None:
        if not is_declared and is_registered(self._child):
            return None  # this release has taken the index out of use, and with it the link, as after a rollback
        if await self._has_rows(self._start_ts):
            raise link_refusals.no_index(link)
        if has_stored_schema or not is_declared or (declared := self._declared) is None:
            return None
        forms = [(None, declared.rows), *declared.forms.items()]
        index, form = next(pair for pair in forms if link.is_served_by(pair[1]))
        return Referrer.of(link, index, form, declared.rows, is_declared=True)

    async def _rebuilt_row(self) -> CatalogRow | None:
        snapshot = await snapshot_past_locks(self._backend, self._start_ts, self._own_locks)
        return None if self._declared is None else await rebuilt_row(snapshot, self._declared)

    async def _has_rows(self, moment: int) -> bool:
        snapshot = await snapshot_past_locks(self._backend, moment, self._own_locks)
        return not await is_empty(snapshot, [prefix_range(self._child.rows_head)])

    def _too_old(self) -> TransactionAborted:
        return TransactionAborted(
            f"the references of table {self._child.name!r} changed while the transaction ran, so it cannot delete rows "
            f"of table {self._parent.schema.name!r}: retry it"
        )
