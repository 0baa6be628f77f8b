"""Turns functions, classes and other objects of the program into texts, from which their fingerprints are made.

A function counts by its syntax tree, without comments, docstrings, annotations and the names of its variables, and by
the program's helpers and constants that it uses; see `homes`. A function without source counts by its bytecode. What
belongs to Python or to a library of records counts by its name alone, and not at all if a function only uses it.

Stores keep the fingerprints. A change of these texts needs a new `REVISION` in the module `fingerprints` of tables.
"""

from __future__ import annotations

import ast
import copy
import dataclasses
import enum
import functools
import inspect
import re
import sys
import types
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any, Final, NamedTuple

from pytikv._support.properties import cached_property
from pytikv.introspection.functions import (
    UNKNOWN,
    assignment_text,
    changed_names,
    codes_of,
    function_text,
    references,
    source_text,
    syntax_of,
)
from pytikv.introspection.homes import ModuleFile
from pytikv.introspection.imports import imported_constant, inner_imports
from pytikv.introspection.libraries import is_model
from pytikv.introspection.sources import keep_sources

_LIBRARIES: Final = frozenset(
    "annotated_types google msgspec pydantic pydantic_core pytikv sqlalchemy sqlmodel typing_extensions".split()  # noqa: SIM905 (shorter)
)
_MADE_IN_PYTHON: Final = 1 << 9
"""`Py_TPFLAGS_HEAPTYPE` in the flags of a class."""
_CONTAINERS: Final = (list, tuple, set, frozenset)
_PROPERTIES: Final = (property, functools.cached_property)
_CALLED_UNNAMED: Final = ("__new__", "__init__", "__post_init__", "__call__", "__getitem__", "__contains__")
"""The methods that code usually calls without their name."""


class Rules(enum.Enum):
    """Which helpers of a function count."""

    PRESENT = "those of the program"
    FIRST = "those of its package that its module imports, as in pytikv 0.2.0"
    FIRST_OF_FILE = "like FIRST, but the module of the first function is in no package"


class Types(NamedTuple):
    """What tables know about the program's types."""

    scalars: Container[type]
    is_record: Callable[[type], bool]
    classes_within: Callable[[type], list[type]]

    def is_data(self, value: Any) -> bool:
        """Tell whether a value consists only of scalars, members of enumerations and the usual containers."""
        if type(value) in _CONTAINERS:
            return all(map(self.is_data, value))
        if type(value) is dict:
            return all(map(self.is_data, value.items()))
        return value is None or type(value) in self.scalars or isinstance(value, (enum.Enum, re.Pattern))


def is_library(value: Any) -> bool:
    """Tell whether a function or class belongs to Python or to a library of records."""
    package = _package(value)
    if package not in sys.stdlib_module_names:
        return package in _LIBRARIES
    if isinstance(value, type) and value.__flags__ & _MADE_IN_PYTHON:
        # `make_dataclass` and `exec` leave the name of one of Python's modules in a class of the program.
        return getattr(sys.modules.get(value.__module__), value.__name__, None) is value
    return True


def _package(value: Any) -> str:
    module = getattr(value, "__module__", None)
    if isinstance(value, types.FunctionType):
        # A wrapper claims the module of the function that it wraps.
        module = value.__globals__.get("__name__")
    return str(module or "").partition(".")[0]


def is_of_records_library(value: Any) -> bool:
    """Tell whether a function or class belongs to a library of records."""
    return _package(value) in _LIBRARIES


def _namespace(value: Any) -> dict[str, Any]:
    """Return the global names of the module that defines a function or class."""
    if isinstance(value, types.FunctionType):
        return value.__globals__
    return getattr(sys.modules.get(str(getattr(value, "__module__", ""))), "__dict__", {})


def keep_sources_of(values: Iterable[Any]) -> None:
    """Keep the source of the program that some classes and functions belong to; see `sources`."""
    keep_sources(_namespace(one) for one in map(_innermost, values) if not is_library(one))


def _innermost(value: Any) -> Any:
    """Return the function within decorators, partial calls and the kinds of methods."""
    if isinstance(value, functools.partial):
        return _innermost(value.func)
    if isinstance(value, (types.MethodType, classmethod, staticmethod)):
        return _innermost(value.__func__)
    if isinstance(value, types.FunctionType):
        return inspect.unwrap(value)
    return value


def _is_own(value: Any, function: types.FunctionType) -> bool:
    """Tell whether a function or class belongs to the same program as a function."""
    if _package(value) == _package(function):
        return True
    if is_library(value):
        return False
    module, other = ModuleFile.of(function.__globals__), ModuleFile.of(_namespace(value))
    return module is not None and other is not None and module.home.has(other.home)


def attributes_of(value: Any) -> dict[str, Any]:
    """Return the attributes that an object was given. A library may add further ones with defaults."""
    if dataclasses.is_dataclass(value):
        defaults = {field.name: field.default for field in dataclasses.fields(value)}
    else:
        defaults = dict.fromkeys([*getattr(value, "__dict__", ()), *getattr(type(value), "__slots__", ())])
    held = {name: getattr(value, name, None) for name in defaults if not name.startswith("_")}
    return {name: one for name, one in held.items() if one is not None and one is not defaults[name]}


class Reader:
    """Builds the text for the fingerprint of one value and everything that it uses."""

    def __init__(self, owner: type | None, rules: Rules, known: Types) -> None:
        self._owner = owner
        self._known = known
        self._rules = rules
        self._first_module: dict[str, Any] | None = None
        self.seen: dict[int, Any] = {}
        self.has_bytecode = False

    def text(self, value: Any) -> str:
        """Return the text of a value. Looking at an object may raise anything."""
        if isinstance(value, enum.Enum):
            return f"member {value.name}"
        if isinstance(value, re.Pattern):
            return f"pattern {value.pattern!r} {int(value.flags)}"
        if value is None or type(value) in self._known.scalars:
            return f"{type(value).__name__} {str(value)!r}"
        if type(value) in (list, tuple):
            return f"[{', '.join(map(self.text, value))}]"
        if type(value) in (set, frozenset):
            return f"{{{', '.join(sorted(map(self.text, value)))}}}"
        if type(value) is dict:
            return self.text(sorted(value.items(), key=lambda item: str(item[0])))
        if id(value) in self.seen:
            return "as above"
        self.seen[id(value)] = value
        return self._of_object(value)

    def _of_object(self, value: Any) -> str:
        if isinstance(value, functools.partial):
            return self.text([value.func, value.args, value.keywords])
        if isinstance(value, property):
            return self.text([value.fget, value.fset])
        if isinstance(value, functools.cached_property):
            return self.text(value.func)
        if isinstance(value, (classmethod, staticmethod, types.MethodType)):
            return self.text(value.__func__)
        if isinstance(value, type):
            return self._of_class(value)
        if isinstance(value, types.FunctionType) and not is_library(value):
            return self._of_function(value)
        if (wrapped := getattr(value, "__wrapped__", None)) is not None:
            return self.text(wrapped)
        if inspect.isroutine(value):
            return str(getattr(value, "__name__", ""))
        if _package(type(value)) in ("operator", "pathlib", "ipaddress", "zoneinfo", "typing", "types"):
            return str(value)
        if is_library(type(value)) and not dataclasses.is_dataclass(value):
            return type(value).__name__
        return self.text([type(value), attributes_of(value)])

    def _of_class(self, cls: type) -> str:
        if is_library(cls):
            return cls.__name__
        # A dataclass with one of these methods is a validator or an annotation.
        is_hook = not {"__call__", "__get_pydantic_core_schema__"}.isdisjoint(dir(cls))
        if is_model(cls) or (self._known.is_record(cls) and not is_hook):
            return "record"  # its fields are described
        parts: list[Any] = []
        for base in cls.__mro__:
            if is_library(base):
                parts.append(base.__name__)
                break
            parts.append(dict(_own_members(base, self._known)))
        return self.text(parts)

    def _of_function(self, function: types.FunctionType) -> str:
        self._first_module = self._first_module or function.__globals__
        source, used = self._contents(function)
        if source is None:
            self.has_bytecode = True
            codes = codes_of(function.__code__)
            source = self.text([_bytecode(code, function.__doc__, self._known) for code in codes])
        defaults = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
        texts = [self._of_reference(function, name, value) for name, value in used]
        if self._rules is Rules.PRESENT:
            texts += inner_imports(function)
        fixed = [one for one in defaults if self._known.is_data(one)]
        return self.text([source, fixed, [text for text in texts if text]])

    def _contents(self, function: types.FunctionType) -> tuple[str | None, list[tuple[str, Any]]]:
        """Return the source text of a function, and the outer names that it reads with their values."""
        return source_text(function), sorted(dict(references(function)).items())

    def _of_reference(self, function: types.FunctionType, name: str, value: Any) -> str:
        """Return the text of something that a function uses. It is empty for state, which may differ in each run."""
        if value is UNKNOWN:
            return self._of_attribute(name)
        if isinstance(value, type):
            return ""
        if callable(value):
            is_near = name in function.__code__.co_freevars or self._is_near(value, function)
            return self.text(value) if is_near else ""
        if (assigned := assignment_text(function, name)) is not None:
            return assigned
        is_state = type(value) in (list, dict, set) or name not in function.__code__.co_freevars
        if self._known.is_data(value) and (name.rpartition(".")[2].isupper() or not is_state):
            return self._of_constant(function, name, value)
        return ""

    def _is_near(self, value: Any, function: types.FunctionType) -> bool:
        """Tell whether a helper or a class that a function uses counts."""
        if self._rules is Rules.PRESENT:
            return _is_own(value, function) or _is_own(_innermost(value), function)
        if self._rules is Rules.FIRST_OF_FILE and function.__globals__ is self._first_module:
            return _namespace(value) is function.__globals__
        return _package(value) == _package(function)

    def _of_constant(self, function: types.FunctionType, name: str, value: Any) -> str:
        if self._rules is not Rules.PRESENT or isinstance(value, enum.Enum):
            return self.text(value)
        package, texts = imported_constant(function, name)
        if package in _LIBRARIES:
            return ""
        return "".join(texts) or self.text(value)

    def _of_attribute(self, name: str) -> str:
        """Return the text of each method or constant that a name may mean, as in `self.status.is_open`."""
        return "".join(self._of_member(cls, name) for cls in self._classes)

    @cached_property
    def _classes(self) -> list[type]:
        """The owner, and the program's classes within it."""
        if self._owner is None:
            return []
        found = [cls for cls in self._known.classes_within(self._owner) if not is_library(cls)]
        return list(dict.fromkeys([self._owner, *sorted(found, key=lambda cls: cls.__name__)]))

    def _of_member(self, cls: type, name: str) -> str:
        member = inspect.getattr_static(cls, name.removeprefix("."), None)
        if self._rules is Rules.PRESENT and _is_inherited_from_library(cls, name.removeprefix(".")):
            return ""
        is_code = isinstance(member, (types.FunctionType, *_PROPERTIES)) or hasattr(member, "__wrapped__")
        if is_code or (name.isupper() and member is not None and self._known.is_data(member)):
            return self.text(member)
        return ""


class ValueReader(Reader):
    """Takes all data by its present value, except for what the program changes, and follows the classes in use."""

    def _of_reference(self, function: types.FunctionType, name: str, value: Any) -> str:
        last = name.rpartition(".")[2]
        if value is UNKNOWN:
            return super()._of_reference(function, name, value) + self._of_held(function, last)
        if last.startswith("__") or last in changed_names(function):
            return ""
        holder = value.__self__ if isinstance(value, types.MethodType) else value
        cls = holder if isinstance(holder, type) else type(holder)
        if cls not in self._classes and self._is_near(cls, function):
            self._classes.append(cls)
        if isinstance(value, enum.EnumType) and not is_library(value):
            return self.text(list(value.__members__))
        return self.text(value) if self._known.is_data(value) else super()._of_reference(function, name, value)

    def _of_held(self, function: types.FunctionType, name: str) -> str:
        """Return the text of the data that an attribute may mean, as in `settings.limit` or `cls.limit`."""
        if name.startswith("__") or name in changed_names(function):
            return ""
        objects = [one for _, one in references(function) if not is_library(type(one)) and not self._known.is_data(one)]
        # In a record, the attribute of the class is only the default of a field.
        classes = [cls for cls in self._classes if not self._known.is_record(cls)]
        held = [inspect.getattr_static(one, name, UNKNOWN) for one in (*objects, *classes)]
        return "".join(self.text(one) for one in held if self._known.is_data(one))


class HelperReader(Reader):
    """Also counts the methods that code may reach through objects, base classes and containers, or by `getattr`."""

    def _of_reference(self, function: types.FunctionType, name: str, value: Any) -> str:
        if value is getattr:
            names = {name for base in _own_bases(self._classes) for name, _ in _own_members(base, self._known)}
            return "".join(map(self._of_attribute, sorted(names)))
        return self._follow(value, function) + super()._of_reference(function, name, value)

    def _follow(self, value: Any, function: types.FunctionType) -> str:
        """Note the program's classes that a value has or contains, and return the text of the functions in it."""
        if type(value) in (list, tuple, dict):
            parts = value.values() if type(value) is dict else value
            return "".join(self._follow(one, function) for one in parts if callable(one))
        if isinstance(value, (types.FunctionType, functools.partial)):
            return self.text(value) if self._is_near(value, function) else ""
        holder = value.__self__ if isinstance(value, types.MethodType) else value
        cls = holder if isinstance(holder, type) else type(holder)
        if cls not in self._classes and self._is_near(cls, function):
            self._classes.append(cls)
        if cls not in self._classes or id(holder) in self._followed:
            return ""
        self._followed.add(id(holder))
        held = [one for one in getattr(holder, "__dict__", {}).values() if not inspect.isroutine(one)]
        return "".join(self._follow(one, function) for one in held if not self._known.is_data(one))

    def helpers(self, values: list[Any]) -> str:
        """Return the text of some functions, and of the special methods of the helper classes that they use."""
        own, count = len(self._classes), -1
        text = ""
        # A function may get an object whose class is only found in a helper that is read after it.
        while count != len(self._classes):
            count = len(self._classes)
            self.seen.clear()
            self._followed.clear()
            special = [self._of_member(cls, name) for cls in self._classes[own:] for name in _CALLED_UNNAMED]
            text = self.text([values, special])
        return text

    @cached_property
    def _followed(self) -> set[int]:
        return set()

    def _of_member(self, cls: type, name: str) -> str:
        texts = []
        for base in _own_bases([cls]):
            member = vars(base).get(name.removeprefix("."))
            if member is None or _is_generated(base, member):
                continue
            texts.append(super()._of_member(base, name))
            if not is_library(type(member)) and not self._known.is_data(member) and type(member) not in self._classes:
                self._classes.append(type(member))
        return "".join(texts)


def _own_bases(classes: list[type]) -> list[type]:
    return [base for cls in classes for base in cls.__mro__ if not is_library(base)]


def _is_inherited_from_library(cls: type, name: str) -> bool:
    return is_library(next((base for base in cls.__mro__ if name in vars(base)), cls))


def _own_members(cls: type, known: Types) -> Iterator[tuple[str, Any]]:
    for name, member in vars(cls).items():
        function = getattr(member, "__func__", member)
        if isinstance(function, types.FunctionType):
            if not is_library(function) and not _is_generated(cls, function) and not name.startswith("__annotate"):
                yield name, member
        elif isinstance(member, _PROPERTIES) or _is_class_constant(name, member, known):
            yield name, member


def _is_generated(cls: type, member: Any) -> bool:
    """Tell whether `dataclass` has made a method. Its code depends on the version of Python."""
    is_method = isinstance(member, types.FunctionType) and dataclasses.is_dataclass(cls)
    return is_method and source_text(inspect.unwrap(member)) is None


def _is_class_constant(name: str, member: Any, known: Types) -> bool:
    return member is not None and known.is_data(member) and not name.startswith("__")


def _bytecode(code: types.CodeType, docstring: str | None, known: Types) -> list[Any]:
    constants = [one for one in code.co_consts if known.is_data(one) and (one is None or one != docstring)]
    return [code.co_code.hex(), code.co_names, constants]


# --- messages ---------------------------------------------------------------------------------------------------------

_LOGGING: Final = ("debug", "info", "warn", "warning", "error", "exception", "critical")


class LogicReader(HelperReader):
    """Leaves out messages, and the names that only they use."""

    reads_errors = False
    """Whether some code uses an error that it has caught. A message may then become a value."""

    def _contents(self, function: types.FunctionType) -> tuple[str | None, list[tuple[str, Any]]]:
        source, used = super()._contents(function)
        if (whole := syntax_of(function)) is None:
            return source, used
        bare = copy.deepcopy(whole)
        for node in ast.walk(bare):
            _remove_message(node)
        read = {node.id for node in ast.walk(bare) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
        for node in ast.walk(bare):
            _remove_message_variable(node, read)
            if isinstance(node, ast.ExceptHandler) and node.name in read:
                self.reads_errors = True
        unused = _words(whole) - _words(bare)
        return function_text(bare), [(name, value) for name, value in used if unused.isdisjoint(name.split("."))]


def _remove_message(node: ast.AST) -> None:
    match node:
        case ast.Raise(exc=ast.Call(func=error)):
            node.exc, node.cause = error, None
        case ast.Assert():
            node.msg = None
        case ast.Expr(ast.Call(ast.Attribute(attr=method), [message, *_])) if method in _LOGGING:
            for part in message.values if isinstance(message, ast.JoinedStr) else [message]:
                if isinstance(part, ast.Constant) and isinstance(part.value, str):
                    part.value = ""
        case _:
            pass


def _remove_message_variable(node: ast.AST, read: set[str]) -> None:
    """Remove `message = ...` before a `raise`, unless something else reads that variable."""
    for _, block in ast.iter_fields(node):
        match block:
            case list([*_, ast.Assign([ast.Name(name)]), ast.Raise()]) if name not in read:
                del block[-2]
            case _:
                pass


def _words(tree: ast.AST) -> set[str]:
    names = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
    return names | {node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}
