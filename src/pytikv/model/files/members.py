"""The members of a JSON value that the decoder of its type would drop: find them, or rename them. No I/O.

An export without the module has the names of the fields. msgspec would drop these if a nested struct renames them.
"""

from __future__ import annotations

import functools
import re
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from pytikv.introspection.libraries import pydantic_decorators
from pytikv.model.files.known_names import TypeNames, item_hints
from pytikv.model.records.hints import (
    arms,
    class_of,
    is_model,
    is_pydantic_dataclass,
    member_hints,
    reachable,
    wire_names_of,
)


def unknown_members(hints: Sequence[Any], value: Any) -> Iterator[str]:
    """Yield the names, at any depth, that none of the types has."""
    return TypeNames(hints).unknown(value)


def unknown_plain_members(hints: Sequence[Any], value: Any) -> Iterator[str]:
    """Like `unknown_members`, only for records without code or other alternatives. All releases refuse these names."""
    return TypeNames(hints, _is_not_plain).unknown(value)


def _is_not_plain(options: Sequence[Any]) -> bool:
    is_record = [bool(member_hints(arm)) for arm in options]
    is_mixed = any(is_record) and not all(is_record)
    return is_mixed or any(_has_own_rules(class_of(arm)) for arm in options)


def _has_own_rules(cls: Any) -> bool:
    if not is_model(cls):
        return is_pydantic_dataclass(cls)
    own = pydantic_decorators(cls)
    has_paths = any(not isinstance(info.validation_alias, str | None) for info in cls.model_fields.values())
    return bool(has_paths or own.model_validators or own.field_serializers)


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
