"""Pair the records, fields and types of two descriptions, at any depth. No I/O.

This judges nothing. `field_differences`, `misreads` and `memory` all start from it, so they treat a nested record like
the table's class.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.description.field_types import CLASS, CODE, DECLARED, LIMITS, MEMBERS, RANK, Schema, record_name
from pytikv.model.description.stored_form import fields_in
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.records.renames import names_for

FieldPair = tuple[FieldDescription, FieldDescription]
"""One field, as it is stored and as it is declared."""
Fields = Mapping[str, FieldDescription]
"""The fields of a record by their `identity`."""

TOP: Final = ""
"""The record name that is used for the table's own class."""

_INNER: Final = ("items", "additionalProperties", "x-keys", DECLARED)
_COMPARED_LATER: Final = ("enum", "prefixItems", "x-tuple", "x-generic", MEMBERS, LIMITS, CODE, RANK, *_INNER)


class RecordMatch(NamedTuple):
    """One record in both descriptions."""

    name: str
    """The field that contains it, such as `lines.price`. Empty for the table's class."""
    path: tuple[str, ...]
    """Like `name`, with the stored names of nested fields."""
    old_name: str
    new_name: str
    old: Schema
    new: Schema
    old_fields: Fields
    new_fields: Fields
    pairs: list[FieldPair]
    removed: list[FieldDescription]
    """The fields that only the stored description has."""
    added: list[FieldDescription]
    """The fields that only the declaration has."""
    is_ambiguous: bool = False
    """Whether it is in a union with other records, and only their fields tell them apart."""
    may_be_added: bool = False
    """Whether an update can add such a record to a stored row, as to a list. The row then keeps its version."""

    def name_of(self, field: FieldDescription) -> str:
        """Return the name of one of its fields for a message."""
        return f"{self.name}.{field.name}" if self.name else field.name

    def path_of(self, field: FieldDescription) -> tuple[str, ...]:
        """Return the path of one of its fields."""
        return (*self.path, field.stored_name) if self.path else (field.name,)


class FieldMatch(NamedTuple):
    """One field in both descriptions."""

    record: RecordMatch
    old: FieldDescription
    new: FieldDescription
    arms: list[tuple[Schema, Schema]]
    """The alternatives that both types have, with those of elements, keys and values."""
    unmatched: list[Schema]
    """The parts of the field's declared type that allow different values than the stored description does."""

    @property
    def name(self) -> str:
        """Its name for a message, such as `lines.price`."""
        return self.record.name_of(self.new)

    @property
    def path(self) -> tuple[str, ...]:
        """The field of the table's class that contains it, and the stored names below that."""
        return self.record.path_of(self.new)


class NameChange(NamedTuple):
    """A field of the table's class whose names were `before`, oldest first. A reader takes the first that a row has."""

    name: str
    before: list[str]
    after: list[str]
    """Those of these names that the declaration has, in its order."""

    @property
    def is_rollback(self) -> bool:
        """Whether only the newest names are gone, so that both releases find the same value."""
        return self.after == self.before[: len(self.after)]


def has_upgrade(earlier: Description, later: Description) -> bool:
    """Tell whether the later release converts the rows that the earlier one writes."""
    return any(version >= earlier.version for version in later.upgrades)


def arms_of(schema: Schema) -> list[Schema]:
    """Return the alternatives of a type. References stay as they are."""
    return list(schema.get("anyOf", [schema]))


def tags_of(record: Schema) -> dict[str, Any]:
    """Return the members that have the same value in all records of a definition."""
    members = record.get("properties", {})
    return {name: member["enum"][0] for name, member in members.items() if len(member.get("enum", ())) == 1}


def has_other_tag(stored: Mapping[str, Any], tags: Mapping[str, Any]) -> bool:
    """Tell whether a stored record contradicts a result of `tags_of`."""
    return any(stored.get(name, tag) != tag for name, tag in tags.items())


class Matching:
    """The matched records and fields of two descriptions. `top` is the table's class, and the first of `records`."""

    def __init__(self, stored: Description, declared: Description) -> None:
        self.stored = stored
        self.declared = declared
        self.fields: list[FieldMatch] = []
        old, new = _by_identity(stored.fields.values()), _by_identity(declared.fields.values())
        paired = _paired(old, new, stored.renames, declared.renames)
        self.top = RecordMatch("", (), TOP, TOP, stored.class_words, declared.class_words, old, new, *paired)
        self.records = [self.top]
        self._seen: set[tuple[str, str, str]] = set()
        # The list grows while its records are compared.
        for record in self.records:
            for pair in record.pairs:
                field = FieldMatch(record, *pair, [], [])
                self.fields.append(field)
                self._match_types(field, field.old.schema, field.new.schema)

    def name_changes(self) -> Iterator[NameChange]:
        """Yield the fields that lose one of their names, or have them in another order."""
        for old, new in self.top.pairs:
            before = names_for(old.identity, self.stored.renames)
            after = [name for name in names_for(new.identity, self.declared.renames) if name in before]
            if after != before:
                yield NameChange(new.name, before, after)

    def _match_types(self, field: FieldMatch, old: Schema, new: Schema) -> None:
        # Earlier versions of pytikv allowed any value for all that they could not describe.
        if not old and not self.stored.has_meanings:
            return
        before, after = self._by_kind(self.stored, old), self._by_kind(self.declared, new)
        has_same_counts = all(len(before[kind]) == len(after[kind]) for kind in before.keys() & after.keys())
        if before.keys() != after.keys() or (self.stored.has_meanings and not has_same_counts):
            field.unmatched.append(new)
        for kind in [kind for kind in before if kind in after]:
            if kind == "record":
                self._match_records(field, before[kind], after[kind])
            elif len(before[kind]) == len(after[kind]):
                for one, other in zip(before[kind], after[kind], strict=True):
                    self._match_arms(field, one, other)

    def _by_kind(self, description: Description, schema: Schema) -> dict[str, list[Schema]]:
        """Group the alternatives of a type by kind, such as list or record, ignoring the types inside them."""
        ignored = _COMPARED_LATER if self.stored.has_meanings else (*_COMPARED_LATER, CLASS)
        kinds: dict[str, list[Schema]] = {}
        for arm in arms_of(schema):
            definition = description.definitions.get(record_name(arm), {})
            if "prefixItems" in definition:
                arm = {**definition, **{word: one for word, one in arm.items() if word != "$ref"}}
            words = {word: one for word, one in arm.items() if word not in ignored}
            kind = json.dumps([words, "enum" in arm, "prefixItems" in arm], sort_keys=True)
            kinds.setdefault("record" if "$ref" in arm else kind, []).append(arm)
        return kinds

    def _match_arms(self, field: FieldMatch, old: Schema, new: Schema) -> None:
        # A record that is stored as a list may contain itself.
        if any(old == one and new == other for one, other in field.arms):
            return
        field.arms.append((old, new))
        for word in _INNER:
            absent: Schema = {"type": "string"} if word == "x-keys" else {}
            if word in old or word in new:
                self._match_types(field, old.get(word, absent), new.get(word, absent))
        before, after = old.get("prefixItems", ()), new.get("prefixItems", ())
        # Earlier versions of pytikv described a generic named tuple by its arguments, and not by its fields.
        if not self.stored.has_meanings and new.get("x-generic"):
            return
        if len(before) != len(after):
            field.unmatched.append(new)
        for one, other in zip(before, after, strict=False):
            self._match_types(field, one, other)

    def _match_records(self, field: FieldMatch, before: list[Schema], after: list[Schema]) -> None:
        """Pair the records of a union by their tags, then by their names, and the rest by their order."""
        olds = {record_name(arm): arm for arm in sorted(before, key=lambda arm: arm.get(RANK, 0))}
        news = {record_name(arm): arm for arm in sorted(after, key=lambda arm: arm.get(RANK, 0))}
        old_tags = {name: tags_of(self.stored.definitions.get(name, {})) for name in olds}
        new_tags = {name: tags_of(self.declared.definitions.get(name, {})) for name in news}
        is_ambiguous = len(news) > 1 and not all(new_tags.values())
        rules = (
            lambda old, new: bool(old_tags[old]) and old_tags[old] == new_tags[new],
            lambda old, new: old == new,
            lambda old, new: len(before) == len(after),
        )
        for rule in rules:
            for old in list(olds):
                new = next((name for name in news if rule(old, name)), None)
                if new is not None:
                    self._add_record(field, olds.pop(old), news.pop(new), is_ambiguous)

    def _add_record(self, field: FieldMatch, old_arm: Schema, new_arm: Schema, is_ambiguous: bool) -> None:
        if not is_ambiguous:
            old_arm, new_arm = ({word: one for word, one in arm.items() if word != RANK} for arm in (old_arm, new_arm))
        field.arms.append((old_arm, new_arm))
        old_name, new_name = record_name(old_arm), record_name(new_arm)
        # A record may contain itself. It is compared once for each field of the table's class that contains it.
        if (field.path[0], old_name, new_name) in self._seen:
            return
        self._seen.add((field.path[0], old_name, new_name))
        old, new = self.stored.definitions[old_name], self.declared.definitions[new_name]
        before, after = _by_identity(fields_in(old)), _by_identity(fields_in(new))
        paired = _paired(before, after, {}, {})
        match = RecordMatch(field.name, field.path, old_name, new_name, old, new, before, after, *paired, is_ambiguous)
        is_in_every_row = field.old.is_required and "$ref" in field.old.schema and not field.record.may_be_added
        self.records.append(match._replace(may_be_added=not is_in_every_row))


def _by_identity(fields: Iterable[FieldDescription]) -> Fields:
    return {field.identity: field for field in fields}


def _paired(
    stored: Fields, declared: Fields, old_renames: Mapping[str, str], new_renames: Mapping[str, str]
) -> tuple[list[FieldPair], list[FieldDescription], list[FieldDescription]]:
    """Match fields by their numbers or stored names, and the remaining ones by the renames of either release.

    Return the pairs, and the stored and the declared fields that are left over.
    """
    removed, added = dict(stored), dict(declared)
    pairs = [(removed.pop(name), added.pop(name)) for name in declared if name in stored]
    for new in list(added):
        names = {*names_for(new, new_renames)}
        old = next((one for one in removed if names & {*names_for(one, old_renames)}), None)
        if old is not None:
            pairs.append((removed.pop(old), added.pop(new)))
    return pairs, list(removed.values()), list(added.values())
