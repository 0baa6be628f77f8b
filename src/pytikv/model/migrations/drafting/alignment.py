"""Match a class's nested records with those of a schema, so that renaming a nested class needs no migration."""

import dataclasses
from collections.abc import Mapping

from pytikv.model.schema.definition.fields import Record, by_name, definitions_in, records_in
from pytikv.model.schema.definition.fit import paired_records
from pytikv.model.schema.definition.types import Type, map_records, record_name
from pytikv.model.schema.definition.values import Scope


def aligned(declared: Type, stored: Type, scope: Scope) -> Type | None:
    """Return the type `declared` with each nested record renamed to its counterpart in the type `stored`.

    `scope` has the enclosing records, whose names already match. Returns None if the records do not correspond one to
    one, as when only one of the types is recursive.
    """
    pairs = {(record_name(own), record_name(other)) for own, other in paired_records(declared, stored, (scope, scope))}
    pairs |= {(name, name) for name in scope}
    names = dict(pairs)
    if len(set(names.values())) < len(pairs):
        return None
    taken = {*names.values(), *(record.name for record in records_in(stored))}
    for name in sorted(definitions_in(declared).keys() - names.keys()):
        names[name] = name
        while names[name] in taken:
            names[name] += "_"
        taken.add(names[name])
    return _renamed(declared, names)


def _renamed(type_: Type, names: Mapping[str, str]) -> Type:
    def rename(arm: Type) -> Type:
        name = names[record_name(arm)]
        if "$ref" in arm:
            return {"$ref": name}
        fields = Record.of(arm).fields.values()
        return Record(name, by_name(dataclasses.replace(one, type=_renamed(one.type, names)) for one in fields)).type

    return map_records(type_, rename)
