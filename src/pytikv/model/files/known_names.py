"""The names that the decoder of a type reads within a value. It drops all others. No I/O."""

from __future__ import annotations

import functools
import typing
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

from pytikv._properties import cached_property
from pytikv.introspection.libraries import is_root_model, pydantic_decorators
from pytikv.model.records.fields import has_records
from pytikv.model.records.hints import (
    aliases_of,
    arms,
    class_of,
    input_names,
    is_a,
    is_model,
    is_pydantic_dataclass,
    member_hints,
)
from pytikv.model.records.pydantic_schemas import code_gets_field, code_gets_record, settings_of

_ARRAYS: Final = (list, tuple, deque)
_SCALARS: Final = frozenset((str, int, float, bool, type(None)))
_MAX_CACHED: Final = 1000


class KnownNames(Protocol):
    """The names of one type."""

    def unknown(self, value: Any) -> Iterator[str]:
        """Yield the names in a value, at any depth, that the decoder would drop."""
        ...


class TypeNames:
    """The names that any of some types has. Those of its parts are found on demand, since a type may contain itself.

    `skips` gets the alternatives of each type, and tells whether to leave its values alone.
    `dataclass_aliases`: whether the decoder reads the aliases of pydantic's dataclasses, as only that of a model does.
    """

    def __init__(
        self,
        hints: Sequence[Any],
        skips: Callable[[Sequence[Any]], bool] = lambda options: False,
        *,
        dataclass_aliases: bool = True,
    ) -> None:
        self._dataclass_aliases = dataclass_aliases
        self._names_of = functools.partial(TypeNames, skips=skips, dataclass_aliases=dataclass_aliases)
        self._options = [arm for hint in hints for arm in arms(hint) if arm not in (type(None), ...)]
        self._takes_any = not self._options or any(map(_may_take_any, self._options)) or skips(self._options)
        self._objects = [arm for arm in self._options if member_hints(arm) or is_a(arm, Mapping)]
        self._is_map = not any(map(member_hints, self._objects))
        self._members: dict[str, TypeNames | None] = {}
        self._flat: set[str] = set()
        """The fields met so far that cannot contain records."""

    def unknown(self, value: Any) -> Iterator[str]:
        """See `KnownNames.unknown`."""
        # Most objects are flat and have only names that were seen before.
        if self._takes_any or (type(value) is dict and self._flat.issuperset(value)):
            return
        if isinstance(value, _ARRAYS):
            for item in value:
                yield from self._items.unknown(item)
        elif self._objects and isinstance(value, (dict, Mapping)):
            for name, member in value.items():
                inner = self._member(name)
                if inner is None:
                    yield name
                elif type(member) not in _SCALARS:
                    yield from inner.unknown(member)

    @cached_property
    def _items(self) -> TypeNames:
        return self._names_of(item_hints(self._options))

    def _member(self, name: str) -> TypeNames | None:
        # All values of a map have one type.
        if self._is_map:
            name = ""
        if name not in self._members:
            if len(self._members) >= _MAX_CACHED:
                self._members.clear()
            hints = [hint for arm in self._objects if not self._misses(arm, name) for hint in _hints_of(arm, name)]
            self._members[name] = self._names_of(hints) if hints else None
            if any(name in member_hints(arm) for arm in self._objects) and hints and not any(map(has_records, hints)):
                self._flat.add(name)
        return self._members[name]

    def _misses(self, arm: Any, name: str) -> bool:
        """Tell whether a name is an alias that the decoder does not read."""
        cls = class_of(arm)
        if self._dataclass_aliases or not is_pydantic_dataclass(cls):
            return False
        return name in input_names(cls) and name not in member_hints(arm)


class MessageNames:
    """The names in the JSON of a protobuf message, by its descriptor."""

    def __init__(self, message: Any) -> None:
        self._message = message

    def unknown(self, value: Any) -> Iterator[str]:
        """See `KnownNames.unknown`."""
        # These types have a JSON form of their own, with any names.
        if self._message.file.name in ("google/protobuf/any.proto", "google/protobuf/struct.proto"):
            return
        if isinstance(value, _ARRAYS):
            for item in value:
                yield from self.unknown(item)
        elif isinstance(value, Mapping):
            is_map = self._message.GetOptions().map_entry
            for name, member in value.items():
                field = "value" if is_map else name
                if field not in self._members:
                    yield name
                elif inner := self._members[field]:
                    yield from inner.unknown(member)

    @cached_property
    def _members(self) -> dict[str, MessageNames | None]:
        members = {}
        for field in self._message.fields:
            inner = field.message_type and MessageNames(field.message_type)
            members[field.name] = members[field.json_name] = inner
        return members


def item_hints(options: Sequence[Any]) -> list[Any]:
    """Return the types that the items of an array may have."""
    return [hint for arm in options for hint in (*typing.get_args(arm), *member_hints(arm).values())]


def _may_take_any(arm: Any) -> bool:
    """Tell whether a type keeps other members than its fields, or has code that may read them."""
    cls: Any = class_of(arm)
    if cls is None or (settings_of(typing.get_origin(arm) or arm) or {}).get("extra") == "allow":
        return True
    return code_gets_record(cls) or (is_model(cls) and is_root_model(cls))


def _hints_of(arm: Any, name: str) -> Sequence[Any]:
    """Return the type that one alternative has for a member, if it has one."""
    cls, members = class_of(arm), member_hints(arm)
    if not members:
        return typing.get_args(arm)[-1:] or [Any]
    if is_model(cls) or is_pydantic_dataclass(cls):
        return _pydantic_hints(cls, members, name)
    aliases, config = aliases_of(cls), getattr(cls, "__struct_config__", None)
    if config is not None and name == config.tag_field:
        return [Any]
    if config is not None and name in aliases.values() and name not in aliases:
        return []  # msgspec reads only the stored name
    field = aliases.get(name, name)
    return [members[field]] if field in members else []


def _pydantic_hints(cls: Any, members: Mapping[str, Any], name: str) -> Sequence[Any]:
    field = input_names(cls).get(name)
    if field is None:
        # A dump has the computed fields too.
        return [Any] if name in pydantic_decorators(cls).computed_fields else []
    if field not in members or code_gets_field(cls, field):
        return [Any]
    return [members[field]]
