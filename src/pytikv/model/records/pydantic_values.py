"""The stored form of pydantic models. No I/O.

A model is stored as the map of its fields' values, by field name, with its extra fields. `model_dump` is not used for
this: it is made for responses, so it leaves out fields, renames them and hides secrets.

Some fields cannot be validated from their own value: `Json`, `Base64Bytes`, or a field whose validator undoes its
serializer. These are *encoded* fields. For each value, the first form that validates to that value is stored: the
result of the serializer, the value itself, or the result of the serializer for JSON. The value itself comes first if
only it keeps the digits of a Decimal or the offset of a time.

A model serializer that gives the model another shape is used in the same way, if a model validator undoes it.

Reading always runs the model's validators, in lax mode, because a stored UUID or date is text.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import types
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final, cast

import msgspec

from pytikv._interrupts import pass_interrupt
from pytikv.introspection.libraries import is_pydantic_complete, is_root_model, pydantic_decorators, pydantic_extras
from pytikv.model.records.equality import is_exact, is_kept
from pytikv.model.records.hints import aliases_of, member_hints, per_class
from pytikv.model.records.pydantic_aliases import may_reshape, model_placer, placer
from pytikv.model.records.pydantic_revivers import Convert, reviver, with_members
from pytikv.model.records.pydantic_schemas import Traits, field_schemas, has_strict_part, traits_of

BY_NAME: Final[Mapping[str, Any]] = {"strict": False, "by_name": True, "by_alias": False}
"""The options of pydantic's validation for stored values."""

_Same = Callable[[Any, Any, Any], bool]
"""`is_kept` or `is_exact`."""


class ModelForm:
    """Converts the fields of one model. `plain.model_form` makes it.

    `is_nested`: the model is the value of a field, not a table's class. `to_plain` converts what msgspec cannot encode.
    """

    def __init__(self, cls: Any, is_nested: bool, to_plain: Convert) -> None:
        if not is_pydantic_complete(cls):
            cls.model_rebuild(raise_errors=False)  # it names a class that was defined after it
        self._cls = cls
        self._is_root = is_root_model(cls)
        self.validate = _validator_of(cls)
        """`model_validate`, with the options `strict`, `by_name` and `by_alias`."""
        self._is_nested = is_nested
        self._decoded = functools.partial(msgspec.to_builtins, enc_hook=to_plain)
        self._of_model = functools.partial(_of_model, to_plain)
        self._hints = member_hints(cls)
        self._schemas = field_schemas(cls)
        self._traits = {
            name: traits_of(self._schemas[name]) if name in self._schemas else Traits() for name in self._hints
        }
        self.encoded = frozenset(name for name, traits in self._traits.items() if traits.is_encoded)
        self._is_usual = not self.encoded and not self._is_root
        self.may_reshape = may_reshape(cls)
        """Whether a stored body may have other members in place of the fields."""
        self._is_strict = has_strict_part(cls)
        self._validators = functools.cache(self._new_validators)
        self.revivers = functools.cache(self._new_revivers)

    def is_custom(self, name: str) -> bool:
        """Tell whether the program's own functions validate or serialize a field."""
        return self._traits[name].has_validator or name in self.encoded

    def foreign_class(self, name: str) -> str:
        """Return the name of a class in a field that pydantic accepts only as instances. Empty: there is none."""
        if self.is_custom(name):
            return ""
        return self._traits[name].foreign_class

    # --- writing ------------------------------------------------------------------------------------------------------

    def dump(self, record: Any) -> Any:
        """Return the stored form of a whole model."""
        if self._is_usual and not pydantic_extras(record) and record.__dict__.keys() == self._hints.keys():
            return record.__dict__
        values = self.values(record, self._hints)
        if self._is_root:
            return values["root"]
        if extras := pydantic_extras(record):
            return {**extras, **values}
        return values

    def reshaped(self, record: Any) -> dict[str, Any] | None:
        """Return what the model's serializer writes, if that has a shape of its own and is read back as the record."""
        if not self.may_reshape or not isinstance(record, self._cls):
            return None
        try:
            form: dict[str, Any] = record.model_dump(round_trip=True, by_alias=False, warnings=False)
            if form.keys() <= self._hints.keys() or form.keys() >= self._hints.keys():
                return None
            found = self.revived(self._decoded(form), True)
            if is_kept(record, self.validate(found, **BY_NAME)):
                return form
        except Exception:  # the program's serializer and validators may raise anything
            pass_interrupt()
        return None

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        """Return the stored forms of some fields. `record` may be any object that has them."""
        held = record.__dict__
        try:
            values = {name: held[name] for name in names}
        except KeyError:
            # Raises AttributeError, unless the field is loaded on demand, as by SQLAlchemy.
            values = {name: getattr(record, name) for name in names}
        if self.encoded:
            for name in self.encoded & values.keys():
                values[name] = self._chosen(record, name)
        return values

    def _chosen(self, record: Any, name: str) -> Any:
        """Return the first form of an encoded field that is read back as the field's value."""
        value = record.__dict__[name]
        model = record
        # An update passes an object with only some fields, but the serializers need a model.
        if not isinstance(record, self._cls):
            model = self._cls.model_construct(**vars(record))
        for form in self._serialized(model, name, "python"):
            if self._reads_alone(form, name, value, is_exact):
                return form
            if self._reads_alone(form, name, value) or self._reads_in_record(form, name, model):
                return self._more_exact(form, name, model)
        if self._reads_alone(value, name, value):
            return value
        for form in self._serialized(model, name, "json"):
            if self._reads_alone(form, name, value):
                return form
        return value  # the check of the whole record decides

    def _more_exact(self, form: Any, name: str, model: Any) -> Any:
        """Return the result of a field's serializer, or the value itself if only that is read back exactly."""
        value = model.__dict__[name]
        if not self._reads_alone(value, name, value, is_exact):
            return form
        if not self._traits[name].has_validator and not pydantic_decorators(self._cls).model_validators:
            return value
        # A validator may restore what the serializer drops, or accept only the serializer's result.
        for one in (form, value):
            if self._reads_in_record(one, name, model, is_exact):
                return one
        return form

    def _reads_alone(self, form: Any, name: str, value: Any, same: _Same = is_kept) -> bool:
        try:
            found = self._decoded(form)
            return same(value, self.read_field(name, found, is_json=True), self._hints[name])
        except Exception:  # validators may raise anything for a form that they do not expect
            pass_interrupt()
            return False

    def _reads_in_record(self, form: Any, name: str, model: Any, same: _Same = is_kept) -> bool:
        """Tell whether a form of a field is read as its value, if validators can see the other fields."""
        forms = {one: model.__dict__[one] for one in self._hints if one in model.__dict__}
        for one in self.encoded - {name}:
            forms.update((one, other) for other in self._serialized(model, one, "python"))
        forms[name] = form
        try:
            found = self.revived(self._decoded(forms), True)
            back = self.validate(found, **BY_NAME)
            return same(model.__dict__[name], back.__dict__[name], self._hints[name])
        except Exception:  # as above
            pass_interrupt()
            return False

    def _serialized(self, model: Any, name: str, mode: str) -> list[Any]:
        """Return what pydantic's serializer makes of a field, in a list that is empty if it fails."""
        import pydantic_core

        options: dict[str, Any] = {"mode": mode, "round_trip": True, "by_alias": False, "warnings": False}
        with contextlib.suppress(ValueError, TypeError, LookupError):
            if self._is_root:
                return [model.model_dump(**options)]
            return [model.model_dump(include={name}, **options)[name]]
        with contextlib.suppress(ValueError, TypeError, RuntimeError):  # `model_dump` leaves out excluded fields
            return [pydantic_core.SchemaSerializer(self._schemas[name]).to_python(model.__dict__[name], **options)]
        return []

    # --- reading ------------------------------------------------------------------------------------------------------

    def _new_revivers(self, is_json: bool) -> dict[str, Convert]:
        """Return functions for those fields whose decoded values pydantic would misread; see `pydantic_revivers`."""
        # The validator of such a field expects the result of its serializer, which need not be bytes.
        skipped = [name for name, traits in self._traits.items() if self._is_nested and traits.has_serializer]
        hints = {name: hint for name, hint in self._hints.items() if name not in skipped}
        found = {name: reviver(hint, is_json, self._of_model) for name, hint in hints.items()}
        found = {alias: found.get(name) for alias, name in aliases_of(self._cls).items()} | found
        return {name: revive for name, revive in found.items() if revive is not None}

    def revived(self, found: Any, is_json: bool) -> Any:
        """Prepare a decoded model for validation."""
        revivers = self.revivers(is_json)
        if self._is_root and revivers:
            return revivers["root"](found)
        return with_members(revivers, found)

    def revived_fields(self, found: dict[str, Any], is_json: bool) -> dict[str, Any]:
        """Convert the decoded fields that pydantic would misread, such as bytes in base64."""
        return dict(with_members(self.revivers(is_json), found))

    def check_strictly(self, values: dict[str, Any], names: Collection[str], *, by_alias: bool) -> None:
        """Raise ValueError if a strict field among `names` refuses the type of its value."""
        import pydantic

        if not self._is_strict or not names:
            return
        try:
            self.validate(values, strict=None, by_name=True, by_alias=by_alias)
        except pydantic.ValidationError as error:
            aliases = aliases_of(self._cls)
            for one in error.errors():
                place = str(next(iter(one["loc"]), ""))
                if aliases.get(place, place) in names and one["type"].endswith(("_type", "is_instance_of")):
                    raise pydantic.ValidationError.from_exception_data(error.title, [cast("Any", one)]) from None
        except (LookupError, AttributeError, TypeError):
            pass  # a validator needs another field, whose stored form was refused

    def read_field(self, name: str, found: Any, *, is_json: bool, is_stored: bool = False) -> Any:
        """Return the value of one field from its decoded form, which a row or a file has. Raises ValueError."""
        if (revive := self.revivers(is_json).get(name)) is not None:
            found = revive(found)
        *first, last = self._validators(name, is_stored)
        for validate in first:
            with contextlib.suppress(TypeError, LookupError, AttributeError):  # it needs other fields of the record
                return validate(found)
        return last(found)

    def read_column(self, name: str, found: list[Any], *, is_json: bool) -> list[Any]:
        """Like `read_field`, for many values of a field that is not encoded."""
        revive = self.revivers(is_json).get(name)
        (validate,) = self._validators(name, True)
        if revive is None:
            return list(map(validate, found))
        return list(map(validate, map(revive, found)))

    def refusing_field(self, found: Mapping[str, Any], is_json: bool) -> str:
        """Return the first field of a decoded model whose own validators raise, or an empty text."""
        import pydantic_core

        for name, schema in self._schemas.items():
            try:
                value = self.revivers(is_json).get(name, lambda same: same)(found[name])
                validate = functools.partial(pydantic_core.SchemaValidator(schema).validate_python, **BY_NAME)
                _after(self._placer(name, True), validate)(value)
            except Exception:  # whatever the program's validator raises
                pass_interrupt()
                return name
        return ""

    def _new_validators(self, name: str, is_stored: bool) -> list[Convert]:
        """Return validators to try in turn: that of an encoded field, and that of its type."""
        import pydantic
        import pydantic_core

        found: list[Any] = []
        with contextlib.suppress(pydantic.PydanticUserError):  # a class that only the field's validator knows
            found.append(pydantic.TypeAdapter(self._hints[name]))
        if self._cls.model_config.get("use_enum_values"):
            with contextlib.suppress(pydantic.PydanticUserError):  # a nested record has its own configuration
                found = [pydantic.TypeAdapter(self._hints[name], config={"use_enum_values": True})]
        if name in self.encoded or not found:
            found.insert(0, pydantic_core.SchemaValidator(self._schemas[name]))
        place = self._placer(name, is_stored)
        return [_after(place, functools.partial(one.validate_python, **BY_NAME)) for one in found]

    def _placer(self, name: str, is_stored: bool) -> Convert | None:
        return placer(self._hints[name], is_stored=is_stored and not self._traits[name].has_serializer)


cached_form: Final = per_class(ModelForm)


def _validator_of(cls: Any) -> Callable[..., Any]:
    """Return `cls.model_validate`, or an adapter if `by_name` does not reach all fields; see `pydantic_aliases`."""
    validate: Callable[..., Any] = cls.model_validate
    parameters = inspect.signature(validate).parameters
    if "by_name" in parameters or any(one.kind is one.VAR_KEYWORD for one in parameters.values()):
        of_stored, of_input = placer(cls, is_stored=True), placer(cls, is_stored=False)
    else:
        validate = _without_options(cls, "strict" in parameters)
        of_stored, of_input = model_placer(cls, is_stored=True), model_placer(cls, is_stored=False)
    if of_stored is None or of_input is None:
        return validate

    def placing(found: Any, *, by_alias: bool, **options: Any) -> Any:
        place = of_input if by_alias else of_stored
        return validate(place(found), by_alias=by_alias, **options)

    return placing


def _without_options(cls: Any, takes_strict: bool) -> Callable[..., Any]:
    """Adapt a `model_validate` that takes neither `by_name` nor `by_alias`, such as that of SQLModel."""
    validate = cls.model_validate
    # SQLModel looks for relationships in the attributes of its input, and would find the `items` of a dict.
    needs_object = any(hasattr(dict, name) for name in getattr(cls, "__sqlmodel_relationships__", ()))

    def adapted(found: Any, *, strict: bool | None, **_: bool) -> Any:
        if isinstance(found, dict) and needs_object:
            found = types.SimpleNamespace(**found)
        if takes_strict:
            return validate(found, strict=strict)
        return validate(found)

    return adapted


def _of_model(to_plain: Convert, cls: Any, is_json: bool) -> Convert:
    return functools.partial(cached_form(cls, True, to_plain).revived, is_json=is_json)


def pydantic_reader(to_plain: Convert, hint: Any, is_stored: bool, *, is_json: bool) -> Convert:
    """Return a function that converts decoded values to a type of pydantic within another kind of record."""
    import pydantic

    read: Convert = functools.partial(pydantic.TypeAdapter(hint).validate_python, **BY_NAME)
    read = _after(placer(hint, is_stored=is_stored), read)
    return _after(reviver(hint, is_json, functools.partial(_of_model, to_plain)), read)


def _after(prepare: Convert | None, read: Convert) -> Convert:
    if prepare is None:
        return read
    return lambda found: read(prepare(found))
