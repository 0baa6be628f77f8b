"""Find the steps that give a schema the fields of its classes, at any depth. No I/O."""

import dataclasses
from collections.abc import Sequence
from typing import Any, Final

from pytikv.model.errors import SchemaError
from pytikv.model.migrations.definitions import checked_value
from pytikv.model.migrations.drafting.alignment import aligned
from pytikv.model.migrations.drafting.answers import Answers, FieldGone, ValueNeeded
from pytikv.model.migrations.drafting.draft import Draft, Stage
from pytikv.model.migrations.principles import Principle
from pytikv.model.migrations.steps.base import SchemaStep
from pytikv.model.migrations.steps.fields import AddField, AlterField, DropField, SetMissing
from pytikv.model.migrations.steps.renames import RenameField
from pytikv.model.schema.definition.evolution import NEW_FIELD, NEW_TABLE, conversion_reason
from pytikv.model.schema.definition.field_types import NULL
from pytikv.model.schema.definition.fields import Field, Record, records_in, tag_in
from pytikv.model.schema.definition.fit import ambiguous_records, field_for, in_names_of, layout_difference
from pytikv.model.schema.definition.messages import number_conflict, oneof_conflict
from pytikv.model.schema.definition.paths import records_along, retyped
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.source import literal, one_line
from pytikv.model.schema.definition.subtypes import includes, is_same, joined, renames_members
from pytikv.model.schema.definition.text import file_value, type_text
from pytikv.model.schema.definition.types import (
    Type,
    arms_of,
    inner_types,
    is_nullable,
    kind_of,
    map_records,
    outline,
    record_name,
    union,
)
from pytikv.model.schema.definition.values import fault_of
from pytikv.model.schema.definition.wire_types import has_cut_message

_EMPTY_VALUES: Final[tuple[Any, ...]] = (None, "", 0, False, [], {})
_NEVER: Final = "9999-01-01T00:00:00Z"
_REFUSED_DEFAULT: Final = (
    " This includes the new default, so inserts that use it will fail. Change the default one release later."
)
_WITHOUT_ID: Final = (
    "The old release cannot edit an element that has another value than `missing` here, since the elements have "
    "no `id`. If it edits them, store other values only after finish."
)
_RENAMED_MEMBERS: Final = "Stored values stay, so each new name must mean what the old one did."
_NARROWED: Final = (
    "The new release cannot read rows that do not fit. Backfill them one release earlier, or before this step with "
    "apply --stopped."
)


class FieldChanges:
    """Adds the steps for the fields of one table to a draft. `views` are all declarations of the table."""

    def __init__(self, schema: StoredSchema, draft: Draft, answers: Answers, views: Sequence[StoredSchema]) -> None:
        self.schema = schema
        """The schema after the `before` steps that have been drafted so far."""
        self.added: list[AddField] = []
        self.dropped: list[DropField] = []
        self._draft = draft
        self._answers = answers
        self._views = views
        self._may_be_renamed: set[Path] = set()

    def compare(self, declared: StoredSchema) -> None:
        """Add the steps that lead to the fields of `declared`, and record missing answers as questions.

        Raises SchemaError for a change that needs several releases.
        """
        if declared.codec != self.schema.codec and "protobuf" in (declared.codec, self.schema.codec):
            codecs = f"it has codec={self.schema.codec!r}, but is declared with codec={declared.codec!r}"
            raise self._refusal(f"{codecs}. {NEW_TABLE}")
        self._rename_and_drop(declared.record, ())
        difference = layout_difference(in_names_of(declared, self.schema), self.schema)
        # The key may differ only by a field whose rename is not confirmed yet.
        if difference and not self._may_be_renamed:
            raise self._refusal(f"{difference}. {NEW_TABLE}")
        self._add_and_alter(declared.record, ())

    def _refusal(self, message: str) -> SchemaError:
        return self.schema.error(Principle.BOTH_RELEASES.cite(message))

    def _stored(self, path: Path) -> Record:
        return records_along(self.schema.record, path)[-1]

    def _full_name(self, *path: str) -> str:
        return ".".join((self.schema.name, *path))

    def _expand(self, step: SchemaStep, note: str = "") -> None:
        self.schema = step.apply(self.schema)
        self._draft.add(Stage.EXPAND, step, note)

    def _narrow(self, step: AlterField, note: str) -> None:
        self._draft.add(Stage.TIGHTEN, step, note)
        self._draft.is_stopped = True

    # --- fields that the classes no longer have -----------------------------------------------------------------------

    def _rename_and_drop(self, declared: Record, path: Path) -> None:
        stored = self._stored(path)
        # `renamed=` in a declaration is as good as an answer.
        new_fields = [one for one in declared.fields.values() if one.name not in stored.fields]
        told = {old: one.name for one in new_fields for old in one.older_stored_names}
        for name in stored.fields:
            if new_name := self._answers.renames.pop(self._full_name(*path, name), told.get(name)):
                self._rename(declared, (*path, name), str(new_name).rpartition(".")[2])

        # The renames have changed the schema. Only now is a stored field without a declared match really gone.
        stored = self._stored(path)
        matches = {one.name: field_for(one, stored) for one in declared.fields.values()}
        for field in stored.fields.values():
            if field in matches.values():
                continue
            full_name = self._full_name(*path, field.name)
            # The class still has this protobuf field's name, so it is the number that has changed.
            if field.number and field.name in declared.fields:
                self._refuse_number(declared.fields[field.name], stored, path)
            # A drop looks the same as a rename, so the user must confirm it. Offer the new fields as possible new
            # names; in protobuf, only one with the same number.
            if not self._answers.drops.pop(full_name, False):
                unmatched = [declared.fields[name] for name, match in matches.items() if match is None]
                candidates = [one.name for one in unmatched if one.number == field.number]
                self._answers.questions.append(FieldGone.at(full_name, candidates))
                self._may_be_renamed.update((*path, name) for name in candidates)
                if candidates:
                    # If it is a rename, there is no drop, so do not yet ask for the value that a drop may need.
                    continue
            self._drop(field, (*path, field.name))

    def _refuse_number(self, own: Field, stored: Record, path: Path) -> None:
        if reason := number_conflict(own, stored):
            raise self._refusal(f"the field {'.'.join((*path, own.name))!r} {reason}")

    def _rename(self, declared: Record, path: Path, new_name: str) -> None:
        name = ".".join(path)
        if new_name not in declared.fields:
            raise self.schema.error(f"cannot rename {name!r}, because no class has the field {new_name!r}")
        if declared.fields[new_name].number != (number := self._stored(path[:-1]).fields[path[-1]].number):
            raise self.schema.error(
                f"cannot rename {name!r}, because {new_name!r} does not have its protobuf field number, {number}"
            )
        if path[-1] in declared.fields:
            advice = "Use the new name in all classes. A later migration can give the old one to another field"
            raise self.schema.error(f"cannot rename {name!r}, because a class still has it. {advice}")
        self._expand(RenameField(self.schema.name, name, new_name), "Both names work until finish.")

    def _drop(self, field: Field, path: Path) -> None:
        full_name, note = self._full_name(*path), ""
        fill = self._answers.take_value(full_name, field.type)
        if fill is ... and field.is_required and path == (self.schema.expires,):
            # Rows go on expiring until `finish`.
            fill = _NEVER
        if fill is ... and field.is_required:
            fill = next((value for value in _EMPTY_VALUES if fault_of(field.type, value) is None), ...)
            # The schema does not distinguish a string from a URL or an email address, which cannot be empty.
            if fill in (..., ""):
                need = (
                    f"the old release needs {full_name} ({type_text(field.type)}) in the rows that the new one adds, "
                    "and its class must accept that value"
                )
                self._answers.questions.append(ValueNeeded.at(full_name, need))
                return
        if fill is not ...:
            fill = file_value(field.type, checked_value(field, "fill", fill)[0])
            note = "Until finish, the old release reads `fill` in the rows that the new one adds."
        elif field.missing not in ((), (None,)):
            # This is the first default of the field, and the old release may have another by now.
            value = one_line(literal(file_value(field.type, field.missing[0])))
            note = f"Until finish, the old release reads {value} in the rows that the new one adds"
            note += "." if field.number else ", unless you set fill=."
        self.dropped.append(DropField(self.schema.name, ".".join(path), fill=fill))
        self._draft.add(Stage.DROP_DATA, self.dropped[-1], note)

    # --- fields that the classes have ---------------------------------------------------------------------------------

    def _add_and_alter(self, declared: Record, path: Path) -> None:
        stored = self._stored(path)
        pairs = [(own, field) for own in declared.fields.values() if (field := field_for(own, stored))]
        if reason := oneof_conflict(pairs):
            raise self._refusal(f"the fields {reason}")
        for own in declared.fields.values():
            if field := field_for(own, stored):
                self._compare_field(field, own, (*path, field.name))
                self._keep_optional(field, own, (*path, field.name))
            elif not own.number:
                self._add(own, (*path, own.name))
            elif (*path, own.name) not in self._may_be_renamed:
                self._refuse_number(own, stored, path)
                self._add(_in_stored_oneof(own, pairs), (*path, own.name))

    def _add(self, field: Field, path: Path) -> None:
        table, name, full_name = self.schema.name, ".".join(path), self._full_name(*path)
        known = field.missing or (tag_in(field) if field.is_required else ())
        missing = self._answers.take_value(full_name, field.type, file_value(field.type, known[0]) if known else ...)
        if missing is ... and field.is_required:
            self._ask_for_missing(field, path)
            return
        type_ = field.type
        if missing is None and fault_of(type_, None):
            type_ = union([type_, NULL])
            note = "Put a Backfill before this step, and apply with --stopped: the new release cannot read None."
            self._narrow(AlterField(table, name, outline(field.type)), note)
        options: dict[str, Any] = {
            "group": field.group,
            "may_be_absent": field.may_be_absent,
            **({"number": field.number, "oneof": field.oneof} if field.number else {"stored_name": field.stored_name}),
        }
        self.added.append(AddField(table, name, type_, missing=missing, **options))
        note = self._note_on_old_values(field, path)
        # An element of a protobuf message carries the fields that its class does not have.
        if not field.number and self._is_in_element_without_id(path):
            note = f"{_WITHOUT_ID} {note}".strip()
        self._expand(self.added[-1], note)

    def _ask_for_missing(self, field: Field, path: Path) -> None:
        full_name = self._full_name(*path)
        need = f"the new field {full_name} ({type_text(field.type)}) has no constant default for the stored rows"
        if any(view.expires == ".".join(path) for view in self._views):
            need += ", which will all expire at the time that you give"
        # A renamed field needs no value, so that question comes first.
        if path not in self._may_be_renamed:
            self._answers.questions.append(ValueNeeded.at(full_name, need))

    def _note_on_old_values(self, field: Field, path: Path) -> str:
        if field.number:
            return ""
        if any(one.name == path[-1] for one in self._stored(path[:-1]).dropped):
            return "It does not get the values of the dropped field. To keep these, add cancels= with its migration."
        if self.schema.has_extras and len(path) == 1:
            return "It gets the values of any extra member of this name."
        if tag_in(field) and path[-2:-1] == (self._stored(path[:-1]).name,):
            return f"Each stored {path[-2]} becomes a record with this tag."
        if field.default == "factory":
            return "Stored rows get `missing`, and not the result of the default factory."
        return ""

    def _is_in_element_without_id(self, path: Path) -> bool:
        row, *around = records_along(self.schema.record, path[:-1])
        fields = [field for record in (row, *around) for field in record.fields.values()]
        # A record may also contain itself, in a field that the path does not name.
        types = [field.type for field in fields if field.name in path or not records_in(field.type)]
        return any(_lists_without_id(type_, record) for type_ in types for record in around)

    def _compare_field(self, field: Field, own: Field, path: Path) -> None:
        name = ".".join(path)
        if own.group != field.group:
            raise self._refusal(f"the field {name!r} cannot move into or out of a group. {NEW_FIELD}")
        if has_cut_message(field.type, own.type):
            return
        type_ = self._aligned(field, own, path)
        if reason := conversion_reason(self.schema, path, field.type, type_):
            raise self._refusal(reason)

        known = {record.name for record in records_in(field.type)}
        records = {record.name: record for record in records_in(type_)}
        for record in sorted(known & records.keys()):
            inner = (*path, record) if len(known | records.keys()) > 1 else path
            self._rename_and_drop(records[record], inner)
            self._add_and_alter(records[record], inner)
        # A step defines only the records that are new.
        type_ = map_records(type_, lambda arm: outline(arm) if record_name(arm) in known else arm)
        self._alter(field, own, type_, path)

    def _aligned(self, field: Field, own: Field, path: Path) -> Type:
        name = ".".join(path)
        for stored, one, other in ambiguous_records(own.type, field.type):
            raise self.schema.error(
                f"in the field {name!r}, each stored {stored} could be a {one} or a {other}. To choose, call that "
                f"class {stored} while you make this migration"
            )
        scope = {record.name: record.type for record in records_along(self.schema.record, path[:-1])}
        type_ = aligned(own.type, field.type, scope)
        if type_ is None:
            raise self._refusal(f"the classes in the field {name!r} cannot be split or merged. {NEW_FIELD}")
        return type_

    def _keep_optional(self, field: Field, own: Field, path: Path) -> None:
        """Draft a `SetMissing` for the stored `field`, if classes without that field could not insert rows otherwise.

        The value is the default of `own`, the same field as the classes declare it.
        """
        if not own.missing or is_nullable(own.type) or records_in(own.type):
            return
        step = SetMissing(self.schema.name, ".".join(path), file_value(own.type, own.missing[0]))
        note = "A class without this field needs a value for the rows that it adds."
        is_omitted = len(path) == 1 and any(field_for(own, view.record) is None for view in self._views)
        if field.is_required and is_omitted and fault_of(field.type, own.missing[0]) is None:
            self._expand(step, note)
        elif retyped(field, own.type).is_required and (field.missing or is_omitted):
            self._draft.add(Stage.TIGHTEN, step, note)

    def _is_narrower_in_a_view(self, own: Field, path: Path) -> bool:
        if len(path) > 1 or records_in(own.type):
            return False
        fields = [field_for(own, view.record) for view in self._views]
        return any(field and not includes(field.type, own.type) for field in fields)

    def _alter(self, field: Field, own: Field, new: Type, path: Path) -> None:
        may_be_absent = own.may_be_absent and not field.missing
        table, name, old = self.schema.name, ".".join(path), outline(field.type)
        # A change can do both, as when an enum gains one value and loses another.
        widens = not includes(old, new) or (may_be_absent and not field.may_be_absent)
        narrows = not includes(new, old) or (field.may_be_absent and not may_be_absent and len(path) > 1)
        # Widening comes first, so that the rows can be converted before the narrower type is enforced.
        if widens:
            # If it also narrows, a Backfill can stand between the two steps.
            wide = joined(old, new) if narrows else new
            step = AlterField(table, name, wide, may_be_absent=may_be_absent or field.may_be_absent)
            note = f"Writing {_gained(old, new)} is refused until finish: the old release could not read it."
            if own.default == "constant" and any(fault_of(old, value) for value in own.missing):
                note += _REFUSED_DEFAULT
            if self._is_narrower_in_a_view(own, path):
                note += " One of the given classes cannot read it either."
            if renames_members(old, new):
                note += f" Was {type_text(old)}. {_RENAMED_MEMBERS}"
            self._draft.add(Stage.LOOSEN, step, note)
            new = outline(new)
        if narrows:
            note = f"Was {type_text(old)}. {_NARROWED}"
            self._narrow(AlterField(table, name, new, may_be_absent=may_be_absent), note)
        elif not widens and not is_same(old, new):
            # The same values are allowed as before, and only names in the type have changed.
            note = f"Was {type_text(old)}. {_RENAMED_MEMBERS}"
            self._draft.add(Stage.LOOSEN, AlterField(table, name, new, may_be_absent=may_be_absent), note)


def _in_stored_oneof(new: Field, pairs: Sequence[tuple[Field, Field]]) -> Field:
    """Return the protobuf field `new` with the schema's name for its oneof. `pairs` has (declared, stored) fields."""
    if new.oneof is None:
        return new
    name = next((field.oneof for own, field in pairs if own.oneof == new.oneof), None)
    if name is None:
        name, others = new.oneof, {field.oneof for _, field in pairs}
        while name in others:
            name += "_"
    return dataclasses.replace(new, oneof=name)


def _lists_without_id(type_: Type, record: Record, containers: tuple[str, ...] = ()) -> bool:
    """Return True if `type_` has `record` inside a list element that no `id` field identifies."""
    for arm in arms_of(type_):
        # An id identifies only the record itself, and no container around it.
        unidentified = containers[:-1] if "id" in record.fields else containers
        if record_name(arm) == record.name and "list" in unidentified:
            return True
        if any(_lists_without_id(inner, record, (*containers, kind_of(arm))) for inner in inner_types(arm)):
            return True
    return False


def _gained(old: Type, new: Type) -> str:
    """Describe the values that `new` allows and `old` does not."""
    known = _listed_values(old)
    gained = [one_line(literal(value)) for value in _listed_values(new) if value not in known]
    return " or ".join(gained) or f"a value outside {type_text(old)}"


def _listed_values(type_: Type) -> list[Any]:
    values: list[Any] = []
    for arm in arms_of(type_):
        values += [None] if arm == NULL else arm.get("enum", ())
        for inner in inner_types(arm):
            values += _listed_values(inner)
    return values
