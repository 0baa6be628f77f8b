"""The members of a JSON value that the decoder of its type would drop: find them, or rename them. No I/O.

An export without the module has the names of the fields. msgspec would drop these if a nested struct renames them.
"""

from __future__ import annotations

import contextlib
import functools
import re
import typing
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

from pytikv._support.properties import cached_property
from pytikv.introspection.libraries import is_root_model, pydantic_decorators
from pytikv.model.formats.conversion.field_mapping import FieldMapping
from pytikv.model.records.classes import Records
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
    reachable,
    wire_names_of,
)
from pytikv.model.records.pydantic_schemas import code_gets_field, code_gets_record, settings_of


def unknown_members(hints: Sequence[Any], value: Any) -> Iterator[str]:
    """Yield the names, at any depth, that none of the types has."""
    return TypeNames(hints).unknown(value)


def renamer(hint: Any) -> Callable[[str], str] | None:
    """Return a function that renames the members in the JSON of a type, or None if no struct needs it."""
    names = {name for arm in reachable(hint) for name in wire_names_of(class_of(arm))}
    if not names:
        return None
    # Most files have the stored names, and a search is much quicker than a walk.
    pattern = re.compile(f'"(?:{"|".join(names)})"')
    return lambda text: _renamed([hint], text.strip().encode()).decode() if pattern.search(text) else text


def _renamed(hints: Sequence[Any], whole: bytes) -> bytes:
    """Return JSON in which all other values keep their text, so that no number is rounded."""
    import msgspec

    def rename(inner: Sequence[Any], raw: Any) -> Any:
        return msgspec.Raw(_renamed(inner, bytes(raw)))

    options = [arm for hint in hints for arm in arms(hint) if arm not in (..., Any)]
    if not options:
        return whole
    if whole.startswith(b"["):
        items = msgspec.json.decode(whole, type=list[msgspec.Raw])
        return msgspec.json.encode(list(map(functools.partial(rename, item_hints(options)), items)))
    if not whole.startswith(b"{"):
        return whole
    members, found = msgspec.json.decode(whole, type=dict[str, msgspec.Raw]), {}
    for name, raw in members.items():
        places = [place for arm in options if (place := _place(arm, name, members))]
        # If the alternatives of a union disagree, the name stays.
        names = {stored for stored, _ in places}
        found[names.pop() if len(names) == 1 else name] = rename([hint for _, hint in places], raw)
    return msgspec.json.encode(found)


def _place(arm: Any, name: str, members: Mapping[str, Any]) -> tuple[str, Any] | None:
    """Return the stored name and the type of a member, if one alternative has it."""
    cls, hints, stored = class_of(arm), member_hints(arm), wire_names_of(class_of(arm))
    config = getattr(cls, "__struct_config__", None)
    if config is not None and config.tag_field in members and not _has_tag(members[config.tag_field], config.tag):
        return None
    if not hints:
        is_map = cls is None or issubclass(cls, Mapping)
        return (name, (Any, *typing.get_args(arm))[-1]) if is_map else None
    field = next((field for field in stored if stored[field] == name), name)
    if field not in hints:
        return None
    wanted = stored.get(field, field)
    return name if wanted in members else wanted, hints[field]


def _has_tag(raw: Any, tag: object) -> bool:
    return bytes(raw).decode().strip('"') == str(tag)


# --- known names ------------------------------------------------------------------------------------------------------
# The names that the decoder of a type reads within a value. It drops all others.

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

    `dataclass_aliases`: whether the decoder reads the aliases of pydantic's dataclasses, as only that of a model does.
    """

    def __init__(self, hints: Sequence[Any], *, dataclass_aliases: bool = True) -> None:
        self._dataclass_aliases = dataclass_aliases
        self._names_of = functools.partial(TypeNames, dataclass_aliases=dataclass_aliases)
        self._options = [arm for hint in hints for arm in arms(hint) if arm not in (type(None), ...)]
        self._takes_any = not self._options or any(map(_may_take_any, self._options))
        self._objects = [arm for arm in self._options if member_hints(arm) or is_a(arm, Mapping)]
        self._is_map = not any(map(member_hints, self._objects))
        self._members: dict[str, TypeNames | None] = {}
        self._flat: set[str] = set()
        """The fields met so far that cannot contain records."""

    def unknown(self, value: Any) -> Iterator[str]:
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


# --- nested names -----------------------------------------------------------------------------------------------------
# Report the names that a load drops within its fields. The readers of all sources show their values here.


class NestedNames:
    """Looks into the fields of one load that may hold records. `TextRows` has `renamers` and `json_of`."""

    def __init__(
        self, field_mapping: FieldMapping, renamers: Mapping[str, Callable[[str], str]], json_of: Callable[[Any], str]
    ) -> None:
        import msgspec

        self._field_mapping = field_mapping
        self._renamers = renamers
        self._json_of = json_of
        self._decode = msgspec.json.decode
        self.known = _known_names(field_mapping.records)
        """The fields to look into."""
        names = {
            **field_mapping.renamed,
            **aliases_of(field_mapping.records.cls),
            **{name: name for name in self.known},
        }
        if field_mapping.records.kind == "protobuf":
            names |= {one.json_name: one.name for one in field_mapping.records.cls.DESCRIPTOR.fields}
        self._fields = {name: field for name, field in names.items() if field in self.known}

    def in_mapping(self, row: Mapping[str, Any]) -> None:
        """Look into the values of a row."""
        for name, field in self._fields.items():
            self._in_value(field, row.get(name))

    def in_object(self, members: Mapping[str, Any]) -> None:
        """Look into a row whose members are the bytes of their JSON."""
        for name, field in self._fields.items():
            if name in members:
                self._in_json(field, bytes(members[name]).decode())

    def in_cell(self, field: str, cell: object) -> None:
        """Look into a text or a typed cell of one of the `known` fields."""
        if isinstance(cell, str):
            self._in_json(field, cell)
        elif field in self._renamers:
            # A typed cell is read like its JSON.
            with contextlib.suppress(ValueError, TypeError):
                self._in_json(field, self._json_of(cell))
        else:
            self._in_value(field, cell)

    def _in_json(self, field: str, text: str) -> None:
        if "{" not in text:
            return
        rename = self._renamers.get(field, str)
        try:
            value = self._decode(rename(str(text)))
        except (ValueError, RecursionError):
            # The field also takes texts that are not JSON.
            return
        self._in_value(field, value)

    def _in_value(self, field: str, value: object) -> None:
        try:
            names = list(self.known[field].unknown(value))
        except RecursionError:
            return
        if names:
            self._field_mapping.note_dropped(f"{field}.{name}" for name in names)


def _known_names(records: Records[Any]) -> dict[str, KnownNames]:
    cls: Any = records.cls
    if records.kind == "protobuf":
        return {one.name: MessageNames(one.message_type) for one in cls.DESCRIPTOR.fields if one.message_type}
    if code_gets_record(cls):
        return {}
    fields = [field for field in records.fields.values() if has_records(field.hint)]
    names_of = functools.partial(TypeNames, dataclass_aliases=records.model is not None)
    return {field.name: names_of([field.hint]) for field in fields if not code_gets_field(cls, field.name)}
