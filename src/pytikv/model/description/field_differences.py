"""Compare the fields of two descriptions, with their types and nested records. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.model.description.changes import Change, Difference
from pytikv.model.description.field_types import Schema
from pytikv.model.description.stored_form import fields_in
from pytikv.model.description.value import Description, FieldDescription

__all__ = ["FieldComparison", "FieldPair", "has_upgrade", "same_fields"]

FieldPair = tuple[FieldDescription, FieldDescription]
"""One field, as it is stored and as it is declared."""

_INNER: Final = ("items", "additionalProperties", "x-keys")
_ONLY_IN_PYTHON: Final = ("x-tuple",)


def has_upgrade(earlier: Description, later: Description) -> bool:
    """Tell whether the later release converts the rows that the earlier one writes."""
    return any(version >= earlier.version for version in later.upgrades)


def same_fields(stored: Description, declared: Description) -> list[FieldPair]:
    """Return the fields that both descriptions have, under any name."""
    old_names = _old_names(stored) | _old_names(declared)
    return _pairs(stored.fields.values(), declared.fields.values(), old_names)


def _old_names(description: Description) -> dict[str, str]:
    return {old: description.fields[new].stored_name for old, new in description.renamed.items()}


def _pairs(
    stored: Iterable[FieldDescription], declared: Iterable[FieldDescription], old_names: Mapping[str, str]
) -> list[FieldPair]:
    """Match fields by their numbers or stored names, and the remaining ones by renames."""
    left = {field.number or field.stored_name: field for field in stored}
    pairs, unmatched = [], []
    for new in declared:
        if old := left.pop(new.number or new.stored_name, None):
            pairs.append((old, new))
        elif not new.number:
            unmatched.append(new)
    by_new_name = {old_names.get(field.stored_name, field.stored_name): field for field in left.values()}
    renamed = {old_names.get(field.stored_name, field.stored_name): field for field in unmatched}
    return pairs + [(by_new_name[name], new) for name, new in renamed.items() if name in by_new_name]


class FieldComparison:
    """One comparison of the fields of two descriptions."""

    def __init__(self, stored: Description, declared: Description) -> None:
        self._stored = stored
        self._declared = declared
        self._seen: set[tuple[int, int]] = set()

    def differences(self) -> Iterator[Difference]:
        """Yield all differences of the fields."""
        stored, declared = self._stored, self._declared
        return self._of_records("", stored.fields.values(), declared.fields.values(), same_fields(stored, declared))

    def _of_records(
        self,
        path: str,
        stored: Iterable[FieldDescription],
        declared: Iterable[FieldDescription],
        pairs: list[FieldPair],
    ) -> Iterator[Difference]:
        kept, known = {old.name for old, _ in pairs}, {new.name for _, new in pairs}
        removed = {field.name: field for field in stored if field.name not in kept}
        added = [field for field in declared if field.name not in known]
        for old, new in pairs:
            yield from self._of_field(path + new.name, old, new)
        for field in removed.values():
            yield _removed(path + field.name, field)
        for field in added:
            if field.number and field.name in removed:
                reason = f"its number was {removed[field.name].number}, so the stored values are not found"
                yield Difference(Change.NUMBER_CHANGED, path + field.name, reason)
            else:
                yield from self._added(path, field, list(removed.values()))

    def _added(self, path: str, field: FieldDescription, removed: list[FieldDescription]) -> Iterator[Difference]:
        name, is_converted = path + field.name, has_upgrade(self._stored, self._declared)
        if field.is_required and not is_converted:
            reason = "is new and has no default, so the rows that the release before writes cannot be read"
            yield Difference(Change.REQUIRED_ADDED, name, reason)
            return
        yield Difference(Change.FIELD_ADDED, name)
        if removed and not is_converted:
            old = next((one for one in removed if one.schema == field.schema), removed[0]).stored_name
            advice = f"declare renamed={{{old!r}: {field.name!r}}}"
            if field.number or path:
                advice = "keep its number" if field.number else "convert the rows with an upgrade"
            reason = f"is new, and {path + old!r} is gone. If it was renamed, {advice}, or its values are lost"
            yield Difference(Change.FIELD_REPLACED, name, reason)

    def _of_field(self, name: str, old: FieldDescription, new: FieldDescription) -> Iterator[Difference]:
        if (old.name, old.stored_name) != (new.name, new.stored_name):
            yield Difference(Change.FIELD_RENAMED, name)
        nested: list[tuple[Schema, Schema]] = []
        if not self._is_same_type(old.schema, new.schema, nested):
            types = f"its type was {_type_text(self._stored, old)} and is now {_type_text(self._declared, new)}"
            yield Difference(Change.TYPE_CHANGED, name, f"{types}, so one release may not read what the other writes")
            return
        if old.is_required != new.is_required:
            yield Difference(Change.REQUIRED_CHANGED, name)
        elif old.default != new.default:
            defaults = f"its default was {_default_text(old)} and is now {_default_text(new)}"
            yield Difference(Change.DEFAULT_CHANGED, name, f"{defaults}, which changes the rows that lack the field")
        for one, other in nested:
            # A record may contain itself.
            if (id(one), id(other)) not in self._seen:
                self._seen.add((id(one), id(other)))
                before, after = fields_in(one), fields_in(other)
                yield from self._of_records(f"{name}.", before, after, _pairs(before, after, {}))

    def _is_same_type(self, old: Schema, new: Schema, nested: list[tuple[Schema, Schema]]) -> bool:
        """Tell whether two types allow the same values, apart from the records within. Add these to `nested`."""
        before = sorted(self._stored.alternatives(old), key=_outline)
        after = sorted(self._declared.alternatives(new), key=_outline)
        if list(map(_outline, before)) != list(map(_outline, after)):
            return False
        for one, other in zip(before, after, strict=True):
            if "properties" in one:
                nested.append((one, other))
            elif (id(one), id(other)) not in self._seen:
                self._seen.add((id(one), id(other)))
                pairs = zip(_inner_types(one), _inner_types(other), strict=True)
                is_same = all(self._is_same_type(*pair, nested) for pair in pairs)
                self._seen.remove((id(one), id(other)))
                if not is_same:
                    return False
        return True


def _removed(name: str, field: FieldDescription) -> Difference:
    if not field.is_required:
        return Difference(Change.FIELD_REMOVED, name)
    reason = "is gone, and the release before cannot read rows without it: first deploy a default for it"
    return Difference(Change.REQUIRED_REMOVED, name, reason)


def _inner_types(arm: Schema) -> list[Schema]:
    return [*(arm[word] for word in _INNER if word in arm), *arm.get("prefixItems", ())]


def _outline(arm: Schema) -> str:
    """Return what identifies one alternative of a type, without the types within it."""
    if "properties" in arm:
        # The records of a union differ by a tag.
        tags = [field.schema["enum"] for field in fields_in(arm) if len(field.schema.get("enum", ())) == 1]
        return f"record {tags[:1]}"
    outline: dict[str, Any] = {word: value for word, value in arm.items() if word not in _ONLY_IN_PYTHON}
    outline |= {word: True for word in _INNER if word in arm}
    outline["prefixItems"] = len(arm.get("prefixItems", ()))
    outline["enum"] = sorted(map(repr, arm.get("enum", ())))
    return json.dumps(outline, sort_keys=True)


def _type_text(description: Description, field: FieldDescription) -> str:
    return str(field.schema.get("x-protobuf") or description.type_text(field.schema))


def _default_text(field: FieldDescription) -> str:
    return repr(field.default[0]) if field.default else "computed"
