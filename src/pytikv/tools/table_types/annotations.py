"""Spell the types of fields as annotations. One that cannot be spelled becomes `Any`, which causes no false alarm."""

import collections
import decimal
import enum
import functools
import sys
import types
import typing
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.model.records.fields import classes_of, view_of
from pytikv.model.records.hints import aliased, arms, arms_but_none, class_of, is_a, reachable
from pytikv.model.records.libraries import library_of
from pytikv.model.records.values import is_text_of_pydantic
from pytikv.model.schema.definition.source import is_plain_name

_MAX_LISTED_VALUES: Final = 12
"""For an enum with more members, the class of its values stands for them. That keeps the lines readable."""


class Annotations:
    """Spells types with the names of one module."""

    def __init__(self, names: Namespace) -> None:
        self._names = names
        self._enclosing: list[object] = []

    def declared(self, hint: Any) -> str:
        """Return the type of the values that a field has."""
        return self._union(self._alternatives(hint))

    def accepted(self, *hints: Any) -> str:
        """Return the type of the values that keys and conditions take. It follows `ValueType.typed`."""
        own = [arm for hint in hints for arm in arms(hint)]
        converted = [other for arm in own for other in _converted_from(arm)]
        return self._union(text for arm in (*own, *converted) for text in self._alternatives(arm))

    def assigned(self, hint: Any, *, takes_dicts: bool) -> str:
        """Return the type of the values that updates take. `takes_dicts`: the class makes a nested record of a dict."""
        given = [_with_any_elements(arm) if _converts_elements(arm) else arm for arm in arms(hint)]
        if takes_dicts and any(map(_is_made_of_dict, given)):
            given.append(Mapping[str, Any])
        return self.accepted(*given)

    def _any(self) -> str:
        return self._names.imported("typing", "Any")

    def _union(self, alternatives: Iterable[str | None]) -> str:
        found = set(alternatives)
        if None in found:
            return self._any()
        # `typing` caches unions regardless of their order, so the declared order depends on what was imported before.
        return " | ".join(sorted(filter(None, found), key=lambda text: (text == "None", text)))

    def _alternatives(self, hint: Any) -> Iterator[str | None]:
        """Yield each alternative of a type, or None for one that is unknown. Unlike `arms`, this keeps a NewType."""
        origin = typing.get_origin(hint)
        if origin is typing.Union:
            for part in typing.get_args(hint):
                yield from self._alternatives(part)
        elif origin in (typing.Annotated, typing.Final):
            yield from self._alternatives(typing.get_args(hint)[0])
        elif hasattr(hint, "__supertype__"):
            yield self._names.of_class(hint)
        elif hasattr(hint, "__value__") and not isinstance(hint, type):
            # A `type` statement made it.
            yield from self._alternatives(aliased(hint))
        else:
            yield from map(self._alternative, arms(hint))

    def _alternative(self, arm: Any) -> str | None:
        if arm is types.NoneType:
            return "None"
        if typing.get_origin(arm) is typing.Literal:
            return self._literal(typing.get_args(arm))
        cls, arguments = generic_parts(arm)
        # An alias can contain itself.
        if arm is Any or not isinstance(cls, type) or arm in self._enclosing:
            return None
        # Classes such as pydantic's AwareDatetime have no instances.
        if cls.__module__.startswith("pydantic.") and (classes := classes_of(cls)) != (cls,):
            return self._union(map(self._alternative, classes or (Any,)))

        name = self._names.of_class(cls)
        if name is None or not arguments:
            return name
        self._enclosing.append(arm)
        spelled = ", ".join("..." if one is ... else self._argument(one) for one in arguments)
        self._enclosing.pop()
        return f"{name}[{spelled}]"

    def _argument(self, hint: Any) -> str:
        # These are the parameters of a Callable, which a property may return.
        if isinstance(hint, list):
            return "..."
        return self.declared(hint)

    def _literal(self, values: Iterable[object]) -> str | None:
        spelled = []
        for value in values:
            if isinstance(value, enum.Enum) and (owner := self._names.of_class(type(value))):
                if not is_plain_name(value.name):
                    return None
                spelled.append(f"{owner}.{value.name}")
            elif value is None or type(value) in (str, bytes, int, bool):
                spelled.append(repr(value))
            else:
                return None
        return f"{self._names.imported('typing', 'Literal')}[{', '.join(sorted(spelled))}]"


def generic_parts(arm: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return the class of one alternative and its arguments: `list` and `(int,)` for `list[int]`."""
    # For `Box[int]`, pydantic makes a subclass.
    of_model = getattr(arm, "__pydantic_generic_metadata__", None)
    if of_model and of_model["origin"]:
        return of_model["origin"], of_model["args"]
    return typing.get_origin(arm) or arm, typing.get_args(arm)


def element_hints(hint: Any) -> list[Any]:
    """Return the types that `in` finds in a value. Empty unless each alternative is a collection that declares them."""
    found = []
    for arm in arms_but_none(hint):
        arguments = [one for one in typing.get_args(arm) if one is not ...]
        if not arguments or not is_a(arm, Collection):
            return []
        found += arguments[:1] if is_a(arm, Mapping) else arguments
    return found


def _converted_from(arm: Any) -> list[Any]:
    """Return the other types whose values a table converts to one alternative."""
    if typing.get_origin(arm) is typing.Literal:
        return _literal_of([one.value for one in typing.get_args(arm) if isinstance(one, enum.Enum)])
    if arm is decimal.Decimal or is_a(arm, enum.Flag):
        return [int]
    if is_a(arm, enum.Enum):
        return _literal_of([member.value for member in arm])
    if is_a(arm, str) or is_text_of_pydantic(arm):
        return [str]
    if is_a(arm, tuple) and (class_of(arm) is not tuple or _converts_members(arm)):
        return [tuple[Any, ...]]
    if plain := library_of(arm).plain_class(arm):
        return [plain]
    return []


def _is_made_of_dict(arm: Any) -> bool:
    # The checkers themselves compare a dict with a typed dict.
    return view_of(arm) is not None and not is_a(arm, dict)


def _converts_elements(arm: Any) -> bool:
    """Tell whether this is a collection whose elements an update may convert, at any depth."""
    inner = [one for argument in typing.get_args(arm) for one in reachable(argument)] if is_a(arm, Collection) else []
    return any(_is_made_of_dict(one) or _converted_from(one) not in ([], [one]) for one in inner)


def _with_any_elements(arm: Any) -> Any:
    # A list is invariant, so `list[Address | dict[str, Any]]` would refuse a `list[Address]`.
    cls, arguments = generic_parts(arm)
    return types.GenericAlias(cls, tuple(one if one is ... else Any for one in arguments))


def _converts_members(arm: Any) -> bool:
    members = [one for member in typing.get_args(arm) for one in arms(member)]
    return any(is_a(one, (decimal.Decimal, enum.Enum)) for one in members)


def _literal_of(values: list[Any]) -> list[Any]:
    classes = {type(value) for value in values}
    if 0 < len(values) <= _MAX_LISTED_VALUES and classes <= {str, bytes, int}:
        literal: Any = typing.Literal
        return [literal[tuple(values)]]
    return list(classes)


# --- namespace --------------------------------------------------------------------------------------------------------
# The global names of a generated module, and the imports that they need.
#
# In the body of a class, a field `date` hides the type `date`. So no global gets the name of any field or table.


class Namespace:
    """Gives out names that are not `reserved`. The modules of `package` are imported by their relative names."""

    def __init__(self, package: str, reserved: Iterable[str]) -> None:
        self._package = package
        self._taken = set(reserved)
        self._imported: dict[tuple[str, str], str] = {}

    def new(self, wanted: str) -> str:
        """Return a name that is still free, and take it."""
        name, number = wanted, 1
        while name in self._taken:
            number += 1
            name = f"{wanted}{number}"
        self._taken.add(name)
        return name

    def imported(self, module: str, name: str) -> str:
        """Return what the generated module calls a member of another module."""
        if (module, name) not in self._imported:
            self._imported[module, name] = self.new(name)
        return self._imported[module, name]

    def of_class(self, cls: Any) -> str | None:
        """Return the name of a class or a NewType. None if no import reaches it, as for one that a function defines."""
        outer, *inner = path = cls.__qualname__.split(".")
        for module in self._possible_homes(cls):
            is_spelled = all(map(is_plain_name, [*self._relative(module).lstrip(".").split("."), *path]))
            if is_spelled and functools.reduce(_member, path, sys.modules.get(module)) is cls:
                return ".".join([self.imported(module, outer), *inner])
        return None

    def _possible_homes(self, cls: Any) -> Iterator[str]:
        # Private modules such as `pathlib._local` come and go, and all versions of Python must write the same text.
        public = cls.__module__.partition("._")[0]
        if public in sys.stdlib_module_names:
            yield public
        yield cls.__module__
        # A protobuf class names the path of its .proto file, which may lack the packages above it.
        yield from sorted(name for name in list(sys.modules) if name.endswith(f".{cls.__module__}"))

    def imports(self) -> list[str]:
        """Return the statements that import all names that were used."""
        by_module = collections.defaultdict(list)
        for (module, name), alias in sorted(self._imported.items()):
            if alias != name:
                by_module[self._relative(module)].append(f"{name} as {alias}")
            elif module != "builtins":
                by_module[self._relative(module)].append(name)
        modules = sorted(by_module, key=lambda name: (name.startswith("."), name not in sys.stdlib_module_names, name))
        return [f"from {module} import {', '.join(by_module[module])}" for module in modules]

    def import_of_module(self, name: str, alias: str) -> str:
        """Return the statement that imports a module with tables."""
        module = self._relative(name)
        if module.startswith("."):
            parent, _, last = module.rpartition(".")
            return f"from {parent or '.'} import {last} as {alias}"
        return f"import {module} as {alias}"

    def _relative(self, module: str) -> str:
        if module.startswith(f"{self._package}."):
            return module.removeprefix(self._package)
        return module


def _member(owner: Any, name: str) -> Any:
    return getattr(owner, name, None)
