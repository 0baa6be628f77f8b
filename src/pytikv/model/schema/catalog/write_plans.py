"""Compare a declaration with a catalog row: what a writer must maintain, and what a reader may use. No I/O.

A writer maintains every live index in the catalog, whether or not it declares the index. For a table with a stored
schema, `binding.rows` takes the indexes from that schema. For other tables, `Declaration.write_plan` reconstructs the
undeclared indexes from their forms.

An index is *blocked* if the writer cannot compute its entries, for example because the class lacks one of its fields.
Such a class cannot store its schema. Under an automatic schema, a live index that the schema lacks is blocked, and
stops all writes.
"""

import dataclasses
import weakref
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.renames import stored_renames, to_fields
from pytikv.model.schema.catalog import groups
from pytikv.model.schema.catalog.index_forms import (
    IndexForm,
    described_index,
    difference,
    index_form,
    names_of,
    row_form,
    widened,
)
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.row import BUILDING, MISSING, READY, CatalogRow, marked_version, version_mark
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import IndexSchema


class IndexStatus(NamedTuple):
    """The state of an index, and the reason if it is not ready.

    `state` is ``ready``, ``unbuilt`` (new, or half built), ``changed`` (its entries belong to another declaration),
    ``outdated`` (a process wrote rows and could not maintain it), ``unmigrated`` (an upgrade may change its values in
    rows that are not converted yet) or ``undeclared`` (only the database has it).
    """

    state: str
    reason: str = ""


class WritePlan(NamedTuple):
    """The indexes and foreign keys that a write must maintain, according to one version of the catalog row."""

    layout: Layout
    """A layout with all indexes to maintain. It is the table's own layout if these are just the declared ones."""
    live: frozenset[str]
    ready: frozenset[str]
    usable: Mapping[str, int]
    """The declared indexes that readers may use, each with the timestamp since which it is complete."""
    unsettled: frozenset[str]
    """The unique indexes that are not ready, and may therefore still contain duplicates."""
    unique_since: int
    """The timestamp since which all ready unique indexes are complete. Older snapshots may have stale entries."""
    blocked: Mapping[str, str]
    """The live indexes and version marks that the writer cannot maintain, each with the reason."""
    moved: str
    """How the declared key, shards or field groups differ from those of the stored rows. Empty if they match."""
    other_groups: frozenset[str]
    """The field groups that only other releases declare. Their values must be deleted together with the row."""
    unchecked: frozenset[str]
    """The declared unique indexes that are not built, so that a write cannot detect every duplicate."""
    links: tuple[Link, ...]
    """The foreign keys to enforce, whether declared or only stored. They use the field names of this class."""
    children: frozenset[TableLocation]
    """The tables that may have a foreign key to this table. `referrers` finds their links."""
    is_copy: bool
    """Whether the table was restored under another name."""
    schema: str = ""
    """The digest of the stored schema, if the table has one."""

    @property
    def indexes(self) -> Mapping[str, IndexSchema]:
        """All indexes to maintain."""
        return self.layout.schema.indexes

    def covers(self, later: WritePlan) -> bool:
        """Return True if writes that followed this plan also meet all requirements of the plan `later`."""
        mine, wanted = self.indexes, later.indexes
        return (
            later.schema == self.schema
            and not later.blocked
            and not later.moved
            and later.other_groups <= self.other_groups
            and all(mine.get(name) == wanted[name] for name in later.live)
            and later.unsettled & later.live <= self.unsettled
            and later.children <= self.children
            and all(any(own.covers(link) for own in self.links) for link in later.links)
        )


class Declaration:
    """A table as this process declares it, in a form that can be compared with a catalog row.

    Only `parents` and `children` change after construction, when the application declares further tables.
    """

    digest = ""
    """The digest of the stored schema that this declaration reads and writes by, or "" if there is none."""
    first_names: Mapping[str, str] = {}
    """The name under which each field is still stored, if a migration has renamed it."""

    def __init__(self, layout: Layout, records: Records[Any], codec: RowCodec[Any], upgrades_to: int) -> None:
        self.layout = layout
        self.schema = schema = layout.schema
        self.version = codec.version
        self.upgrades_to = upgrades_to
        """The row version that the upgrade functions produce, or 0 if there are none."""
        self.rows = row_form(schema, records, codec.renamed)
        names = {field: names_of(field, records, codec.renamed) for field in records.fields}
        self.groups = {group: {one for field in held for one in names[field]} for group, held in schema.groups.items()}
        self._names = names
        self.all_names = {one for of_field in names.values() for one in of_field}
        self.forms: dict[str, IndexForm] = {
            name: index_form(schema, one, records, codec.renamed) for name, one in schema.indexes.items()
        }
        self.stored_names = {records.wire_names.get(name, name) for name in records.fields}
        self.renamed = stored_renames(codec.renamed, records.wire_names)
        self.parents: dict[Link, Declaration] = {}
        """The declared foreign keys, each with the declaration of its parent table."""
        self.children: weakref.WeakValueDictionary[TableLocation, Declaration] = weakref.WeakValueDictionary()
        """The tables that declare a foreign key to this `Table` object."""
        self.children_by_name: Callable[[], Mapping[TableLocation, Declaration]] = dict
        """Returns the tables that declare a foreign key to any `Table` object with the same location."""
        self.cls = records.cls
        self.records = records
        self.codec = codec

    def renames(self, row: CatalogRow) -> dict[str, str]:
        """Map each former field name that any release has declared to the current field of this class."""
        fields = {self.records.wire_names.get(name, name): name for name in self.records.fields}
        return {old: fields[new] for old, new in to_fields(row.renamed | self.renamed, fields).items()}

    def _difference(self, row: CatalogRow, stored: IndexForm, declared: IndexForm) -> str:
        # The class may keep the old name of a field as a property.
        def has_field(name: str) -> bool:
            return self.records.part(name) is not None and name not in self.renames(row)

        return difference(stored, declared, has_field, row.renamed)

    @property
    def marks(self) -> list[str]:
        """The version marks that are ready once all rows have been converted to the declared version."""
        versions = () if self.schema.is_text else sorted({self.upgrades_to, self.version} - {0})
        return list(map(version_mark, versions))

    def moved(self, row: CatalogRow) -> str:
        """Describe how the declared key, shards or field groups differ from the stored ones, or return ""."""
        if not row.rows:
            return ""
        change = self._difference(row, row.rows, self.rows)
        return change or groups.lacking_group(row.rows, self.groups, self.all_names)

    def change(self, row: CatalogRow, name: str) -> str:
        """Describe how the declaration of the index `name` differs from its stored form, or return ""."""
        held, declared = row.forms.get(name), self.forms.get(name)
        # An index with expressions always has a form, unless pytikv 0.1 has built it or rewritten the catalog.
        if not held and declared and "expressions" in declared and name in row.live():
            return "the catalog does not have its expressions"
        return self._difference(row, held, declared) if held and declared else ""

    def state(self, row: CatalogRow, name: str) -> str:
        """Return READY, BUILDING or MISSING. An index that was built with another definition counts as missing."""
        state = row.indexes.get(name)
        return state if state in (READY, BUILDING) and not self.change(row, name) else MISSING

    def status(self, row: CatalogRow, name: str) -> IndexStatus:
        """Return the status of the index `name`, ignoring rows that await an upgrade."""
        if name not in self.forms:
            return IndexStatus("undeclared", "the table does not declare it")
        if change := self.change(row, name):
            return IndexStatus("changed", f"its declaration changed ({change})")
        if row.indexes.get(name) == READY:
            return IndexStatus("ready")
        if name in row.outdated:
            return IndexStatus("outdated", f"a process wrote rows and could not maintain it ({row.outdated[name]})")
        return IndexStatus("unbuilt", "the table had rows before the index was declared, or it was dropped")

    def refuse_foreign(self, row: CatalogRow) -> None:
        """Raise SchemaError if this is a restored copy that declares an index whose text keys the original uses."""
        for name, owner in row.foreign.items():
            if name in self.forms:
                raise SchemaError(
                    f"table {self.schema.name!r} is a copy of table {owner!r}, which owns the text keys of index "
                    f"{name!r}: declare the copy without that index, or rename it with Index(..., name=...)"
                )

    def note(self, row: CatalogRow) -> None:
        """Record this declaration in `row`: its new indexes, renamed fields, and the key types that it may write."""
        self.refuse_foreign(row)
        if self.moved(row):
            return
        row.rows = widened(row.rows, self.rows) if row.rows else self.rows
        # A class that has both names uses the old name for another field.
        row.renamed = {old: new for old, new in row.renamed.items() if not {old, new} <= self.stored_names}
        row.renamed |= self.renamed
        for name, form in self.forms.items():
            row.indexes.setdefault(name, MISSING)
            if not self.change(row, name):
                row.forms[name] = widened(row.forms.get(name, form), form)
        row.links = [link.with_names_of(link.among(self.parents) or link) for link in row.links]

    @property
    def relatives(self) -> list[Declaration]:
        """The declarations of the parent and child tables."""
        return [*self.parents.values(), *self._declared_children()]

    def _declared_children(self) -> list[Declaration]:
        # `valuerefs` copies, so another thread may declare a child meanwhile.
        return list(filter(None, [reference() for reference in self.children.valuerefs()]))

    def child_at(self, place: TableLocation) -> Declaration | None:
        """Return this process's declaration of the child table at `place`, if it has one."""
        return self.children.get(place) or self.children_by_name().get(place)

    def children_in(self, row: CatalogRow) -> frozenset[TableLocation]:
        """Return the child tables that `row` lists, together with the declared ones."""
        return frozenset(row.children).union(child.schema.place for child in self._declared_children())

    def declared_links(self, row: CatalogRow) -> list[Link]:
        """Return the declared foreign keys, each with the state that `row` records for it."""
        return [link.in_state_of(link.among(row.links) or link) for link in self.parents]

    def _other_links(self, row: CatalogRow) -> list[Link]:
        """Return the links in `row` that are not declared, except those over a field that the class lacks."""
        by_name = self.renames(row) | {name: field for field, names in self._names.items() for name in names}
        links = []
        for link in row.links_of(self.schema.place):
            fields = [next((by_name[name] for name in names if name in by_name), "") for names in link.names]
            if all(fields) and not link.among(self.parents):
                links.append(link._replace(fields=tuple(fields)))
        return links

    def write_plan(self, row: CatalogRow) -> WritePlan:
        """Return the write plan under `row`. Raises SchemaError if a write would overwrite another table's index."""
        self.refuse_foreign(row)
        indexes, blocked = dict(self.schema.indexes), {}
        for name in row.live():
            if version := marked_version(name):
                if self.version < version:
                    blocked[name] = f"its version is {self.version}"
            elif name not in self.forms or self.change(row, name):
                found = described_index(name, row.forms.get(name), self.schema, self.records, self.renames(row))
                if isinstance(found, str):
                    blocked[name] = found
                else:
                    indexes[name] = found
        layout = self.layout
        if indexes != self.schema.indexes:
            layout = type(layout)(dataclasses.replace(self.schema, indexes=indexes), self.records, self.codec)
        ready = frozenset(name for name in indexes if row.indexes.get(name) == READY)
        usable = {name: row.since.get(name, 0) for name in self.forms if self.state(row, name) == READY}
        return WritePlan(
            layout=layout,
            live=frozenset(indexes.keys() & row.live()),
            ready=ready,
            usable=usable,
            unsettled=_unique(indexes) - ready,
            unique_since=row.complete_since(_unique(indexes) & ready),
            blocked=blocked,
            moved=self.moved(row),
            other_groups=frozenset(row.rows.get("groups", {}).keys() - self.groups.keys()),
            unchecked=_unique(self.schema.indexes).difference(usable),
            links=(*self.declared_links(row), *(self._other_links(row) if row.links else ())),
            children=self.children_in(row),
            is_copy=bool(row.original),
            schema=row.schema,
        )


def initial_catalog_rows(family: Mapping[TableLocation, Declaration], now: int) -> dict[TableLocation, CatalogRow]:
    """Return the initial catalog rows of related empty tables, with their indexes and mutual links ready.

    Every writer creates the catalog row of its table first. So if related tables get their rows in one transaction, no
    writer can miss a link between them, and nobody has to wait for a lease.
    """
    rows = {place: CatalogRow({}, {}) for place in family}
    for place, declaration in family.items():
        row = rows[place]
        declaration.note(row)
        row.indexes = dict.fromkeys([*declaration.forms, *declaration.marks], READY)
        row.links = [link._replace(since=now) for link in declaration.parents if link.target.place in family]
        for link in row.links:
            rows[link.target.place].children.add(place)
    return rows


def _unique(indexes: Mapping[str, IndexSchema]) -> frozenset[str]:
    return frozenset(name for name, index in indexes.items() if index.is_unique)
