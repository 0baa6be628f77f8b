"""Judge the differences between the records, fields and types that `matching` has paired. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, Final

from pytikv.model.description.field_types import CLASS, CODE, LIMITS, NULL, RANK, Schema, scalar_in
from pytikv.model.description.matching import TOP, FieldMatch, Matching, RecordMatch, arms_of
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.class_types import note_words
from pytikv.model.inferred.description.evidence import Evidence, way_to_rewrite
from pytikv.model.inferred.description.fingerprint_parts import Parts, changed_labels
from pytikv.model.inferred.description.members import member_differences, reused_values
from pytikv.model.inferred.description.misreads import declared_changes, swapped_names
from pytikv.model.inferred.description.read_code import code_differences, has_other_factory, other_factory

BACKFILL_NONE: Final = "backfill them, check that with pytikv table plan --sample 0, and then accept this step"
_OF_DEFAULT: Final = ("default", "factory")
_OF_THE_MOMENT: Final = ("datetime", "date", "time", "UUID")
"""The types whose defaults programs often compute by mistake when the class is defined."""


def field_differences(matching: Matching, evidence: Evidence) -> list[Difference]:
    """Return all differences of the fields, at any depth."""
    judge = _Judge(matching, evidence)
    found = [one for field in matching.fields for one in judge.of_field(field)]
    found += [one for record in matching.records for one in judge.of_record(record)]
    return list(dict.fromkeys([*found, *code_differences(matching)]))


class _Judge:
    def __init__(self, matching: Matching, evidence: Evidence) -> None:
        self._stored = stored = matching.stored
        self._declared = declared = matching.declared
        self._evidence = evidence
        self._unshared = {field.stored_name for one in matching.records for field in (*one.added, *one.removed)}
        self._computed = [one for one in matching.fields if not one.new.code.keys().isdisjoint(_OF_DEFAULT)]

        listed, has_bare_function = declared_changes(stored, declared)
        self._converted = listed.union(evidence.converted or ())
        """The fields of the class that an upgrade is known to change."""
        self._may_convert_any = has_bare_function and evidence.converted is None

    # --- records ------------------------------------------------------------------------------------------------------

    def of_record(self, record: RecordMatch) -> Iterator[Difference]:
        removed = {field.name: field for field in record.removed}
        for field in record.removed:
            yield self._removed(record, field)
        for field in record.added:
            old = removed.get(field.name)
            if old is not None and (field.number or record.path_of(field)[0] not in self._converted):
                reason = f"was stored as {old.identity!r}, so its values are not found under {field.identity!r}"
                yield Difference(Change.NUMBER_CHANGED, record.name_of(field), reason)
            else:
                yield from self._added(record, field)
        if record.is_ambiguous and (record.added or record.removed):
            reason = f"{record.new_name} has other fields, so a stored value may be read as another class of the union"
            yield Difference(Change.CODE_CHANGED, record.name, reason)
        if self._stored.has_meanings:
            yield from self._of_settings(record)

    def _of_settings(self, record: RecordMatch) -> Iterator[Difference]:
        old, new = record.old, record.new
        if old.get("x-tag") != new.get("x-tag"):
            reason = f"the tag of its class was {old.get('x-tag')} and is now {new.get('x-tag')}, which reads check"
            yield Difference(Change.TYPE_CHANGED, record.name, reason)
        if old.get("additionalProperties") == new.get("additionalProperties"):
            return
        retired = self._evidence.memory.retired.get(record.old_name, frozenset())
        has_others = old.get("additionalProperties") or retired - record.new_fields.keys()
        if (_forbids(new) and has_others) or (_forbids(old) and new.get("additionalProperties")):
            reason = "one release forbids extra fields, and the rows of another may have some"
            yield Difference(Change.FIELD_FORBIDDEN, record.name, reason)
        else:
            yield Difference(Change.EXTRAS_CHANGED, record.name)

    def _removed(self, record: RecordMatch, field: FieldDescription) -> Difference:
        name = record.name_of(field)
        if field.is_required:
            reason = "is gone, and the release before cannot read rows without it: first deploy a default for it"
            return Difference(Change.REQUIRED_REMOVED, name, reason)
        if _forbids(record.new):
            reason = f"is gone, and {record.new_name} forbids extra fields, so rows that have it cannot be read"
            return Difference(Change.FIELD_FORBIDDEN, name, reason)
        if "factory" in field.code or _validates_default(record.old, field):
            reason = (
                "is gone, and the release before computes its default anew at each read of a row without it: first "
                "deploy a constant default, or accept this step if that release does not use the value"
            )
            return Difference(Change.COMPUTED_REMOVED, name, reason)
        return Difference(Change.FIELD_REMOVED, name)

    def _added(self, record: RecordMatch, field: FieldDescription) -> Iterator[Difference]:
        name, evidence = record.name_of(field), self._evidence
        is_converted = record.path_of(field)[0] in self._converted
        hint = "" if is_converted else self._rename_hint(record, field)
        may_be_converted = is_converted or self._may_convert_any
        if may_be_converted and name in evidence.unconverted:
            reason = "is new, and rows that lack it are above the version of its upgrade: use a version that no row has"
            yield Difference(Change.UPGRADE_SKIPPED, name, reason)
        if field.is_required and (record.may_be_added or not may_be_converted):
            reason = "is new and has no default, so the rows that the release before writes cannot be read"
            yield Difference(Change.REQUIRED_ADDED, name, f"{reason}. {hint}" if hint else reason)
            return
        yield Difference(Change.FIELD_ADDED, name)
        if hint:
            yield Difference(Change.FIELD_REPLACED, name, f"is new. {hint}")
        if _forbids(record.old):
            reason = "is new, and the release before forbids extra fields here: first deploy one that ignores them"
            yield Difference(Change.FIELD_FORBIDDEN, name, reason)

        is_known = field.identity in evidence.memory.undescribed.get(record.old_name, ())
        if reused := self._reused(record, field, ()):
            yield reused
        elif (record.new_name, field.stored_name) in evidence.present and not is_known:
            reason = "is new, but stored rows already have values under this name, and this release reads them"
            yield Difference(Change.VALUES_FOUND, name, reason)
        if "factory" in field.code and evidence.has_rows and (advice := self._way_to_store(record, is_converted)):
            reason = f"has a computed default, which old rows get anew at each read: {advice}"
            yield Difference(Change.COMPUTED_ADDED, name, reason)
        is_filled = is_converted and not record.may_be_added
        if not is_filled and (fault := self._declared.try_default(record.new_name, field.name)):
            yield Difference(Change.COMPUTED_ADDED if fault.is_computed else Change.UNFIT_ADDED, name, fault.reason)

    def _way_to_store(self, record: RecordMatch, is_converted: bool) -> str:
        """Return advice on how to store a new field in all rows. It is empty if an upgrade fills the field."""
        backfill = "begin with the default None, and backfill the field"
        if self._declared.keys == "text":
            return f"{backfill}. Or accept this step, raise the version and call migrate"
        if record.may_be_added:
            return f"{backfill} once the release before has stopped, because that can add such records to any row"
        if self._declared.version <= self._stored.version:
            return backfill
        return "" if is_converted else "accept this step. Then apply stores it, so use it only from the next release on"

    def _rename_hint(self, record: RecordMatch, field: FieldDescription) -> str:
        """Return a hint if a new field may be a removed one under another name, or an empty string."""
        removed = [one for one in record.removed if record.path or one.name not in self._converted]
        fitting = [one for one in removed if _fits(one.schema, field.schema)]
        if not fitting:
            return ""
        old = next((one for one in fitting if one.schema == field.schema), fitting[0])
        if field.number:
            advice = "keep its number"
        elif record.path:
            advice = "keep both fields and backfill the new one"
        else:
            advice = f"rename it in a migration or declare renamed={{{old.stored_name!r}: {field.name!r}}}"
        return f"If it was {record.name_of(old)!r}, which is gone, {advice}, or its values are lost"

    def _reused(self, record: RecordMatch, field: FieldDescription, own: Collection[str]) -> Difference | None:
        """Return a difference if a field reuses another field's former name. `own` has its own former names."""
        retired = set(self._evidence.memory.retired.get(record.old_name, ()))
        names = [field.identity]
        if record.old_name == TOP:
            retired.update(self._stored.renamed, (one.identity for one in record.removed))
            # A program notes its renames before its description is stored.
            old_names = [old for old, new in self._declared.renamed.items() if new == field.name]
            names += [old for old in old_names if old not in self._evidence.former_names or old in self._stored.renamed]
        for name in names:
            if name in retired and name not in own:
                reason = f"a field was stored as {name!r} before, and this one gets its values: use another name"
                reason += ", unless the same field returns after a rollback"
                return Difference(Change.NAME_REUSED, record.name_of(field), reason)
        return None

    # --- fields -------------------------------------------------------------------------------------------------------

    def of_field(self, field: FieldMatch) -> Iterator[Difference]:
        old, new, name = field.old, field.new, field.name
        if swap := swapped_names(field):
            yield Difference(Change.MEMBERS_MOVED, name, f"would get the values of another field ({swap})")
        elif (old.name, old.stored_name) != (new.name, new.stored_name):
            yield Difference(Change.FIELD_RENAMED, name)
        own = [old.identity, *(former for former, now in self._stored.renamed.items() if now == old.name)]
        if reused := self._reused(field.record, new, own):
            yield reused

        yield from self._of_members(field)
        if _differs_by_none(field, field.new, field.old):
            yield self._without_none(field)
        elif _differs_by_none(field, field.old, field.new):
            reason = f"{self._types_text(field)}: the release before cannot read None, so write it only later"
            yield Difference(Change.NONE_ALLOWED, name, reason)
        elif field.unmatched:
            types = self._types_text(field)
            yield Difference(Change.TYPE_CHANGED, name, f"{types}, so one release may not read what the other writes")
        yield from self._of_default(field)
        if self._stored.has_meanings:
            for pair in field.arms:
                yield from _of_words(name, *pair)

    def _without_none(self, field: FieldMatch) -> Difference:
        if not field.record.path and any(part.field == field.name for part in self._declared.key):
            return Difference(Change.KEY_NARROWED, field.name)
        reason = f"{self._types_text(field)}, so rows with None cannot be read: {BACKFILL_NONE}"
        return Difference(Change.NONE_REMOVED, field.name, reason)

    def _types_text(self, field: FieldMatch) -> str:
        return f"its type was {_type_text(self._stored, field.old)} and is now {_type_text(self._declared, field.new)}"

    def _of_members(self, field: FieldMatch) -> Iterator[Difference]:
        for old, new in field.arms:
            yield from member_differences(field.name, old, new, knows_names=self._stored.has_meanings)
            yield from reused_values(field.name, self._evidence.memory.other_members(field, old), new)

    def _of_default(self, field: FieldMatch) -> Iterator[Difference]:
        old, new, name = field.old, field.new, field.name
        is_absent_for_other = (old.is_required and new.may_be_absent) or (new.is_required and old.may_be_absent)
        if is_absent_for_other and self._stored.has_meanings:
            reason = "one release leaves it out of some rows, and the other cannot read rows without it"
            yield Difference(Change.ABSENCE_CHANGED, name, reason)
        elif old.is_required:
            if not new.is_required:
                yield Difference(Change.DEFAULT_ADDED, name)
        elif new.is_required or not self._is_same_default(old, new):
            yield self._of_other_default(field)

    def _of_other_default(self, field: FieldMatch) -> Difference:
        old, new, name = field.old, field.new, field.name
        defaults = f"its default was {_default_text(old)} and is now {_default_text(new)}"
        if old.may_be_absent or new.may_be_absent or new.number:
            return Difference(Change.DEFAULT_CHANGED, name, f"{defaults}, and rows are written without the field")
        # A computed default may build the nested record that has the field, and then uses the field's default.
        around = [one for one in self._computed if one.path[0] == field.path[0]]
        places = [(one.record.new_name, one.new.stored_name) for one in (field, *around)]
        if all(self._evidence.all_rows_store(*place) for place in places):
            return Difference(Change.DEFAULT_UNUSED, name)
        if has_other_factory(field) and not any(place in self._evidence.lacking for place in places):
            return other_factory(field)
        rewrite = way_to_rewrite(self._declared)
        advice = (
            "with the old default, first run apply and then migrate, or backfill the field and "
            f"then accept this step, or {rewrite}"
        )
        if not any(place in self._evidence.lacking for place in places):
            advice += ". If all rows have the field, accept this step"
        if old.default and new.default and any(_stored_as(arm) in _OF_THE_MOMENT for arm in arms_of(new.schema)):
            advice += ". A value that differs at each start, such as datetime.now(), must come from a default_factory"
        if not new.is_required:
            reason = f"{defaults}, which changes the rows that lack the field: {advice}"
            return Difference(Change.DEFAULT_CHANGED, name, reason)
        if not self._stored.has_meanings and not old.default:
            # Earlier versions of pytikv took `pydantic.Field()` in a dataclass for a default.
            return Difference(Change.DEFAULT_UNUSED, name)
        reason = f"has no default any more, so rows that lack the field cannot be read: {advice}"
        return Difference(Change.DEFAULT_REMOVED, name, reason)

    def _is_same_default(self, old: FieldDescription, new: FieldDescription) -> bool:
        if old.default and new.default:
            return self._is_same_value(old.default[0], new.default[0])
        if not self._stored.has_meanings:
            # Earlier versions of pytikv described fewer defaults.
            return not old.default
        return old.default == new.default and not {*changed_labels(old.code, new.code)} & {*_OF_DEFAULT}

    def _is_same_value(self, old: Any, new: Any) -> bool:
        """Compare two defaults. Fields that were added to or removed from a nested record are ignored."""
        if isinstance(old, dict) and isinstance(new, dict):
            is_alike = self._unshared >= old.keys() ^ new.keys()
            return is_alike and all(self._is_same_value(old[name], new[name]) for name in old.keys() & new.keys())
        if isinstance(old, list) and isinstance(new, list):
            return len(old) == len(new) and all(map(self._is_same_value, old, new))
        return bool(old == new)


def _validates_default(record: Schema, field: FieldDescription) -> bool:
    """Tell whether a validator of a stored field gets its default, and so may compute another value."""
    if "validators" not in field.code:
        return False
    marked = note_words([{"validate_default": True}], object)[CODE]["annotations"]
    held = [arm.get(CODE, {}).get("annotations", "") for arm in arms_of(field.schema)]
    is_marked = any(Parts.decode(one).source == Parts.decode(marked).source for one in held)
    return is_marked or "setting validate_default" in record.get(CODE, {})


def _differs_by_none(field: FieldMatch, narrow: FieldDescription, wide: FieldDescription) -> bool:
    """Tell whether the type of `wide` is that of `narrow` plus None.

    This is never true in protobuf, where a stored default would be read as None.
    """
    is_alike = arms_of(wide.schema) == [*arms_of(narrow.schema), NULL]
    return field.unmatched == [field.new.schema] and is_alike and not field.new.number


def _forbids(record: Schema) -> bool:
    return record.get("additionalProperties") is False


def _of_words(name: str, old: Schema, new: Schema) -> Iterator[Difference]:
    if old.get(LIMITS) != new.get(LIMITS):
        limits = f"its constraints were {_limits_text(old)} and are now {_limits_text(new)}"
        yield Difference(Change.LIMIT_CHANGED, name, f"{limits}, so one release may not read what the other writes")
    if old.get(RANK) != new.get(RANK):
        reason = "its union has another order, so a stored value may be read as another of its types"
        yield Difference(Change.CODE_CHANGED, name, reason)


def _fits(old: Schema, new: Schema) -> bool:
    """Tell whether a type can read some values of another, besides None and empty lists."""
    pairs = [(one, other) for one in arms_of(old) for other in arms_of(new) if NULL not in (one, other)]
    return any(_arm_fits(one, other) for one, other in pairs)


def _arm_fits(old: Schema, new: Schema) -> bool:
    before, after = _stored_as(old), _stored_as(new)
    if "any" in (before, after):
        return True
    if before == after == "array" and "items" in old and "items" in new:
        return _fits(old["items"], new["items"])
    if "enum" in old and "enum" in new:
        return any(value in new["enum"] for value in old["enum"])
    return before == after or (before, after) == ("int", "float")


def _stored_as(arm: Schema) -> str:
    if "$ref" in arm:
        return "object"
    if "enum" in arm:
        return type(arm["enum"][0]).__name__
    scalar = scalar_in(arm)
    return scalar.name if scalar else str(arm.get("type", "any"))


def _type_text(description: Description, field: FieldDescription) -> str:
    named = [
        str(arm.get("x-protobuf") or arm.get(CLASS) or description.type_text(arm)) for arm in arms_of(field.schema)
    ]
    return " | ".join(named)


def _limits_text(arm: Schema) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in arm.get(LIMITS, {}).items()) or "none"


def _default_text(field: FieldDescription) -> str:
    if field.default:
        return repr(field.default[0])
    if "factory" in field.code:
        return f"computed (fingerprint {field.code['factory'][-6:]})"
    return "not described"
