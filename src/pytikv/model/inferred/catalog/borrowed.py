"""Compute the entries of a plain index from stored values, for a writer whose class lacks one of its fields. No I/O.

The writer *borrows* the types from the *lender*, the description of a class that has the fields. From those types it
builds a small class that has only the key and the indexed fields.
"""

from __future__ import annotations

import dataclasses
import functools
import operator
import types
from collections.abc import Collection, Mapping
from typing import Any

from pytikv.model.catalog.duties import Borrowed, Declaration, Duty
from pytikv.model.catalog.index_forms import IndexForm, described_index, fields_read
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.description.field_types import NULL, Schema, scalar_in
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.verdicts import have_one_default
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds import records_of
from pytikv.model.records.renames import to_fields
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.text_layout import declared_layout


def with_borrowed_indexes(declaration: Declaration, row: CatalogRow, duty: Duty, stored: Description) -> Duty:
    """Add to the `duty` of a row the indexes that a writer can borrow."""
    lenders = [stored, *(its for _, its in reversed(Facts.of(row).described(stored)))] if duty.blocked else []
    in_use = Facts.of(row).in_use(stored)
    borrowed = {name: one for name in duty.blocked if (one := _borrowed(declaration, row, name, lenders, in_use))}
    unique = {name for name, one in borrowed.items() if one.layout.schema.indexes[name].is_unique}
    ready = {name for name in borrowed if row.indexes[name] == READY}
    return duty._replace(
        live=duty.live.union(borrowed),
        ready=duty.ready | ready,
        unsettled=duty.unsettled | (unique - ready),
        blocked={name: why for name, why in duty.blocked.items() if name not in borrowed},
        borrowed=borrowed,
    )


def lost_indexes(declaration: Declaration, row: CatalogRow, stored: Description) -> dict[str, str]:
    """Return the indexes that some write cannot maintain, each with the reason."""
    duty = declaration.duty(row)
    borrowed = with_borrowed_indexes(declaration, row, duty, stored).borrowed
    kept = {name for name, one in borrowed.items() if one.takes_new_rows}
    return {name: why for name, why in duty.blocked.items() if name not in kept}


def _borrowed(
    declaration: Declaration, row: CatalogRow, name: str, lenders: list[Description], in_use: list[Description]
) -> Borrowed | None:
    form = row.forms.get(name)
    # If the class has all fields of the index, their types are what blocks it, and borrowing would not help.
    if not form or name in declaration.forms or declaration.all_names.issuperset(fields_read(form)):
        return None
    links = [link for link in row.links_of(declaration.schema.place) if link.is_served_by(form)]
    known = [[not declaration.all_names.isdisjoint(names) for names in link.names] for link in links]
    # If the class has only some fields of a reference, the writer could change them without checking the parent.
    if any(any(parts) and not all(parts) for parts in known):
        return None
    for lender in lenders:
        if found := borrow(name, form, lender, declaration.stored_names, row.renamed):
            # A default other than None would refer to a parent row that no writer has checked.
            defaults = [lender.fields[one].default for link in links for one in link.fields if one in lender.fields]
            takes_new_rows = found.takes_new_rows and all(one == (None,) for one in defaults)
            # One entry cannot serve classes that read different defaults from the row.
            return found._replace(takes_new_rows=takes_new_rows and have_one_default(in_use, lender, found.lacking))
    return None


def borrow(
    name: str, form: IndexForm, lender: Description, own: Collection[str], renames: Mapping[str, str]
) -> Borrowed | None:
    """Return an index of the catalog with the lender's types, or None if these do not suffice to compute its entries.

    `own` has the stored names of the writer's fields, and `renames` has the renames of all releases.
    """
    renamed = to_fields(renames, lender.fields) | dict(lender.renamed)
    used = [renamed.get(field, field) for field in fields_read(form)]
    # A write reads only the groups of its own class.
    if any(field not in lender.fields or lender.group_of(field) for field in used):
        return None
    names = tuple(dict.fromkeys([*(part.field for part in lender.key), *used]))
    is_text = lender.keys == "text"
    try:
        records: Records[Any] = records_of(_class_of(lender, names), lender.name, lender.codec)
        old_names = {old: new for old, new in lender.renamed.items() if new in names}
        codec = RowCodec(records, lender.codec, renamed=old_names, compress=lender.compress, plain=is_text)
        schema = DeclaredTable(lender.name, lender.key, {}, {}, names, lender.shards, is_text, lender.prefix, None)
        index = described_index(name, form, schema, records, renamed)
        if isinstance(index, str):
            return None
        layout = declared_layout(dataclasses.replace(schema, indexes={name: index}), records, codec)
    except (SchemaError, TypeError, ValueError):
        return None

    lacking = [field for field in map(lender.fields.__getitem__, used) if field.stored_name not in own]
    if index.is_unique:
        takes_new_rows = all(field.default == (None,) for field in lacking)
    else:
        takes_new_rows = all(field.default or field.number for field in lacking)
    return Borrowed(
        layout, StoredRows(layout, records, codec, None), takes_new_rows, frozenset(one.name for one in lacking)
    )


def _hint(schema: Schema) -> Any:
    """Return the type hint for the values of an indexed field. It is Any if only the lender's class knows the type."""
    if "anyOf" in schema:
        return functools.reduce(operator.or_, map(_hint, schema["anyOf"]))
    if "enum" in schema:
        # Another release may have further members.
        return functools.reduce(operator.or_, map(type, schema["enum"]))
    if "prefixItems" in schema:
        return types.GenericAlias(tuple, tuple(map(_hint, schema["prefixItems"])))
    if schema.get("x-tuple"):
        return types.GenericAlias(tuple, (_hint(schema.get("items", {})), ...))
    if "items" in schema:
        return types.GenericAlias(set if schema.get("uniqueItems") else list, _hint(schema["items"]))
    if schema == NULL:
        return type(None)
    scalar = scalar_in(schema)
    return Any if scalar is None else scalar.cls


def _class_of(lender: Description, names: Collection[str]) -> type:
    # Each kind of table works without the library of the other.
    if lender.codec == "protobuf":
        from pytikv.model.description.message_types import message_class

        return message_class(lender.message, lender.descriptor)
    import msgspec

    fields = []
    for field in map(lender.fields.__getitem__, names):
        hint, options = _hint(field.schema), dict[str, Any](name=field.stored_name)
        if field.default:
            options["default_factory"] = functools.partial(msgspec.convert, field.default[0], hint)
        fields.append((field.name, hint, msgspec.field(**options)))
    return msgspec.defstruct("Borrowed", fields, kw_only=True)
