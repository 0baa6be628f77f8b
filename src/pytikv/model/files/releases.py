"""Read rows that another release has written, as an export without the module has them. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from pytikv.model.records.classes import Records

if TYPE_CHECKING:
    from pytikv.model.rows.by_key import Rows

__all__ = ["VERSION", "Release"]

VERSION: Final = "@version"
_BODY: Final = "@protobuf"


class Release:
    """The release that loads rows. Without the table's `rows`, it knows no old name and accepts no version."""

    def __init__(self, records: Records[Any], rows: Rows[Any] | None, note: Callable[[str], None]) -> None:
        self._records = records
        self._note = note
        self._ignored: set[str] = set()
        self._oldest = None if rows is None else (rows.stored.upgrades or rows.codec).version
        self.renamed: Mapping[str, str] = {} if rows is None else rows.codec.renamed
        self.names = frozenset((VERSION, _BODY, *self.renamed))
        """The members that `members` acts on."""

    def members(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """Return the members of a row by their present names. Raises RowError if the row would change."""
        members = dict(row)
        if _BODY in members:
            raise self._records.error("cannot load the bytes of a message: export the table with --tables")
        if VERSION in members:
            self._check_version(members.pop(VERSION))
        for old, new in self.renamed.items():
            if old in members and members.setdefault(new, value := members.pop(old)) != value:
                raise self._records.error(f"has another value under its old name {old!r}: remove one of them", new)
        return members

    def _check_version(self, version: Any) -> None:
        # A file has lost the stored types and the removed fields that an upgrade function expects.
        text = bytes(version).decode() if type(version).__name__ == "Raw" else str(version)
        if self._oldest is None or not text.isdecimal() or int(text) < self._oldest:
            raise self._records.error(
                f"cannot load a row of version {text}, because a load runs no upgrade: export the table with "
                "--tables, or load the row with the release of that version"
            )

    def ignore(self, name: str) -> None:
        """Report a member that is no field, once."""
        if name not in self._ignored:
            self._ignored.add(name)
            self._note(f"{name!r} is not a field of table {self._records.table!r} and is ignored")
