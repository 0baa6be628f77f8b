"""Decide which steps the rows of a class need under a schema. A class that matches its schema needs none. No I/O."""

from __future__ import annotations

import enum
import typing
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from pytikv.model.description.field_types import LIMITS
from pytikv.model.records.classes import Records
from pytikv.model.records.extras import may_have_extras
from pytikv.model.records.fields import Field as ClassField
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import class_of, is_model, reachable
from pytikv.model.records.pydantic_schemas import settings_of
from pytikv.model.schemas.fields import Field
from pytikv.model.schemas.fit import FieldFit, Fit, RecordFit
from pytikv.model.schemas.schema import Schema
from pytikv.model.schemas.subtypes import includes
from pytikv.model.schemas.types import ANY, arms_within, kind_of

_CONTAINERS: Final = (list, tuple, set, frozenset, dict)
_PLAIN: Final = (*_CONTAINERS, str, int, float, bool, type(None), None)
"""The classes whose defaults need no conversion, unlike a Decimal that is written as 0."""


def _records_within(first: Iterable[RecordFit]) -> list[RecordFit]:
    found = list(first)
    for record in found:
        found += [inner for field in record.fields for inner in field.records if inner not in found]
    return found


def _has_other_name(field: FieldFit) -> bool:
    return field.declared.stored_name != field.stored.stored_name or bool(field.stored.older_stored_names)


def _class_fields(records: Records[Any]) -> list[ClassField]:
    return [one for view in filter(None, map(view_of, reachable(records.cls))) for one in view.fields]


def constant_fields(records: Records[Any]) -> set[str]:
    """Return the names of the fields that have a constant default of their type, wherever the class has them."""
    fields = _class_fields(records)
    return {one.name for one in fields} - {one.name for one in fields if not one.constant} - _untyped_fields(records)


def _untyped_fields(records: Records[Any]) -> set[str]:
    settings = [settings_of(typing.get_origin(arm) or arm) or {} for arm in reachable(records.cls)]
    reads_enum_values = any(one.get("use_enum_values") for one in settings)
    return {one.name for one in _class_fields(records) if _is_untyped(one, reads_enum_values)}


def _is_untyped(field: ClassField, reads_enum_values: bool) -> bool:
    """Tell whether a constant default is not what a read of it would give, such as 0 for a Decimal."""
    if not field.constant or field.constant[0] is None or not field.classes:
        return False
    default = field.constant[0]
    if reads_enum_values and isinstance(default, enum.Enum) and default != default.value:
        return True
    if (
        isinstance(default, _CONTAINERS)
        and default
        and any(class_of(arm) not in _PLAIN for arm in reachable(field.hint))
    ):
        return True
    return not isinstance(default, (*field.classes, int) if float in field.classes else field.classes)


def _fields_within(fits: Iterable[RecordFit]) -> list[FieldFit]:
    return [field for record in _records_within(fits) for field in record.fields]


def _hides_fields(fits: Iterable[RecordFit]) -> bool:
    return any(record.omitted or record.stored.dropped for record in _records_within(fits))


def _with_other_missing(records: Records[Any], fits: Iterable[RecordFit]) -> Iterator[Field]:
    """Yield the fields to which the class itself would not give the missing value of the schema."""
    # A description gives the missing value None to each nullable field that has no constant of its type.
    not_none = {one.name for one in _class_fields(records) if not one.constant or one.constant[0] is not None}
    untyped = _untyped_fields(records)
    for own, stored, _ in _fields_within(fits):
        doubted = not_none if stored.missing == (None,) else untyped
        if stored.missing and (stored.missing != own.missing or own.name in doubted):
            yield own


def translates_reads(records: Records[Any], fits: Sequence[RecordFit]) -> bool:
    """Tell whether the class itself could decode other values from some stored records than the schema says."""
    if (records.runs_code or may_have_extras(records.cls)) and _hides_fields(fits):
        return True
    if any(field.lacks_records or _has_other_name(field) for field in _fields_within(fits)):
        return True
    return any(_with_other_missing(records, fits))


def translates_nested_reads(records: Records[Any], fit: Fit) -> bool:
    """Like `translates_reads`, for the records within the fields of a class."""
    return any(field.lacks_records for field in fit.record.fields) or translates_reads(records, nested_in(fit))


def translates_writes(records: Records[Any], fits: Sequence[RecordFit]) -> bool:
    """Tell whether the class itself would encode some new records with other members than the schema asks for."""
    if may_have_extras(records.cls) and _hides_fields(fits):
        return True
    return any(map(_has_other_name, _fields_within(fits))) or _adds_members(records, fits)


def _adds_members(records: Records[Any], fits: Sequence[RecordFit]) -> bool:
    """Tell whether a new record must be stored with fields that the class does not encode."""
    configs = [getattr(class_of(arm), "__struct_config__", None) for arm in reachable(records.cls)]
    omits_defaults = any(config is not None and config.omit_defaults for config in configs)
    return any(omits_defaults or any(one.fill for one in record.omitted) for record in _records_within(fits))


def encodes_all_fields(records: Records[Any], fit: RecordFit) -> bool:
    """Tell whether the bodies of a class have just its fields, and their stored forms differ only in names."""
    if may_have_extras(records.cls) or _adds_members(records, [fit]):
        return False
    return not any(one.declared.may_be_absent for one in _fields_within([fit]))


def omits_fields(records: Records[Any], fit: Fit, schema: Schema) -> bool:
    """Tell whether a put could remove values that the class does not show."""
    if schema.has_extras and not records.has_extras:
        return True
    return any(record.omitted for record in _records_within([fit.record]))


def open_records(records: Records[Any], fit: Fit) -> list[RecordFit]:
    """Return the nested records whose extra members the class reads and writes itself."""
    untyped = [field for field in fit.record.fields if records.fields[field.declared.name].hint is Any]
    found = _records_within(record for field in untyped for record in field.records)
    if may_have_extras(records.cls):
        # A dataclass or a typed dict takes the setting of the model around it.
        models = filter(is_model, reachable(records.cls))
        closed = {model.__name__ for model in models if model.model_config.get("extra") != "allow"}
        found += [record for record in _records_within(nested_in(fit)) if record.declared.name not in closed]
    return found


def nested_in(fit: Fit) -> list[RecordFit]:
    """Return the records in the fields of a class."""
    return [record for field in fit.record.fields for record in field.records]


def unproven_fields(records: Records[Any], fit: Fit) -> list[str]:
    """Return the fields of the schema that a row may break although the class has accepted its record."""
    omitted = [field.name for field in fit.record.omitted if _may_break(field)]
    omitted += shown_as_extras(records, fit)
    return [*(field.stored.name for field in fit.record.fields if not _is_proven(records, field)), *omitted]


def shown_as_extras(records: Records[Any], fit: Fit) -> list[str]:
    """Return the omitted fields that a class has as extra fields, as it may have had before they were added."""
    fields = fit.record.omitted if records.has_extras else []
    return [one.name for one in fields if one.stored_names == (one.name,) and not one.is_dropping and not one.group]


def _may_break(omitted: Field) -> bool:
    return omitted.writable is not None or (omitted.is_required and not omitted.fill)


def _is_proven(records: Records[Any], field: FieldFit) -> bool:
    nested = _records_within(field.records)
    # A validator may return a value of any type.
    if records.runs_code or field.stored.writable is not None:
        return False
    if any(_may_break(omitted) for record in nested for omitted in record.omitted):
        return False
    for own, stored, _ in [field, *(one for record in nested for one in record.fields)]:
        if not includes(stored.type, own.type) or (own.may_be_absent and stored.is_required):
            return False
        # A dataclass or a struct may have annotations that only pydantic enforces.
        if records.kind != "pydantic" and any(LIMITS in arm for arm in arms_within(stored.type)):
            return False
    return True


def has_stored_values(records: Records[Any], fit: Fit, fields: Iterable[str]) -> bool:
    """Tell whether the records have some fields of the schema exactly as their rows store them."""
    shown = {field.stored.name: field for field in fit.record.fields}
    return not records.runs_code and all(name in shown and _is_exact(shown[name]) for name in fields)


def _is_exact(field: FieldFit) -> bool:
    own, stored, _ = field
    if any(arm == ANY or kind_of(arm) == "record" for arm in arms_within(stored.type)):
        return False
    return own.type == stored.type and not own.may_be_absent and not stored.may_be_absent


def groups_in_use(fit: Fit, schema: Schema) -> list[str]:
    """Return the groups that the class must read and write. It leaves the values of the others alone."""
    used = {*fit.names.values(), *(path[0] for _, path in schema.uses())}
    used.update(field.name for field in fit.record.omitted if field.fill or _may_break(field))
    return [group for group, fields in schema.groups.items() if not used.isdisjoint(fields)]
