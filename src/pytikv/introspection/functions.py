"""Look into the functions and classes of the program. They are never called."""

import sys
import types
from collections.abc import Collection
from typing import Any, Final

_LIBRARIES: Final = frozenset(
    "annotated_types google msgspec pydantic pydantic_core pytikv sqlalchemy sqlmodel typing_extensions".split()  # noqa: SIM905 (shorter)
)
_MADE_IN_PYTHON: Final = 1 << 9
"""`Py_TPFLAGS_HEAPTYPE` in the flags of a class."""


def is_library(value: Any) -> bool:
    """Tell whether a function or class belongs to Python or to a library of records."""
    package = _package(value)
    if package not in sys.stdlib_module_names:
        return package in _LIBRARIES
    if isinstance(value, type) and value.__flags__ & _MADE_IN_PYTHON:
        # `make_dataclass` and `exec` leave the name of one of Python's modules in a class of the program.
        return getattr(sys.modules.get(value.__module__), value.__name__, None) is value
    return True


def used_defaults(function: types.FunctionType, argument_count: int, keywords: Collection[str]) -> list[object]:
    """Return the default values of the parameters that a call omits.

    The call passes `argument_count` arguments by position, and those in `keywords` by name.
    """
    # `inspect.signature` would evaluate the annotations, which is slow and may fail.
    code = function.__code__
    omitted = code.co_varnames[argument_count : code.co_argcount]
    defaults = dict(zip(reversed(omitted), reversed(function.__defaults__ or ()), strict=False))
    defaults |= function.__kwdefaults__ or {}
    return [value for name, value in defaults.items() if name not in keywords]


def _package(value: Any) -> str:
    module = getattr(value, "__module__", None)
    if isinstance(value, types.FunctionType):
        # A wrapper claims the module of the function that it wraps.
        module = value.__globals__.get("__name__")
    return str(module or "").partition(".")[0]
