"""Decide whether a default factory always returns the same value. No I/O.

Calling a factory twice would prove nothing, as `date.today` shows, and would advance a counter. So a factory is
constant only if all that it uses is on a short list.
"""

from __future__ import annotations

import collections
import copy
import datetime
import dis
import enum
import functools
import types
from typing import Any, Final

from pytikv.model.description.fingerprints import is_data
from pytikv.model.description.functions import UNKNOWN, codes_of, references
from pytikv.model.records.fields import CONSTANT_FACTORIES, Field, view_of
from pytikv.model.records.scalars import BY_CLASS

_PURE: Final = (
    *CONSTANT_FACTORIES,
    *BY_CLASS,
    *(bytearray, range, sorted, copy.copy, copy.deepcopy),
    *(collections.Counter, collections.OrderedDict, collections.defaultdict),
)
_PURE_ATTRIBUTES: Final = (".copy", ".split", ".value")
_EFFECTS: Final = ("STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR", "STORE_SUBSCR", "IMPORT_NAME")
_MAX_DEPTH: Final = 8


def factory_of(cls: Any, field: Field) -> Any:
    """Return the program's function that computes the default of a field, or None."""
    if field.constant:
        return None
    info = getattr(cls, "__pydantic_fields__", {}).get(field.name)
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
    return isinstance(factory, types.BuiltinMethodType) and factory.__name__ == "copy" and is_data(factory.__self__)


def _is_fixed(value: Any, depth: int) -> bool:
    return is_data(value) or isinstance(value, datetime.timezone) or is_constant(value, depth + 1)


def _is_constant_record(cls: type, depth: int) -> bool:
    view = view_of(cls)
    if view is None:
        return False
    if getattr(cls, "__post_init__", None) or getattr(cls, "__pydantic_post_init__", None):
        return False
    decorators = getattr(cls, "__pydantic_decorators__", None)
    if decorators is not None and (decorators.model_validators or decorators.field_validators):
        return False
    factories = [factory_of(cls, field) for field in view.fields]
    return all(factory is None or is_constant(factory, depth + 1) for factory in factories)


def _is_constant_function(function: types.FunctionType, depth: int) -> bool:
    code = function.__code__
    steps = [step.opname for one in codes_of(code) for step in dis.get_instructions(one)]
    # pydantic passes the other fields to a factory that has an argument.
    if code.co_argcount > len(function.__defaults__ or ()) or any(step in _EFFECTS for step in steps):
        return False
    for name, value in references(function):
        if value is UNKNOWN:
            if name not in _PURE_ATTRIBUTES:
                return False
        elif not _is_fixed(value, depth):
            return False
        elif is_data(value) and name not in code.co_freevars and "." not in name and not name.isupper():
            # The program may assign to a global variable.
            return False
    return all(_is_fixed(one, depth) for one in function.__defaults__ or ())
