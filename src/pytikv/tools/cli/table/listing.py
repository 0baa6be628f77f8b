"""`table ls` and `table show`: which tables there are, how large they are, and what they hold."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from pytikv.files.escape import escape, unescape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import command
from pytikv.tools.cli.table.modules import NameArgument, ReadFlags, TableFlags, find_tables

if TYPE_CHECKING:
    from pytikv import AsyncTransactionClient, TransactionClient
    from pytikv.model import Table
    from pytikv.model.schema.catalog.linking import StoredLink
    from pytikv.model.schema.catalog.links import Link
    from pytikv.model.schema.definition.description import IndexDescription
    from pytikv.model.upkeep.footprint import TableLocation
    from pytikv.model.upkeep.sizes import Size, TableSizes


_LOOK_S: Final = 10.0
_OPTIONS: Final = (
    *("table", "class", "key", "keys", "version", "shards", "codec", "prefix"),
    *("expires", "revision", "updated", "ids"),
)


@command("pytikv table ls --tables shop.tables", "pytikv table ls --sizes --url tikv://pd1:2379")
def ls(
    prefix: Annotated[
        str, typer.Option(metavar="BYTES", description="Without --tables: search only the keys with this prefix.")
    ] = "",
    sizes: Annotated[
        bool,
        typer.Option("--sizes", description="Count the rows and bytes of each table and index. This reads them all."),
    ] = False,
    flags: TableFlags = TableFlags(),
) -> None:
    """List the tables of a module, or without --tables those that the store has.

    Sizes are those of the current keys and values, without replicas, older versions and the store's compression.
    """
    if flags.tables:
        _list_declared(flags, list(find_tables(flags.tables).values()), sizes=sizes)
    else:
        _list_stored(flags, unescape(prefix), sizes=sizes)


def _list_declared(flags: TableFlags, tables: Sequence[Table[Any]], *, sizes: bool) -> None:
    if sizes:
        from pytikv.model.upkeep.footprint import TableLocation

        with flags.connect() as db:
            places = [TableLocation(table.name, table.schema.prefix, table.schema.is_text) for table in tables]
            found = [_measure(db, place, table.schema.indexes) for place, table in zip(places, tables, strict=True)]
        _show_sizes(places, found, list(map(_declaration, tables)), as_json=flags.as_json)
    else:
        rows = [[one.name, one.cls.__name__, _parts(one.schema.key), ", ".join(one.schema.indexes)] for one in tables]
        output.listing(map(_declaration, tables), ["table", "class", "key", "indexes"], rows, as_json=flags.as_json)


def _list_stored(flags: TableFlags, prefix: bytes, *, sizes: bool) -> None:
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.discovery import MAX_OTHER_KEYS, stored_tables

    with flags.connect() as db:
        found, is_complete = in_client(db, stored_tables, prefix)
        places = [one.place for one in found]
        measured = [_measure(db, place, ()) for place in places if sizes]
        elsewhere = [] if found else _keyspaces_with_tables(db, flags.url, prefix)
    objects = [
        {"table": one.name, "prefix": escape(one.prefix), "keys": one.keys, "key": one.key, "indexes": one.indexes}
        for one in found
    ]
    if measured:
        _show_sizes(places, measured, objects, as_json=flags.as_json)
    elif found:
        rows = [[one.name, escape(one.prefix), ", ".join(one.key), _states(one.indexes)] for one in found]
        output.listing(objects, ["table", "prefix", "key", "indexes"], rows, as_json=flags.as_json)
    if not is_complete:
        output.note(
            f"the search ended after {MAX_OTHER_KEYS:,} keys that belong to no table: use --prefix to find further "
            "tables"
        )
    if elsewhere:
        output.note(f"this keyspace has no tables, but these have: {', '.join(elsewhere)}; name one in the URL")
    elif is_complete and not found:
        output.note("the store has no tables")


def _keyspaces_with_tables(db: TransactionClient, url: str, prefix: bytes) -> list[str]:
    """Return the other keyspaces in which tables are found within `_LOOK_S`."""
    import pytikv
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.discovery import stored_tables
    from pytikv.tools.cli.keyspace import find_keyspaces

    names: list[str] = []
    if db.config.api_version != 2:
        return names
    # A hint must not fail a command that has done its work.
    with contextlib.suppress(Failure, pytikv.TikvError), pytikv.deadline(_LOOK_S):
        for keyspace in find_keyspaces(url):
            if keyspace.state != "enabled" or keyspace.name == (db.config.keyspace or "DEFAULT"):
                continue
            with pytikv.TransactionClient.connect(db, keyspace=keyspace.name) as other:
                tables, _ = in_client(other, stored_tables, prefix)
            if tables:
                names.append(keyspace.name)
    return names


def _states(indexes: dict[str, str]) -> str:
    return ", ".join(index if state == "ready" else f"{index} ({state})" for index, state in indexes.items())


def _measure(db: TransactionClient, place: TableLocation, declared: Iterable[str]) -> TableSizes:
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.sizes import measure

    with output.task(f"measure {place.name}") as update:

        def tell(index: str | None, size: Size) -> None:
            what = "rows" if index is None else f"index {index}"
            update(detail=f"{what}: {output.amount(size.pairs, 'key')}, {size.size_bytes:,} bytes")

        found: TableSizes = in_client(db, measure, place, declared, tell)
    return found


def _show_sizes(
    places: Sequence[TableLocation], sizes: Sequence[TableSizes], objects: Sequence[dict[str, Any]], *, as_json: bool
) -> None:
    """Print a line for the rows of each table and one for each index, or the tables' JSON `objects` with the sizes."""
    if as_json:
        for one, (rows, indexes) in zip(objects, sizes, strict=True):
            entries = {name: {"entries": size.pairs, "bytes": size.size_bytes} for name, size in indexes.items()}
            output.print_json(one | {"rows": rows.pairs, "bytes": rows.size_bytes, "index_sizes": entries})
        return
    lines = [
        [place.name, escape(place.prefix), index, *map(output.number, size)]
        for place, (rows, indexes) in zip(places, sizes, strict=True)
        for index, size in {"": rows, **indexes}.items()
    ]
    output.table(["table", "prefix", "index", "rows", "bytes"], lines, right=3)


def _parts(parts: Iterable[Any]) -> str:
    return ", ".join(f"{part.field} descending" if part.is_descending else part.field for part in parts)


def _declaration(table: Table[Any]) -> dict[str, Any]:
    """Return what a declaration or a stored description says, as JSON values."""
    one, records = table.description, table.rows.records
    if is_reflected := records.is_reflected:
        seen = {name: f"stored as {' | '.join(classes)}" for name, classes in getattr(table, "seen_types", {}).items()}
        types = {name: one.type_text(field.schema) for name, field in one.fields.items()}
        types |= {name: text for name, text in seen.items() if not one.fields[name].schema}
    else:
        types = {name: _type_name(field.hint) for name, field in records.fields.items()}
    return {
        "table": one.name,
        "class": None if is_reflected else table.cls.__name__,
        "key": _parts(one.key),
        "indexes": list(map(_index, one.indexes.values())),
        "groups": {name: list(fields) for name, fields in one.groups.items()},
        "shards": one.shards,
        "keys": one.keys,
        "version": one.version,
        "expires": one.expires,
        "fields": types,
        "defaults": {name: field.default[0] for name, field in one.fields.items() if field.default},
        "prefix": escape(one.prefix),
        "codec": one.codec,
        "revision": one.revision,
        "updated": one.updated,
        "ids": one.ids,
        "refs": [ref._asdict() for ref in one.refs],
    }


def _index(index: IndexDescription) -> dict[str, Any]:
    return {
        "name": index.name,
        "parts": _parts(index.parts),
        "unique": index.is_unique,
        "covering": list(index.covering),
        "partial": index.is_partial,
        "each": index.each,
    }


def _stored_indexes(db: TransactionClient, table: Table[Any]) -> list[dict[str, Any]]:
    """Return the indexes of a reflected table with their states, also those that only its catalog row knows."""
    from pytikv.model.schema.catalog.row import MISSING, CatalogRow, marked_version
    from pytikv.model.schema.definition.description import IndexDescription
    from pytikv.model.storage.table_schema import Part

    row, found = CatalogRow.decode(db.snapshot().get(table.rows.layout.catalog_key)), dict(table.description.indexes)
    for name in row.indexes:
        if name not in found and not marked_version(name):
            form = row.forms.get(name, {})
            parts = tuple(Part(field.removeprefix("-"), field.startswith("-")) for field in form.get("fields", ()))
            covers = tuple(form.get("covers", ()))
            found[name] = IndexDescription(name, parts, "unique" in form, covers, is_partial="partial" in form)
    return [_index(index) | {"state": row.indexes.get(name, MISSING)} for name, index in found.items()]


def _checks(db: TransactionClient, table: Table[Any]) -> dict[str, str]:
    """Return the checks of the stored schema, or else the declared ones."""
    from pytikv.model.schema.catalog.stored_schema import read_schema
    from pytikv.model.storage.dispatch import in_transaction

    schema = in_transaction(db, read_schema, table.schema.place) or table.schema
    return {name: repr(condition) for name, condition in schema.checks.items()}


def _references(db: TransactionClient, table: Table[Any]) -> dict[str, list[dict[str, Any]]]:
    """Return the references from a table, declared or stored, and the stored ones to it. Each has its state."""
    from pytikv.model.schema.catalog.linking import read_links, read_links_to, stored_like
    from pytikv.model.storage.dispatch import in_client

    async def read(core: AsyncTransactionClient) -> list[list[StoredLink]]:
        snapshot, place = await core.snapshot(), table.schema.place
        return [await read_links(snapshot, place), await read_links_to(snapshot, place)]

    outgoing, incoming = in_client(db, read)
    declared = table.rows.catalog.declaration.parents
    refs = [_reference(link, stored_like(link, outgoing)) for link in declared]
    refs += [_reference(one.link, one) for one in outgoing if not one.link.among(declared)]
    return {"refs": refs, "children": [_reference(one.link, one) for one in incoming]}


def _reference(link: Link, stored: StoredLink | None) -> dict[str, Any]:
    state = "missing"
    if stored is not None:
        state = "ready" if stored.proves(link) else "unchecked"
    ends = {"table": link.child.name, "fields": link.fields, "parent": link.target.place.name}
    return ends | {"on_delete": link.on_delete, "state": state}


def _type_name(hint: Any) -> str:
    if hint is None:
        return ""
    return hint.__name__ if isinstance(hint, type) else str(hint).replace("typing.", "")


@command("pytikv table show user", "pytikv table show user --tables tables.py")
def show(
    name: NameArgument,
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Show the fields, key, indexes and references of a table, with their states in the store."""
    table = flags.table(name)
    described = _declaration(table)
    with flags.connect() as db:
        if flags.tables:
            states = table.index_states(db)
            described["indexes"] = [index | {"state": states[index["name"]]} for index in described["indexes"]]
        else:
            described["indexes"] = _stored_indexes(db, table)
        described |= _references(db, table)
        if checks := _checks(db, table):
            described["checks"] = checks
    if missing := getattr(table, "missing", ""):
        described |= {"version": None, "missing": missing}
    if flags.as_json:
        output.print_json(described)
    else:
        _print_described(described)


def _print_described(described: dict[str, Any]) -> None:
    for what in _OPTIONS:
        if described[what] not in (None, ""):
            output.line(f"{what}\t{described[what]}")
    for group, fields in described["groups"].items():
        output.line(f"group {group}\t{', '.join(fields)}")
    for field, kind in described["fields"].items():
        output.line(f"field {field}\t{kind}")
    for field, value in described["defaults"].items():
        output.line(f"default {field}\t{output.json_text(value)}")
    for index in described["indexes"]:
        words = [index["parts"] or "?", "unique" if index["unique"] else "", "partial" if index["partial"] else ""]
        output.line(f"index {index['name']}\t{' '.join(filter(None, words))}\t{index['state']}")
    for name, condition in described.get("checks", {}).items():
        output.line(f"check {name}\t{condition}")
    for ref in described["refs"]:
        output.line(f"ref {', '.join(ref['fields'])}\t{ref['parent']}, on delete {ref['on_delete']}\t{ref['state']}")
    for ref in described["children"]:
        output.line(f"child {ref['table']}\t{', '.join(ref['fields'])}, on delete {ref['on_delete']}\t{ref['state']}")
