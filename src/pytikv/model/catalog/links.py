"""A reference as the catalog row of its child table has it: a *link*. No I/O.

    (none) --apply, or the first write to an empty table--> unchecked --no orphan found--> ready
                                                                ^                            |
                                                                +---------- restore ---------+

Writers keep the rule in both states. A link has all that a writer needs to find a parent row without its class. The
parent's catalog row only lists the child tables, so that the two rows cannot contradict each other.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from pytikv.model.catalog.index_forms import Form
from pytikv.model.storage.place import Place

RESTRICT: Final = "restrict"
CASCADE: Final = "cascade"
SET_NULL: Final = "set_null"


class Target(NamedTuple):
    """A parent table, and what the keys of its rows depend on."""

    place: Place
    descending: tuple[bool, ...]
    shards: int


class Link(NamedTuple):
    """One reference of a child table."""

    fields: tuple[str, ...]
    names: tuple[tuple[str, ...], ...]
    """All names of each field, by which other releases recognize it."""
    target: Target
    on_delete: str
    began: int = 0
    """When the link became unchecked. 0: it is as old as the catalog row, so no writer can have missed it."""
    since: int = 0
    """A timestamp at which there was no orphan. 0: unchecked."""

    @property
    def name(self) -> str:
        """The fields, as messages and the steps of a plan show them."""
        return ", ".join(self.fields)

    @property
    def rule(self) -> Link:
        """The link without its state."""
        return self._replace(began=0, since=0)

    def is_like(self, other: Link) -> bool:
        """Tell whether both lead from the same fields to the same table."""
        is_as_long = len(self.names) == len(other.names)
        return self.target.place == other.target.place and is_as_long and self._begins(other.names)

    def among(self, links: Sequence[Link]) -> Link | None:
        """Return the link that `is_like` this one."""
        return next(filter(self.is_like, links), None)

    def is_served_by(self, form: Form) -> bool:
        """Tell whether the key or index with this form has all rows, sorted by the link's fields."""
        if form.get("partial") or form.get("each"):
            return False
        return self._begins(form.get("names") or [[field.lstrip("-")] for field in form.get("fields", ())])

    def _begins(self, names: Sequence[Sequence[str]]) -> bool:
        pairs = zip(self.names, names, strict=False)
        return len(names) >= len(self.names) and not any(set(own).isdisjoint(other) for own, other in pairs)

    def encode(self) -> dict[str, Any]:
        """Return the JSON object to store."""
        place, descending, shards = self.target
        return {
            "fields": self.fields,
            "names": self.names,
            "parent": place_text(place),
            "descending": descending,
            "shards": shards,
            "on_delete": self.on_delete,
            "began": self.began,
            "since": self.since,
        }

    @staticmethod
    def decode(held: Any) -> Link:
        """The reverse of `encode`."""
        target = Target(place_in(held["parent"]), tuple(held["descending"]), held["shards"])
        names = tuple(map(tuple, held["names"]))
        return Link(tuple(held["fields"]), names, target, held["on_delete"], held["began"], held["since"])


def place_text(place: Place) -> str:
    """Return a table's name, followed by `@` and its prefix in hex if it has one."""
    return f"{place.name}@{place.prefix.hex()}".removesuffix("@")


def place_in(text: str) -> Place:
    """The reverse of `place_text`."""
    name, _, prefix = text.partition("@")
    return Place(name, bytes.fromhex(prefix), is_text=False)
