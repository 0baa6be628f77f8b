"""Keep the catalog rows of owned tables consistent with their schemas.

The schema defines the indexes and references, and the catalog row has their states. In a new table they are ready at
once. In an existing table, `work` builds or validates them first.
"""

from collections.abc import Mapping

from pytikv.client.txn.for_tables.access import write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.migrations.runner.records import END_OF_ADOPTION, TableRecord
from pytikv.model.migrations.runner.state import State
from pytikv.model.schema.catalog import groups
from pytikv.model.schema.catalog.closed_tables import CREATING
from pytikv.model.schema.catalog.index_forms import widened
from pytikv.model.schema.catalog.links import Link, Target
from pytikv.model.schema.catalog.row import MISSING, READY, CatalogRow
from pytikv.model.schema.catalog.stored_schema import write_schema
from pytikv.model.schema.catalog.transitions import claim_index_keys
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.schema import Reference, StoredSchema
from pytikv.model.storage.location import TableLocation


def parent_of(schema: StoredSchema, ref: Reference) -> TableLocation:
    """Return the location of the parent table of `ref`, which may belong to another folder or have no migrations."""
    return TableLocation(ref.parent, schema.prefix if ref.parent_prefix is None else ref.parent_prefix, is_text=False)


def link_of(schema: StoredSchema, ref: Reference, parent: CatalogRow | None = None) -> Link:
    """Return the reference `ref` of the table `schema` in the form that the catalog stores.

    `parent` is the catalog row of the parent table. Without it, the link lacks the layout of the parent's key, and
    serves only to find the stored link.
    """
    key = parent.rows if parent else {}
    descending = tuple(part.startswith("-") for part in key.get("fields", ()))
    names = tuple(tuple(sorted(schema.fields[field].stored_names)) for field in ref.fields)
    target = Target(parent_of(schema, ref), descending, key.get("shards", 0))
    return Link(schema.place, ref.fields, names, target, ref.on_delete)


def is_complete(schema: StoredSchema, record: TableRecord, rows: Mapping[TableLocation, CatalogRow]) -> bool:
    """Return True if the catalog `rows` have exactly the indexes and references of `schema`, and all are ready."""
    row = rows[schema.place]
    if row.closed:
        return True
    links = row.links_of(schema.place)
    for ref in schema.refs:
        stored, parent = link_of(schema, ref).among(links), rows.get(parent_of(schema, ref))
        if stored is None or stored.on_delete != ref.on_delete or not row.trusts(stored):
            return False
        if parent is not None and schema.place not in parent.children:
            return False
    if any(row.indexes.get(name) != READY for name in schema.indexes):
        return False
    # During an adoption, earlier versions of pytikv may list their own indexes again, so extra ones are tolerated.
    return bool(record.adoption) or (len(row.index_states), len(links)) == (len(schema.indexes), len(schema.refs))


class CatalogEdit:
    """Collects the changes that one transaction makes to catalog rows. `write` stores them."""

    def __init__(self, txn: AsyncTransaction) -> None:
        self._txn = txn
        self._rows: dict[TableLocation, CatalogRow] = {}
        self._created: dict[TableLocation, StoredSchema] = {}

    async def _row(self, place: TableLocation) -> CatalogRow:
        return self._rows.get(place) or CatalogRow.decode(await self._txn.get(place.catalog_key))

    async def update(self, old: State, new: State, place: TableLocation) -> None:
        """Store the schema that `new` has for the table at `place`, and update the table's catalog row.

        Unless an adoption is still pending, this also locks out the versions of pytikv that know no schemas.
        """
        # Commands that only read the state, such as `schema status`, do not need the code that writes rows.
        from pytikv.model.binding.binding import shared_rows

        schema, record, before = new.schemas[place], new.records[place], old.records.get(place)
        has_same_state = before is not None and not before.adoption and before.is_closed == record.is_closed
        if has_same_state and schema == old.schemas[place]:
            return
        row = self._rows[place] = await self._row(place)
        row.is_automatic = False
        declaration = shared_rows(schema).catalog.declaration
        if place not in old.existing:
            row = await self._create(schema, declaration, is_closed=record.is_closed)
        elif place.is_text and await self._txn.get(place.catalog_key) is None:
            # Other clients that wrote this table with text keys have maintained its indexes themselves.
            row.indexes = dict.fromkeys(schema.indexes, READY)
        elif place in old.schemas:
            added = schema.indexes.keys() - old.schemas[place].indexes.keys()
            await claim_index_keys(self._txn, declaration.schema, added)
            if place in old.empty and record.running is None:
                row.indexes |= dict.fromkeys(sorted(added), READY)

        if record.adoption:
            _share_forms(row, declaration)
        else:
            _replace_forms(row, declaration, schema)
            await self._forget_inference(row, place)
        if not record.adoption or (record.running and record.running.key.endswith(END_OF_ADOPTION)):
            await self._lock_out(row, place)
        await write_schema(self._txn, row, schema)

    async def _create(self, schema: StoredSchema, declaration: Declaration, *, is_closed: bool) -> CatalogRow:
        """Return the catalog row of a new table. It replaces any row that a query or an earlier step has left."""
        await claim_index_keys(self._txn, declaration.schema, schema.indexes)
        children = self._rows[schema.place].children
        row = self._rows[schema.place] = CatalogRow(dict.fromkeys(schema.indexes, READY), {}, children=children)
        if is_closed:
            row.closed = CREATING
        else:
            self._created[schema.place] = schema
        return row

    async def _lock_out(self, row: CatalogRow, place: TableLocation) -> None:
        if not row.lockout and not place.is_text:
            await self._txn.put(place.lockout_key, b"\x01")
        row.lockout = place.keys

    async def _forget_inference(self, row: CatalogRow, place: TableLocation) -> None:
        if row.description:
            await self._txn.delete(place.description_key)
        for mark in row.indexes.keys() - row.index_states.keys():
            row.forget(mark)
        row.description = ""
        for notes in (row.stored_memory, row.stored_facts, row.renamed, row.noted, row.upgraded, row.work):
            notes.clear()

    async def write(self) -> None:
        """Store the references of the new tables in the catalog, and write all changed catalog rows."""
        for schema in self._created.values():
            for ref in schema.refs:
                await self._link(schema, ref)
        await write_all(self._txn, {place.catalog_key: row.encode() for place, row in self._rows.items()})

    async def _link(self, schema: StoredSchema, ref: Reference) -> None:
        place, now = parent_of(schema, ref), int(self._txn.start_ts)
        parent = await self._row(place)
        if not parent.rows:
            # A later step may create the parent. The table is incomplete until then.
            return
        link = link_of(schema, ref, parent)
        # The writers of an existing parent learn of the link only when their schema leases end.
        is_unwritten = place in self._created or parent.closed == CREATING
        link = link._replace(since=now) if is_unwritten else link.unchecked(now, is_new=True)
        self._rows[schema.place].links.append(link)
        self._rows[place] = parent
        parent.children.add(schema.place)


def _share_forms(row: CatalogRow, declaration: Declaration) -> None:
    """Add the key and index definitions of `declaration` to the catalog `row` of a table that is being adopted.

    The definitions of existing indexes are kept, because earlier versions of pytikv still read them.
    """
    row.rows = widened(row.rows, declaration.rows) if row.rows else declaration.rows
    if declaration.groups:
        row.rows = groups.settled(groups.announced(row.rows, declaration.groups), declaration.groups)
    for name, form in declaration.forms.items():
        if row.indexes.setdefault(name, MISSING) == MISSING or name not in row.forms:
            row.forms[name] = form


def _replace_forms(row: CatalogRow, declaration: Declaration, schema: StoredSchema) -> None:
    row.rows = {**row.rows, **declaration.rows}
    row.forms |= {name: form for name, form in declaration.forms.items() if name in row.indexes}
    renamed = [link_of(schema, ref) for ref in schema.refs]
    for at, link in enumerate(row.links):
        if own := link.among(renamed):
            row.links[at] = link._replace(fields=own.fields, names=own.names)
