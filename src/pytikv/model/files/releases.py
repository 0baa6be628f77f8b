"""Read the rows of another release from an export that was made without `--tables`. No I/O."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from pytikv.model.records.classes import Records
from pytikv.model.records.framing import BODY, VERSION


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

    def __post_init__(self) -> None:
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
        known = {*given, *self.key, *self.own}
        fields = self.records.fields.items()
        missing = [repr(name) for name, one in fields if name not in known and one.is_argument and not one.is_required]
        if missing:
            self.note(f"the source lacks {', '.join(missing)}: defaults are written, also over stored values")
