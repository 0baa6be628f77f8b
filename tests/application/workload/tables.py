"""Draws up to three related tables, and writes their declarations as source."""

import dataclasses
from collections.abc import Iterable, Iterator
from typing import Any

from tests.application.truth.query import order_source
from tests.application.truth.schema import CHECKS, INDEX_CONDITIONS, Index, Reference, Schema, Table, names_in
from tests.application.workload.draw import SCALARS, TERMS, Draw

_NAMES = ("customers", "orders", "items")
UNIQUE = (("code",), ("tenant", "code"), ("code", "size"), ("code", "tags"), ("code.casefold()",))


@dataclasses.dataclass(frozen=True)
class _Sequence:
    block: int

    def __repr__(self) -> str:
        return f"Sequence('ids', block={self.block}, prefix=prefix)"


def with_condition(draw: Draw, index: Index) -> Index:
    where = draw.choice(list(INDEX_CONDITIONS))
    # Backfills raise prices, and would rightly fail if that brought a duplicate into a unique index.
    if index.is_unique and "price" in where:
        where = "c.status == 'open'"
    return dataclasses.replace(index, where=where)


def with_migrations(draw: Draw) -> bool:
    """Tell whether a migration creates the tables of a seed."""
    return draw.has("migrations", 0.5)


def has_releases(draw: Draw) -> bool:
    """Tell whether further migrations change them."""
    return with_migrations(draw) and draw.has("releases", 0.4)


def stores_schemas(draw: Draw) -> bool:
    """Return True if the releases without migrations run `table store-schema`."""
    return draw.has("store-schema commands")


def has_faults(draw: Draw) -> bool:
    """Faults excuse many errors, so most seeds have none."""
    return draw.has("faults", 0.35)


def has_pauses(draw: Draw) -> bool:
    """Tell whether clients are sometimes idle for about as long as a lease of the catalog."""
    return draw.has("pauses", 0.4)


def draw_schema(draw: Draw) -> Schema:
    if draw.has("text keys", 0.1):
        return Schema({_NAMES[0]: _table_with_text_keys(draw)})
    names = _NAMES[: draw.choice(draw.focus.tables_with_releases if has_releases(draw) else [1, 2, 2, 3, 3])]
    tables = {}
    for above, name in zip((None, *names), names, strict=False):
        references = tuple(_references(draw, name, above))
        is_parent = name != names[-1] or any(one.parent == name for one in references)
        key = _key(draw, references, is_parent)
        indexes = (*_reference_indexes(draw, references, key), *_with_conditions(draw, _indexes(draw)))
        indexes += _indexes_with_a_tail(draw, key)
        ids = draw.choice(draw.focus.parent_ids if is_parent else draw.focus.child_ids)
        tables[name] = Table(name, key, ids, indexes, references, _options(draw, is_parent), _checks(draw))
        if has_plain_tables(draw):
            tables[name] = _plain(tables[name])
    return Schema(tables)


def has_plain_tables(draw: Draw) -> bool:
    """Most real tables are plain, and their writes, jobs and loads take shortcuts. Few drawn ones would be."""
    return draw.has("plain tables", 0)


def _plain(table: Table) -> Table:
    kept = [one for one in table.indexes if set(one.fields) <= set(SCALARS)] or [Index("i0", ("size",))]
    indexes = tuple(Index(one.name, one.parts, one.is_unique, is_new=one.is_new) for one in kept)
    return dataclasses.replace(table.without("groups"), indexes=indexes)


def _table_with_text_keys(draw: Draw) -> Table:
    """Such a table has no references, shards or groups. Its ids have one digit, so they sort like their texts."""
    indexable = ["status", "size", "owner", "code", "tags", *TERMS]
    wanted = [draw.some(indexable, 1, 2) for _ in range(4)]
    indexes = [Index(f"i{number}", fields) for number, fields in enumerate(dict.fromkeys(wanted))]
    options = {"keys": "text", "expires": "until"} if draw.chance(0.3) and not draw.has_messages else {"keys": "text"}
    key = draw.choice([("id",), ("tenant", "id")])
    indexes = _with_conditions(draw, [Index("u0", ("code",), is_unique=True), *indexes])
    return Table(_NAMES[0], key, 10, tuple(indexes), (), options, _checks(draw))


def _with_conditions(draw: Draw, indexes: Iterable[Index]) -> Iterator[Index]:
    for index in indexes:
        if draw.has("stored conditions") and not index.where and draw.chance(0.4):
            yield with_condition(draw, index)
        else:
            yield index


def _only_open_rows(draw: Draw, share: float) -> str:
    return "c.status == 'open'" if draw.chance(share) else ""


def _checks(draw: Draw) -> tuple[str, ...]:
    return draw.some(list(CHECKS), 1, 3) if draw.has("checks", 0.4) else ()


def _scope(draw: Draw) -> tuple[str, ...]:
    """Return the fields with which all keys and references begin."""
    return ("tenant",) if draw.has("tenants", 0.35) else ()


def _references(draw: Draw, name: str, above: str | None) -> Iterator[Reference]:
    parents = {"parent": above, "owner": draw.choice([None, None, None, name, _NAMES[0]])}
    for field, parent in parents.items():
        if parent is not None:
            yield Reference(name, (*_scope(draw), field), parent, draw.choice(["restrict", "cascade", "set_null"]))


def _key(draw: Draw, references: tuple[Reference, ...], is_parent: bool) -> tuple[str, ...]:
    if references and references[0].on_delete != "set_null" and not is_parent and draw.chance(0.4):
        return draw.directed([*references[0].fields, "id"])
    return draw.directed([*_scope(draw), "id"])


def _reference_indexes(draw: Draw, references: tuple[Reference, ...], key: tuple[str, ...]) -> Iterator[Index]:
    for reference in references:
        if reference.fields != names_in(key[:-1]):
            fields = reference.fields + draw.some(["status", "size"], 0, 1)
            yield Index(f"by_{reference.fields[-1]}", draw.directed(fields))


def _indexes(draw: Draw) -> Iterator[Index]:
    unique = draw.some(UNIQUE, 0, 2) if draw.has("unique indexes", 1) else ()
    # The positions of such an index have only the first field of a key.
    if draw.has("unique index that ends in the tenant", 0.3):
        unique = tuple(fields[::-1] if fields[0] == "tenant" else fields for fields in unique)
    for number, fields in enumerate(unique):
        yield Index(
            f"u{number}", draw.directed(fields), True, _covering(draw, fields), where=_only_open_rows(draw, 0.2)
        )
    wanted = [draw.some((*SCALARS, *TERMS), 1, draw.choice([1, 2, 3])) for _ in range(draw.randint(1, 5))]
    if draw.has("index of elements"):
        wanted.append(draw.choice([("tags",), ("tags", "size"), ("status", "tags")]))
    if draw.has("index without a type", 0.3):
        wanted.append(draw.choice([("weight",), ("weight", "size"), ("status", "weight")]))
    if _has_nested_index(draw):
        wanted.append(('meta["floor"]', *draw.some(["size"], 0, 1)))
    for number, fields in enumerate(dict.fromkeys(wanted)):
        is_new = draw.has("new indexes", 0.4) and draw.chance(0.4) and not with_migrations(draw)
        parts = draw.directed(fields)
        yield Index(f"i{number}", parts, False, _covering(draw, fields), is_new, _only_open_rows(draw, 0.1))
    # A union over these two has an order, like that of the messages that somebody has sent or received.
    if draw.has("twin indexes", 0.3):
        # If no other rule keeps the codes apart, a row of a unique twin can tie with rows of the other twin.
        order = draw.directed(draw.some(["size", "price"], 1, 2) if unique else ["code"])
        for at, field in enumerate(draw.some(["status", "owner", "tenant"], 2, 2)):
            yield Index(f"twin_{field}", (field, *order), is_unique=not unique and at == 0)


def _indexes_with_a_tail(draw: Draw, key: tuple[str, ...]) -> tuple[Index, ...]:
    """Return two indexes for `search_of_tail`: one ends with the filtered field, and the other begins with it."""
    if not draw.has("field behind the order", 0.15) or has_releases(draw):
        return ()
    fields = draw.choice([("size", "weight"), ("size", *names_in(key), "status")])
    return Index("with_tail", draw.directed(fields)), Index("of_tail", (fields[-1], "price"))


def _has_nested_index(draw: Draw) -> bool:
    return draw.has("index of a nested value", 0.2)


def _covering(draw: Draw, fields: tuple[str, ...]) -> tuple[str, ...]:
    if not draw.has("covering") or draw.chance(0.4):
        return ()
    return draw.some([field for field in (*SCALARS[2:], "until", "modified", "hint") if field not in fields], 1, 7)


def _options(draw: Draw, is_parent: bool) -> dict[str, Any]:
    options: dict[str, Any] = {}
    if draw.chance(0.25):
        options["shards"] = draw.choice([2, 3])
    if draw.chance(0.25):
        options["groups"] = draw.choice([{"text": ["note"]}, {"text": ["note"], "more": ["meta"]}])
        if _has_nested_index(draw):
            options["groups"].pop("more", None)
    if draw.chance(0.35) and not draw.has_messages:
        options["codec"] = "msgpack"
    if draw.chance(0.1):
        options["compress"] = True
    if not is_parent and draw.has("expiry", 0.4):
        options["expires"] = "until"
    elif draw.chance(0.2):
        options["revision"] = "revision"
    if draw.has("updated", 0) and draw.chance(0.8):
        options["updated"] = "modified"
    if draw.has("versions", 0):
        options["version"] = 1
    if draw.has("sequences", 0) and not has_releases(draw):
        options["ids"] = _Sequence(draw.choice([1, 2, 100]))
    return options


def declaration(table: Table, *, with_new_indexes: bool) -> str:
    indexes = [_index_source(index) for index in table.indexes if with_new_indexes or not index.is_new]
    arguments = [
        f"key=({order_source(table.key)},)",
        f"index=[{', '.join(indexes)}]",
        f"refs={{{', '.join(map(_reference_source, table.references))}}}",
        *(f"{name}={value!r}" for name, value in table.options.items()),
    ]
    if table.checks:
        checks = [f"'k{list(CHECKS).index(check)}': {check}" for check in table.checks]
        arguments.append(f"checks={{{', '.join(checks)}}}")
    return f"{table.name} = Table({table.name!r}, Row, {', '.join(arguments)}, prefix=prefix)"


def _index_source(index: Index) -> str:
    arguments = [order_source(index.parts), f"name={index.name!r}"]
    if index.is_unique:
        arguments.append("unique=True")
    if index.covering:
        arguments.append(f"covering={index.covering}")
    if index.where:
        arguments.append(f"where={index.where}")
    if "tags" in index.fields:
        arguments.append("each='tags'")
    return f"Index({', '.join(arguments)})"


def _reference_source(reference: Reference) -> str:
    parent = repr(reference.parent) if reference.parent == reference.child else reference.parent
    return f"{reference.fields}: Ref({parent}, {reference.on_delete!r})"
