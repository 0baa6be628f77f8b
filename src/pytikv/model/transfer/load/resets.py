"""Find the stored values that a loaded row would overwrite although its source does not provide them. No I/O.

The argument `given` describes which parts of a value the source provides: a dict for the members of an object, or a
list for its items. Anything else means that the source provides the whole value.

A field that the source lacks may change only if the class *derives* it, which means that rebuilding the stored record
from its other fields reproduces the stored value. So a computed slug follows its title, but a custom slug or a random
token is protected.
"""

import collections
import copy
import functools
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from typing import Any

from pytikv.model.formats.conversion.columns import EXTRAS
from pytikv.model.formats.conversion.field_mapping import FieldMapping, other_names
from pytikv.model.records.classes import Records
from pytikv.model.records.equality import is_kept
from pytikv.model.records.hints import (
    is_record,
    member_hints,
    reachable,
)
from pytikv.model.records.kinds import records_of
from pytikv.model.records.kinds.pydantic.schemas import code_gets_record
from pytikv.model.records.libraries import library_of

_Settle = Callable[[Any], Any]
"""Rebuilds the stored record around a nested value.

It returns that value after the validators of the enclosing classes have run.
"""


class ResetFinder:
    """Compares each loaded row with the stored row that it replaces, to find fields that would be reset."""

    def __init__(self, field_mapping: FieldMapping) -> None:
        self._field_mapping = field_mapping
        self._records: dict[type, Records[Any]] = {field_mapping.records.cls: field_mapping.records}
        self._found: list[str] = []

    def of_row(self, old: Any, new: Any, given: Mapping[str, Any]) -> list[str]:
        """Return the paths, such as "address.zip", that replacing `old` by `new` would reset without permission."""
        field_mapping, records = self._field_mapping, self._field_mapping.records
        members = dict.fromkeys([*field_mapping.key, *field_mapping.own])
        for name, value in given.items():
            members[field_mapping.renamed.get(name, name)] = _parsed(value)
        self._found = []
        for name in self._in_record(records, old, new, members, "", _as_it_is):
            if self._is_open(name):
                self._found.append(name)
        return self._found

    def _is_open(self, path: str) -> bool:
        """Return True if a field path is neither reported yet nor allowed by `reset_fields`.

        List items share their paths.
        """
        return path not in self._found and not self._field_mapping.may_reset(path)

    def _in_value(self, old: Any, new: Any, given: Any, hint: Any, path: str, settle: _Settle) -> Iterator[str]:
        if type(old) is not type(new) or not isinstance(given, (dict, list)) or is_kept(old, new, hint):
            return
        if library_of(type(new)).is_root:
            given = {"root": given}
        if isinstance(given, list):
            if names := getattr(new, "_fields", ()):
                before, after, members = (dict(zip(names, one, strict=False)) for one in (old, new, given))
                yield from self._in_mapping(before, after, members, type(new), path, _as_it_is)
            elif isinstance(new, (list, tuple, collections.deque, Set)):
                yield from self._in_items(old, new, given, hint, path, settle)
        elif is_record(type(new)):
            yield from self._in_record(self._records_of(type(new)), old, new, given, path, settle)
        elif isinstance(new, Mapping):
            yield from self._in_mapping(old, new, given, hint, path, settle)

    def _records_of(self, cls: type) -> Records[Any]:
        if cls not in self._records:
            self._records[cls] = records_of(cls, self._field_mapping.records.table)
        return self._records[cls]

    def _in_record(
        self, records: Records[Any], old: Any, new: Any, given: Mapping[str, Any], path: str, settle: _Settle
    ) -> Iterator[str]:
        names = other_names(records.cls)
        members = {name if name in records.fields else names.get(name, name): one for name, one in given.items()}
        may_reshape = "" in members or code_gets_record(records.cls)
        reads_others = may_reshape and not members.keys() <= records.fields.keys()
        for name, field in records.fields.items():
            before, after = records.get(old, name), records.get(new, name)
            remade = functools.partial(_remade, records, old, name, settle)
            if name in members:
                yield from self._in_value(before, after, members[name], field.hint, f"{path}{name}.", remade)
            elif not field.is_required and not is_kept(before, after, field.hint) and self._is_open(path + name):
                # Try rebuilding this record alone first. Rebuilding the enclosing records for each list item takes
                # quadratic time.
                alone = functools.partial(_remade, records, old, name, _as_it_is)
                is_filled = reads_others and field.constant and not is_kept(field.constant[0], after, field.hint)
                if not is_filled and not any(_is_derived(before, way, field.hint) for way in (alone, remade)):
                    yield path + name
        if EXTRAS not in given:
            yield from (path + name for name in records.extras(old) if name not in records.extras(new))

    def _in_mapping(
        self, old: Any, new: Any, given: Mapping[Any, Any], hint: Any, path: str, settle: _Settle
    ) -> Iterator[str]:
        """Yield the paths that a mapping would reset. Missing keys count only in a TypedDict, whose keys are fields."""
        typed = [hints for arm in reachable(hint) if (hints := member_hints(arm)) and not is_record(arm)]
        fields = next((hints for hints in typed if hints.keys() >= {*old, *new}), {})
        # Compare keys as strings, because JSON has no other keys.
        by_text = {_key_text(key): value for key, value in given.items()}
        for key, before in old.items():
            text = _key_text(key)
            if key in new and text in by_text:
                inner = f"{path}{key}." if fields else path
                placed = functools.partial(_placed, old, key, settle)
                yield from self._in_value(before, new[key], by_text[text], fields.get(key, hint), inner, placed)
            elif fields and (key not in new or not is_kept(before, new[key])):
                yield path + key

    def _in_items(self, old: Any, new: Any, given: list[Any], hint: Any, path: str, settle: _Settle) -> Iterator[str]:
        before, after = list(old), list(new)
        if isinstance(new, Set) or len(given) != len(after):
            # Source items cannot be matched to loaded items here, so count only the members that all source items
            # provide.
            objects = [one for one in given if isinstance(one, dict)]
            shared = {name: value for one in objects[:1] for name, value in one.items()}
            given = [{name: shared[name] for name in set(shared).intersection(*objects)} if objects else None]
            given *= len(after)
        for old_at, new_at in _pairs(before, after):
            placed = functools.partial(_placed, before, old_at, lambda items: list(settle(type(old)(items))))
            yield from self._in_value(before[old_at], after[new_at], given[new_at], hint, path, placed)


def _as_it_is(value: Any) -> Any:
    return value


def _parsed(given: Any) -> Any:
    """Parse a provided value if it is a string of JSON. Invalid JSON gives None, which means the whole value."""
    if not isinstance(given, (str, bytes)):
        return given
    try:
        return json.loads(given)
    except ValueError, RecursionError:
        return None


def plain_outline(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the structure of a row's provided fields, with None in place of each scalar value.

    The reset check needs only this structure, and it can be spilled to disk.
    """
    return {_key_text(name): _plain(_parsed(value)) for name, value in given.items()}


def _plain(given: Any) -> Any:
    if isinstance(given, dict):
        return {_key_text(key): _plain(value) for key, value in given.items()}
    if isinstance(given, list):
        return list(map(_plain, given))
    return None


def _key_text(key: Any) -> str:
    value = getattr(key, "value", key)
    return value.isoformat() if hasattr(value, "isoformat") else str(value)


def _remade(records: Records[Any], old: Any, name: str, settle: _Settle, *value: Any) -> Any:
    """Rebuild the record `old` with `value` for the field `name`, or without that field. Return the field's value."""
    arguments = [one.name for one in records.fields.values() if one.is_argument and one.name != name]
    values = copy.deepcopy({one: records.get(old, one) for one in arguments})
    if value:
        values[name] = value[0]
    return records.get(settle(records.create(values)), name)


def _placed(container: Any, key: Any, settle: _Settle, value: Any) -> Any:
    changed = copy.deepcopy(container)
    changed[key] = value
    return settle(changed)[key]


def _is_derived(stored: Any, remade: Callable[[], Any], hint: Any) -> bool:
    try:
        return is_kept(stored, remade(), hint)
    except Exception:  # the code of a class may raise anything, and has then not shown that it derives the value
        return False


def _pairs(old: Sequence[Any], new: Sequence[Any]) -> Collection[tuple[int, int]]:
    """Match stored list items to loaded ones, and return pairs of indexes.

    Items are matched by the value of their first field, and the remaining ones in order.
    """
    waiting: dict[str, collections.deque[int]] = collections.defaultdict(collections.deque)
    for at, item in enumerate(old):
        waiting[_identity(item)].append(at)
    successors, others = {}, []
    for at, item in enumerate(new):
        if same := waiting[_identity(item)]:
            successors[same.popleft()] = at
        else:
            others.append(at)
    left = [at for at in range(len(old)) if at not in successors]
    return [*successors.items(), *zip(left, others, strict=False)]


def _identity(item: Any) -> str:
    first = next(iter(member_hints(type(item))), None)
    return repr(item if first is None else getattr(item, first))
