"""Decides whether reading a row may run application code, by checking its class against allowlists.

Single fields can be decoded separately only if a record has exactly the stored values. That holds if the kind of class
and all its types are on the allowlists below, and each default is a constant, also in nested records. Any other
construct is assumed to run code, so such records are always decoded whole.
"""

import collections.abc
import enum
import functools
import inspect
import ipaddress
import typing
from collections.abc import Iterable, Iterator
from typing import Any, Final

from pytikv.introspection.libraries import is_pydantic_complete, is_pydantic_dataclass, pydantic_schema
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import ClassView, Field, view_of
from pytikv.model.records.hints import class_of, is_record, member_hints, notes_of, reachable
from pytikv.model.records.kinds.pydantic.schemas import nodes_of
from pytikv.model.records.kinds.views import kind_of
from pytikv.model.records.scalars import BY_CLASS


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


@functools.cache
def _scalars() -> frozenset[type]:
    import pathlib
    import zoneinfo

    paths = (pathlib.Path, pathlib.PurePath, pathlib.PurePosixPath)
    addresses = (ipaddress.IPv4Address, ipaddress.IPv6Address, ipaddress.IPv4Network, ipaddress.IPv6Network)
    return frozenset((*BY_CLASS, *paths, *addresses, type(None), bytearray, zoneinfo.ZoneInfo))


_CONTAINERS: Final = frozenset((list, tuple, set, frozenset, dict)).union(
    (collections.abc.Sequence, collections.abc.Set, collections.abc.Mapping)
)
_METACLASSES: Final = _names("type ABCMeta StructMeta ModelMetaclass SQLModelMetaclass")
_BASES: Final = _names(
    "builtins.object typing.Generic msgspec.Struct msgspec._core._StructMixin pydantic.main.BaseModel"
)
"""The base classes whose special methods change no value."""
_METHODS: Final = _names(
    "__init__ __repr__ __str__ __format__ __eq__ __ne__ __hash__ __lt__ __le__ __gt__ __ge__ __bool__ __len__ "
    "__iter__ __contains__ __getitem__ __copy__ __deepcopy__ __replace__ __getstate__ __setstate__ __delattr__ "
    "__init_subclass__ __class_getitem__ __annotate__ __annotate_func__ __signature__ __doc__"
)
"""The special methods that a read does not call. From Python 3.15 on, the `__doc__` of a dataclass looks like one."""

_COMMON_KEYS: Final = _names(
    "type ref metadata serialization strict ge gt le lt multiple_of min_length max_length pattern regex_engine"
)
_NODES: Final = {
    **dict.fromkeys(_names("any none bool int str bytes date"), _names("")),
    **dict.fromkeys(_names("list tuple set frozenset"), _names("items_schema variadic_item_index")),
    **dict.fromkeys(_names("datetime time timedelta"), _names("microseconds_precision tz_constraint")),
    "float": _names("allow_inf_nan"),
    "decimal": _names("allow_inf_nan max_digits decimal_places"),
    "uuid": _names("version"),
    "enum": _names("cls members sub_type missing"),
    "literal": _names("expected"),
    "dict": _names("keys_schema values_schema"),
    "nullable": _names("schema"),
    "union": _names("choices"),
    "default": _names("schema default default_factory default_factory_takes_data"),
    "definitions": _names("schema definitions"),
    "definition-ref": _names("schema_ref"),
    "model": _names("cls schema config generic_origin frozen extra_behavior"),
    "model-fields": _names("fields model_name computed_fields extra_behavior"),
    "model-field": _names("schema validation_alias serialization_alias serialization_exclude frozen"),
}
"""The pydantic core schema types that only validate a value, each with the further keys that it may have."""
_CONFIG: Final = _names(
    "title frozen extra strict populate_by_name validate_by_name validate_by_alias alias_generator serialize_by_alias "
    "from_attributes validate_assignment json_schema_extra"
)
"""The settings of a pydantic model that do not change how its values are read."""


class AllowlistedRecords[R](Records[R]):
    """Records whose class may run code or compute defaults, unless the allowlists rule that out."""

    @functools.cached_property
    def runs_code(self) -> bool:
        return runs_code(self.view)

    @functools.cached_property
    def has_exact_fields(self) -> bool:
        return not self.runs_code and has_plain_defaults(self.view)

    @functools.cached_property
    def inexact_fields(self) -> frozenset[str] | None:
        return None if self.runs_code else fields_with_computed_defaults(self.view)


def runs_code(view: ClassView) -> bool:
    """Return True if reading a row of this class may run code that changes values, or if that is unknown."""
    if kind_of(view.cls) == "protobuf":
        return False
    return not all(map(_is_known, reachable(view.cls))) or not all(map(_has_known_hints, _records_in(view.cls)))


def has_plain_defaults(view: ClassView) -> bool:
    """Return True if all defaults, also nested ones, are constants, so that an old row always reads the same."""
    return _are_plain_within(view.cls)


def fields_with_computed_defaults(view: ClassView) -> frozenset[str]:
    """Return the fields whose default is not a plain constant, or whose nested records have such a default."""
    plain = [field for field in view.fields if _has_plain_default(field) and _are_plain_within(field.hint)]
    return frozenset(field.name for field in view.fields).difference(field.name for field in plain)


def _has_plain_default(field: Field) -> bool:
    return field.default is None or bool(field.constant and _is_plain(field.constant[0]))


def _are_plain_within(hint: object) -> bool:
    return all(_has_plain_default(field) for record in _records_in(hint) for field in record.fields)


def _records_in(hint: object) -> Iterator[ClassView]:
    for arm in reachable(hint):
        # A class with hints that cannot be resolved is decoded by pydantic, or not at all.
        try:
            found = view_of(arm)
        except NameError, TypeError:
            continue
        if found is not None:
            yield found


def _is_plain(value: Any) -> bool:
    if type(value) in (list, tuple, set, frozenset):
        return all(map(_is_plain, value))
    if type(value) is dict:
        return all(map(_is_plain, value.items()))
    return type(value) in _scalars() or isinstance(value, enum.Enum) or _is_unset(type(value))


def _is_unset(cls: type) -> bool:
    return (cls.__module__, cls.__name__) == ("msgspec", "UnsetType")


# --- types ------------------------------------------------------------------------------------------------------------


def _is_known(arm: Any) -> bool:
    """Return True if decoding the type `arm` is known to run no application code. Nested types are not checked."""
    if arm is Any or typing.get_origin(arm) is typing.Literal:
        return True
    cls = class_of(arm)
    if cls is None:
        # This is a type variable without a value, a name that was not resolved, or a new construct of Python.
        return False
    if cls in _scalars() or cls in _CONTAINERS or _is_unset(cls):
        return True
    if issubclass(cls, enum.Enum):
        return _is_plain_enum(cls)
    if cls.__module__ == "pydantic.types" and cls.__name__ in ("AwareDatetime", "NaiveDatetime"):
        return True
    if kind_of(cls) == "named tuple":
        return True
    return is_record(cls) and _is_known_record(cls)


def _is_plain_enum(cls: type) -> bool:
    # `_missing_` can turn any stored value into a member with another value.
    return all("_missing_" not in vars(base) or base.__module__ == "enum" for base in cls.__mro__)


def _has_known_hints(view: ClassView) -> bool:
    """Return True if the `Annotated` metadata in the class's hints only checks or describes values."""
    if kind_of(view.cls) == "pydantic":
        # Its core schema shows what the annotations do.
        return True
    return all(_is_known_note(note) for hint in member_hints(view.cls).values() for note in notes_of(hint))


def _is_known_note(note: Any) -> bool:
    return type(note) is str or (type(note).__module__, type(note).__name__) == ("msgspec", "Meta")


# --- records ----------------------------------------------------------------------------------------------------------


def _is_known_record(cls: Any) -> bool:
    if type(cls).__name__ not in _METACLASSES or is_pydantic_dataclass(cls):
        return False
    own = [base for base in cls.__mro__ if f"{base.__module__}.{base.__name__}" not in _BASES]
    if any(_is_read_method(base, name) for base in own for name in vars(base)):
        return False
    if kind_of(cls) == "pydantic":
        return _is_known_model(cls, own)
    return not any(_is_descriptor(cls, name) for name in member_hints(cls))


def _is_read_method(cls: type, name: str) -> bool:
    """Return True if the attribute `name` of `cls` is a special method that decoding may call."""
    # msgspec calls a `__post_init__` of any kind.
    if name == "__post_init__":
        return True
    parameters = vars(cls).get("__dataclass_params__")
    if name in _METHODS or (name == "__setattr__" and parameters is not None and parameters.frozen):
        return False
    return name.startswith("__") and name.endswith("__") and inspect.isroutine(vars(cls)[name])


def _is_descriptor(cls: type, name: str) -> bool:
    found = inspect.getattr_static(cls, name, None)
    return hasattr(type(found), "__get__") and not inspect.ismemberdescriptor(found)


def _is_known_model(cls: Any, own_classes: Iterable[type]) -> bool:
    if not is_pydantic_complete(cls) or not _CONFIG.issuperset(cls.model_config):
        return False
    if any("model_validate" in vars(one) for one in own_classes):
        return False
    return all(map(_is_known_node, nodes_of(pydantic_schema(cls))))


def _is_known_node(node: dict[str, Any]) -> bool:
    allowed = _NODES.get(node["type"])
    if allowed is None:
        return False
    # A serializer decides what is stored, unless it is only for JSON.
    if "serialization" in node and not node["serialization"].get("when_used", "").startswith("json"):
        return False
    if node.get("default_factory_takes_data"):
        return False
    return all(key in allowed or key in _COMMON_KEYS or value in (None, False) for key, value in node.items())
