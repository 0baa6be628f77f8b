"""The write hook that enforces foreign keys. It uses `parents` for child rows, and `cascade` for deletes.

It runs only if the catalog or the declaration has a foreign key from or to the table. A write that leaves a row's
foreign key unchanged needs no check: a delete of the parent finds that row, and then fails or writes it too.
"""

import collections
import contextlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

from pytikv.model.errors import ReferenceViolation
from pytikv.model.references.cascade import Cascade, ParentTable, RowsFromSchema
from pytikv.model.references.guards import mark_key
from pytikv.model.references.parents import Parent, hold_parents, keys_to_read, missing, parent_at
from pytikv.model.references.relations import Relations
from pytikv.model.rows.changes import DELETE, PUT, UPDATE, RowChange, Write
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.write_plans import Declaration, WritePlan
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.location import TableLocation

_Paths = Collection[str | None]
"""The names of the indexes that begin with the fields of a reference, and None if the key does."""


class _Consequences:
    """The cascades and parent checks that a call and its nested writes run after computing their own changes."""

    def __init__(self, pending: Pending, table: Declaration) -> None:
        self._pending = pending
        self.cascade = Cascade(pending, table)
        self.parents: list[Parent] = []

    async def run(self) -> None:
        await self.cascade.run()
        writes = self._pending.writes
        stored = []
        for parent in self.parents:
            if parent.row_key not in writes:
                stored.append(parent)
            elif writes[parent.row_key] is None:
                raise missing(parent)
        writes.update(await hold_parents(self._pending.txn, stored))


class References(WriteHook):
    """The write hook that enforces the foreign keys from and to one table."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(
        self, catalog: Catalog, children: Mapping[TableLocation, Relations], rows_from_schema: RowsFromSchema
    ) -> None:
        self._table = ParentTable(catalog, children, rows_from_schema)
        self._place = catalog.declaration.schema.place

    def applies_to(self, write_plan: WritePlan) -> bool:
        return bool(write_plan.links or write_plan.children)

    def may_skip_read(self, write: Write[Any]) -> bool:
        return not write.write_plan.links

    def keys_ahead(self, write: Write[Any]) -> Iterable[bytes]:
        """Return the keys to prefetch: the marks of deleted rows, or the parents of written rows and their marks."""
        if write.kind == DELETE:
            return [mark_key(self._place, row.row_key) for row in write.rows] if write.write_plan.children else ()
        # An update has its new rows only after its first read.
        if write.kind == UPDATE and not write.written():
            given = list(map(write.encoder.in_entry_names, write.given_changes()))
            named = [self._parent_in(link, write, fields) for link in write.write_plan.links for fields in given]
            return keys_to_read(filter(None, named))
        return keys_to_read(self._new_parents(write))

    async def follow(self, write: Write[Any], pending: Pending) -> None:
        """Check the parents of written rows, and handle the children of deleted ones. Raises ReferenceViolation."""
        parents = self._new_parents(write)
        if parents and write.options.defers_parents:
            later = _Consequences(pending, self._table.catalog.declaration)
            later.parents, parents = parents, []
            write.check_parents = later.run
        deleted = [row.old for row in write.rows if row.old and row.new is None] if write.write_plan.children else []
        if not parents and not deleted:
            return

        # A nested write only reports to the write that runs the cascade, so a long chain needs no recursion.
        running: _Consequences | None = pending.shared.get(_Consequences)
        consequences = running or _Consequences(pending, self._table.catalog.declaration)
        consequences.parents += parents
        if deleted:
            consequences.cascade.add(self._table, deleted)
        if running is None:
            pending.shared[_Consequences] = consequences
            try:
                await consequences.run()
            except ReferenceViolation as error:
                # Only a batch has rows without records. It goes on with the others, so it must know all orphans.
                if write.kind == PUT and not write.records and len(write.rows) > 1:
                    found = await pending.txn.batch_get([one.row_key for one in parents])
                    error._orphans = _orphans(write, found)  # noqa: SLF001 (not for programs)
                raise
            finally:
                del pending.shared[_Consequences]

    def own_parents(self, write: Write[Any], new: NewRow[Any]) -> Iterator[bytes]:
        for link in write.write_plan.links:
            if link.target.place == link.child:
                paths = write.encoder.layout.paths_by_prefix.get(link.fields, ())
                parent = parent_at(link, _new_reference(write, link, paths, new))
                if parent is not None:
                    yield parent.row_key

    def _parent_in(self, link: Link, write: Write[Any], fields: Mapping[str, Any]) -> Parent | None:
        """Return the parent that the changed `fields` of an update name, or None if they do not determine one."""
        if all(fields.get(field) is not None for field in link.fields):
            # The check of the changed record reports a value that does not fit.
            with contextlib.suppress(ValueError, OverflowError):
                convert = write.encoder.entry_rows.records.key_converter
                return parent_at(link, tuple(convert(field)(fields[field]) for field in link.fields))
        return None

    def _new_parents(self, write: Write[Any]) -> list[Parent]:
        """Return the parents that the written rows refer to, except where a row's foreign key is unchanged."""
        found: list[Parent] = []
        for link in write.write_plan.links:
            if changed := _changed_references(write, link):
                found += filter(None, [parent_at(link, key) for key in dict.fromkeys(changed.values())])
        return found


def _changed_references(write: Write[Any], link: Link) -> dict[RowChange[Any], tuple[Any, ...]]:
    """Map each written row whose foreign key `link` is new or changed to the values of that key."""
    paths = write.write_plan.layout.paths_by_prefix.get(link.fields, ())
    changed = {}
    for row in write.rows:
        if row.new is None:
            continue
        # A row that replaces an expired one is new.
        old = None if row.is_expired else row.old
        # The key of a row never changes, and `Indexes` has found out which rows keep all their entries.
        if old is not None and paths and (None in paths or row.new.omits_entries or row.before is row.new.entries):
            continue
        key = _new_reference(write, link, paths, row.new)
        if old is None or key != _stored_reference(link, paths, old.key, row.before):
            changed[row] = key
    return changed


def _new_reference(write: Write[Any], link: Link, paths: _Paths, new: NewRow[Any]) -> tuple[Any, ...]:
    """Return the values of the foreign key `link` in the row `new`."""
    key = _stored_reference(link, paths, new.key, new.entries)
    if key is not None:
        return key
    decoder = write.encoder.entry_rows
    record = new.record if write.encoder.is_direct else decoder.codec.decode_one(new.puts[new.row_key])
    return decoder.records.key_picker(link.fields)(record)


def _stored_reference(
    link: Link, paths: _Paths, key: tuple[Any, ...], entries: Sequence[Entry]
) -> tuple[Any, ...] | None:
    """Extract the values of the foreign key `link` from a row's `key` or `entries`. None if neither has them."""
    if None in paths:
        return key[: len(link.fields)]
    for entry in entries:
        if entry.values and entry.index_name in paths:
            return entry.values[: len(link.fields)]
    return None


def _orphans(write: Write[Any], stored: Collection[bytes]) -> dict[bytes, tuple[bytes, ReferenceViolation]]:
    """Find the rows of a put whose parent is neither `stored` nor written as a valid row of the same put.

    Map the key of each such row to the key of its parent and the error.
    """
    children: dict[bytes, list[tuple[bytes, Parent]]] = collections.defaultdict(list)
    for link in write.write_plan.links:
        for row, key in _changed_references(write, link).items():
            parent = parent_at(link, key)
            if parent is not None and parent.row_key not in stored:
                children[parent.row_key].append((row.row_key, parent))
    written = {row.row_key for row in write.rows}
    absent = [row_key for row_key in children if row_key not in written]
    orphans: dict[bytes, tuple[bytes, ReferenceViolation]] = {}
    # The list grows during the loop, because the children of an orphan are orphans too.
    for row_key in absent:
        for child, parent in children.get(row_key, ()):
            if child not in orphans:
                orphans[child] = row_key, missing(parent)
                absent.append(child)
    return orphans
