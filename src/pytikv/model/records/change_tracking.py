"""Detects which fields of a record a user's function has changed, including in-place changes at any depth."""

import datetime
import itertools
import operator
from collections.abc import Mapping, Sequence, Set
from typing import Any, Final

from pytikv.introspection.libraries import PYDANTIC_EXTRAS
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import is_record, member_hints

_IMMUTABLE: Final = frozenset({type(None), bool, int, str, bytes})
_UNCHANGING: Final = _IMMUTABLE | {float, datetime.datetime, datetime.date, datetime.time, datetime.timedelta}
_MISSING: Final = object()


class FieldSnapshot:
    """A snapshot of a record's field values, against which `changed` compares the record later."""

    __slots__ = ("_frozen_copies", "_names", "_record", "_records", "_values")

    def __init__(self, records: Records[Any], record: object) -> None:
        self._records = records
        self._record = record
        self._names, self._values = self._present()
        self._frozen_copies: dict[str, object] = {}
        """A comparable copy of each mutable value, by field name."""
        if not _UNCHANGING.issuperset(map(type, self._values)):
            pairs = zip(self._names, self._values, strict=True)
            self._frozen_copies = {name: _frozen_copy(value) for name, value in pairs if type(value) not in _UNCHANGING}

    def _present(self) -> tuple[list[str], list[object]]:
        """Return the names and the values of the fields, also of those that the class does not declare."""
        names = list(self._records.fields)
        values = list(map(getattr, itertools.repeat(self._record), names, itertools.repeat(_MISSING)))
        if extras := self._records.extras(self._record):
            return [*names, *extras], [*values, *extras.values()]
        return names, values

    def changed(self) -> list[str]:
        """Return the names of the fields whose contents have changed since this snapshot was made."""
        names, values = self._present()
        if names == self._names and all(map(operator.is_, values, self._values)):
            now = dict(zip(names, values, strict=True)) if self._frozen_copies else {}
            return [name for name, form in self._frozen_copies.items() if _frozen_copy(now[name]) != form]
        pairs = zip(self._names, self._values, strict=True)
        old = {
            name: self._frozen_copies[name] if name in self._frozen_copies else _frozen_copy(value)
            for name, value in pairs
        }
        new = dict(zip(names, map(_frozen_copy, values), strict=True))
        return [name for name in old | new if new.get(name, _MISSING) != old.get(name, _MISSING)]


def _frozen_copy(value: Any) -> object:
    """Return a copy of `value` that is only for comparison, and shares nothing mutable with it.

    Unlike a deep copy, this runs no code of the user's classes. It also notices fields with `compare=False`, and the
    difference between 1 and True.
    """
    kind: type = type(value)
    if kind in _IMMUTABLE:
        return kind, value
    if kind is float:
        # NaN does not equal itself.
        return kind, value.hex()
    if kind is list or (isinstance(value, Sequence) and not isinstance(value, str)):
        return list, list(map(_frozen_copy, value))
    if isinstance(value, Mapping):
        return dict, {key: _frozen_copy(one) for key, one in value.items()}
    if isinstance(value, Set):
        return set, frozenset(value)
    if is_record(kind):
        members = [_frozen_copy(getattr(value, name, _MISSING)) for name in member_hints(kind)]
        return kind, members, _frozen_copy(getattr(value, PYDANTIC_EXTRAS, None))
    if (serialize := getattr(value, "SerializePartialToString", None)) is not None:
        return kind, serialize(deterministic=True)
    return kind, value
