"""Tell whether a forked process still has its parent's version of a module, without the module's source.

The parent gives each global name a random mark, and a new mark whenever it finds the name bound to another object. A
child inherits the marks together with the objects.
"""

import builtins
import os
import re
import sys
import types
import uuid
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

_SET_BY_PYTHON: Final = re.compile(r"_+|_i+|__\w+__")
"""An interactive session keeps its latest inputs and results under such names."""


class _Binding(NamedTuple):
    is_bound_to: Callable[[object], bool]
    mark: bytes


class _Marked(NamedTuple):
    pid: int
    """The process that has first marked the module."""
    bindings: dict[str, _Binding]


_marked: Final[dict[str, _Marked]] = {}


def mark_globals(module: str, namespace: Mapping[str, object]) -> dict[str, bytes]:
    """Return the marks of a module's global names. Processes that are forked from now on inherit them."""
    pid, earlier = _marked.get(module) or _Marked(os.getpid(), {})
    bindings = {name: _binding(value, earlier.get(name)) for name, value in _bound_names(module, namespace)}
    _marked[module] = _Marked(pid, bindings)
    return {name: binding.mark for name, binding in bindings.items()}


def mark_session() -> None:
    """Mark the globals of a notebook or another `__main__` without a file. Its pool may fork before the first job."""
    namespace = getattr(sys.modules.get("__main__"), "__dict__", {})
    if str(namespace.get("__file__", "<")).startswith("<"):
        mark_globals("__main__", namespace)


def changed_globals(module: str, marks: Mapping[str, bytes]) -> list[str] | None:
    """Return the names that the parent has bound anew since the fork, or None if no marks were inherited."""
    marked = _marked.get(module)
    if marked is None or marked.pid == os.getpid():
        return None
    own = {name: binding.mark for name, binding in marked.bindings.items()}
    # A global that this process lacks cannot give it another value, unless the name hides a builtin.
    visible = own.keys() | vars(builtins).keys()
    return [name for name, mark in marks.items() if own.get(name) != mark and name.partition(".")[0] in visible]


def _bound_names(module: str, namespace: Mapping[str, object], owner: str = "") -> Iterator[tuple[str, object]]:
    """Yield a namespace's values by their dotted names, and what a patch may replace in its functions and classes."""
    for name, value in list(namespace.items()):
        # `isinstance` would make a lazy proxy load its object.
        if type(value) is types.FunctionType:
            yield owner + name, value
            yield f"{owner}{name}.__code__", value.__code__
        elif not _SET_BY_PYTHON.fullmatch(name):
            yield owner + name, value
            if not owner and issubclass(type(value), type) and value.__module__ == module:
                yield from _bound_names(module, vars(value), f"{name}.")


def _binding(value: object, earlier: _Binding | None) -> _Binding:
    if earlier is not None and earlier.is_bound_to(value):
        return earlier
    return _Binding(_identity_test(value), uuid.uuid4().bytes)


def _identity_test(value: object) -> Callable[[object], bool]:
    """Return a function that recognizes an object. If possible, it does not keep the object alive."""
    # An address would not do, because a new object may get that of a deleted one.
    try:
        reference = weakref.ref(value)
    except TypeError:
        return lambda other: other is value
    return lambda other: other is not None and other is reference()
