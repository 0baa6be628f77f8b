"""Compare a class with the metadata that pytikv 0.6 or earlier has stored for a table without a schema. No I/O.

Only the catalog row and the description are examined, never the rows. If they cannot prove that the class is compatible
with the rows, a migration must adopt the table, because an adoption reads all rows. docs/reference/table-format.md
describes the members `memory`, `facts`, `versions`, `noted` and `renamed` of the catalog row.

The checks yield error messages, which say what differs and then what to do.
"""

import dataclasses
import enum
import json
from collections.abc import Iterator
from functools import cached_property
from typing import Any, Final

from pytikv.model.binding.automatic import legacy_types
from pytikv.model.queries.language.rules import rounded_index
from pytikv.model.records.hints import reachable
from pytikv.model.schema.catalog.row import BUILDING, READY, CatalogRow, marked_version
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.description import Description, FieldDescription
from pytikv.model.schema.definition.field_types import TOP
from pytikv.model.schema.definition.fields import Field, Record, by_name, definitions_in
from pytikv.model.schema.definition.rules import same_index
from pytikv.model.schema.definition.schema import FIELD_OPTIONS, StoredSchema
from pytikv.model.schema.definition.stored_description import decode, fields_in
from pytikv.model.schema.definition.types import Type, is_record, map_records
from pytikv.model.schema.definition.values import fault_of
from pytikv.model.storage.location import TableLocation
from pytikv.types import MAX_TIMESTAMP

MIGRATE_POSITION: Final = "migrate "
"""The prefix of the name under which the catalog row has the progress of a legacy `migrate`. A version follows."""

ADOPT: Final = "run pytikv schema make initial and pytikv schema apply"
_ADOPT_AS_STORED: Final = (
    "run pytikv schema make initial with the class that wrote the table, then schema apply and schema finish. After "
    "that, schema make NAME writes the migration for the change"
)
_WRITE_IN_FULL: Final = "first write with a class that declares it, which stores the table's schema"
_IF_REMOVED: Final = "If it was removed from all classes, declare it again, and remove it later with a migration"

FieldName = tuple[str, str]
"""The name of a record, which is empty for the row itself, and the stored name of one of its fields."""


@dataclasses.dataclass(frozen=True)
class LegacyMetadata:
    """The catalog row and the legacy description of a table that no migration owns."""

    place: TableLocation
    row: CatalogRow
    description: Description | None
    schema: StoredSchema | None = None
    """The automatic schema, if the table has one."""

    @cached_property
    def _noted(self) -> list[tuple[Description, bool]]:
        """Each class that the catalog row lists, and whether a later description has replaced it."""
        return [
            # A class has a state once a later description has been stored.
            (decode(json.dumps(one["description"]).encode(), self.place), bool(one.get("state")))
            for one in self.row.stored_facts.get("classes", ())
            if one.get("description")
        ]

    @property
    def noted_classes(self) -> list[Description]:
        """The classes that have used the table and differ from its description, in the order of their first use."""
        return [cls for cls, _ in self._noted]

    @property
    def newer_classes(self) -> list[Description]:
        """The classes that differ from the table's description, and have used the table since it was stored."""
        return [cls for cls, is_replaced in self._noted if not is_replaced]

    @property
    def recorded_classes(self) -> list[Description]:
        """The class of the table's description, if there is one, followed by the classes that were used since."""
        return list(filter(None, [self.description, *self.newer_classes]))


def convert_advice(version: int) -> str:
    """Return advice on how to convert a table whose rows may not all have reached `version`."""
    return (
        f"run pytikv schema make initial, give its CreateTable the conversion as upgrade={{{version - 1}: function}}, "
        "and run pytikv schema apply --stopped"
    )


# --- reads ------------------------------------------------------------------------------------------------------------


def read_mismatches(declaration: Declaration, own: StoredSchema | None, past: LegacyMetadata) -> Iterator[str]:
    """Yield a message for each reason why the class would read wrong values from the existing rows.

    `own` is the schema of the class, or None if no schema can express its fields.
    """
    target = upgraded_version(past.row, past.description)
    if past.row.oldest_version(MAX_TIMESTAMP) < target <= declaration.version and declaration.upgrades_to < target:
        yield _awaits_upgrade(target)
    if own is None or past.description is None:
        return
    if past.description.codec != own.codec:
        yield f"its rows have codec={past.description.codec!r}: declare the table as it is stored"
    # The functions of an upgrade may change any field.
    if declaration.upgrades_to <= past.description.version:
        yield from (f"{text}: {_ADOPT_AS_STORED}" for text in type_conflicts(own, past, past.description))
        yield from _renamed_members(declaration, own, past)
        yield from _of_names(own, past, past.description)
        yield from _changed_defaults(own, past)


def type_conflicts(schema: StoredSchema, past: LegacyMetadata, described: Description) -> Iterator[str]:
    """Yield a message for each field of `described` whose stored values `schema` would misinterpret.

    Only `table apply` replaced a description. So a type that a later class has used on the table is accepted too.
    """
    if described.codec == "protobuf":
        from pytikv.model.binding.automatic.legacy_messages import message_differences

        yield from message_differences(schema, past.recorded_classes)
    elif described.has_meanings:
        yield from legacy_types.conflicts(schema, past.recorded_classes)


def _renamed_members(declaration: Declaration, own: StoredSchema, past: LegacyMetadata) -> Iterator[str]:
    """Yield a message for each field whose enumeration gives a stored number a name that no earlier class gave it."""
    types_in = legacy_types.described_types
    if own.codec == "protobuf":
        from pytikv.model.binding.automatic.legacy_messages import described_message_types as types_in

    enums: list[Any] = [arm for arm in reachable(declaration.records.cls) if isinstance(arm, enum.EnumType)]
    members = [pair for cls in enums for pair in cls.__members__.items()]
    aliases = [(name, member.value) for name, member in members if isinstance(member.value, int)]
    recorded = [types_in(own, cls) for cls in past.recorded_classes]
    for path in recorded[0]:
        reasons = [legacy_types.renamed_member(*types[path], aliases) for types in recorded if path in types]
        if all(reasons):
            yield f"the field {path!r} renames a stored number ({reasons[0]}): {_ADOPT_AS_STORED}"


def _of_names(own: StoredSchema, past: LegacyMetadata, described: Description) -> Iterator[str]:
    names = {name for field in own.fields.values() for name in field.stored_names}
    for old, new in (past.row.renamed | described.renames).items():
        if _is_rename_finished(past, described, old, new):
            continue
        if new in names and old not in names and _may_lack(past.row, described, (TOP, new)):
            yield f"old rows may store the field {new!r} as {old!r}: declare renamed={{{old!r}: {new!r}}}"
    new_fields, omitted = _new_fields(own, past), _omitted_fields(own, past)
    if new_fields and omitted:
        yield (
            f"the class has a new field {new_fields[0].name!r} and lacks the field {omitted[0]!r}, so it may have "
            f"renamed it: {_ADOPT_AS_STORED}"
        )


def _is_rename_finished(past: LegacyMetadata, described: Description, old: str, new: str) -> bool:
    """Return True if all rows were rewritten to a version whose class had the rename, which was then removed.

    The removal alone proves nothing, because `table apply` accepted it after reading a sample of the rows.
    """
    if old in described.renames:
        return False
    before = [cls.version for cls in past.noted_classes if any(one.stored_name == old for one in cls.fields.values())]
    applied = [cls for cls in past.noted_classes if cls.digest in described.earlier and cls.renames.get(old) == new]
    complete = past.row.oldest_version(MAX_TIMESTAMP)
    return bool(before) and any(max(before) < cls.version <= complete for cls in applied)


def _changed_defaults(own: StoredSchema, past: LegacyMetadata) -> Iterator[str]:
    """Yield a message for each field that some rows may lack, and whose constant default has changed."""
    for _, field, old in _fields_that_rows_may_lack(own, past):
        if old.default and _has_constant_default(field) and old.default != field.missing:
            yield (
                f"the default of the field {field.name!r} has changed, and rows may lack that field: run pytikv schema "
                f"make initial, give the field missing={old.default[0]!r} in the migration, and run pytikv schema apply"
            )


def _has_constant_default(field: Field) -> bool:
    return bool(field.missing) and not has_computed_default(field)


def _fields_that_rows_may_lack(
    own: StoredSchema, past: LegacyMetadata
) -> Iterator[tuple[str, Field, FieldDescription]]:
    """Yield the record name, the field and the legacy description of each field that some rows may not store."""
    # A message has protobuf's own defaults.
    if own.codec == "protobuf" or past.description is None:
        return
    earlier = earlier_fields(past, own)
    for record, field in schema_fields(own):
        name = next((one for one in ((record, name) for name in field.stored_names) if one in earlier), None)
        is_key = record == TOP and field.name in own.key_fields
        if name is not None and not is_key and _may_lack(past.row, past.description, name):
            yield record, field, earlier[name]


def has_computed_default(field: Field) -> bool:
    """Return True if the class computes the default of `field` with a function, while its stored default is None."""
    return field.default == "factory" and field.missing == (None,)


def _may_lack(row: CatalogRow, described: Description, name: FieldName) -> bool:
    """Return True unless the legacy metadata proves that every row or nested record stores the field `name`."""
    lacking = row.stored_facts.get("lacking")
    if lacking is None or name not in dict(described_fields(described)):
        return True
    record, field = name
    return field in lacking if record == TOP else any(one.endswith(f"/{record}/{field}") for one in lacking)


# --- writes -----------------------------------------------------------------------------------------------------------


def unfinished_conversions(past: LegacyMetadata) -> Iterator[str]:
    """Yield a message if some rows may still await an upgrade or a legacy `migrate`.

    A stored schema ignores the versions of rows, so such rows would never be converted.
    """
    complete = past.row.oldest_version(MAX_TIMESTAMP)
    if (version := upgraded_version(past.row, past.description)) > complete:
        yield _awaits_upgrade(version)
    if (version := migrated_version(past.row)) > complete or (past.place.is_text and version):
        yield (
            f"a migrate to version {version} is unfinished: {convert_advice(version)}. If it had no convert, the "
            "function is lambda row: row"
        )


def _awaits_upgrade(version: int) -> str:
    advice = f"remove any upgrade= from the table, {convert_advice(version)}"
    return f"rows may await the upgrade to version {version}: {advice}"


def with_earlier_defaults(own: StoredSchema, past: LegacyMetadata) -> StoredSchema:
    """Return `own` adjusted for old rows that lack a field for which the class has no constant default.

    Such rows keep the recorded default. If there is none, the field may be absent, and the class computes its value.
    """
    changed: dict[FieldName, Field] = {}
    for record, field, old in _fields_that_rows_may_lack(own, past):
        if _has_constant_default(field) or field.may_be_absent or old.is_required:
            continue
        if old.default and fault_of(field.type, old.default[0]) is None:
            changed[record, field.name] = dataclasses.replace(field, missing=old.default)
        elif field.is_required:
            changed[record, field.name] = dataclasses.replace(field, may_be_absent=True)

    def edited(record: Record, name: str) -> Record:
        fields = [changed.get((name, field.name), field) for field in record.fields.values()]
        fields = [dataclasses.replace(field, type=map_records(field.type, edited_arm)) for field in fields]
        return dataclasses.replace(record, fields=by_name(fields))

    def edited_arm(arm: Type) -> Type:
        if not is_record(arm):
            return arm
        record = Record.of(arm)
        return edited(record, record.name).type

    return own.with_record(edited(own.record, TOP)) if changed else own


def schema_mismatches(declaration: Declaration, own: StoredSchema, past: LegacyMetadata) -> Iterator[str]:
    """Yield a message for each reason why `own` cannot become the table's schema, although the class can read it.

    Whether the class can read the existing rows is not checked here.
    """
    yield from _of_indexes(declaration, past.row)
    yield from _of_links(declaration, past.row)
    for name in _omitted_fields(own, past):
        yield f"the class lacks the stored field {name!r}: {_WRITE_IN_FULL}. {_IF_REMOVED}"
    version = max(past.row.oldest_version(MAX_TIMESTAMP), past.description.version if past.description else 0)
    if version > own.version:
        yield f"the class lacks version={version}: {_WRITE_IN_FULL}"
    if past.description is None:
        return
    classes = past.recorded_classes
    yield from _of_options(own, classes)
    for text in _narrower_fields(own, classes):
        yield f"{text}: {_WRITE_IN_FULL}. If all classes have the narrower type, {ADOPT}"
    yield from _ambiguous_defaults(own, past)
    for _, field, old in _fields_that_rows_may_lack(own, past):
        if has_computed_default(field) and not old.is_required and old.default != (None,):
            yield f"a function computes the default of the field {field.name!r}, which rows may lack: {ADOPT}"
    for field in _new_fields(own, past):
        if field.is_required or has_computed_default(field):
            yield f"the new field {field.name!r} has no constant default for the stored rows: {_ADOPT_AS_STORED}"
        if field.stored_name in retired_names(past.row).get(TOP, ()):
            yield f"the new field {field.name!r} has the name of a removed one, which old rows may store: {ADOPT}"


def _narrower_fields(own: StoredSchema, classes: list[Description]) -> Iterator[str]:
    if own.codec == "protobuf":
        from pytikv.model.binding.automatic.legacy_messages import narrower_message_fields

        yield from narrower_message_fields(own, classes)
    elif classes[0].has_meanings:
        yield from legacy_types.narrower_fields(own, classes)


def _of_options(own: StoredSchema, classes: list[Description]) -> Iterator[str]:
    for option in dict.fromkeys(option for cls in classes for option in omitted_options(own, cls)):
        # Declaring an expiry again would delete rows.
        if_removed = f"If it was removed, {ADOPT}" if option.startswith("expires=") else _IF_REMOVED
        yield f"the class lacks {option}: {_WRITE_IN_FULL}. {if_removed}"
    expiring = [fields_for(own, cls).get(cls.expires or "") for cls in classes]
    if own.expires is not None and own.fields[own.expires] not in expiring:
        yield f"expires={own.expires!r} is new, and would delete rows: {_ADOPT_AS_STORED}"


def _ambiguous_defaults(own: StoredSchema, past: LegacyMetadata) -> Iterator[str]:
    """Yield a message for each field that rows may lack, and for which earlier classes had different defaults."""
    recorded = [dict(described_fields(cls)) for cls in past.recorded_classes]
    for record, field, old in _fields_that_rows_may_lack(own, past):
        others = [fields.get((record, old.identity), old).default for fields in recorded]
        if old.default and any(other not in ((), old.default) for other in others):
            yield (
                f"classes with different defaults for the field {field.name!r} have used the table, and rows may lack "
                f"that field: {ADOPT}, with the class whose default those rows are to keep"
            )


def omitted_options(schema: StoredSchema, described: Description) -> Iterator[str]:
    """Yield each option of `described` that `schema` lacks, as source code such as `revision='rev'`."""
    fields = fields_for(schema, described)
    if described.ids not in (None, schema.ids):
        yield f"ids={described.ids!r}"
    for option in FIELD_OPTIONS:
        if (field := fields.get(getattr(described, option))) and getattr(schema, option) != field.name:
            yield f"{option}={field.name!r}"


def _of_indexes(declaration: Declaration, row: CatalogRow) -> Iterator[str]:
    blocked = declaration.write_plan(row).blocked
    for name in sorted(row.index_states.keys() & row.live()):
        form = row.forms.get(name, {})
        has_code = form.get("expressions", {}).get("code") if "expressions" in form else is_coded(form)
        if name not in declaration.forms and name in blocked and has_code:
            yield f"its index {name!r} was computed by code: drop it with table.drop_index(db, {name!r})"
        elif name not in declaration.forms and name in blocked:
            yield (
                f"its index {name!r} cannot be maintained by the class ({blocked[name]}): {_WRITE_IN_FULL}. If no "
                f"class declares it, drop it with table.drop_index(db, {name!r})"
            )
        elif name in declaration.forms and has_code:
            yield f"its index {name!r} was computed by code, so its entries must be compared with the rows: {ADOPT}"
        elif (change := declaration.change(row, name)) and not _is_only_unrounded(declaration, row, name):
            yield f"its index {name!r} is declared differently from the stored one ({change}): {_ADOPT_AS_STORED}"
    repairs = {*row.stored_memory.get("recoded", ()), *row.stored_memory.get("unrepaired", ())}
    for name in sorted(repairs.intersection(row.live())):
        yield f"its index {name!r} may have entries that other code has computed: {ADOPT}"


def _is_only_unrounded(declaration: Declaration, row: CatalogRow, name: str) -> bool:
    """Return True if the stored index `name` differs from the declared one only in that its constants are unrounded."""
    stored, declared = declaration.write_plan(row).indexes[name], declaration.schema.indexes[name]
    as_declared = rounded_index(stored, declaration.records)
    return as_declared != stored and bool(same_index(as_declared, {name: declared}))


def is_coded(form: object) -> bool:
    """Return True if the catalog `form` of an index has a condition or a computed part."""
    return isinstance(form, dict) and bool(form.get("partial") or form.get("computed"))


def _of_links(declaration: Declaration, row: CatalogRow) -> Iterator[str]:
    for link in row.links_of(declaration.schema.place):
        own = link.among(declaration.parents)
        if own is None:
            yield f"the class lacks the reference of {link.name!r} to {link.target.place.name!r}: {_WRITE_IN_FULL}"
        elif own.on_delete != link.on_delete:
            yield f"the reference of {link.name!r} is stored with on_delete={link.on_delete!r}: {_ADOPT_AS_STORED}"


def unchecked_references(declaration: Declaration, row: CatalogRow) -> Iterator[str]:
    """Yield a message for each declared foreign key that the catalog lacks, because old rows may violate it."""
    for link in declaration.parents:
        if not link.among(row.links_of(declaration.schema.place)):
            yield f"the reference of {link.name!r} is new, so stored rows may lack their parents: {ADOPT}"


def added_names(own: StoredSchema, past: LegacyMetadata) -> list[str]:
    """Return the stored names of the top-level fields that are new to the table, or contain a new nested field."""
    fields = own.fields.values() if past.description else ()
    new = _new_fields(own, past) if fields else []
    return [one.stored_name for one in fields if any(field in new for _, field in _fields_in(one))]


# --- the recorded fields and versions ---------------------------------------------------------------------------------


def described_fields(description: Description) -> Iterator[tuple[FieldName, FieldDescription]]:
    """Yield each field of a legacy description, including nested ones, with its record name and stored name."""
    yield from (((TOP, field.identity), field) for field in description.fields.values())
    for name, definition in description.definitions.items():
        if is_record(definition):
            yield from (((name, field.identity), field) for field in fields_in(definition))


def schema_fields(schema: StoredSchema) -> Iterator[tuple[str, Field]]:
    """Yield each field of `schema`, including nested ones, with the name of the record that contains it."""
    for field in schema.fields.values():
        yield from _fields_in(field)


def _fields_in(field: Field) -> Iterator[tuple[str, Field]]:
    yield TOP, field
    for record in map(Record.of, definitions_in(field.type).values()):
        yield from ((record.name, nested) for nested in record.fields.values())


def earlier_fields(past: LegacyMetadata, own: StoredSchema) -> dict[FieldName, FieldDescription]:
    """Return the fields of all classes that have used the table, each with the default that old rows rely on.

    If the classes since the description had several defaults for a field, the default of `own` is preferred.
    """
    # A class that was never applied may have added a field.
    found = dict(
        pair for one in filter(None, [*past.noted_classes, past.description]) for pair in described_fields(one)
    )
    missing = {(record, name): field.missing for record, field in schema_fields(own) for name in field.stored_names}
    for cls in past.recorded_classes:
        found |= {name: one for name, one in described_fields(cls) if one.default and one.default == missing.get(name)}
    for record, field in schema_fields(past.schema) if past.schema else ():
        if field.missing:
            found[record, field.stored_name] = FieldDescription(
                field.name, field.stored_name, {}, default=field.missing
            )
    return found


def fields_for(schema: StoredSchema, described: Description) -> dict[str, Field]:
    """Map each field name in `described` to the field of `schema` with the same stored name, if there is one."""
    own = {name: field for field in schema.fields.values() for name in field.stored_names}
    return {name: own[field.identity] for name, field in described.fields.items() if field.identity in own}


def retired_names(row: CatalogRow) -> dict[str, list[str]]:
    """Return the stored names of the fields that earlier classes had and later ones removed, for each record."""
    found: dict[str, list[str]] = {}
    for record, names in row.stored_memory.get("retired", {}).items():
        # A schema names a protobuf message without its package.
        found.setdefault(record.rpartition(".")[2], []).extend(names)
    return found


def _written_fields(past: LegacyMetadata) -> set[FieldName]:
    undescribed = past.row.stored_memory.get("undescribed", {})
    written = {(record, name) for record, names in undescribed.items() for name in names}
    return written.union(dict(described_fields(past.description)) if past.description else ())


def _new_fields(own: StoredSchema, past: LegacyMetadata) -> list[Field]:
    """Return the fields of `own` that no earlier writer had, except those inside a nested record that is new too."""
    written = _written_fields(past)
    records = {record for record, _ in written}
    names = legacy_types.described_names(own, past.description) if past.description else {}
    named = [(record if record in records else names.get(record), field) for record, field in schema_fields(own)]
    fields = [(record, field) for record, field in named if record in records]
    return [field for record, field in fields if written.isdisjoint((record, name) for name in field.stored_names)]


def _omitted_fields(own: StoredSchema, past: LegacyMetadata) -> list[str]:
    """Return the paths of the fields that earlier writers had and `own` lacks."""
    known: dict[str, set[str]] = {TOP: set(own.tag)}
    for record, field in schema_fields(own):
        known.setdefault(record, set()).update(field.stored_names)
    # A nested class may have been renamed, so that only the names of its fields are left to compare.
    in_any_record = set[str]().union(*(names for record, names in known.items() if record != TOP))
    omitted = [(record, name) for record, name in _written_fields(past) if name not in known.get(record, in_any_record)]
    return [name if record == TOP else f"{record}.{name}" for record, name in sorted(omitted)]


def upgraded_version(row: CatalogRow, described: Description | None) -> int:
    """Return the highest row version that the `upgrade=` functions of any release have produced, or 0."""
    sources = [*row.stored_memory.get("upgrades", ()), *(described.upgrades if described else ())]
    # A release that only reads leaves no other trace than these two.
    targets = [*map(int, row.noted), *row.upgraded.values()]
    return max([source + 1 for source in sources] + targets, default=0)


def migrated_version(row: CatalogRow) -> int:
    """Return the highest row version that a legacy `table.migrate` has begun and may not have finished, or 0."""
    # A write of an older release resets a version mark, whether its `migrate` had finished or was interrupted. Once the
    # table has a schema, such a mark is harmless: no pending conversion was found when the schema was stored.
    marks = [name for name, state in row.indexes.items() if state == BUILDING or (state != READY and not row.schema)]
    # pytikv 0.1.0 has no marks.
    positions = [int(name.removeprefix(MIGRATE_POSITION)) for name in row.work if name.startswith(MIGRATE_POSITION)]
    return max([*map(marked_version, marks), *positions], default=0)
