"""Find the global names of the program that some functions can reach, and the digests of their values.

A function reaches the names that its bytecode loads. Of a module that it loads or imports, it reaches each attribute
that any reached code names. Code that finds names by text, as `globals()` and `getattr` do, reaches all of them.
"""

import _thread
import contextlib
import copyreg
import dis
import enum
import functools
import hashlib
import inspect
import pickle
import re
import sys
import types
import weakref
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple, cast, get_args, get_origin

from pytikv.introspection.functions import codes_of
from pytikv.introspection.module_versions import imported_by, is_of_program, namespace_of

_LOADS: Final = frozenset({"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"})
_FIND_GLOBALS: Final = frozenset({"globals", "eval", "exec", "modules"})
_FIND_ATTRIBUTES: Final = frozenset({"getattr", "vars", "__dict__", "attrgetter", "methodcaller", "getmembers"})
_FIND_MODULES: Final = frozenset({"import_module", "__import__", "modules"})
_LAZY_IMPORT: Final = getattr(types, "LazyImportType", None)
"""The class of an unresolved `lazy import`, from Python 3.15 on."""


class GlobalName(NamedTuple):
    """A name at the top level of a module."""

    module: str
    name: str

    def __str__(self) -> str:
        return f"{self.module}.{self.name}"

    @property
    def value(self) -> object:
        """Its value in this process, or NotImplemented if it has none. A `lazy import` is resolved if possible."""
        found = namespace_of(self.module).get(self.name, NotImplemented)
        if type(found) is _LAZY_IMPORT:
            # The code may use the name only in a branch that never runs here.
            with contextlib.suppress(Exception):
                return found.resolve()
        return found


class UsedGlobals:
    """What the roots reach that were added so far. For `packages`, see `is_of_program`.

    Attributes:
        digests: The digest of each reached name.
        assigned: The names that the reached functions declare as `global` and assign.
        unimported: The modules that the code may import, and that this process has not imported.
        skipped: The names that were left out because the code reaches too much, as it may in a large library.
    """

    def __init__(self, packages: Collection[str]) -> None:
        self._packages = packages
        self._waiting: list[GlobalName] = []
        self._modules: set[str] = set()
        self._attributes: set[str] = set()
        self.digests: dict[GlobalName, ValueDigest] = {}
        self.assigned: set[GlobalName] = set()
        self.unimported: set[str] = set()
        self.skipped: set[GlobalName] = set()

    def add_name(self, name: GlobalName) -> None:
        """Add a global name as a root."""
        if name.name in namespace_of(name.module) and is_of_program(name.module, self._packages):
            self._waiting.append(name)

    def add_modules(self, names: Iterable[str]) -> None:
        """Add modules whose attributes the code may read."""
        for name in names:
            if is_of_program(name, self._packages):
                (self._modules if name in sys.modules else self.unimported).add(name)

    def add_function(self, function: types.FunctionType, *, has_own_globals: bool = False) -> None:
        """Add a function as a root. One that `has_own_globals` takes them along, and reaches only other modules."""
        home = module_name(function.__globals__.get("__name__"))
        for code in codes_of(function.__code__):
            self._attributes.update(code.co_names)
            self.add_modules(_imports_in(code, function.__globals__.get("__package__")))
            self.assigned.update(GlobalName(home, name) for name in _assigned_in(code))
            for name in () if has_own_globals else _globals_in(code, home):
                self.add_name(GlobalName(home, name))

    def follow(self) -> None:
        """Follow the roots to all that they reach."""
        size = 0
        while names := sorted({*self._waiting, *self._module_attributes()}.difference(self.digests, self.skipped)):
            self._waiting.clear()
            for name in names:
                if size > MAX_OBJECTS:
                    self.skipped.add(name)
                    continue
                found = self.digests[name] = ValueDigest(name.value, self._packages)
                size += found.size
                self.add_modules(found.modules)
                for function in found.functions:
                    self.add_function(function)

    def _module_attributes(self) -> Iterator[GlobalName]:
        takes_all = not self._attributes.isdisjoint(_FIND_ATTRIBUTES)
        for module in self._modules:
            for name in _names_of(module):
                if takes_all or name in self._attributes or name == "__getattr__":
                    yield GlobalName(module, name)


def _names_of(module: str) -> list[str]:
    """Return a module's names without those that Python sets, such as `__file__`."""
    names = list(namespace_of(module))
    return [name for name in names if name in ("__getattr__", "__version__") or not name[:2] == name[-2:] == "__"]


def _globals_in(code: types.CodeType, home: str) -> Iterable[str]:
    if not _FIND_GLOBALS.isdisjoint(code.co_names):
        return _names_of(home)
    return {one.argval for one in dis.get_instructions(code) if one.opname in _LOADS}.intersection(_names_of(home))


def _assigned_in(code: types.CodeType) -> list[str]:
    return [one.argval for one in dis.get_instructions(code) if one.opname == "STORE_GLOBAL"]


def _imports_in(code: types.CodeType, package: str | None) -> Iterator[str]:
    steps = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname == "IMPORT_NAME":
            yield from imported_by("." * level.argval + step.argval, members.argval or (), package)
    if not _FIND_MODULES.isdisjoint(code.co_names):
        for text in code.co_consts:
            if isinstance(text, str) and text.replace(".", "").isidentifier():
                yield from imported_by(text, (), package)


# --- value digests ----------------------------------------------------------------------------------------------------
# A digest of any value, which is equal in two processes only if the value is.
#
# The program's functions and classes count with their contents, and those of libraries with their names. Other objects
# count with the state that `pickle` would save. File names, line numbers and docstrings do not count.

MAX_OBJECTS: Final = 100_000
_MAX_DEPTH: Final = 60

_SCALARS: Final = (type(None), bool, int, float, complex, str)
_WITHOUT_VALUE: Final = (
    _thread.LockType,
    _thread.RLock,
    types.GetSetDescriptorType,
    types.MemberDescriptorType,
    weakref.WeakKeyDictionary,
)
_DECLARED_IN_CLASS: Final = (
    "__pydantic_fields__",
    "__private_attributes__",
    "__struct_defaults__",
    "__struct_encode_fields__",
    "_member_map_",
)
"""Where pydantic, msgspec and enum keep what the body of a class has assigned."""


def module_name(name: object) -> str:
    """Return a module's name as the caller knows it. multiprocessing gives the script another one in its workers."""
    return "__main__" if name == "__mp_main__" else str(name)


class ValueDigest:
    """The digest of one value. For `packages`, see `is_of_program`.

    Attributes:
        digest: The result.
        size: The number of objects that were read.
        is_complete: False if a part of the value is too large or hides its state, as a connection does.
        functions: The program's functions within the value.
        modules: The names of the modules within the value.
    """

    def __init__(self, value: object, packages: Collection[str]) -> None:
        self._packages = packages
        self._known: dict[int, tuple[object, bytes]] = {}
        self.size = 0
        self.is_complete = True
        self.functions: list[types.FunctionType] = []
        self.modules: set[str] = set()
        self.digest = self._of(value, 0)

    def _of(self, value: Any, depth: int) -> bytes:
        self.size += 1
        if id(value) in self._known:
            return self._known[id(value)][1]
        # Holding the value keeps its id in use.
        self._known[id(value)] = value, b"cycle"
        try:
            content = self._content(value, depth)
        except Exception:
            # An object that cannot be pickled may raise any error.
            content, self.is_complete = b"", False
        digest = hashlib.sha256(type(value).__qualname__.encode() + b":" + content).digest()
        self._known[id(value)] = value, digest
        return digest

    def _content(self, value: Any, depth: int) -> bytes:
        if type(value) in _SCALARS:
            return ascii(value).encode()
        if type(value) in (bytes, bytearray, pickle.PickleBuffer):
            return hashlib.sha256(value).digest()
        digests = []
        for part in self._parts(value):
            if self.size > MAX_OBJECTS or depth > _MAX_DEPTH:
                raise OverflowError
            digests.append(self._of(part, depth + 1))
        return b"".join(sorted(digests) if type(value) in (set, frozenset) else digests)

    def _parts(self, value: Any) -> Iterable[object]:
        # `isinstance` would make a lazy proxy load its object.
        kind = type(value)
        if issubclass(kind, types.ModuleType):
            self.modules.add(module_name(value.__name__))
            return [module_name(value.__name__)]
        if kind is types.FunctionType:
            return self._of_function(value)
        if issubclass(kind, type):
            return self._of_class(value)
        return _contents_of(value)

    def _of_function(self, function: types.FunctionType) -> list[object]:
        code, home = function.__code__, module_name(function.__globals__.get("__name__"))
        if is_of_program(home, self._packages) or code.co_filename.startswith("<string"):
            self.functions.append(function)
            return [home, code, function.__defaults__, function.__kwdefaults__, function.__closure__, vars(function)]
        # A library's decorator or factory has the program's function and constants in its closure.
        return [home, code.co_qualname, function.__closure__ if "<locals>" in code.co_qualname else None]

    def _of_class(self, cls: type) -> list[object]:
        home = module_name(cls.__module__)
        if not is_of_program(home, self._packages):
            return [home, cls.__qualname__]
        members = {name: member for name, member in sorted(vars(cls).items()) if _is_declared(name, member)}
        declared = [getattr(cls, name, ()) for name in _DECLARED_IN_CLASS]
        validators = getattr(getattr(cls, "__pydantic_decorators__", None), "field_validators", {})
        validated = {name: validator.info for name, validator in validators.items()}
        return [home, cls.__qualname__, type(cls), cls.__bases__, members, *declared, validated, _annotations_of(cls)]


class ConstantDigest(ValueDigest):
    """The digest of the code and immutable parts of a value. A mutable part counts as None, which often precedes it."""

    def _of(self, value: Any, depth: int) -> bytes:
        return super()._of(value if _is_immutable(type(value)) else None, depth)

    def _parts(self, value: Any) -> Iterable[object]:
        kind = type(value)
        if issubclass(kind, (tuple, frozenset, types.CellType)):
            return super()._parts(value)
        if issubclass(kind, functools.partial):
            return [value.func, value.args, *value.keywords.items()]
        if _is_pydantic_field(kind):
            return [value.default, value.default_factory, value.alias, *value.metadata]
        return map(_frozen_members, super()._parts(value))


def code_digest(function: types.FunctionType, packages: Collection[str]) -> bytes:
    """Return the digest of a function's code, without its defaults and its closure."""
    return ValueDigest(function.__code__, packages).digest


def _frozen_members(part: Any) -> object:
    """Return a tuple for the dict or list that holds the members of a class, a function or a frozen object."""
    return tuple(_contents_of(part)) if type(part) in (dict, list) else part


def _is_pydantic_field(kind: type) -> bool:
    return (kind.__module__, kind.__name__) == ("pydantic.fields", "FieldInfo")


def _is_immutable(kind: type) -> bool:
    code = (type, types.FunctionType, types.ModuleType, functools.partial)
    if issubclass(kind, (*_SCALARS, *_WRAPPERS, *code)) or _is_pydantic_field(kind):
        return True
    # By Python's convention, only immutable objects are hashed by their value.
    return cast("object", kind.__hash__) not in (None, object.__hash__)


def _annotations_of(cls: type) -> dict[str, object]:
    try:
        annotations = inspect.get_annotations(cls)
    except ImportError, NameError:
        # They may have names that only type checkers import, or lazy imports of missing packages.
        return {}
    return {name: _type_outline(hint, cls.__module__) for name, hint in annotations.items()}


def _type_outline(hint: object, module: str) -> object:
    """Return the classes and texts in a type. Its other parts may keep caches."""
    if isinstance(hint, str):
        named = [GlobalName(module, word).value for word in re.findall(r"\w+", hint)]
        return (hint, *(one for one in named if issubclass(type(one), type)))
    if isinstance(hint, (type, *_SCALARS)):
        return hint
    return tuple(_type_outline(part, module) for part in (get_origin(hint), *get_args(hint)))


def _is_declared(name: str, member: object) -> bool:
    """Tell whether a member of a class is the program's, and no record or cache of a library."""
    if name.startswith(("_abc_", "_sa_", "__annotate")) or type(member).__module__.startswith("sqlalchemy."):
        return False
    is_special = name.startswith("_") and name.endswith("_")
    return not is_special or inspect.isfunction(member) or isinstance(member, (staticmethod, classmethod))


def _contents_of(value: Any) -> Iterable[object]:
    kind = type(value)
    if kind in (tuple, list, set, frozenset):
        return cast("Iterable[object]", value)
    if kind in (dict, types.MappingProxyType):
        return cast("Iterable[object]", value.items())
    if kind in _WITHOUT_VALUE:
        return []
    if kind is types.CodeType:
        return _of_code(value)
    if issubclass(kind, enum.Enum):
        return [kind, value._name_, value._value_]
    for wrapper, names in _WRAPPERS.items():
        if issubclass(kind, wrapper):
            return [getattr(value, name) for name in names]
    return _pickled_state(value)


_WRAPPERS: Final[dict[type, tuple[str, ...]]] = {
    types.CellType: ("cell_contents",),
    types.MethodType: ("__func__", "__self__"),
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    property: ("fget", "fset", "fdel"),
    functools.cached_property: ("func",),
    functools._lru_cache_wrapper: ("__wrapped__",),
}
"""The classes that `pickle` refuses or saves by name, with the attributes that make their value."""


def _of_code(code: types.CodeType) -> Iterator[object]:
    yield code.co_varnames, code.co_argcount, code.co_kwonlyargcount, code.co_exceptiontable
    for one in dis.get_instructions(code):
        yield one.opname
        # A docstring shifts the numbers of the constants.
        yield code.co_consts[one.arg] if one.opcode in dis.hasconst and one.arg is not None else one.argval


def _has_unknown_hook(cls: type) -> bool:
    """Tell whether `pickle` would run Python code of a class that is not known to be harmless."""
    hooks = [getattr(cls, name) for name in ("__getstate__", "__reduce__", "__reduce_ex__")]
    packages = {str(hook.__module__).partition(".")[0] for hook in hooks if inspect.isfunction(hook)}
    return bool(packages - sys.stdlib_module_names - {"pytikv", "pydantic", "numpy", "pandas"})


def _pickled_state(value: Any) -> list[object]:
    if hasattr(type(value), "__next__"):
        raise TypeError("an iterator has no lasting value")
    if _has_unknown_hook(type(value)):
        raise TypeError("pickling may change the object, as it runs the query of a lazy result")
    reducer: Any = copyreg.dispatch_table.get(type(value))
    reduced = reducer(value) if reducer else value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(reduced, str):
        return [type(value), reduced, getattr(value, "__wrapped__", None)]
    return [type(value), *reduced[:3], *(list(items or ()) for items in reduced[3:5])]
