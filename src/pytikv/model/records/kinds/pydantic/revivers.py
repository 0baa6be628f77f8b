"""Converts the decoded values that pydantic would misread, before they are validated.

pydantic takes base64 for the bytes themselves, and does not find enum members in a `Literal` by their values. Nor does
it find a member by the stored form of its value, such as the string of a Decimal or of a number in a JSON key, or
construct a subclass of str. A *reviver* converts these parts of a value, and leaves everything else to pydantic.
"""

import contextlib
import enum
import functools
import typing
from collections.abc import Callable, Collection, Mapping
from typing import Any

import msgspec

from pytikv.introspection.libraries import is_model
from pytikv.model.records.hints import (
    arms,
    arms_but_none,
    choices_of,
    class_of,
    is_a,
    member_hints,
    reachable,
    stored_value,
)
from pytikv.model.records.scalars import bytes_of_text

Convert = Callable[[Any], Any]
OfModel = Callable[[Any, bool], Convert]
"""A function that takes a nested model class and whether the codec is JSON, and returns the model's reviver."""


def reviver(hint: Any, is_json: bool, of_model: OfModel) -> Convert | None:
    """Return a function that converts what pydantic would misread in a decoded value of the type `hint`.

    An example is bytes in base64. Return None if the type needs no conversion. `of_model` returns the same kind of
    function for a nested model.
    """
    if not any(_is_misread(arm, is_json) for arm in reachable(hint)):
        return None
    choices = arms_but_none(hint)
    # The functions are made at the first call, because a type may contain itself.
    made = functools.cache(lambda at: _arm_reviver(choices[at], is_json, of_model))

    def revive(found: Any) -> Any:
        at = best_arm(choices, found)
        if found is None or at is None:
            return found
        return made(at)(found)

    return revive


def _is_bytes(arm: Any) -> bool:
    cls = class_of(arm)
    return cls is not None and (issubclass(cls, (bytes, bytearray)) or cls.__name__ == "SecretBytes")


def _is_str_subclass(arm: Any) -> bool:
    """Return True if `arm` is a subclass of str that pydantic cannot construct from a plain string."""
    is_known = arm is str or is_a(arm, enum.Enum) or hasattr(arm, "__get_pydantic_core_schema__")
    return is_a(arm, str) and not is_known


def _as_str_subclass(cls: Any, found: Any) -> Any:
    if type(found) is str:
        # If the class takes other arguments, the field's validator must make it.
        with contextlib.suppress(TypeError):
            return cls(found)
    return found


def _members_by_stored_value(arm: Any, is_json: bool) -> list[tuple[Any, Any]]:
    """Return `(decoded value, member)` for each enum member whose value is decoded as something else."""
    library: Any = msgspec.json if is_json else msgspec.msgpack
    pairs = []
    for member in choices_of(arm):
        with contextlib.suppress(TypeError, OverflowError, msgspec.MsgspecError):  # `put` refuses such a member
            pairs.append((library.decode(library.encode(member)), member))
    # A member whose own value is that form comes first.
    values = [stored_value(member) for _, member in pairs]
    return [(form, member) for form, member in pairs if form not in values]


def _as_member(pairs: list[tuple[Any, Any]], found: Any) -> Any:
    return next((member for form, member in pairs if form == found), found)


def _is_misread(arm: Any, is_json: bool) -> bool:
    if typing.get_origin(arm) is typing.Literal:
        return any(choice != stored_value(choice) for choice in typing.get_args(arm))
    if is_json and is_a(arm, Mapping) and typing.get_args(arm):
        return bool(_numbered_keys(typing.get_args(arm)[0]))
    return (is_json and _is_bytes(arm)) or _is_str_subclass(arm) or bool(_members_by_stored_value(arm, is_json))


def _numbered_keys(hint: Any) -> dict[str, Any]:
    choices = [one for arm in arms(hint) for one in choices_of(arm)]
    return {str(stored_value(one)): one for one in choices if isinstance(stored_value(one), int)}


def _arm_reviver(arm: Any, is_json: bool, of_model: OfModel) -> Convert:
    """Return the reviver for `arm`, which is one alternative of a type."""
    cls, args = class_of(arm), typing.get_args(arm)
    # First come the values that pydantic misreads. An enum may also be a subclass of str or bytes, so it precedes them.
    if typing.get_origin(arm) is typing.Literal:
        return lambda found: next((one for one in args if stored_value(one) == found), found)
    if is_a(arm, enum.Enum):
        return functools.partial(_as_member, _members_by_stored_value(arm, is_json))
    if _is_bytes(arm) and is_json:
        return _from_base64
    if _is_str_subclass(arm):
        return functools.partial(_as_str_subclass, cls)
    # A nested model has its own reviver. Any other type needs one only for the values within it.
    if is_model(cls):
        return of_model(cls, is_json)

    def part(hint: Any) -> Convert:
        return reviver(hint, is_json, of_model) or _unchanged

    # A dataclass or a typed dict is stored as a map by field name.
    members = {name: part(hint) for name, hint in member_hints(arm).items()}
    if members and not is_a(arm, tuple):
        return functools.partial(with_members, members)

    # A named tuple is stored as a list, so its members go by position, like the type arguments of other containers.
    parts = list(members.values())
    if not parts:
        parts = [part(one) for one in args if one is not ...]
    if not parts:
        # A bare `list` or `dict` says nothing about its elements.
        parts = [_unchanged]
    if is_a(arm, Mapping):
        keys: dict[str, Any] = {}
        # JSON has all keys as strings, so "1" may stand for the choice 1 of an enum or a Literal.
        if args and is_json:
            keys = _numbered_keys(args[0])
        return functools.partial(with_items, lambda key: keys[key] if key in keys else parts[0](key), parts[-1])
    # `Secret[T]` is stored as its value, so it has a type argument without being a container.
    if hasattr(cls, "get_secret_value"):
        return parts[0]
    return functools.partial(with_elements, parts)


def _unchanged(found: Any) -> Any:
    return found


def _from_base64(found: Any) -> Any:
    if isinstance(found, str):
        return bytes_of_text(found)
    return found


def with_members(revivers: Mapping[str, Convert], found: Any) -> Any:
    """If `found` is a dict, return a copy in which each member is converted by its function in `revivers`."""
    if type(found) is not dict:
        return found
    return found | {name: revive(found[name]) for name, revive in revivers.items() if name in found}


def with_items(key: Convert, value: Convert, found: Any) -> Any:
    """If `found` is a dict, return a copy with its keys converted by `key` and its values by `value`."""
    if type(found) is dict:
        return {key(name): value(one) for name, one in found.items()}
    return found


def with_elements(parts: list[Convert], found: Any) -> Any:
    """If `found` is a list or tuple, convert each element by its function in `parts`. The last one repeats."""
    if not isinstance(found, (list, tuple)):
        return found
    return [parts[min(at, len(parts) - 1)](one) for at, one in enumerate(found)]


def best_arm(choices: list[Any], found: Any) -> int | None:
    """Return the index of the union arm in `choices` that best matches the decoded `found`, or None."""
    if len(choices) == 1:
        return 0
    scores = [_match_score(arm, found) for arm in choices]
    if max(scores) > 0:
        return scores.index(max(scores))
    return None


def _match_score(arm: Any, found: Any) -> float:
    if choices_of(arm):
        # A listed value is the strongest sign.
        return 3 * (found in map(stored_value, choices_of(arm)))
    if isinstance(found, str):
        if class_of(arm) in (str, None) or _is_str_subclass(arm):
            return 2
        # Base64 comes in groups of four characters.
        return _is_bytes(arm) and len(found) % 4 == 0
    if isinstance(found, (list, tuple)):
        return is_a(arm, Collection) and not is_a(arm, Mapping) and not is_a(arm, str) and not _is_bytes(arm)
    if not isinstance(found, dict):
        return 0
    members = member_hints(arm)
    for name in members.keys() & found.keys():
        if typing.get_origin(members[name]) is typing.Literal and not _match_score(members[name], found[name]):
            return 0
    if not members:
        return 0.9 * is_a(arm, Mapping)
    return len(members.keys() & found.keys()) / len(members.keys() | found.keys())
