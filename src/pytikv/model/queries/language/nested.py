"""Values inside a field, such as `c.address.city` and `c.settings["theme"]`. No I/O.

A nested value that a row lacks is None, also if the field itself is None. No index holds nested values, so conditions
on them are filters.
"""

from __future__ import annotations

import dataclasses
import typing
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.model.errors import shown
from pytikv.model.queries.language.conditions import Condition, Read
from pytikv.model.records.fields import Field, classes_of, is_repeated, property_of, view_of
from pytikv.model.records.hints import arms_but_none, class_of, is_a
from pytikv.model.records.values import Subject, ValueType


class Member(NamedTuple):
    """One step into a value: a key of a dict, or an attribute of an instance of `owners`."""

    name: str
    owners: tuple[type, ...] = ()

    def of(self, value: Any) -> object:
        """Return this member of a value, or None if it has none."""
        if isinstance(value, Mapping):
            return value.get(self.name)
        if not isinstance(value, self.owners):
            return None
        if _is_unset(value, self.name):
            return None
        return getattr(value, self.name)


def _is_unset(record: Any, name: str) -> bool:
    """Tell whether this is a protobuf message in which a field is not set."""
    if not hasattr(record, "HasField"):
        return False
    return bool(record.DESCRIPTOR.fields_by_name[name].has_presence) and not record.HasField(name)


class Path(NamedTuple):
    """A field of a table, and the steps from it to a value. Without steps, it is the field itself."""

    root: Subject
    hint: object
    """The type of the value."""
    members: tuple[Member, ...] = ()

    def value(self, read: Read) -> object:
        """Return the value in one row. Raises RowError if a property fails."""
        value = read(self.root.field)
        for member in self.members:
            try:
                value = member.of(value)
            except Exception as error:
                raise self.root.error(f"cannot compute {member.name!r} for {shown(value)}: {error!r}") from error
        return value

    def member_names(self) -> list[str]:
        """Return the fields of the records that the value may be."""
        views = filter(None, map(view_of, arms_but_none(self.hint)))
        return list(dict.fromkeys(field.name for view in views for field in view.fields))

    def attribute(self, name: str) -> Path | None:
        """Return the path to a field or property of a nested record. None if the type declares none of this name."""
        owners, hints = [], []
        for arm in arms_but_none(self.hint):
            owner, field = class_of(arm), _declared(arm, name)
            if owner is not None and field is not None:
                owners.append(owner)
                hints.append(hint_of(owner, field))
        return self._longer(Member(name, tuple(owners)), hints)

    def item(self, key: str) -> Path | None:
        """Return the path to an item of a dict. None if the value cannot be a dict with such a key."""
        hints: list[object] = []
        for arm in arms_but_none(self.hint):
            if arm in (Any, object):
                hints.append(Any)
            elif is_a(arm, Mapping) and view_of(arm) is None:
                of_key, of_value, *_ = (*typing.get_args(arm), Any, Any)
                if any(issubclass(cls, str) for cls in classes_of(of_key) or (str,)):
                    hints.append(of_value)
        return self._longer(Member(key), hints)

    def _longer(self, member: Member, hints: list[object]) -> Path | None:
        if not hints:
            return None
        hint: object = typing.Union[tuple(hints)]  # noqa: UP007 (`|` refuses some hints)
        return Path(self.root, hint, (*self.members, member))

    def value_type(self, name: str) -> ValueType:
        """Return the type of the value. `name` is what errors and conditions call it."""
        return ValueType(Subject(self.root.table, self.root.cls, name), self.hint, classes_of(self.hint))


def _declared(arm: object, name: str) -> Field | None:
    view = view_of(arm)
    if view is None:
        return None
    for field in view.fields:
        if field.name == name:
            return field
    computed = property_of(view.cls, name)
    if computed is None:
        return None
    return computed[0]


def hint_of(owner: Any, field: Field) -> object:
    """Return the type of a field. The fields of a protobuf message have no annotations, so it is derived."""
    if field.hint is not None or not hasattr(owner, "DESCRIPTOR"):
        return field.hint
    if field.classes is not None:
        return field.classes[0]
    if is_repeated(owner.DESCRIPTOR.fields_by_name[field.name]):
        return Any
    return type(getattr(owner(), field.name))


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class Nested(Condition):
    """The value at the end of `path` meets `inner`."""

    path: Path
    inner: Condition

    def matches(self, read: Read) -> bool:
        """See `Condition`."""
        value = self.path.value(read)
        return self.inner.matches(lambda _: value)

    def subjects(self) -> Iterable[Subject]:
        """See `Condition`."""
        return (self.path.root,)

    def constant(self) -> bool | None:
        """See `Condition`."""
        return self.inner.constant()

    def _pieces(self) -> Sequence[str | Condition]:
        return (self.inner,)

    def __repr__(self) -> str:
        return repr(self.inner)
