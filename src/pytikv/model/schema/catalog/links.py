"""A *link*: a foreign key as it is stored in the catalog row of its child table. No I/O.

    (none) --apply, or the first write to an empty table--> unchecked --no orphan found--> ready
                                                                ^                            |
                                                                +-- restore, or lost index --+

Writers enforce the foreign key in both states. A link has all that a writer needs to find a parent row without the
parent's class. The parent's catalog row only lists the child tables. A link names both its tables, so it has no effect
in a copy under another name or prefix.
"""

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
"""The value of `Link.known` after a link is stored, until a second transaction sets the real timestamp."""


def encode_parts(values: Sequence[Any], descending: Sequence[bool]) -> bytes:
    """Encode the first `len(descending)` values of a key or an index, each in its sort direction."""
    if not any(descending):
        return encode(values[: len(descending)])
    return encode([Desc(value) if is_down else value for value, is_down in zip(values, descending, strict=False)])


class Target(NamedTuple):
    """The parent table of a foreign key, with the sort directions and shards needed to build its row keys."""

    place: TableLocation
    descending: tuple[bool, ...]
    shards: int

    def encoded(self, values: Sequence[Any]) -> bytes:
        """Return the encoded key of the row with these key values."""
        return encode_parts(values, self.descending)

    def row_key(self, encoded: bytes) -> bytes:
        """Return the database key of the parent row whose encoded primary key is `encoded`."""
        return self.place.rows_head + shard_part(encoded, self.shards) + encoded


class Link(NamedTuple):
    """A foreign key of a child table, with its state in the catalog."""

    child: TableLocation
    fields: tuple[str, ...]
    names: tuple[tuple[str, ...], ...]
    """The current and former names of each field, so that other releases recognize it after a rename."""
    target: Target
    on_delete: str
    known: int = 0
    """The timestamp from which all writers of both tables enforce the link. 0 if they always have, or if unstored."""
    began: int = 0
    """The timestamp at which the link last became unchecked. A scan compares it to detect a reset."""
    since: int = 0
    """A timestamp at which there was no orphan. 0: unchecked."""

    @property
    def name(self) -> str:
        """The fields, as messages and the steps of a plan show them."""
        return ", ".join(self.fields)

    def is_young(self, start_ts: int) -> bool:
        """Return True if a writer that did not know this link may have committed after `start_ts`."""
        return start_ts < self.known

    def is_like(self, other: Link) -> bool:
        """Return True if both links have the same child table, fields and parent table, in whatever state."""
        has_same_ends = self.child == other.child and self.target.place == other.target.place
        return has_same_ends and len(self.names) == len(other.names) and self._begins(other.names)

    def among(self, links: Iterable[Link]) -> Link | None:
        """Return the first of `links` with the same tables and fields as this link, or None."""
        return next(filter(self.is_like, links), None)

    def covers(self, later: Link) -> bool:
        """Return True if writes that enforced this link also satisfy `later`, a newer version of it."""
        return self.is_like(later) and self.target == later.target and self.known >= later.known

    def is_served_by(self, form: IndexForm) -> bool:
        """Return True if the key or index with this `form` can find all child rows of a given parent."""
        names = form.get("names") or [[field.lstrip("-")] for field in form.get("fields", ())]
        return not form.get("each") and self._begins(names) and has_rows_with_values(form, len(self.names))

    def _begins(self, names: Sequence[Sequence[str]]) -> bool:
        pairs = zip(self.names, names, strict=False)
        return len(names) >= len(self.names) and not any(set(own).isdisjoint(other) for own, other in pairs)

    def with_names_of(self, other: Link) -> Link:
        """Return a copy of this link that also knows the field names in `other`, another version of the same link."""
        pairs = zip(self.names, other.names, strict=True)
        return self._replace(names=tuple(tuple(sorted({*own, *more})) for own, more in pairs))

    def in_state_of(self, stored: Link) -> Link:
        """Return this declared link with the state and the additional field names of `stored`."""
        return self.with_names_of(stored)._replace(known=stored.known, began=stored.began, since=stored.since)

    def unchecked(self, now: int, *, is_new: bool = False) -> Link:
        """Return this link reset to unchecked at `now`. Pass `is_new` if some writers may not know the link yet."""
        return self._replace(known=UNDATED if is_new else self.known, began=now, since=0)

    def encode(self) -> dict[str, Any]:
        """Return the JSON object to store."""
        place, descending, shards = self.target
        return {
            "child": encode_location(self.child),
            "fields": self.fields,
            "names": self.names,
            "parent": encode_location(place),
            "descending": descending,
            "shards": shards,
            "on_delete": self.on_delete,
            "known": None if self.known == UNDATED else self.known,
            "began": self.began,
            "since": self.since,
        }

    @staticmethod
    def decode(held: Any) -> Link:
        """Return the link for a JSON object that `encode` has produced."""
        return Link(
            child=decode_location(held["child"]),
            fields=tuple(held["fields"]),
            names=tuple(map(tuple, held["names"])),
            target=Target(decode_location(held["parent"]), tuple(held["descending"]), held["shards"]),
            on_delete=held["on_delete"],
            known=UNDATED if held["known"] is None else held["known"],
            began=held["began"],
            since=held["since"],
        )


def encode_location(place: TableLocation) -> str:
    """Return a table's name, followed by `@` and its prefix in hex if it has one."""
    return f"{place.name}@{place.prefix.hex()}".removesuffix("@")


def decode_location(text: str) -> TableLocation:
    """Parse a table location that `encode_location` has produced."""
    name, _, prefix = text.partition("@")
    return TableLocation(name, bytes.fromhex(prefix), is_text=False)
