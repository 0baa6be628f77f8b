"""Read the rows of another release from an export that was made without `--tables`. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from pytikv.model.records.classes import Records
from pytikv.model.records.framing import BODY, VERSION

Allowed = bool | Collection[str]
"""All names, none, or some."""


def _allows(allowed: Allowed, name: str) -> bool:
    return allowed if isinstance(allowed, bool) else name in allowed


@dataclasses.dataclass
class Release:
    """The release that loads rows.

    `oldest` is the lowest version that needs no upgrade. `key` has the fields of the key, and `own` those
    that the table sets itself. `note` may get the same remark many times.
    """

    records: Records[Any]
    note: Callable[[str], None]
    renamed: Mapping[str, str]
    oldest: int
    key: Sequence[str]
    own: Sequence[str]
    drop_columns: Allowed = False
    reset_fields: Allowed = False
    follows_rows: bool = False
    """Whether `given` must be set for each row of a source whose rows differ."""

    def __post_init__(self) -> None:
        self.given: Collection[str] | None = None
        """The fields that the source has for the row that was read last. None: all."""
        self.dropped: dict[str, None] = {}
        """The names in the source that the load has left out without being told to."""
        self._lacking: tuple[Collection[str] | None, list[str]] = (None, [])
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
        """The fields of the key that take an empty cell for a text."""
        return [name for name in self.key if str in (self.records.fields[name].classes or ())]

    def note_missing(self, given: Collection[str]) -> None:
        """Report the fields that a source does not give, because a load resets them in stored rows."""
        if missing := list(map(repr, self._reset_by(given))):
            self.note(f"the source lacks {', '.join(missing)}: defaults are written, also over stored values")

    def lacking(self) -> list[str]:
        """Return the fields that the last row would reset, although the load was not told to."""
        if self.given is not self._lacking[0]:
            self._lacking = (self.given, [] if self.given is None else self._reset_by(self.given))
        return self._lacking[1]

    def _reset_by(self, given: Collection[str]) -> list[str]:
        known = {*given, *self.key, *self.own}
        optional = [name for name, one in self.records.fields.items() if one.is_argument and not one.is_required]
        return [name for name in optional if name not in known and not _allows(self.reset_fields, name)]

    def note_dropped(self, name: str, note: str) -> None:
        """Report a name of the source that matches no field, unless the load was told to drop it."""
        if not _allows(self.drop_columns, name):
            self.dropped[name] = None
            self.note(note)
