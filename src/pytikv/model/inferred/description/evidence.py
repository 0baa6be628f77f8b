"""What the store shows about a change beyond two descriptions: its catalog, and a sample of its rows. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, NamedTuple

from pytikv.model.description.field_types import Schema, record_name
from pytikv.model.description.matching import arms_of, has_other_tag, tags_of
from pytikv.model.description.value import Description
from pytikv.model.inferred.description.memory import Memory

Place = tuple[str, str]
"""The name of a declared record, and the stored name of one of its fields."""


class Evidence(NamedTuple):
    """The facts for one comparison. The defaults stand for a table about whose rows nothing is known."""

    memory: Memory = Memory()
    former_names: Collection[str] = ()
    """The old names that any release has declared for a field that the class has."""
    oldest_version: int = 0
    """A version that all rows are known to have reached."""
    is_rewritten: bool = False
    """Whether all rows were written after the stored description got its newest field."""
    filled: Collection[Place] = ()
    """The fields that the catalog knows to be in every row."""
    has_all_rows: bool = False
    """Whether the sample was the whole table."""
    has_rows: bool = True
    lacking: Collection[Place] = ()
    """The fields that some row of the sample does not store."""
    present: Collection[Place] = ()
    """The fields that some row of the sample stores, other than by an upgrade."""
    converted: Collection[str] | None = None
    """The fields of the class that new upgrades change in the sample. None: they were tried on no row."""
    unconverted: Collection[str] = ()
    """The new fields that some row of the sample lacks, although its version is above those of all upgrades."""
    wrongly_covered: Collection[str] = ()
    """The covered fields of the indexes in which the sample has wrong entries."""
    unbuilt: Collection[str] = ()
    """The declared indexes that queries cannot use yet."""
    changed: Mapping[str, str] = {}
    """The indexes whose entries belong to another declaration, each with the difference."""
    blocked: Mapping[str, str] = {}
    """The indexes in use that the declaration cannot maintain, each with the reason."""

    def all_rows_store(self, record: str, stored_name: str) -> bool:
        """Tell whether every row is known to store this field of the stored description."""
        place = (record, stored_name)
        return place not in self.lacking and (self.has_all_rows or self.is_rewritten or place in self.filled)


def way_to_rewrite(declared: Description) -> str:
    """Return advice on how to rewrite all rows in a way that `plan` can confirm."""
    if declared.keys == "text":
        # Such rows store no version, so `apply` finds none to migrate, and the catalog keeps no proof.
        return "raise the version and call migrate, and then accept this step"
    return "raise the version and run apply"


def records_within(description: Description, schema: Schema, value: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the nested records in a stored value of some type, each with the name of its definition.

    A value in a union counts for each record that it may be.
    """
    if not isinstance(value, (dict, list)):
        return
    for arm in arms_of(schema):
        definition = description.definitions.get(record_name(arm), arm)
        if "properties" in definition and isinstance(value, dict):
            if has_other_tag(value, tags_of(definition)):
                continue
            yield record_name(arm), value
        for inner, part in _parts(definition, value):
            yield from records_within(description, inner, part)


def _parts(definition: Schema, value: Any) -> list[tuple[Schema, Any]]:
    """Return the values within a list or map, each with its type."""
    if isinstance(value, list):
        types = definition.get("prefixItems") or [definition.get("items", {})] * len(value)
        return list(zip(types, value, strict=False))
    if "properties" not in definition:
        return [(definition.get("additionalProperties", {}), part) for part in value.values()]
    return [(member, value[name]) for name, member in definition["properties"].items() if name in value]
