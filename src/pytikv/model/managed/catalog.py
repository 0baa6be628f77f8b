"""The catalog of a class that is bound to a schema. It only reads: migrations make all changes of the catalog row.

The schema says what the indexes and references are, and the row says which of them are in use.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.catalog import groups
from pytikv.model.catalog.duties import Declaration, Duty, IndexStatus
from pytikv.model.catalog.index_forms import Form
from pytikv.model.catalog.leases import View
from pytikv.model.catalog.links import Link
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.catalog.rules import Rules
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.errors import SchemaError
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.schemas.fields import Field
from pytikv.model.schemas.fit import Fit
from pytikv.model.schemas.schema import Schema
from pytikv.model.schemas.stored_form import digest_of
from pytikv.model.storage.layout import Layout
from pytikv.observe.redaction import free_of_values


class BoundDeclaration(Declaration):
    """A class under one schema. `layout` has the indexes that the class declares, by its own names for them."""

    def __init__(self, layout: Layout, encoder: Encoder[Any], schema: Schema, fit: Fit) -> None:
        super().__init__(layout, encoder.records, encoder.codec, 0)
        self.stored_schema = schema
        self.digest = digest_of(schema)
        self._encoder = encoder
        self._index_names = fit.indexes
        self._fields = {own: schema.fields[name] for own, name in fit.names.items()}
        self.first_names = {
            own.name: stored.stored_name
            for own, stored, _ in fit.record.fields
            if own.stored_name != stored.stored_name
        }
        self.all_names = {name for field in self._fields.values() for name in field.stored_names}
        self.rows = self._with_stored_names(self.rows)
        self.forms = {name: self._with_stored_names(form) for name, form in self.forms.items()}

    def _with_stored_names(self, form: Form) -> Form:
        # The name of a field is left out, because a later field may get it.
        fields = [self._fields.get(part.removeprefix("-")) for part in form["fields"]]
        pairs = zip(fields, form["fields"], strict=True)
        return {**form, "names": [sorted(field.stored_names) if field else [part] for field, part in pairs]}

    def moved(self, row: CatalogRow) -> str:
        """Return an empty text: `fit` has compared the keys."""
        return ""

    def change(self, row: CatalogRow, name: str) -> str:
        """Return an empty text: a migration gives a changed index another name."""
        return ""

    def state(self, row: CatalogRow, name: str) -> str:
        """See `Declaration`."""
        return super().state(row, self._index_names.get(name, name))

    def status(self, row: CatalogRow, name: str) -> IndexStatus:
        """See `Declaration`."""
        if self.state(row, name) == READY:
            return IndexStatus("ready")
        return IndexStatus("unbuilt", "its migration has not built it")

    def duty(self, row: CatalogRow) -> Duty:
        """See `Declaration`."""
        layout, decoder = self._encoder.entry_layout, self._encoder.entry_rows
        live = {name: index for name, index in layout.schema.indexes.items() if name in row.live()}
        if len(live) < len(layout.schema.indexes):
            layout = type(layout)(dataclasses.replace(layout.schema, indexes=live), decoder.records, decoder.codec)
        ready = frozenset(name for name in live if row.indexes[name] == READY)
        return Duty(
            layout=layout,
            live=frozenset(live),
            ready=ready,
            usable={own: row.since.get(name, 0) for own, name in self._index_names.items() if name in ready},
            unsettled=frozenset(name for name, index in live.items() if index.is_unique) - ready,
            blocked={},
            moved="",
            renamed={},
            leaves_notes=False,
            new_groups=frozenset(),
            other_groups=frozenset((*self.stored_schema.groups, *row.rows.get("groups", ()))).difference(self.groups),
            unchecked=frozenset(),
            links=tuple(filter(None, map(self._own_link, row.links_of(self.schema.place)))),
            children=self.children_in(row),
            is_copy=bool(row.original),
            schema=row.schema,
        )

    def _own_link(self, link: Link) -> Link | None:
        """Return a link with the names that its fields have in the index entries. None: it is of a later schema."""
        return _named_like(link, self._fields if self._encoder.is_direct else self.stored_schema.fields)

    def link_in_class(self, link: Link) -> Link | None:
        """Return a link with the class's names of its fields. None: the class omits one."""
        return _named_like(link, self._fields)


def _named_like(link: Link, fields: Mapping[str, Field]) -> Link | None:
    own = {name: key for key, field in fields.items() for name in field.stored_names}
    found = tuple(next((own[name] for name in names if name in own), "") for names in link.names)
    return link._replace(fields=found) if all(found) else None


class _BoundRules(Rules):
    """A reader may go on under an older schema, because stored names never change. `Catalog` stops its writes."""

    def __init__(self, declaration: BoundDeclaration) -> None:
        self._declaration = declaration

    def _misfit(self, row: CatalogRow) -> str:
        own = self._declaration
        for name, index in own.schema.indexes.items() if row.lockout else ():
            if index.runs_code(own.records.fields):
                return f"its index {name!r} is declared with a function or a property: use the migration's expression"
        # Before its adoption, a table may have moved a field out of a group without rewriting its rows.
        if lacking := groups.lacking_group(row.rows, own.groups, own.all_names):
            return f"older rows have other groups ({lacking}): give the class a field of that group"
        return ""

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        return not self._misfit(view.row)

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        if misfit := self._misfit(view.row):
            raise self._declaration.stored_schema.error(misfit)

    async def introduce(self, backend: TxnBackend, view: View) -> View:
        await self.refuse_misfit(backend, view)
        return view

    def digest(self, index: str | None = None) -> str:
        # An index keeps its definition for as long as it has its name.
        return self._declaration.digest if index is None else ""


class BoundCatalog(Catalog):
    """The catalog of one class under one schema."""

    def __init__(self, declaration: BoundDeclaration) -> None:
        super().__init__(declaration, lambda _: _BoundRules(declaration))
        self.identity += declaration.digest

    def _not_ready(self, row: CatalogRow, index: str, status: IndexStatus) -> SchemaError:
        state = self.declaration.state(row, index)
        error = SchemaError(
            f"index {index!r} of table {self._schema.name!r} is {state}, because {status.reason}. "
            "Run pytikv schema apply"
        )
        return free_of_values(error)

    async def _is_new(self, backend: TxnBackend, view: View, moment: int | None) -> bool:
        return False

    def _wrong_entry(self, index: str) -> SchemaError:
        if not self.declaration.records.runs_code:
            return super()._wrong_entry(index)
        return SchemaError(
            f"index {index!r} of table {self._schema.name!r} has an entry that does not match its record, so queries "
            "may miss rows. If a validator changes the stored value, store its result with a Backfill. "
            "table.check(db) lists the rows"
        )
