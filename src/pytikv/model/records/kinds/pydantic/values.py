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

import contextlib
import functools
import types
import typing
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, cast

import msgspec

from pytikv._support.interrupts import pass_interrupt
from pytikv._support.signatures import signature_of
from pytikv.introspection.libraries import (
    has_pydantic_init,
    is_model,
    is_pydantic_complete,
    is_root_model,
    pydantic_decorators,
    pydantic_extras,
    pydantic_schema,
)
from pytikv.model.records.equality import is_exact, is_kept
from pytikv.model.records.hints import aliases_of, arms_but_none, is_a, member_hints, per_class, reachable
from pytikv.model.records.kinds.pydantic.revivers import (
    Convert,
    best_arm,
    reviver,
    with_elements,
    with_items,
    with_members,
)
from pytikv.model.records.kinds.pydantic.schemas import (
    Schema,
    Traits,
    field_schemas,
    has_strict_part,
    nodes_of,
    traits_of,
)

BY_NAME: Final[Mapping[str, Any]] = {"strict": False, "by_name": True, "by_alias": False}
"""The options of pydantic's validation for stored values."""

_Same = Callable[[Any, Any, Any], bool]
"""A function that compares a value with its decoded form, given their type."""


class ModelForm:
    """Converts one pydantic model class to and from its stored map. Get it from `cached_form`.

    `is_nested` is true for a model inside a field, and false for a table's class. `to_plain` converts the values that
    msgspec cannot encode.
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
        """Whether a model serializer may store other members than the fields."""
        self._is_strict = has_strict_part(cls)
        self._validators = functools.cache(self._new_validators)
        self.revivers = functools.cache(self._new_revivers)

    def is_custom(self, name: str) -> bool:
        """Return True if the field `name` has an application validator, or is stored in a serialized form."""
        return self._traits[name].has_validator or name in self.encoded

    def foreign_class(self, name: str) -> str:
        """Return the name of a class in the field that pydantic cannot build from stored data, or an empty string."""
        if self.is_custom(name):
            return ""
        return self._traits[name].foreign_class

    # --- writing ------------------------------------------------------------------------------------------------------

    def dump(self, record: Any) -> Any:
        """Return the dict, or the root value, that is stored for a whole model."""
        if self._is_usual and not pydantic_extras(record) and record.__dict__.keys() == self._hints.keys():
            return record.__dict__
        values = self.values(record, self._hints)
        if self._is_root:
            return values["root"]
        if extras := pydantic_extras(record):
            return {**extras, **values}
        return values

    def reshaped(self, record: Any) -> dict[str, Any] | None:
        """Return the dict that the model's custom serializer makes of `record`, if that should be stored.

        Return None if the dict has no other shape than the fields, or would not be read back as `record`.
        """
        if not self.may_reshape or not isinstance(record, self._cls):
            return None
        try:
            form: dict[str, Any] = record.model_dump(round_trip=True, by_alias=False, warnings=False)
            if form.keys() <= self._hints.keys() or form.keys() >= self._hints.keys():
                return None
        except Exception:  # a custom serializer may raise anything
            pass_interrupt()
            return None
        return form if self._is_read_as(form, record) else None

    def reshaped_with_fields(self, record: Any) -> dict[str, Any] | None:
        """Return the dict to store for a model with a custom serializer: the serializer's output, plus the fields.

        The stored schema knows only the fields. Indexes, checks and readers without the class need them. They are left
        out only if the model would misread the combination. Return None if the fields alone are to be stored.
        """
        if (form := self.reshaped(record)) is None:
            return None
        both = {**self.dump(record), **form}
        return both if self._is_read_as(both, record) else form

    def _is_read_as(self, form: dict[str, Any], record: Any) -> bool:
        try:
            return is_kept(record, self.validate(self.revived(self._decoded(form), True), **BY_NAME))
        except Exception:  # custom validators may raise anything
            pass_interrupt()
            return False

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        """Return the values to store for the fields `names`. `record` may be any object that has these fields."""
        held = record.__dict__
        try:
            values = {name: held[name] for name in names}
        except KeyError:
            # Raises AttributeError, unless the field is loaded on demand, as by SQLAlchemy.
            values = {name: getattr(record, name) for name in names}
        if self.encoded:
            for name in self.encoded & values.keys():
                values[name] = self._stored_form(record, name)
        return values

    def _stored_form(self, record: Any, name: str) -> Any:
        """Return what to store for a field such as `Json`: a serialized form that reads back as its value."""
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
        """Return the serialized `form`, or the field's own value if only that preserves digits and time offsets."""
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
        """Return True if `form` reads back as the field's value when it is validated with the other fields."""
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
        """Return `[serialized value]` for the field `name`, or `[]` if pydantic cannot serialize it."""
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
        """Return functions for those fields whose decoded values pydantic would misread; see `revivers`."""
        # The validator of such a field expects the result of its serializer, which need not be bytes.
        skipped = [name for name, traits in self._traits.items() if self._is_nested and traits.has_serializer]
        hints = {name: hint for name, hint in self._hints.items() if name not in skipped}
        found = {name: reviver(hint, is_json, self._of_model) for name, hint in hints.items()}
        found = {alias: found.get(name) for alias, name in aliases_of(self._cls).items()} | found
        return {name: revive for name, revive in found.items() if revive is not None}

    def revived(self, found: Any, is_json: bool) -> Any:
        """Convert the parts of the decoded model `found` that pydantic would misread, such as base64 bytes."""
        revivers = self.revivers(is_json)
        if self._is_root and revivers:
            return revivers["root"](found)
        return with_members(revivers, found)

    def revived_fields(self, found: dict[str, Any], is_json: bool) -> dict[str, Any]:
        """Convert the decoded fields that pydantic would misread, such as bytes in base64."""
        return dict(with_members(self.revivers(is_json), found))

    def check_strictly(self, values: dict[str, Any], names: Collection[str], *, by_alias: bool) -> None:
        """Raise ValueError if a strict field among `names` rejects the type of its entry in `values`."""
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
        except LookupError, AttributeError, TypeError:
            pass  # a validator needs another field, whose stored form was refused

    def read_field(self, name: str, found: Any, *, is_json: bool, is_stored: bool = False) -> Any:
        """Validate the decoded value `found`, from a row or a file, as the field `name`. Raises ValueError."""
        if (revive := self.revivers(is_json).get(name)) is not None:
            found = revive(found)
        *first, last = self._validators(name, is_stored)
        for validate in first:
            with contextlib.suppress(TypeError, LookupError, AttributeError):  # it needs other fields of the record
                return validate(found)
        return last(found)

    def read_column(self, name: str, found: list[Any], *, is_json: bool) -> list[Any]:
        """Validate many decoded values of the field `name`, which must not be in `encoded`. Raises ValueError."""
        revive = self.revivers(is_json).get(name)
        (validate,) = self._validators(name, True)
        if revive is None:
            return list(map(validate, found))
        return list(map(validate, map(revive, found)))

    def refusing_field(self, found: Mapping[str, Any], is_json: bool) -> str:
        """Return the first field of the decoded model `found` whose validation fails, or an empty string."""
        import pydantic_core

        for name, schema in self._schemas.items():
            try:
                value = self.revivers(is_json).get(name, lambda same: same)(found[name])
                validate = functools.partial(pydantic_core.SchemaValidator(schema).validate_python, **BY_NAME)
                _after(self._alias_mover(name, True), validate)(value)
            except Exception:  # whatever a custom validator raises
                pass_interrupt()
                return name
        return ""

    def _new_validators(self, name: str, is_stored: bool) -> list[Convert]:
        """Return the validators to try, in order, for decoding the field `name` on its own.

        A field that is stored in a serialized form tries its full validator first, and then that of its type.
        """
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
        place = self._alias_mover(name, is_stored)
        return [_after(place, functools.partial(one.validate_python, **BY_NAME)) for one in found]

    def _alias_mover(self, name: str, is_stored: bool) -> Convert | None:
        return alias_mover(self._hints[name], is_stored=is_stored and not self._traits[name].has_serializer)


cached_form: Final = per_class(ModelForm)


def _validator_of(cls: Any) -> Callable[..., Any]:
    """Return a `model_validate` for `cls` that accepts field names, even where pydantic insists on aliases."""
    validate: Callable[..., Any] = cls.model_validate
    parameters = signature_of(validate).parameters
    if "by_name" in parameters or any(one.kind is one.VAR_KEYWORD for one in parameters.values()):
        of_stored, of_input = alias_mover(cls, is_stored=True), alias_mover(cls, is_stored=False)
    else:
        validate = _without_options(cls, "strict" in parameters)
        of_stored, of_input = model_alias_mover(cls, is_stored=True), model_alias_mover(cls, is_stored=False)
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
    """Return a function that validates decoded values as the pydantic type `hint`, for non-pydantic records."""
    import pydantic

    read: Convert = functools.partial(pydantic.TypeAdapter(hint).validate_python, **BY_NAME)
    read = _after(alias_mover(hint, is_stored=is_stored), read)
    return _after(reviver(hint, is_json, functools.partial(_of_model, to_plain)), read)


def _after(prepare: Convert | None, read: Convert) -> Convert:
    if prepare is None:
        return read
    return lambda found: read(prepare(found))


# --- pydantic aliases -------------------------------------------------------------------------------------------------
# Give stored fields to the classes that pydantic cannot validate by name.
#
# The option `by_name` reaches neither SQLModel's `model_validate` nor a model with its own `__init__`, which every
# SQLModel class has, nor any record within them. These classes look for aliases. So each stored field is moved to where
# its class looks, and any other member that an alias would find is left out.
#
# Some values rightly have aliases: the input of a caller or a file, the result of a custom serializer, and
# what the first releases stored for a class with `serialize_by_alias`. There, an alias counts if the field's name is
# missing.

_Path = tuple[Any, ...]
_MISSING: Final = object()
_WITH_FIELDS: Final = ("model-fields", "dataclass-args", "typed-dict")


class _Lookup(NamedTuple):
    """The input keys under which one pydantic class looks for its fields."""

    title: str
    paths: Mapping[str, list[_Path]]
    """The key paths of each field, in the order in which pydantic tries them."""
    moves: Mapping[str, _Path]
    """The key path to which each aliased field is moved before validation."""
    was_dumped: bool
    """Whether the first releases stored the fields under their aliases."""

    @property
    def aliased(self) -> list[str]:
        """The fields that have an alias, and so may not be found by their names."""
        return [name for name, paths in self.paths.items() if paths != [(name,)]]


_Lookups = Mapping[Any, _Lookup]
"""The input keys of each class that pydantic can validate only by its aliases."""


def alias_mover(hint: Any, *, is_stored: bool) -> Convert | None:
    """Return a function that renames the fields in a decoded value of the type `hint` to their pydantic aliases.

    Return None if all classes in `hint` accept field names. `is_stored` says that the value comes from a row, and not
    from a caller or a file.
    """
    return _alias_mover(hint, {}, is_stored)


def model_alias_mover(cls: Any, *, is_stored: bool) -> Convert | None:
    """Return a function that renames decoded fields to their aliases, for a model `cls` that cannot validate by name.

    Return None if neither the model nor a nested class has aliases.
    """
    lookups = _lookups_in(cls, is_constructed=False)
    if not any(one.aliased for one in lookups.values()):
        return None
    return _record_alias_mover(cls, lookups, is_stored)


def _alias_mover(hint: Any, lookups: _Lookups, is_stored: bool) -> Convert | None:
    if not any(_has_aliases(arm, lookups) for arm in reachable(hint)):
        return None
    choices = arms_but_none(hint)
    # The functions are made at the first call, because a type may contain itself.
    made = functools.cache(lambda at: _arm_alias_mover(choices[at], lookups, is_stored))

    def place(found: Any) -> Any:
        at = best_arm(choices, found)
        if found is None or at is None:
            return found
        return made(at)(found)

    return place


def _has_own_init(arm: Any) -> bool:
    return is_model(arm) and has_pydantic_init(arm)


def _has_aliases(arm: Any, lookups: _Lookups) -> bool:
    if _has_own_init(arm):
        return any(one.aliased for one in _lookups_in(arm, is_constructed=True).values())
    cls = typing.get_origin(arm) or arm
    return isinstance(cls, type) and cls in lookups and bool(lookups[cls].aliased)


def _arm_alias_mover(arm: Any, lookups: _Lookups, is_stored: bool) -> Convert:
    if _has_own_init(arm):
        lookups = _lookups_in(arm, is_constructed=True)
    members = member_hints(arm)
    if members and not is_a(arm, tuple):
        return _record_alias_mover(arm, lookups, is_stored)
    hints = list(members.values()) or [one for one in typing.get_args(arm) if one is not ...] or [Any]
    parts = [_alias_mover(hint, lookups, is_stored) or _unchanged for hint in hints]
    if is_a(arm, Mapping):
        return functools.partial(with_items, _unchanged, parts[-1])
    return functools.partial(with_elements, parts)


def _record_alias_mover(arm: Any, lookups: _Lookups, is_stored: bool) -> Convert:
    cls: Any = typing.get_origin(arm) or arm
    schemas = field_schemas(cls) if is_model(cls) else {}
    serialized = {name for name, schema in schemas.items() if traits_of(schema).has_serializer}
    if may_reshape(cls):
        is_stored = False
    parts = {}
    for name, hint in member_hints(arm).items():
        if part := _alias_mover(hint, lookups, is_stored and name not in serialized):
            parts[name] = part
    if is_root_model(cls):
        return parts.get("root", _unchanged)
    if cls not in lookups or not lookups[cls].aliased:
        return functools.partial(with_members, parts)
    lookup, aliased = lookups[cls], lookups[cls].aliased
    return lambda found: _moved_to_aliases(lookup, aliased, with_members(parts, found), is_stored)


def may_reshape(cls: Any) -> bool:
    """Return True if `cls` has a model serializer and validator, so that it may not be stored as its fields."""
    if not is_model(cls) or is_root_model(cls):
        return False
    own = pydantic_decorators(cls)
    return bool(own.model_serializers and own.model_validators)


def _unchanged(found: Any) -> Any:
    return found


def _moved_to_aliases(lookup: _Lookup, aliased: list[str], found: Any, is_stored: bool) -> Any:
    """Return the dict `found` with its fields moved to their aliases. Raises ValueError if aliases collide."""
    # Anything else, such as an instance or an invalid value, is left to pydantic.
    if type(found) is not dict:
        return found
    present = [name for name in aliased if name in found]
    # The first releases stored such a record under its aliases, so it must be treated like input.
    if lookup.was_dumped and not present:
        is_stored = False

    # Drop the members that pydantic would mistake for an aliased field. A stored row has its fields only under their
    # names, so that goes for every alias. Input may use the alias of any field that it does not give by name.
    owned = aliased if is_stored else present
    # Two aliases may begin with the same key, which must stay if the input may have used it.
    needed = {path[0] for name in aliased if name not in owned for path in lookup.paths[name]}
    strays = {path[0] for name in owned for path in lookup.paths[name]} - lookup.paths.keys() - needed
    placed = {name: value for name, value in found.items() if name not in strays and name not in lookup.moves}

    # Put each field where pydantic looks for it.
    for name in present:
        if name in lookup.moves:
            placed = _with_value(placed, lookup.moves[name], found[name])
    if not is_stored:
        return placed

    # One field's alias may be another's name or alias, so check that pydantic would read each stored value back.
    for name, paths in lookup.paths.items():
        wanted = found.get(name, _MISSING)
        got = _first_value(placed, paths)
        if got is not wanted and got != wanted:
            raise ValueError(f"{lookup.title} would read {name!r} from another field: give each field its own alias")
    return placed


def _with_value(held: Any, path: _Path, value: Any) -> Any:
    """Return a copy of the nested dicts `held` with `value` at `path`. A list index becomes a dict key."""
    if not path:
        return value
    members = held if isinstance(held, dict) else {}
    return {**members, path[0]: _with_value(members.get(path[0]), path[1:], value)}


def _first_value(record: dict[str, Any], paths: list[_Path]) -> Any:
    for path in paths:
        value: Any = record
        try:
            for step in path:
                value = value[step]
        except LookupError, TypeError:
            continue
        return value
    return _MISSING


def _lookups_in(model: Any, *, is_constructed: bool) -> _Lookups:
    """Return, for `model` and each nested class, the input keys under which pydantic looks for its fields.

    `is_constructed` says that `model` gets its input through its own `__init__`, instead of `model_validate`.
    """
    if not is_pydantic_complete(model):
        model.model_rebuild(raise_errors=False)
    found = {}
    for node in nodes_of(pydantic_schema(model)) if is_pydantic_complete(model) else ():
        if node["type"] in ("model", "dataclass", "typed-dict") and "cls" in node:
            found[node["cls"]] = _lookup_of(node, is_entry=node["cls"] is model and not is_constructed)
    return found


def _lookup_of(node: Schema, *, is_entry: bool) -> _Lookup:
    """Return the input keys (names and aliases) under which pydantic looks for each field of the record `node`.

    `is_entry` says that the record is validated directly by its `model_validate`, and is not nested in another one.
    """
    cls, config = node["cls"], node.get("config", {})
    takes_names = config.get("validate_by_name") or config.get("populate_by_name")
    parameters: Mapping[str, object] = {}
    if _has_own_init(cls) and not is_entry:
        parameters = signature_of(cls.__init__).parameters
    paths, moves = {}, {}
    for name, aliases in _aliases_of(node):
        if not aliases or config.get("validate_by_alias") is False:
            paths[name] = [(name,)]
        elif name in parameters or (takes_names and not is_entry):
            paths[name] = [*aliases, (name,)]
        else:
            paths[name] = aliases
            # A validator of the whole input sees this key, so a plain name is better than a path.
            texts = [path for path in aliases if len(path) == 1 and path != (name,)]
            if aliases != [(name,)]:
                moves[name] = texts[-1] if texts else aliases[0]
    return _Lookup(cls.__name__, paths, moves, bool(config.get("serialize_by_alias")) and not is_entry)


def _aliases_of(node: Schema) -> Iterator[tuple[str, list[_Path]]]:
    """Yield each field of a record's core schema with its aliases."""
    while node["type"] not in _WITH_FIELDS and "schema" in node and not node.get("root_model"):
        node = node["schema"]
    fields = node.get("fields", {})
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    for name, field in fields.items():
        # The schema has a text, a path or a list of paths.
        alias = field.get("validation_alias") or []
        if isinstance(alias, str):
            alias = [alias]
        if alias and not isinstance(alias[0], list):
            alias = [alias]
        yield name, [tuple(path) for path in alias]
