"""Track how the columns of a load's source map to the fields of the table's class. No I/O.

The source may have columns that match no field, or lack some fields. It may also be an export of another release of the
application, with old field names and row versions. The readers record all this in a `FieldMapping`, and the load uses
it to prevent data loss.
"""

import dataclasses
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_layout import letters_of
from pytikv.model.records.classes import Records
from pytikv.model.records.framing import BODY, VERSION
from pytikv.model.records.hints import aliases_of, member_hints, reachable
from pytikv.model.records.libraries import library_of

_MAX_LEFT_OUT: Final = 1000
"""The most unknown names that a load remembers. Each JSON object could bring new ones."""

Allowed = bool | Collection[str]
"""The value of `drop_columns` or `reset_fields`: True for all names, False for none, or a collection of names."""


def _allows(allowed: Allowed, name: str) -> bool:
    return allowed if isinstance(allowed, bool) else name in allowed


def _as_set(allowed: Allowed) -> Allowed:
    """Convert a collection of names to a dict, for fast lookup in the original order. A bool stays as it is."""
    return allowed if isinstance(allowed, bool) else dict.fromkeys(allowed)


def _cannot_drop(name: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name!r} is a field, and a load replaces whole rows, so it cannot be dropped: to keep the stored values, "
        "load with a class that omits the field. To load a reference after its parents, pass defer_fields=[...]"
    )


def other_names(cls: type) -> Mapping[str, str]:
    """Map each alias that a class accepts on input to the name of its field."""
    return library_of(cls).input_names(cls) or aliases_of(cls)


@dataclasses.dataclass
class FieldMapping:
    """What the table's class expects of a load's rows, and what the readers have found in them.

    Attributes:
        note: Receives warnings. It may get the same one many times.
        renamed: Maps the old name of each renamed field to its current name.
        oldest: The oldest row version that needs no upgrade function.
        key: The fields of the primary key.
        own: The fields that the table sets itself, such as a revision.
        drop_columns: The columns without a field that the user allows the load to ignore.
        reset_fields: The fields that the user allows the load to reset if the source lacks them.
        id_field: The field that a sequence fills, if any.
        needs_id: Returns True for a record to which a `put` would give an id. None if the table has no sequence.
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
    needs_id: Callable[[Any], bool] | None = None

    def __post_init__(self) -> None:
        self.identifying = self.key if self.id_field is None else (self.id_field,)
        """A row counts as having a key if it provides at least one of these fields."""
        defaults = {name: self.records.fields[name].constant for name in self.identifying}
        # Protobuf omits fields that have their default, so a missing key cannot be told from a default key.
        self.has_default_key = all(defaults.values()) and not self.records.omits_defaults
        self._key_defaults = {name: constant[0] for name, constant in defaults.items() if constant}
        self.drop_columns = _as_set(self.drop_columns)
        self.reset_fields = _as_set(self.reset_fields)
        self._other_names = {**other_names(self.records.cls), **self.renamed}
        self.given: Mapping[str, Any] | None = None
        """The fields that the source provides for the last row that was read, or None if that row is a whole record.

        The `nested` fields map to their value or its JSON, and all others to None.
        """
        fields = self.records.fields.values()
        self.nested = {one.name for one in fields if any(map(member_hints, reachable(one.hint)))}
        """The fields that may contain nested records."""
        self._needed = {one.name for one in fields if not one.is_required and not self.may_reset(one.name)}
        self._needed.difference_update(self.key, self.own)
        may_lose = bool(self._needed or self.nested or self.records.has_extras)
        self.follows_rows = may_lose and self.reset_fields is not True
        """Whether the readers must set `given` for each row, because a row might reset a stored value."""
        self.dropped: dict[str, None] = {}
        """The names in the source that match no field and are not in `drop_columns`. They stop the load."""
        self.left_out: set[str] = set()
        """The names in the source that match no field, including those that `drop_columns` allows."""
        self.names = frozenset((VERSION, BODY, *self.renamed))
        """The names that make a row need the method `members`: the special members of exports, and old field names."""

    def members(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """Return a row with old field names replaced, and without its version member.

        Raises RowError if the row needs an upgrade, is a raw protobuf body, or has different values under an old and a
        new name.
        """
        members = dict(row)
        if BODY in members:
            raise self.records.error(
                "cannot load a row that has the raw bytes of a protobuf message, because the export lacked the table's "
                "current class: export the table again with --tables"
            )
        if VERSION in members:
            self._check_version(members.pop(VERSION))
        for old, new in self.renamed.items():
            if old in members and members.setdefault(new, value := members.pop(old)) != value:
                raise self.records.error(f"has another value under its old name {old!r}: remove one of them", new)
        return members

    def _check_version(self, version: Any) -> None:
        # An upgrade function cannot run here, because a file lacks the stored types and removed fields that it needs.
        text = bytes(version).decode() if type(version).__name__ == "Raw" else str(version)
        if not text.isdecimal() or int(text) < self.oldest:
            raise self.records.error(
                f"cannot load a row of version {text}, because a load runs no upgrade function: export the table "
                "again with --tables"
            )

    @property
    def text_keys(self) -> list[str]:
        """The string fields of a composite key, in which an empty cell is a valid value."""
        if len(self.key) == 1:
            return []
        return [name for name in self.key if str in (self.records.fields[name].classes or ())]

    def has_key_defaults(self, record: object) -> bool:
        """Return True if all `identifying` fields of a record have their defaults, so its row may have had no key."""
        if not self.has_default_key:
            return False
        return all(getattr(record, name, None) == value for name, value in self._key_defaults.items())

    def note_missing(self, given: Collection[str]) -> None:
        """Warn about the optional fields that are not in `given`, unless `reset_fields` allows them."""
        if missing := list(map(repr, self._reset_by(given))):
            self.note(f"the source lacks {', '.join(missing)}: new rows get defaults")

    def may_reset(self, path: str) -> bool:
        """Return True if `reset_fields` covers a field path such as "address.zip", or one of its parents."""
        return any(_allows(self.reset_fields, name) for name in itertools.accumulate(path.split("."), "{}.{}".format))

    def partial(self) -> Mapping[str, Any] | None:
        """Return the fields that the last row provides, or None if that row cannot reset a protected field."""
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
        """Add an unknown name to `left_out`, and return True if `drop_columns` allows the load to ignore it."""
        if name not in self.left_out and len(self.left_out) < _MAX_LEFT_OUT and not self.would_load(name):
            self.left_out.add(name)
        return self.may_drop(name)

    def may_drop(self, name: str) -> bool:
        """Return True if `drop_columns` allows the load to leave out a name that matches no field."""
        return _allows(self.drop_columns, name)

    def lists_to_drop(self, name: str) -> bool:
        """Return True if `drop_columns` lists `name` explicitly. `drop_columns=True` does not count."""
        return not isinstance(self.drop_columns, bool) and name in self.drop_columns

    def refuse_dropped_fields(self) -> None:
        """Raise InvalidArgument if `drop_columns` lists a field.

        A load writes whole rows, so it cannot skip a field.
        """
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
        """Return True if the class would store a column with this name, in a field or as an extra field."""
        return self._is_field(name) or self._is_field(name.lower()) or (self.records.has_extras and "." not in name)

    def would_respell(self, name: str) -> bool:
        """Return True if `name` is a loose spelling of exactly one field; see `name_matching`."""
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
