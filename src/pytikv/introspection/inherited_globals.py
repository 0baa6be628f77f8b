"""Tell whether a forked process still has its parent's version of a module, without the module's source.

The parent gives each global name a random mark, and a new mark whenever it finds the name bound to another object. A
child inherits the marks together with the objects.
"""

import builtins
import os
import re
import types
import uuid
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

_SET_BY_PYTHON: Final = re.compile(r"_+|_i+|__\w+__")
"""An interactive session keeps its latest inputs and results under such names."""


class _Binding(NamedTuple):
    value: Callable[[], object]
    mark: bytes

    def has(self, value: object) -> bool:
        # A weak reference gives None once its object is deleted.
        return self.value() is value and not (value is None and isinstance(self.value, weakref.ref))


class _Marked(NamedTuple):
    pid: int
    bindings: dict[str, _Binding]


_marked: Final[dict[str, _Marked]] = {}


def mark_globals(module: str, namespace: Mapping[str, object]) -> dict[str, bytes]:
    """Return the marks of a module's global names. Processes that are forked from now on inherit them."""
    earlier = _marked[module].bindings if module in _marked else {}
    bindings = {name: _binding(value, earlier.get(name)) for name, value in _bound_names(module, namespace)}
    _marked[module] = _Marked(os.getpid(), bindings)
    return {name: binding.mark for name, binding in bindings.items()}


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
    if earlier is not None and earlier.has(value):
        return earlier
    # An id would not do, because a new object may get the address of a deleted one.
    try:
        return _Binding(weakref.ref(value), uuid.uuid4().bytes)
    except TypeError:
        return _Binding(lambda: value, uuid.uuid4().bytes)
