"""How records of each kind are created and changed: dataclasses, structs, pydantic models and protobuf messages."""

from __future__ import annotations

import copy
import functools
import inspect
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

from pytikv.model.errors import SchemaError, explained, shown
from pytikv.model.records.classes import Records, require_msgspec
from pytikv.model.records.fields import ClassView, kind_of, view_of
from pytikv.model.records.hints import accepts_aliases, aliases_of, is_pydantic_dataclass, resolved_hints

__all__ = ["records_of"]

R = TypeVar("R")


class _Dataclass(Records[R]):
    kind = "dataclass"

    def __init__(self, view: ClassView, table: str) -> None:
        super().__init__(view, table)
        # A slot or a property takes the place of the default in the class.
        in_class = {name: inspect.getattr_static(view.cls, name) for name in self.fields if hasattr(view.cls, name)}
        self.class_defaults = frozenset(name for name, found in in_class.items() if not hasattr(type(found), "__get__"))

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return self._plain_values(record, names)

    def create(self, values: dict[str, Any]) -> R:
        late = [name for name in values if not self.fields[name].is_argument]
        if not late:
            return self.cls(**values)
        record = self.cls(**{name: value for name, value in values.items() if name not in late})
        return self._assigned(record, {name: values[name] for name in late})

    def _assigned(self, record: R, values: Mapping[str, Any]) -> R:
        """Set fields as when a row is read: `__post_init__` runs afterwards, and may change them."""
        for name, value in values.items():
            object.__setattr__(record, name, value)
        if values:
            getattr(record, "__post_init__", lambda: None)()
        return record

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        self.refuse_unknown(changes)
        try:
            others = {name: getattr(record, name) for name in self.fields if name not in changes}
            new = self.create(others | dict(changes))
            return self._assigned(new, {name: others[name] for name in self._converted_again(new, others)})
        except (TypeError, ValueError) as error:
            raise self.error(f"rejects the change: {explained(error)}", self.field_of(error)) from error

    def _converted_again(self, new: R, given: Mapping[str, Any]) -> list[str]:
        """Return the fields that the constructor converted a second time. The caller restores their values."""
        return [name for name, value in given.items() if getattr(new, name) is not value]


class _PydanticDataclass(_Dataclass[R]):
    def __init__(self, view: ClassView, table: str) -> None:
        super().__init__(view, table)
        # pydantic converts and checks the values when the record is read back.
        self._exact, self._moments = [], []

    def create(self, values: dict[str, Any]) -> R:
        from pytikv.model.records.pydantic_dataclasses import constructed

        return typing.cast("R", constructed(self.cls, values))

    def _converted_again(self, new: R, given: Mapping[str, Any]) -> list[str]:
        from pytikv.model.records.pydantic_dataclasses import converted_again

        return converted_again(new, given)

    def typed_changes(self, changes: Mapping[str, Any]) -> Mapping[str, Any]:
        # A validator must get the value that the program gave.
        return changes


class _Struct(Records[R]):
    kind = "struct"

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return self._plain_values(record, names)

    def with_field(self, record: R, name: str, value: object) -> R:
        import msgspec

        changed = copy.copy(record)
        msgspec.structs.force_setattr(typing.cast("msgspec.Struct", changed), name, value)
        return changed

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        import msgspec

        self.refuse_unknown(changes)
        try:
            return msgspec.structs.replace(record, **changes)  # type: ignore[type-var]  # this kind of record is a struct
        except (TypeError, ValueError) as error:
            raise self.error(f"rejects the change: {explained(error)}") from error


class _Pydantic(Records[R]):
    kind = "pydantic"

    def __init__(self, view: ClassView, table: str) -> None:
        from pytikv.model.records.plain import to_plain
        from pytikv.model.records.pydantic_values import model_form

        super().__init__(view, table)
        cls = self.cls
        # pydantic converts and checks the values when the record is read back.
        self._exact, self._moments = [], []
        self._form = model_form(cls, False)
        self._to_plain = to_plain
        self._validate = functools.partial(self._form.validate, by_name=True, by_alias=accepts_aliases(cls))
        self.has_extras = typing.cast("Any", cls).model_config.get("extra") == "allow"

    @property
    def is_deep(self) -> bool:
        return True

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return self._form.values(record, names, self._to_plain)

    def extras(self, record: Any) -> Mapping[str, Any]:
        return getattr(record, "__pydantic_extra__", None) or {}

    def create(self, values: dict[str, Any]) -> R:
        return typing.cast("R", self._validate(values, strict=False))

    def with_field(self, record: R, name: str, value: object) -> R:
        # SQLAlchemy loads expired attributes when they are read, and cannot do that for a copy.
        held = {one: getattr(record, one) for one in self.fields if one != name and hasattr(record, one)}
        changed = copy.copy(record)
        vars(changed).update(held, **{name: value})
        return changed

    def typed_changes(self, changes: Mapping[str, Any]) -> Mapping[str, Any]:
        # A validator must get the value that the program gave.
        if self.runs_code:
            return changes
        return super().typed_changes(changes)

    def refuse_unknown(self, changes: Mapping[str, Any]) -> None:
        if not self.has_extras:
            super().refuse_unknown(changes)

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        self.refuse_unknown(changes)
        values = {**self.extras(record), **{name: getattr(record, name) for name in self.fields}}
        # Validation takes some fields only in their stored form.
        encoded = self._form.encoded - changes.keys()
        values |= self._form.inputs(record, encoded, self._to_plain)
        try:
            if encoded:
                return self.create(values | dict(changes))
            return self._strict_in_changes(values, changes)
        except ValueError as error:
            raise self.error(f"rejects the change: {explained(error)}", self.field_of(error)) from error

    def _strict_in_changes(self, values: dict[str, Any], changes: Mapping[str, Any]) -> R:
        """Validate a changed record. A strict model may refuse values that it holds, as with `use_enum_values`."""
        import pydantic

        try:
            return typing.cast("R", self._validate(values | dict(changes), strict=None))
        except pydantic.ValidationError as error:
            places = [str(next(iter(one["loc"]), "")) for one in error.errors(include_input=False)]
            refused = {aliases_of(self.cls).get(place, place) for place in places}
            if not refused <= self.fields.keys() - changes.keys():
                raise
        return self.create(values | dict(changes))


class _Protobuf(Records[R]):
    kind = "protobuf"
    default_codec = "protobuf"

    def __init__(self, view: ClassView, table: str) -> None:
        super().__init__(view, table)
        self._exact = []

    @property
    def is_deep(self) -> bool:
        return False

    def get(self, record: R, name: str) -> Any:
        message: Any = record
        # An object with some decoded fields has None for those that are not set.
        if type(message) is types.SimpleNamespace:
            return getattr(message, name)
        field = message.DESCRIPTOR.fields_by_name[name]
        if field.has_presence and not message.HasField(name):
            return None
        return getattr(message, name)

    def picker(self, names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
        return lambda record: tuple([self.get(record, name) for name in names])

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return {name: self.get(record, name) for name in names}

    def create(self, values: dict[str, Any]) -> R:
        return self.cls(**{name: value for name, value in values.items() if value is not None})

    def with_field(self, record: R, name: str, value: object) -> R:
        return self.replace(record, {name: value})

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        self.refuse_unknown(changes)
        message: Any = record
        changed = type(message)()
        changed.CopyFrom(message)
        for name, value in changes.items():
            changed.ClearField(name)
            if value is None:
                continue
            try:
                changed.MergeFrom(type(message)(**{name: value}))
            except (TypeError, ValueError) as error:
                raise self.error(f"cannot be {shown(value)}: {explained(error)}", name) from error
        return typing.cast("R", changed)


_VIEWS: Final[dict[str, type[Records[Any]]]] = {view.kind: view for view in (_Dataclass, _Struct, _Pydantic, _Protobuf)}
_KINDS: Final = "a dataclass, a msgspec Struct, a pydantic model or a generated protobuf message"


def records_of(cls: type[R], table: str, codec: str = "json") -> Records[R]:
    """Return the records of a table's class. Raises SchemaError if it is not of the four kinds."""
    if not isinstance(cls, type):
        raise SchemaError(f"table {table!r}: cls must be {_KINDS}, not {shown(cls)}")
    kind = kind_of(cls)
    if kind not in _VIEWS:
        raise SchemaError(f"table {table!r}: {cls.__name__} is not {_KINDS}")
    if kind != "protobuf":
        require_msgspec(f"tables with the codec {codec}")
    if kind in ("dataclass", "struct"):
        _check_class(cls, table)

    view = view_of(cls)
    assert view is not None
    if is_pydantic_dataclass(cls):
        return _PydanticDataclass(view, table)
    return _VIEWS[view.kind](view, table)


def _check_class(cls: Any, table: str) -> None:
    if hasattr(cls, "__struct_config__") and cls.__struct_config__.array_like:
        raise SchemaError(f"table {table!r}: {cls.__name__} is array_like, but tables store fields by name")
    try:
        resolved_hints(cls)
    except (NameError, TypeError) as error:
        raise SchemaError(f"class {cls.__name__}: cannot read its type hints: {error}") from error
