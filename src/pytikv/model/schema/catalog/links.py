"""A reference as the catalog row of its child table has it: a *link*. No I/O.

    (none) --apply, or the first write to an empty table--> unchecked --no orphan found--> ready
                                                                ^                            |
                                                                +-- restore, or lost index --+

Writers keep the rule in both states. A link has all that a writer needs to find a parent row without its class. The
parent's catalog row only lists the child tables. A link names both its tables, so it means nothing in a copy under
another name or prefix.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.codec.tuples import Desc, encode
from pytikv.model.schema.catalog.index_forms import IndexForm, has_rows_with_values
from pytikv.model.storage.layout import shard_part
from pytikv.model.storage.location import TableLocation
from pytikv.types import MAX_TIMESTAMP

RESTRICT: Final = "restrict"
CASCADE: Final = "cascade"
SET_NULL: Final = "set_null"

UNDATED: Final = MAX_TIMESTAMP
"""`Link.known` between the two transactions that announce a link."""


def encode_parts(values: Sequence[Any], descending: Sequence[bool]) -> bytes:
    """Encode the first parts of a key or an index."""
    if not any(descending):
        return encode(values[: len(descending)])
    return encode([Desc(value) if is_down else value for value, is_down in zip(values, descending, strict=False)])


class Target(NamedTuple):
    """A parent table, and what the keys of its rows depend on."""

    place: TableLocation
    descending: tuple[bool, ...]
    shards: int

    def encoded(self, values: Sequence[Any]) -> bytes:
        """Return the encoded key of the row with these key values."""
        return encode_parts(values, self.descending)

    def row_key(self, encoded: bytes) -> bytes:
        """Return the stored key of a row."""
        return self.place.rows_head + shard_part(encoded, self.shards) + encoded


class Link(NamedTuple):
    """One reference of a child table."""

    child: TableLocation
    fields: tuple[str, ...]
    names: tuple[tuple[str, ...], ...]
    """All names of each field, by which other releases recognize it."""
    target: Target
    on_delete: str
    known: int = 0
    """From this timestamp on, all writers of both tables know the link. 0: it is as old as they are, or not stored."""
    began: int = 0
    """When the link became unchecked. It tells one such period from the next."""
    since: int = 0
    """A timestamp at which there was no orphan. 0: unchecked."""

    @property
    def name(self) -> str:
        """The fields, as messages and the steps of a plan show them."""
        return ", ".join(self.fields)

    def is_young(self, start_ts: int) -> bool:
        """Tell whether a writer that did not know the link may have committed since a transaction began."""
        return start_ts < self.known

    def is_like(self, other: Link) -> bool:
        """Tell whether both lead from the same fields of one table to the same other table."""
        has_same_ends = self.child == other.child and self.target.place == other.target.place
        return has_same_ends and len(self.names) == len(other.names) and self._begins(other.names)

    def among(self, links: Iterable[Link]) -> Link | None:
        """Return the link that `is_like` this one."""
        return next(filter(self.is_like, links), None)

    def covers(self, later: Link) -> bool:
        """Tell whether rows that were written for this link also satisfy a later form of it."""
        return self.is_like(later) and self.target == later.target and self.known >= later.known

    def is_served_by(self, form: IndexForm) -> bool:
        """Tell whether the key or index with this form has all rows with a parent, sorted by the link's fields."""
        names = form.get("names") or [[field.lstrip("-")] for field in form.get("fields", ())]
        return not form.get("each") and self._begins(names) and has_rows_with_values(form, len(self.names))

    def _begins(self, names: Sequence[Sequence[str]]) -> bool:
        pairs = zip(self.names, names, strict=False)
        return len(names) >= len(self.names) and not any(set(own).isdisjoint(other) for own, other in pairs)

    def with_names_of(self, other: Link) -> Link:
        """Return the link with the names that a link like it has for its fields too."""
        pairs = zip(self.names, other.names, strict=True)
        return self._replace(names=tuple(tuple(sorted({*own, *more})) for own, more in pairs))

    def in_state_of(self, stored: Link) -> Link:
        """Return a declared link with the state of the stored one."""
        return self.with_names_of(stored)._replace(known=stored.known, began=stored.began, since=stored.since)

    def unchecked(self, now: int, *, is_new: bool = False) -> Link:
        """Return the link at the start of an unchecked period. `is_new`: some writers may not know it."""
        return self._replace(known=UNDATED if is_new else self.known, began=now, since=0)

    def encode(self) -> dict[str, Any]:
        """Return the JSON object to store."""
        place, descending, shards = self.target
        return {
            "child": place_text(self.child),
            "fields": self.fields,
            "names": self.names,
            "parent": place_text(place),
            "descending": descending,
            "shards": shards,
            "on_delete": self.on_delete,
            "known": None if self.known == UNDATED else self.known,
            "began": self.began,
            "since": self.since,
        }

    @staticmethod
    def decode(held: Any) -> Link:
        """The reverse of `encode`."""
        return Link(
            child=place_in(held["child"]),
            fields=tuple(held["fields"]),
            names=tuple(map(tuple, held["names"])),
            target=Target(place_in(held["parent"]), tuple(held["descending"]), held["shards"]),
            on_delete=held["on_delete"],
            known=UNDATED if held["known"] is None else held["known"],
            began=held["began"],
            since=held["since"],
        )


def place_text(place: TableLocation) -> str:
    """Return a table's name, followed by `@` and its prefix in hex if it has one."""
    return f"{place.name}@{place.prefix.hex()}".removesuffix("@")


def place_in(text: str) -> TableLocation:
    """The reverse of `place_text`."""
    name, _, prefix = text.partition("@")
    return TableLocation(name, bytes.fromhex(prefix), is_text=False)
