"""The adapters for pydantic's models and dataclasses."""

from __future__ import annotations

import copy
import decimal
import json
import typing
import warnings
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Set
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from pytikv.introspection.libraries import PYDANTIC_EXTRAS, pydantic_decorators, pydantic_extras
from pytikv.model.errors import RowError, shown
from pytikv.model.records.fields import ClassView, Field, has_decimals, has_records
from pytikv.model.records.hints import choices_of, class_of, reachable
from pytikv.model.records.kinds.dataclass import DataclassRecords
from pytikv.model.records.kinds.pydantic.aliases import accepts_aliases, input_names
from pytikv.model.records.kinds.pydantic.schemas import code_gets_field, code_gets_record, parses_json
from pytikv.model.records.kinds.rebuilt import ReconstructedRecords
from pytikv.model.records.scalars import BY_CLASS, PYDANTIC_TYPES

if TYPE_CHECKING:
    from pytikv.model.records.plain import Plain

_CONTAINERS: Final = (list, tuple, set, frozenset, dict)


class _ValidatedRecords[R](ReconstructedRecords[R]):
    """Records that pydantic validates. In an update, it would also turn True into 1, and 10 into the time 00:00:10."""

    checks_itself = True

    def typed_changes(self, changes: Mapping[str, Any]) -> Mapping[str, Any]:
        """Convert the values of an update. Raises RowError for a value that a dataclass would refuse."""
        for name, value in changes.items():
            if name in self._standard_fields:
                self.type_of(name).typed(value)
                self._check_elements(name, value)
        # A validator must receive the value exactly as the caller gave it.
        if self.runs_code:
            return changes
        return super().typed_changes(changes)

    def validated(self, record: R) -> R:
        try:
            self.typed_changes({name: getattr(record, name) for name in self._standard_fields})
        except RowError:
            # pydantic does not validate a default, such as 0.0 for a Decimal, but converts it when the row is read.
            return self.replace(record, {})
        return record

    @cached_property
    def _standard_fields(self) -> frozenset[str]:
        """The fields that have only standard types, and whose input no validator converts."""
        if code_gets_record(self.cls):
            return frozenset()
        standard = [name for name, field in self.fields.items() if all(map(_is_standard, reachable(field.hint)))]
        converted = [name for name in standard if code_gets_field(self.cls, name) or parses_json(self.cls, name)]
        return frozenset(standard).difference(converted)

    def _check_elements(self, name: str, value: object) -> None:
        import msgspec

        if not isinstance(value, _CONTAINERS) or name not in self._fields_for_msgspec:
            return
        try:
            self._strict.decoder(self.fields[name].hint)(self._strict.encode_unsorted(value))
        except msgspec.ValidationError as error:
            raise self.error(f"cannot be {shown(value)}: {error}", name) from None
        except TypeError, ValueError, OverflowError, RecursionError:
            pass  # msgspec does not support this type or value, so only pydantic can judge it

    @cached_property
    def _fields_for_msgspec(self) -> frozenset[str]:
        """The fields whose elements msgspec can check. It refuses every value of a class that it does not know."""
        return frozenset(name for name, one in self.fields.items() if all(map(_is_builtin, reachable(one.hint))))

    @cached_property
    def _strict(self) -> Plain:
        from pytikv.model.records.plain import Plain

        # Unlike JSON, MessagePack has NaN and tells bytes from strings.
        return Plain("msgpack", self.cls)


def _is_builtin(arm: Any) -> bool:
    """Return True for a scalar, an enum, a literal, a built-in container or `Any`."""
    cls = class_of(arm)
    is_container = cls in (*_CONTAINERS, Sequence, Set, Mapping)
    return cls in (None, type(None)) or cls in BY_CLASS or is_container or bool(choices_of(arm))


def _is_standard(arm: Any) -> bool:
    """Return False for a record class, which pydantic creates from a dict, and for a type such as `SecretStr`."""
    cls = class_of(arm)
    if cls is not None and cls.__module__ == "pydantic.types" and cls.__name__ in PYDANTIC_TYPES:
        return True
    return not hasattr(cls, "__get_pydantic_core_schema__") and not has_records(arm)


class PydanticDataclassRecords[R](_ValidatedRecords[R], DataclassRecords[R]):
    """Records that are instances of a pydantic dataclass."""

    def create(self, values: dict[str, Any]) -> R:
        from pytikv.model.records.kinds.pydantic.dataclasses import builder_of

        return typing.cast("R", builder_of(self.cls).construct(values))

    def _read_again(self, record: R) -> R:
        from pytikv.model.records.kinds.pydantic.dataclasses import builder_of

        return typing.cast("R", builder_of(self.cls).restore(self.values(record, self.fields)))


class ModelRecords[R](_ValidatedRecords[R]):
    """Records that are instances of a pydantic model, which includes those of SQLModel."""

    converts_input = True
    takes_aliases = True
    enforces_limits = True

    def __init__(self, view: ClassView, table: str, codec: str) -> None:
        from pytikv.model.records.kinds.pydantic.values import cached_form
        from pytikv.model.records.plain import Plain, to_plain

        super().__init__(view, table)
        cls = self.cls
        self._form = cached_form(cls, False, to_plain)
        self.model = self._form
        self.encoded_fields = self._form.encoded
        self.may_reshape = self._form.may_reshape
        self._plain = Plain(codec, cls)
        self._decode = self._plain.stored_decoder(Any, cls)
        self._without_records = {name for name, field in self.fields.items() if not has_records(field.hint)}
        extra = typing.cast("Any", cls).model_config.get("extra")
        self.has_extras = extra == "allow"
        self.takes_unknown = extra != "forbid"
        self._relationships = tuple(getattr(cls, "__sqlmodel_relationships__", ()))

    @property
    def is_deep(self) -> bool:
        return True

    def check(self, record: R) -> bool:
        is_ordinary = super().check(record)
        for name in self._relationships:
            if _lacks_foreign_key(record, name):
                text = "is a Relationship, which is not stored: set the foreign key, and write related rows yourself"
                warnings.warn(str(self.error(text, name)), stacklevel=1)
        return is_ordinary

    def constraints_of(self, name: str) -> Sequence[Any]:
        return tuple(typing.cast("Any", self.cls).model_fields[name].metadata)

    def may_reject_stored_form(self, name: str, value: object) -> bool:
        if not self.runs_code:
            return False
        if name:
            return type(value) not in (str, int, float, bool, type(None))
        return any(one.info.mode != "after" for one in pydantic_decorators(self.cls).model_validators.values())

    def validation_advice(self) -> str:
        if not typing.cast("Any", self.cls).model_config.get("table"):
            return ""
        name = self.cls.__name__
        return (
            f". With table=True, {name}(...) does not validate: create the record with {name}.model_validate({{...}})"
        )

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return self._form.values(record, names)

    def extras(self, record: Any) -> Mapping[str, Any]:
        return getattr(record, PYDANTIC_EXTRAS, None) or {}

    def create(self, values: dict[str, Any]) -> R:
        return typing.cast(
            "R", self._form.validate(values, strict=False, by_name=True, by_alias=accepts_aliases(self.cls))
        )

    def json_decoder(self, plain: Plain) -> Callable[[Any], R]:
        decode, revived, validate = plain.decoder(Any), self._form.revived, self.create
        if self._form.revivers(True):
            return lambda line: validate(revived(decode(line), True))
        return lambda line: validate(decode(line))

    def input_names(self) -> dict[str, str]:
        return input_names(self.cls)

    def json_reviver(self) -> Callable[[Any], Any] | None:
        if not self._form.revivers(True):
            return None
        return lambda values: self._form.revived(values, True)

    def converted_field(self, name: str, value: Any) -> Any:
        return self._form.read_field(name, value, is_json=True)

    def from_members(self, members: Mapping[str, Any], plain: Plain) -> R:
        return self.create(dict(members))

    def field_decoder(self, field: Field, plain: Plain, rename: Callable[[str], str]) -> Callable[[str], Any]:
        # The value is only parsed here. The validation of the record converts it.
        if has_decimals(field):
            return json.JSONDecoder(parse_float=_exact_number).decode
        return json.loads

    def own_json(self, record: R, encode: Callable[[Any], bytes]) -> bytes | None:
        reshaped = self._form.reshaped(record)
        return None if reshaped is None else encode(reshaped)

    def with_field(self, record: R, name: str, value: object) -> R:
        # SQLAlchemy loads expired attributes when they are read, and cannot do that for a copy.
        held = {one: getattr(record, one) for one in self.fields if one != name and hasattr(record, one)}
        changed = copy.copy(record)
        vars(changed).update(held, **{name: value})
        return changed

    def _read_again(self, record: R) -> R:
        return self._reconstructed(record, {}, ())

    def _reconstructed(self, record: R, changes: Mapping[str, Any], named: Collection[str]) -> R:
        others = [name for name in self.fields if name not in changes]
        values = {**self.extras(record), **self.values(record, others)}
        if self.runs_code:
            # `put` has shown that the class keeps these values when they are read, but not in any other form.
            values = self._form.revived_fields(self._decode(self._plain.encode(values)), self._plain.is_json)
        values |= changes
        # A read takes no aliases, but a dict that the caller gives for a nested model may have them.
        by_alias = accepts_aliases(self.cls) and not self._without_records.issuperset(named)
        # An extra field that has the name of an alias would be taken for that field.
        aside = self.extras(record).keys() & input_names(self.cls).keys() if by_alias else ()
        extras = {name: values.pop(name) for name in aside}
        new: R = self._form.validate(values, strict=False, by_name=True, by_alias=by_alias)
        if extras:
            pydantic_extras(new).update(extras)
        self._form.check_strictly(values, changes.keys(), by_alias=by_alias)
        return new

    def _hooks(self) -> list[Callable[[R, Mapping[str, Any]], R]]:
        return [self._finished, lambda record, values: self._reconstructed(record, values, values.keys())]

    def _finished(self, record: R, values: Mapping[str, Any]) -> R:
        """Set `values` without field validation, and run `model_post_init` and the "after" model validators."""
        model: Any = self._assigned(record, values)
        model.model_post_init(None)
        for validator in pydantic_decorators(model).model_validators.values():
            if validator.info.mode == "after":
                validator.func(model)
        return typing.cast("R", model)


def _exact_number(text: str) -> float | decimal.Decimal:
    """Parse a JSON number as a float, or as a Decimal if a float would lose digits."""
    number, exact = float(text), decimal.Decimal(text)
    return number if decimal.Decimal(repr(number)) == exact else exact


def _lacks_foreign_key(record: Any, name: str) -> bool:
    """Return True if the SQLModel relationship `name` is set but its foreign key is not, so it would be lost."""
    related = vars(record).get(name)  # `getattr` would let SQLAlchemy load it
    if not related or not hasattr(record, "__mapper__"):
        return False
    link = record.__mapper__.relationships[name]
    if link.secondary is not None:
        return True
    if link.direction.name == "MANYTOONE":
        mapper, holders = link.parent, [record]
    else:
        mapper, holders = link.mapper, list(related) if isinstance(related, (list, set)) else [related]
    fields = [mapper.get_property_by_column(column).key for _, column in link.synchronize_pairs]
    return any(getattr(holder, field, ...) is None for holder in holders for field in fields)
