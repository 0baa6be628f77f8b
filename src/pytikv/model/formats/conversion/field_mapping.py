"""Read the rows of another release from an export that was made without `--tables`. No I/O."""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_layout import letters_of
from pytikv.model.records.classes import Records
from pytikv.model.records.framing import BODY, VERSION
from pytikv.model.records.hints import aliases_of, input_names, is_model, is_pydantic_dataclass, member_hints, reachable

_MAX_LEFT_OUT: Final = 1000
"""Each object of JSON may have other names, so a load remembers only this many."""

Allowed = bool | Collection[str]
"""All names, none, or some."""


def _allows(allowed: Allowed, name: str) -> bool:
    return allowed if isinstance(allowed, bool) else name in allowed


def _as_set(allowed: Allowed) -> Allowed:
    """Return names that can be looked up in constant time. They keep their order."""
    return allowed if isinstance(allowed, bool) else dict.fromkeys(allowed)


def _cannot_drop(name: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name!r} is a field, and a load replaces whole rows, so it cannot be dropped: to keep the stored values, "
        "load with a class that omits the field. To load a reference after its parents, pass defer_fields=[...]"
    )


def other_names(cls: type) -> Mapping[str, str]:
    """Return the fields of a class by their aliases."""
    return input_names(cls) if is_model(cls) or is_pydantic_dataclass(cls) else aliases_of(cls)


@dataclasses.dataclass
class FieldMapping:
    """The release that loads rows.

    `oldest` is the lowest version that needs no upgrade. `key` has the fields of the key, and `own` those
    that the table sets itself. `id_field` is filled by a sequence. `note` may get the same remark many times.
    """

    records: Records[Any]
    note: Callable[[str], None]
    renamed: Mapping[str, str]
    oldest: int
    key: Sequence[str]
    own: Sequence[str]
    drop_columns: Allowed = False
    reset_fields: Allowed = False
    id_field: str | None = None

    def __post_init__(self) -> None:
        self.identifying = self.key if self.id_field is None else (self.id_field,)
        """The fields of which a row must give at least one."""
        defaults = {name: self.records.fields[name].constant for name in self.identifying}
        # Protobuf leaves out the fields that have their defaults.
        self.has_default_key = all(defaults.values()) and self.records.kind != "protobuf"
        self._key_defaults = {name: constant[0] for name, constant in defaults.items() if constant}
        self.drop_columns = _as_set(self.drop_columns)
        self.reset_fields = _as_set(self.reset_fields)
        self._other_names = {**other_names(self.records.cls), **self.renamed}
        self.given: Mapping[str, Any] | None = None
        """The members that the source has for the row that was read last. None: it is a whole record.

        Those of the `nested` fields have their values or the text of their JSON, and the others None.
        """
        fields = self.records.fields.values()
        self.nested = {one.name for one in fields if any(map(member_hints, reachable(one.hint)))}
        """The fields that may have fields within them."""
        self._needed = {one.name for one in fields if not one.is_required and not self.may_reset(one.name)}
        self._needed.difference_update(self.key, self.own)
        may_lose = bool(self._needed or self.nested or self.records.has_extras)
        self.follows_rows = may_lose and self.reset_fields is not True
        """Whether the readers must set `given` for each row."""
        self.dropped: dict[str, None] = {}
        """The names in the source that match no field and are not in `drop_columns`. They stop the load."""
        self.left_out: set[str] = set()
        """The names in the source that match no field, also those that the load may drop."""
        self.names = frozenset((VERSION, BODY, *self.renamed))
        """The members that `members` acts on."""

    def members(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """Return the members of a row by their present names. Raises RowError if the row would change."""
        members = dict(row)
        if BODY in members:
            raise self.records.error("cannot load the bytes of a message: export the table with --tables")
        if VERSION in members:
            self._check_version(members.pop(VERSION))
        for old, new in self.renamed.items():
            if old in members and members.setdefault(new, value := members.pop(old)) != value:
                raise self.records.error(f"has another value under its old name {old!r}: remove one of them", new)
        return members

    def _check_version(self, version: Any) -> None:
        # A file has lost the stored types and the removed fields that an upgrade function expects.
        text = bytes(version).decode() if type(version).__name__ == "Raw" else str(version)
        if not text.isdecimal() or int(text) < self.oldest:
            raise self.records.error(
                f"cannot load a row of version {text}, because a load runs no upgrade: export the table with "
                "--tables, or load the row with the release of that version"
            )

    @property
    def text_keys(self) -> list[str]:
        """The fields of a key with several fields that take an empty cell for a text."""
        if len(self.key) == 1:
            return []
        return [name for name in self.key if str in (self.records.fields[name].classes or ())]

    def has_key_defaults(self, record: object) -> bool:
        """Return True if a record would get the same key without any of the `identifying` fields."""
        if not self.has_default_key:
            return False
        return all(getattr(record, name, None) == value for name, value in self._key_defaults.items())

    def note_missing(self, given: Collection[str]) -> None:
        """Report the fields that a source does not give, unless they are in `reset_fields`."""
        if missing := list(map(repr, self._reset_by(given))):
            self.note(f"the source lacks {', '.join(missing)}: new rows get defaults")

    def may_reset(self, path: str) -> bool:
        """Tell whether the load was told that it may reset a field such as "address.zip", or one that contains it."""
        return any(_allows(self.reset_fields, name) for name in itertools.accumulate(path.split("."), "{}.{}".format))

    def partial(self) -> Mapping[str, Any] | None:
        """Return `given`, or None if the last row surely resets nothing that it may not."""
        given = self.given
        if given is None or self.reset_fields is True:
            return None
        if self.nested or self.records.has_extras or not given.keys() >= self._needed:
            return given
        return None

    def _reset_by(self, given: Collection[str]) -> list[str]:
        known = {*given, *self.key, *self.own}
        optional = [name for name, one in self.records.fields.items() if one.is_argument and not one.is_required]
        return [name for name in optional if name not in known and not _allows(self.reset_fields, name)]

    def leave_out(self, name: str) -> bool:
        """Remember a name of the source that matches no field, and tell whether the load may drop it."""
        if name not in self.left_out and len(self.left_out) < _MAX_LEFT_OUT and not self.would_load(name):
            self.left_out.add(name)
        return self.may_drop(name)

    def may_drop(self, name: str) -> bool:
        """Return True if `drop_columns` allows the load to leave out a name that matches no field."""
        return _allows(self.drop_columns, name)

    def lists_to_drop(self, name: str) -> bool:
        """Tell whether `drop_columns` has this very name."""
        return not isinstance(self.drop_columns, bool) and name in self.drop_columns

    def refuse_dropped_fields(self) -> None:
        """Raise InvalidArgument if `drop_columns` names a field. A load writes whole rows."""
        for name in () if isinstance(self.drop_columns, bool) else filter(self._is_field, self.drop_columns):
            raise _cannot_drop(name)

    def refuse_loading_dropped(self, names: Sequence[str], columns: Sequence[str]) -> None:
        """Raise InvalidArgument if a name in `drop_columns` was matched to a field, as `Price` is to `price`."""
        for name, column in zip(names, columns, strict=True):
            if name != column and self.lists_to_drop(name):
                raise _cannot_drop(name)

    def _is_field(self, path: str) -> bool:
        first, *inner = path.split(".")
        field = self.records.fields.get(first) or self.records.fields.get(self._other_names.get(first, ""))
        hints = [field.hint] if field is not None and field.is_argument else []
        for name in inner:
            members = [member_hints(arm) for hint in hints for arm in reachable(hint)]
            hints = [one[name] for one in members if name in one]
        return bool(hints)

    def would_load(self, name: str) -> bool:
        """Tell whether the class has a place for a name of the source, in any case."""
        return self._is_field(name) or self._is_field(name.lower()) or (self.records.has_extras and "." not in name)

    def would_respell(self, name: str) -> bool:
        """Return True if the load would take a column of a file for another spelling of a field; see `spellings`."""
        if self.lists_to_drop(name):
            return False
        names = {**self._other_names, **{field: field for field in self.records.fields}}
        letters = letters_of(name)
        fields = {field for known, field in names.items() if letters_of(known) == letters}
        return bool(letters) and len(fields) == 1

    def note_dropped(self, names: Iterable[str]) -> None:
        """Record names of the source that match no field. A column without a name is given as an empty string."""
        new = [name for name in names if name not in self.dropped and not self.leave_out(name)]
        if len(self.dropped) < _MAX_LEFT_OUT:
            self.dropped.update(dict.fromkeys(new))
