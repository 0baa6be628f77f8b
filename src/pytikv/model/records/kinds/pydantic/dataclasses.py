"""Read pydantic's dataclasses as their constructor makes them: with their defaults and validators. No I/O.

They are stored like other dataclasses, and msgspec takes them for such: it runs no validator, and fills a missing field
with the `FieldInfo` that describes its default. So msgspec only gives the stored values their types, and pydantic makes
the record of them.

Earlier versions ran no validator on a read, so tables hold records whose validator hashes a password or takes only
texts. A validator that cannot be applied to its own result therefore leaves a stored value as it is.
"""

import contextlib
import dataclasses
from collections.abc import Mapping
from typing import Any

import msgspec

from pytikv.introspection.libraries import (
    is_model,
    is_pydantic_dataclass,
    pydantic_fields,
    pydantic_serializer,
    pydantic_validator,
)
from pytikv.model.records.equality import is_kept
from pytikv.model.records.hints import is_record, member_hints, per_class
from pytikv.model.records.kinds.pydantic.schemas import field_schemas, traits_of
from pytikv.model.records.kinds.pydantic.values import BY_NAME


class _DataclassBuilder:
    """Constructs and validates the instances of one pydantic dataclass."""

    def __init__(self, cls: Any) -> None:
        import pydantic.dataclasses

        # The class may name a class that was defined after it.
        pydantic.dataclasses.rebuild_dataclass(cls, raise_errors=False)
        self._cls = cls
        self._fields: dict[str, Any] = pydantic_fields(cls)
        self._non_init = {field.name for field in dataclasses.fields(cls) if not field.init}
        self._encoded = {name for name, schema in field_schemas(cls).items() if traits_of(schema).is_encoded}

    def construct(self, values: Mapping[str, Any]) -> Any:
        """Build a validated record from the caller's `values`, given by field name. Raises ValueError."""
        return self._completed(self._validated(values), values)

    def restore(self, values: Mapping[str, Any]) -> Any:
        """Build a record from the decoded `values` of a stored row. Raises ValueError."""
        try:
            record = self._validated(values)
        except AttributeError, TypeError:
            # pydantic reports a bad value as a ValueError, so this validator was written for other input.
            return self._completed(self._unvalidated(values), values)

        for name in self._converted_again(record, values):
            object.__setattr__(record, name, values[name])
        return self._completed(record, values)

    def _converted_again(self, record: Any, values: Mapping[str, Any]) -> list[str]:
        """Return the fields that the validators changed from `values` to `record`, and would change on every read."""
        given = (values.keys() & self._fields.keys()) - self._non_init
        names = [name for name in given if not is_kept(values[name], getattr(record, name))]
        if not names:
            return []
        try:
            again = self._validated({name: getattr(record, name) for name in self._fields.keys() - self._non_init})
        except AttributeError, TypeError, ValueError:
            # The validator has converted an older form of the value, and takes only that form.
            return []
        return [name for name in names if not is_kept(getattr(record, name), getattr(again, name))]

    def _completed(self, record: Any, values: Mapping[str, Any]) -> Any:
        """Set the fields with `init=False`. As in other dataclasses, `__post_init__` then sees their values."""
        late = self._non_init & values.keys()
        for name in late:
            object.__setattr__(record, name, values[name])
        if late and hasattr(record, "__post_init__"):
            record.__post_init__()
        return record

    def _unvalidated(self, values: Mapping[str, Any]) -> Any:
        record = object.__new__(self._cls)
        for name, info in self._fields.items():
            if name in values:
                object.__setattr__(record, name, values[name])
            elif not info.is_required():
                object.__setattr__(record, name, info.get_default(call_default_factory=True))
            elif name not in self._non_init:
                raise ValueError(f"missing required field `{name}`")
        if hasattr(record, "__post_init__"):
            record.__post_init__()
        return record

    def _validated(self, values: Mapping[str, Any]) -> Any:
        arguments = {name: value for name, value in values.items() if name not in self._non_init}
        # Fields such as `Json` are only valid in the form of their serializer.
        if names := self._encoded & arguments.keys():
            with contextlib.suppress(ValueError, TypeError, AttributeError):
                record = self._constructed(arguments | self._serialized(arguments, names))
                if all(getattr(record, name) == arguments[name] for name in names):
                    return record
        return self._constructed(arguments)

    def _constructed(self, arguments: dict[str, Any]) -> Any:
        import pydantic_core

        # The constructor does the same, but takes only aliases and may be strict.
        record = object.__new__(self._cls)
        given = pydantic_core.ArgsKwargs((), arguments)
        pydantic_validator(self._cls).validate_python(given, self_instance=record, **BY_NAME)
        return record

    def _serialized(self, arguments: dict[str, Any], names: set[str]) -> Any:
        """Return the fields `names` of `arguments`, as pydantic's serializer writes them."""
        draft = object.__new__(self._cls)
        for name in self._fields:
            object.__setattr__(draft, name, arguments.get(name))
        serializer = pydantic_serializer(self._cls)
        return serializer.to_python(draft, include=names, round_trip=True, by_alias=False, warnings=False)


builder_of = per_class(_DataclassBuilder)
_names_of = per_class(member_hints)


def with_validated(value: Any) -> Any:
    """Rebuild each pydantic dataclass within a value that msgspec has decoded, so that its validators run."""
    kind: Any = type(value)
    if kind in (list, tuple, set, frozenset):
        return kind(map(with_validated, value))
    if kind is dict:
        return {with_validated(key): with_validated(one) for key, one in value.items()}
    if isinstance(value, tuple) and hasattr(kind, "_make"):
        return kind._make(map(with_validated, value))
    if not is_record(kind) or is_model(kind):
        return value

    members = {name: with_validated(getattr(value, name)) for name in _names_of(kind) if hasattr(value, name)}
    if is_pydantic_dataclass(kind):
        from pydantic.fields import FieldInfo

        return builder_of(kind).restore({name: one for name, one in members.items() if not isinstance(one, FieldInfo)})
    for name, member in members.items():
        if isinstance(value, msgspec.Struct):
            msgspec.structs.force_setattr(value, name, member)
        else:
            object.__setattr__(value, name, member)
    return value
