"""Keep a release from deleting or changing children by a rule that it has given up.

The stored reference stays until `finish`, because the old release relies on it. The new release cannot follow its own
rule yet either, since the old one might meet orphans or None. So its delete is refused.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable, Iterator
from typing import Any

from pytikv.jobs.source_modules import source_of
from pytikv.model.catalog.links import Link
from pytikv.model.errors import ReferenceViolation, shown
from pytikv.model.references.declaration import AnyTable
from pytikv.model.references.parents import Parent, parent_at, violation
from pytikv.model.references.relations import declared_tables
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.changes import Write
from pytikv.model.rows.expiry import time_of
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.pending import Pending
from pytikv.model.schemas.declared import schema_of
from pytikv.model.schemas.fit import in_names_of
from pytikv.model.schemas.schema import Reference, Schema
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow


def program_tables() -> list[AnyTable]:
    """Return the declared tables, except those of migration files, which only serve their own step."""
    return [table for table in declared_tables() if source_of(table.rows.records.cls.__module__) is None]


class EndingReferences(Participant):
    """Refuses the writes of a cascade in a child table that this program declares without the stored rule."""

    sees_records = False

    def __init__(self, schema: Schema, rows: Rows[Any]) -> None:
        self._schema = schema
        self._rows = rows
        self._declared = weakref.WeakKeyDictionary[AnyTable, tuple[Reference, ...]]()

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        """See `Participant`. It needs the deletes that the call has decided so far."""
        for link in self._given_up(write) if pending.writes else ():
            for parent in _parents(write, link, await self._live_rows(write, pending)):
                if pending.writes.get(parent.row_key, b"") is None:
                    raise _refusal(parent)

    async def _live_rows(self, write: Write[Any], pending: Pending) -> list[StoredRow]:
        # The deletes of a cascade do not set `is_expired`.
        old = [row.old for row in write.rows if row.old is not None]
        expired = await self._rows.expired(pending.read, old, await time_of(pending.txn))
        return [row for row in old if row.row_key not in expired]

    def _given_up(self, write: Write[Any]) -> list[Link]:
        stored = self._schema
        views = [table for table in program_tables() if table.schema.place == stored.place]
        declared = {ref for view in views for ref in self._references_of(view)}
        # A program without the table has no rule of its own.
        ending = {(ref.fields, ref.on_delete) for ref in stored.announced.ending_refs if views and ref not in declared}
        return [link for link in write.duty.links if (link.fields, link.on_delete) in ending]

    def _references_of(self, table: AnyTable) -> tuple[Reference, ...]:
        if table not in self._declared:
            self._declared[table] = in_names_of(schema_of(table).replace(indexes={}), self._schema).refs
        return self._declared[table]


def _parents(write: Write[Any], link: Link, rows: Iterable[StoredRow]) -> Iterator[Parent]:
    """Yield the parent that each row referred to before the write."""
    decoder = write.encoder.entry_rows
    key_of = decoder.records.key_picker(link.fields)
    for row in rows:
        if parent := parent_at(link, key_of(decoder.codec.decode_one(row.values[0]))):
            yield parent


def _refusal(parent: Parent) -> ReferenceViolation:
    link = parent.link
    text = (
        f"cannot delete the row {shown(given_key(parent.key))} of table {link.target.place.name!r}, because rows of "
        f"table {link.child.name!r} refer to it in {link.name!r}. This program does not declare their present rule, "
        f"on_delete={link.on_delete!r}, which ends with pytikv schema finish: wait for that, or change these rows first"
    )
    return violation(link, parent.key, text)
