"""Makes the tables of a seed tiny, and gives them fields of further types, more indexes, and drawn conditions."""

import dataclasses
from collections.abc import Iterator

from tests.application.truth.schema import CHECKS, INDEX_CONDITIONS, Index, Schema, Table
from tests.application.workload.close_values import TYPED_FIELDS
from tests.application.workload.draw import Draw
from tests.application.workload.stated import draw_bound, draw_stated
from tests.application.workload.tables import draw_schema

_STATED = ("size", "size", "status", "price", "id", "tenant", "tags", "status.lower()", "tags.length()")
"""These are in no reference that a delete sets to None, which could break a check."""
_IN_TEXT_KEYS = ("number", "flag", "color", "uid", "day", "instant", "hour", "span")


def draw_query_schema(draw: Draw) -> Schema:
    """It adds the drawn conditions to `INDEX_CONDITIONS` and `CHECKS`, which the caller must restore."""
    schema = draw.schema = draw_schema(draw)
    has_text_keys = any("keys" in table.options for table in schema.tables.values())
    required, optional = draw.sample(_IN_TEXT_KEYS if has_text_keys else list(TYPED_FIELDS), 2)
    fields = {required: tuple(TYPED_FIELDS[required][1]), optional: (None, *TYPED_FIELDS[optional][1])}
    for name, table in schema.tables.items():
        tiny = dataclasses.replace(table, ids=min(table.ids, draw.choice([6, 10, 16])), extra_fields=fields)
        schema.tables[name] = _with_rules(draw, _with_key(draw, tiny, required))
    return schema


def field_declarations(table: Table) -> Iterator[str]:
    for field, values in table.extra_fields.items():
        yield f"{field}: {TYPED_FIELDS[field][0]}{' | None' if None in values else ''}"


def _with_key(draw: Draw, table: Table, field: str) -> Table:
    if "keys" in table.options or draw.schema.references_to(table) or draw.chance(0.6):
        return table
    *first, last = table.key
    return dataclasses.replace(table, key=(*first, *draw.sample([last, *draw.directed([field])], 2)))


def _with_rules(draw: Draw, table: Table) -> Table:
    stated = [*_STATED, *(field for field in table.extra_fields if field != "pair")]
    if draw.has("UNSET"):
        stated += ["hint"] * 8
    for index in list(_indexes(draw, table, stated)):
        # `by` and `upsert` name a unique index only by its fields.
        if set(index.fields) not in [set(table.key_fields), *(set(one.fields) for one in table.unique)]:
            table = dataclasses.replace(table, indexes=(*table.indexes, index))
    return dataclasses.replace(table, checks=(*table.checks, *_checks(draw, table, stated)))


def _indexes(draw: Draw, table: Table, stated: list[str]) -> Iterator[Index]:
    fields = ["size", "status", "tenant", "id", *table.extra_fields]
    for number, field in enumerate(table.extra_fields):
        others = draw.some([other for other in fields if other != field], 0, 2)
        yield _index(draw, table, f"typed{number}", list(draw.some([field, *others], 3, 3)))
    # Each of these can give a term of a union in the same order.
    order, *firsts = draw.sample([field for field in fields if field != "id"], draw.choice([1, 3, 3]))
    for first in firsts:
        index = _index(draw, table, f"sorted_{first}", [first, order])
        yield dataclasses.replace(index, is_unique=True) if first == firsts[0] and draw.chance(0.3) else index
    bounded = [field for field in stated if field not in ("tags", "hint")]
    for number in range(draw.choice([0, 4, 4])):
        is_bound = number < 2
        condition = draw_bound(draw, table, draw.choice(bounded)) if is_bound else draw_stated(draw, table, stated)
        INDEX_CONDITIONS[str(condition)] = condition
        index = _index(draw, table, f"partial{number}", list(draw.some(fields, 1, 2)))
        yield dataclasses.replace(index, where=str(condition))


def _index(draw: Draw, table: Table, name: str, fields: list[str]) -> Index:
    if "keys" in table.options:
        return Index(name, tuple(fields))
    is_unique = draw.chance(0.2)
    if is_unique and "id" not in fields:
        fields.append("code")
    coverable = [one for one in ("size", "price", *table.extra_fields) if one not in (*fields, *table.key_fields)]
    return Index(name, draw.directed(fields), is_unique, draw.some(coverable, 0, draw.choice([0, 3])))


def _checks(draw: Draw, table: Table, stated: list[str]) -> Iterator[str]:
    """Yield at most one check, which most rows pass."""
    rows = [draw.row(table) for _ in range(10)]
    for _ in range(draw.choice([0, 8])):
        check = draw_stated(draw, table, stated)
        if 7 <= sum(map(check.passes, rows)) < len(rows):
            CHECKS[str(check)] = check.passes
            yield str(check)
            return
