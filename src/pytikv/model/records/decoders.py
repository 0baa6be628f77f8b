"""Decode and convert values with msgspec. Every type that may contain a record must go through this module. No I/O.

msgspec compares the keys of its input with the UTF-8 form that Python has cached for each field name, but it does not
always fill that cache. Until something else does, such as the first write of a record, a name like `höhe` matches no
key, and the field silently gets its default. This concerns dataclasses, attrs classes, typed dicts and the tag fields
of structs. The functions here fill the cache first, for all classes within a type.
"""

import contextlib
import typing
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from pytikv.model.records.hints import aliased, dataclass_fields, member_hints, per_class, resolved_hints
from pytikv.model.records.libraries import library_of

_SCALARS: Final = frozenset((str, int, float, bool, bytes, type(None)))
_MARKS_OF_FIELDS: Final = (
    "__dataclass_fields__",
    "__struct_fields__",
    "__attrs_attrs__",
    "__required_keys__",
    "_fields",
)
"""The attributes by which msgspec recognizes the classes whose fields it decodes."""


def new_decoder(library: Any, hint: Any, **options: Any) -> Callable[[Any], Any]:
    """Return the `decode` method of a new decoder. `library` is `msgspec.json` or `msgspec.msgpack`."""
    decode: Callable[[Any], Any] = library.Decoder(hint, **options).decode
    _cache_names(hint)
    return decode


def convert(value: Any, hint: Any, **options: Any) -> Any:
    """Call `msgspec.convert`, after caching the field names of all classes in `hint`."""
    if type(value) not in _SCALARS:
        for cls in _classes_in(hint):
            _cache_names_once(cls)
    return msgspec.convert(value, hint, **options)


def _cache_names(hint: Any) -> None:
    """Make Python cache the UTF-8 form of each field name within a type, at any depth."""
    seen: set[type] = set()
    waiting = list(_classes_in(hint))
    while waiting:
        cls = waiting.pop()
        if cls in seen:
            continue
        seen.add(cls)
        for name in _names_of(cls):
            if not name.isascii():
                msgspec.json.encode(name)
        for member in _hints_of(cls):
            waiting.extend(_classes_in(member))


_cache_names_once: Final = per_class(_cache_names)


def _classes_in(hint: Any) -> Iterator[type]:
    """Yield the classes with fields that a type mentions, without looking into their fields."""
    waiting = [hint]
    # An alias may contain itself.
    expanded: list[Any] = []
    while waiting:
        part = waiting.pop()
        if isinstance(part, type):
            if part not in _SCALARS and any(hasattr(part, mark) for mark in _MARKS_OF_FIELDS):
                yield part
        elif (origin := typing.get_origin(part)) is typing.Annotated:
            waiting.append(part.__origin__)
        elif origin is not None:
            waiting += (origin, *typing.get_args(part))
        elif part not in expanded and (meant := aliased(part)) is not None:
            expanded.append(part)
            waiting.append(meant)


def _names_of(cls: Any) -> list[str]:
    """Return the exact string objects that msgspec compares keys with. The UTF-8 cache belongs to each object."""
    if hasattr(cls, "__required_keys__"):
        return list(cls.__annotations__)
    names = [field.name for field in dataclass_fields(cls) or getattr(cls, "__attrs_attrs__", ())]
    library = library_of(cls)
    return [*library.stored_names(cls, names), *library.tag(cls)]


def _hints_of(cls: type) -> list[Any]:
    if hasattr(cls, "__attrs_attrs__"):
        # If the hints cannot be resolved, msgspec cannot decode the class either.
        with contextlib.suppress(NameError, TypeError):
            # A field may have its type in `attr.ib(type=...)` instead of an annotation.
            return [*resolved_hints(cls).values(), *(field.type for field in cls.__attrs_attrs__)]
    return list(member_hints(cls).values())
