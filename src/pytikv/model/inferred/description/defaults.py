"""Decide whether a default factory always returns the same value. No I/O.

Calling a factory twice would prove nothing, as `date.today` shows, and would advance a counter. So a factory is
constant only if all that it uses is on a short list.
"""

from __future__ import annotations

import collections
import copy
import datetime
import enum
import functools
import types
from typing import Any, Final

from pytikv.introspection.functions import UNKNOWN, has_effects, is_enclosed, needs_arguments, references
from pytikv.introspection.libraries import has_pydantic_post_init, pydantic_decorators, pydantic_fields
from pytikv.model.inferred.description.fingerprints import TYPES
from pytikv.model.records.fields import CONSTANT_FACTORIES, Field, view_of
from pytikv.model.records.scalars import BY_CLASS

_PURE: Final = (
    *CONSTANT_FACTORIES,
    *BY_CLASS,
    *(bytearray, range, sorted, copy.copy, copy.deepcopy),
    *(collections.Counter, collections.OrderedDict, collections.defaultdict),
)
_PURE_ATTRIBUTES: Final = (".copy", ".split", ".value")
_MAX_DEPTH: Final = 8


def factory_of(cls: Any, field: Field) -> Any:
    """Return the program's function that computes the default of a field, or None."""
    if field.constant:
        return None
    info = pydantic_fields(cls).get(field.name)
    return field.default if info is None else info.default_factory


def is_constant(factory: Any, depth: int = 0) -> bool:
    """Tell whether a function or class returns equal values for equal arguments, and has no effects."""
    if depth > _MAX_DEPTH:
        return False
    if any(factory is one for one in _PURE):
        return True
    if isinstance(factory, functools.partial):
        arguments = [*factory.args, *factory.keywords.values()]
        return is_constant(factory.func, depth + 1) and all(_is_fixed(one, depth) for one in arguments)
    if isinstance(factory, type):
        return issubclass(factory, enum.Enum) or _is_constant_record(factory, depth)
    if isinstance(factory, types.FunctionType):
        return _is_constant_function(factory, depth)
    if isinstance(factory, types.BuiltinMethodType):
        return factory.__name__ == "copy" and TYPES.is_data(factory.__self__)
    return False


def _is_fixed(value: Any, depth: int) -> bool:
    return TYPES.is_data(value) or isinstance(value, datetime.timezone) or is_constant(value, depth + 1)


def _is_constant_record(cls: type, depth: int) -> bool:
    view = view_of(cls)
    if view is None:
        return False
    if getattr(cls, "__post_init__", None) or has_pydantic_post_init(cls):
        return False
    decorators = pydantic_decorators(cls)
    if decorators is not None and (decorators.model_validators or decorators.field_validators):
        return False
    factories = [factory_of(cls, field) for field in view.fields]
    return all(factory is None or is_constant(factory, depth + 1) for factory in factories)


def _is_constant_function(function: types.FunctionType, depth: int) -> bool:
    # pydantic passes the other fields to a factory that has an argument.
    if needs_arguments(function) or has_effects(function):
        return False
    for name, value in references(function):
        if value is UNKNOWN:
            if name not in _PURE_ATTRIBUTES:
                return False
        elif not _is_fixed(value, depth):
            return False
        elif TYPES.is_data(value) and not is_enclosed(function, name) and "." not in name and not name.isupper():
            # The program may assign to a global variable.
            return False
    return all(_is_fixed(one, depth) for one in function.__defaults__ or ())
