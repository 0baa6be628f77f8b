"""Let nested dataclasses store the defaults that they were read with. No I/O.

msgspec does not set a plain default when it decodes a dataclass, because Python finds it in the class. It then leaves
the field out when it encodes that record, so the row would follow every later change of the default.
"""

import collections
import inspect
from collections.abc import Callable
from typing import Any, Final

from pytikv.model.records.hints import class_of, dataclass_fields, is_record, member_hints, reachable, unstored_fields

Encode = Callable[[Any], bytes]

_SEQUENCES: Final = (list, tuple, set, frozenset, collections.deque)


def storing_defaults(cls: type, encode: Encode) -> Encode:
    """Wrap `encode` so that it first sets the missing defaults on each dataclass that is nested in `cls`."""
    if not _fields_with_defaults(cls):
        return encode
    parts: dict[type, tuple[frozenset[str], list[str]]] = {}

    def complete(value: Any) -> None:
        kind: type = type(value)
        if kind not in parts and is_record(kind):
            parts[kind] = (class_defaults(kind), _fields_with_defaults(kind))
        if kind in parts:
            defaults, fields = parts[kind]
            for name in defaults:
                if name not in value.__dict__:
                    value.__dict__[name] = getattr(value, name)
            for name in fields:
                complete(getattr(value, name, None))
        elif isinstance(value, dict):
            for part in value.values():
                complete(part)
        elif isinstance(value, _SEQUENCES):
            for part in value:
                complete(part)

    def encode_completed(value: Any) -> bytes:
        complete(value)
        return encode(value)

    return encode_completed


def class_defaults(cls: Any) -> frozenset[str]:
    """Return the stored fields of a dataclass whose defaults are class attributes. Empty for other classes."""
    names = {field.name for field in dataclass_fields(cls) if field.name in dir(cls)}
    if names:
        names.difference_update(unstored_fields(cls))
    # A slot or a property takes the place of the default in the class.
    return frozenset(name for name in names if not hasattr(type(inspect.getattr_static(cls, name)), "__get__"))


def _fields_with_defaults(cls: type) -> list[str]:
    """Return the fields of `cls` that may contain a dataclass whose defaults are class attributes."""
    hints = member_hints(cls)
    # Without its argument, the field of a generic class may contain anything.
    if getattr(cls, "__parameters__", ()):
        return list(hints)
    return [name for name, hint in hints.items() if any(class_defaults(class_of(arm)) for arm in reachable(hint))]
