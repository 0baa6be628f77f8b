"""The private parts of the libraries that declare records: pydantic, msgspec, SQLAlchemy and `typing`.

Nothing here imports a library that the program has not loaded itself, except for msgspec. The functions for pydantic
take a model or a pydantic dataclass. Those that are `attrgetter`s run for each record, where a call in Python would
cost too much, and they raise AttributeError for other classes.
"""

import dataclasses
from annotationlib import Format, get_annotations
from collections.abc import Callable
from operator import attrgetter
from typing import Any, ClassVar, Final, get_origin

# --- pydantic ---------------------------------------------------------------------------------------------------------

PYDANTIC_EXTRAS: Final = "__pydantic_extra__"
"""The attribute of a model's instance with the members that its class does not declare: a dict or None."""
PYDANTIC_PRIVATE: Final = "__pydantic_private__"
"""The attribute of a model's instance with the values of its private attributes: a dict or None."""
PYDANTIC_COMPLETE: Final = "__pydantic_complete__"
"""The attribute of each class for which pydantic builds a schema."""

pydantic_extras: Final[Callable[[Any], Any]] = attrgetter(PYDANTIC_EXTRAS)
pydantic_private: Final[Callable[[Any], Any]] = attrgetter(PYDANTIC_PRIVATE)
pydantic_validator: Final[Callable[[Any], Any]] = attrgetter("__pydantic_validator__")
pydantic_serializer: Final[Callable[[Any], Any]] = attrgetter("__pydantic_serializer__")


def is_model(cls: Any) -> bool:
    """Tell whether a class is a pydantic model."""
    return hasattr(cls, "__pydantic_root_model__")


def is_root_model(cls: Any) -> bool:
    """Tell whether a class is a `RootModel`."""
    return bool(getattr(cls, "__pydantic_root_model__", False))


def is_pydantic_dataclass(cls: Any) -> bool:
    """Tell whether pydantic validates the fields of a dataclass. The standard decorator on a subclass ends that."""
    for base in getattr(cls, "__mro__", ()):
        if "__dataclass_fields__" in vars(base):
            return "__pydantic_fields__" in vars(base)
    return False


def has_pydantic_fields(cls: Any) -> bool:
    """Tell whether pydantic has collected the fields of a class or of one of its bases."""
    return hasattr(cls, "__pydantic_fields__")


def pydantic_fields(cls: Any) -> dict[str, Any]:
    """Return the `FieldInfo` of each field. Other classes have none."""
    return getattr(cls, "__pydantic_fields__", {})


def pydantic_decorators(cls: Any) -> Any:
    """Return the validators, serializers and computed fields of a class, or None for other classes."""
    return getattr(cls, "__pydantic_decorators__", None)


def has_pydantic_config(cls: Any) -> bool:
    """Tell whether a class that is no model has settings for pydantic."""
    return hasattr(cls, "__pydantic_config__")


def pydantic_config(cls: Any) -> dict[str, Any] | None:
    """Return the settings of a class that is no model, or None."""
    return getattr(cls, "__pydantic_config__", None)


def has_pydantic_schema(cls: Any) -> bool:
    """Tell whether pydantic builds a schema for a class. It may not be complete yet."""
    return hasattr(cls, PYDANTIC_COMPLETE)


def is_pydantic_complete(cls: Any) -> bool:
    """Tell whether the schema of a class is built. It is not while the class names one that is not defined."""
    return bool(cls.__pydantic_complete__)


def pydantic_schema(cls: Any) -> Any:
    """Return the core schema of a complete class."""
    return cls.__pydantic_core_schema__


def has_pydantic_init(cls: Any) -> bool:
    """Tell whether a class is a model with an `__init__` of its own."""
    return bool(getattr(cls, "__pydantic_custom_init__", False))


# --- msgspec ----------------------------------------------------------------------------------------------------------


def resolved_hints(arm: Any) -> dict[str, Any]:
    """Return the annotations of a class as msgspec decodes them. Raises NameError and TypeError.

    Unlike `typing.get_type_hints`, this fills in the arguments of the class and of its generic bases. Only the fields
    of a dataclass or a struct need types that exist at run time.
    """
    # The decoder and `msgspec.inspect` both call this function. The latter returns no hints, only its own summary.
    from msgspec import _utils

    library: Any = _utils
    annotations_of: Callable[[Any], dict[str, Any]] = library.get_class_annotations
    try:
        return annotations_of(arm)
    except AttributeError, ImportError, NameError, TypeError:
        _erase_unstored_types(get_origin(arm) or arm)
    return annotations_of(arm)


def _erase_unstored_types(cls: Any) -> None:
    """Replace the annotations of a dataclass or struct that are not fields by a bare `ClassVar`.

    msgspec's decoder evaluates all annotations of a class and its bases, and has no option to skip one.
    """
    bases = cls.__mro__
    if dataclasses.is_dataclass(cls):
        fields = [field.name for field in dataclasses.fields(cls)]
    elif hasattr(cls, "__struct_fields__"):
        fields = list(cls.__struct_fields__)
    else:
        return
    unstored: set[str] = set()
    # A base class loses nothing: it keeps its unknown names as forward references, which those of `cls` override.
    for base in reversed(bases):
        annotations = get_annotations(base, format=Format.FORWARDREF)
        if others := annotations.keys() - fields:
            base.__annotations__ = annotations
            unstored |= others
    if unstored:
        cls.__annotations__ = get_annotations(cls, format=Format.FORWARDREF) | dict.fromkeys(unstored, ClassVar)


# --- SQLAlchemy -------------------------------------------------------------------------------------------------------


def sql_attribute_name(expression: Any) -> Any:
    """Return the name of the mapped attribute from which a column in an expression was made, or None."""
    return getattr(expression, "_annotations", {}).get("proxy_key")


def sql_variants(column_type: Any) -> list[Any]:
    """Return the types that `with_variant` has given to a type."""
    return list(getattr(column_type, "_variant_mapping", {}).values())


def is_check_of_sql_type(constraint: Any) -> bool:
    """Tell whether a type, such as an enumeration, has added a check constraint."""
    return bool(getattr(constraint, "_type_bound", False))


# --- typing -----------------------------------------------------------------------------------------------------------


def is_protocol(cls: Any) -> bool:
    """Tell whether a class is a `Protocol`."""
    return bool(getattr(cls, "_is_protocol", False))


def is_read_only(origin: Any) -> bool:
    """Tell whether the origin of an annotation is `ReadOnly`, of `typing` or of `typing_extensions`."""
    return getattr(origin, "_name", "") == "ReadOnly"
