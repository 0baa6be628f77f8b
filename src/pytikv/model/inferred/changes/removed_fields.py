"""Decide which stored fields a `migrate` deletes, and which it keeps although the class has removed them. No I/O.

`migrate` deletes a field that the applied class lacks if no index has it, no program has written with it since
`apply`, and one of these holds:

* Every applied class had the field until it was removed.
* The class still has another field that no earlier applied class had without it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError, shown
from pytikv.model.inferred.description.facts import Facts, lineage_names_of
from pytikv.model.inferred.description.memory import Memory, Names, joined_names


class Removal(NamedTuple):
    """What becomes of the fields and groups that a class lacks."""

    names: Names
    groups: list[str]
    kept: Names
    kept_groups: dict[str, list[str]]
    """The groups that stay, each with its fields."""


def field_text(record: str, name: str) -> str:
    """Return the name of a field in messages and in `drop`."""
    return f"{record}.{name}" if record else name


def named_fields(drop: Collection[str], declared: Description) -> Names:
    """Return the fields that the argument `drop` names. Raises InvalidArgument and WrongType."""
    if drop and declared.codec == "protobuf":
        raise InvalidArgument("migrate cannot drop a protobuf field: clear it with a class that has it, in a backfill")
    records = {one.new_name: one.new_fields for one in Matching(declared, declared).records}
    found = []
    for text in drop:
        if type(text) is not str:
            raise WrongType(f"drop must be a list of field names, and has {shown(text)}")
        record, _, name = text.rpartition(".")
        if record not in records:
            raise InvalidArgument(f"cannot drop {text!r}: table {declared.name!r} has no nested class {record!r}")
        if name in records[record] or text in declared.fields or text in declared.renamed:
            raise InvalidArgument(f"cannot drop {text!r}: first remove it from the declaration of {declared.name!r}")
        found.append((record, [name]))
    return joined_names(found)


def removal(catalog: CatalogRow, stored: Description, declared: Description, drop: Names, *, infers: bool) -> Removal:
    """Return what a migration deletes. Raises SchemaError if a field in `drop` is still needed.

    `infers`: it also deletes the fields that its own program has removed, and that no program has used since `apply`.
    """
    groups = {name: held for name, held in catalog.rows.get("groups", {}).items() if name not in declared.groups}
    if obstacle := _obstacle(catalog, stored, declared, drop) or _split_group(groups, drop):
        raise SchemaError(f"migrate cannot drop a field of table {declared.name!r}, because {obstacle}")
    removed, in_use = Memory.of(catalog).removed_names(stored, declared), _in_use(catalog, stored, declared)
    own = Facts.of(catalog).removed_by(stored, declared)

    def goes(record: str, name: str) -> bool:
        if name in drop.get(record, ()):
            return True
        return infers and name not in in_use.get(record, ()) and own >= lineage_names_of(declared, record, name)

    going = [(record, [name for name in names if goes(record, name)]) for record, names in removed.items()]
    kept = joined_names((record, removed[record].difference(names)) for record, names in going)
    gone = [group for group, names in groups.items() if all(goes(TOP, name) for name in names)]
    kept_groups = {group: names for group, names in groups.items() if not set(names).isdisjoint(kept.get(TOP, ()))}
    return Removal(joined_names([*going, *drop.items()]), gone, kept, kept_groups)


def _obstacle(catalog: CatalogRow, stored: Description, declared: Description, drop: Names) -> str:
    for record in Matching(stored, declared).records:
        for name in sorted(record.old_fields.keys() & drop.get(record.new_name, ())):
            return f"the applied class has {name!r}: stop the programs that use it, and run pytikv table apply"
    for name, index in _indexed(catalog, declared).items():
        if name in drop.get(TOP, ()):
            return f"the index {index!r} has {name!r}: first run pytikv table drop-index"
    return ""


def _split_group(groups: dict[str, list[str]], drop: Names) -> str:
    for group, names in groups.items():
        if 0 < len(drop.get(TOP, frozenset()).intersection(names)) < len(names):
            return f"it is in the group {group!r}, which can only go as a whole: pass drop={names!r}"
    return ""


def _indexed(catalog: CatalogRow, declared: Description) -> dict[str, str]:
    """Return the fields of the live indexes that are not declared, each with one such index."""
    found: dict[str, str] = {}
    for index in catalog.live():
        form = {} if index in declared.indexes else catalog.forms.get(index, {})
        for names in (*form.get("names", ()), *form.get("cover_names", ())):
            found.update(dict.fromkeys(names, index))
    return found


def _in_use(catalog: CatalogRow, stored: Description, declared: Description) -> dict[str, set[str]]:
    """Return the described fields, and those of later writers, other services and live indexes, by their records."""
    found: dict[str, set[str]] = {}
    for record in Matching(stored, declared).records:
        names = found.setdefault(record.new_name, set())
        names.update(record.old_fields, Memory.of(catalog).undescribed.get(record.old_name, ()))
    found[TOP].update(stored.renamed)
    for other in Facts.of(catalog).other_services(stored):
        for record in Matching(other, declared).records:
            found.setdefault(record.new_name, set()).update(record.old_fields, () if record.path else other.renamed)
    found[TOP].update(_indexed(catalog, declared))
    return found
