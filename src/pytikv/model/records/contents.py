"""Notice which fields of a record a user's function has changed, also in place and at any depth. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import Any, Final

from pytikv.introspection.libraries import PYDANTIC_EXTRAS
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import is_record, member_hints

_IMMUTABLE: Final = frozenset({type(None), bool, int, str, bytes})
_MISSING: Final = object()


class Contents:
    """What the fields of a record contain at one moment."""

    __slots__ = ("_forms", "_record", "_records", "_values")

    def __init__(self, records: Records[Any], record: object) -> None:
        self._records = records
        self._record = record
        self._values = self._present_values()
        self._forms = {name: _form(value) for name, value in self._values.items()}

    def _present_values(self) -> dict[str, object]:
        values = {name: getattr(self._record, name, _MISSING) for name in self._records.fields}
        values.update(self._records.extras(self._record))
        return values

    def changed(self) -> list[str]:
        """Return the fields that contain something else by now."""
        forms = {name: _form(value) for name, value in self._present_values().items()}
        if forms == self._forms:
            return []
        return [name for name in self._forms | forms if forms.get(name, _MISSING) != self._forms.get(name, _MISSING)]

    def was_assigned(self, name: str) -> bool:
        """Tell whether a changed field holds another object, and was not only changed in place."""
        return name in self._records.fields and getattr(self._record, name, _MISSING) is not self._values[name]


def _form(value: Any) -> object:
    """Return something that equals the form of an equal value, and that shares nothing mutable with the value.

    Unlike a deep copy, it runs no code of the user's classes, and ignores neither a field with `compare=False` nor the
    difference between 1 and True.
    """
    kind: type = type(value)
    if kind in _IMMUTABLE:
        return kind, value
    if kind is float:
        # NaN does not equal itself.
        return kind, value.hex()
    if kind is list or (isinstance(value, Sequence) and not isinstance(value, str)):
        return list, list(map(_form, value))
    if isinstance(value, Mapping):
        return dict, {key: _form(one) for key, one in value.items()}
    if isinstance(value, Set):
        return set, frozenset(value)
    if is_record(kind):
        members = [_form(getattr(value, name, _MISSING)) for name in member_hints(kind)]
        return kind, members, _form(getattr(value, PYDANTIC_EXTRAS, None))
    if (serialize := getattr(value, "SerializePartialToString", None)) is not None:
        return kind, serialize(deterministic=True)
    return kind, value
