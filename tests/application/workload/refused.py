"""Draws the classes that an automatic schema must refuse, because their change needs a migration."""

import dataclasses
from collections.abc import Iterator

from tests.application.truth.schema import CHECKS, Schema, Table
from tests.application.workload.draw import NESTED, Draw
from tests.application.workload.releases import MESSAGE, MESSAGE_FAMILIES, NOTHING, NUMBERS, Field, View

_NEW_FIELD = "x900"


def draw_refused_view(draw: Draw, whole: View) -> View:
    """Change a view that has all stored fields. No table of the result can be written."""
    changes = [_renamed_field, _new_check]
    if whole.class_head != MESSAGE:
        changes.append(_field_without_default)
    if _plain_fields(whole):
        changes += [_replaced_field, _other_type]
    change = draw.choice(changes)
    return dataclasses.replace(change(draw, whole), program=f"class with {change.__name__}")


def draw_contradicting_view(draw: Draw, whole: View) -> tuple[View, list[str]]:
    """Return a view with all stored fields that contradicts the schema, and the tables that it may only read."""
    tables = whole.schema.tables.values()
    changed = [draw.choice(list(_contradictions(table)) or [table]) for table in tables]
    view = dataclasses.replace(_with_tables(whole, changed), program="contradicting class")
    return view, [new.name for old, new in zip(tables, changed, strict=True) if new is not old]


def _contradictions(table: Table) -> Iterator[Table]:
    if table.options.get("expires"):
        yield table.without("expires")
    if not table.options.get("compress") and "keys" not in table.options:
        yield dataclasses.replace(table, options=table.options | {"compress": True})
    for gone in table.references:
        if gone.on_delete != "restrict":
            yield dataclasses.replace(table, references=tuple(one for one in table.references if one != gone))


def _renamed_field(draw: Draw, view: View) -> View:
    id_ = draw.choice(list(view.fields))
    return dataclasses.replace(view, names=view.names | {id_: f"{view.names[id_]}_renamed"})


def _new_check(draw: Draw, view: View) -> View:
    def with_check(table: Table) -> Table:
        check = draw.choice([one for one in CHECKS if one not in table.checks])
        return dataclasses.replace(table, checks=(*table.checks, check))

    return _with_tables(view, [with_check(table) for table in view.schema.tables.values()])


def _field_without_default(draw: Draw, view: View) -> View:
    return _with_new_field(view, draw.choice(["", NESTED] if view.detail_type else [""]), NOTHING)


def _replaced_field(draw: Draw, view: View) -> View:
    """A class that lacks one field and adds another may have renamed it."""
    gone, view = draw.choice(_plain_fields(view)), _without_rules(view)
    fields = {id_: field for id_, field in view.fields.items() if id_ != gone}
    return _with_new_field(dataclasses.replace(view, fields=fields), "", None)


def _other_type(draw: Draw, view: View) -> View:
    id_ = draw.choice(_plain_fields(view))
    type_ = view.fields[id_].type._replace(source="double" if view.class_head == MESSAGE else "bytes")
    field = dataclasses.replace(view.fields[id_], type=type_, default=NOTHING)
    return dataclasses.replace(_without_rules(view), fields=view.fields | {id_: field})


def _plain_fields(view: View) -> list[str]:
    """The nested record must keep a field, and all classes in one process must agree on the groups."""
    return [id_ for id_, field in view.fields.items() if not id_.startswith(NESTED) and not field.group]


def _with_new_field(view: View, place: str, default: object) -> View:
    family, id_ = MESSAGE_FAMILIES[0] if view.class_head == MESSAGE else NUMBERS, place + _NEW_FIELD
    # Only the second type does not allow None, which would stand in for a default.
    fields = view.fields | {id_: Field(family, family[default is NOTHING], default, None)}
    return dataclasses.replace(view, fields=fields, names=view.names | {id_: id_})


def _without_rules(view: View) -> View:
    """Leave out what may name a field."""
    tables = view.schema.tables.values()
    return _with_tables(view, [dataclasses.replace(one, indexes=(), references=()) for one in tables])


def _with_tables(view: View, tables: list[Table]) -> View:
    return dataclasses.replace(view, schema=Schema({table.name: table for table in tables}))
