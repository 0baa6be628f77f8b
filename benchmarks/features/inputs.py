"""The rows that the features are measured with. The commands import this module for its `tables`."""

import dataclasses
import functools
import random
from typing import Any, Final

from pytikv.model import Ref, Table

DEPOT_ROWS: Final = 20
"""The number of rows that share a value of the index `depot`."""


@dataclasses.dataclass(frozen=True)
class Input:
    """A kind of rows. `rows` is their number at the small size."""

    name: str
    rows: int
    key_bytes: int = 8
    note_bytes: int = 60
    more_fields: int = 0

    @functools.cached_property
    def cls(self) -> type:
        """The class of the records."""
        fields = [("id", str), ("code", str), ("depot", int), ("stock", int), ("note", str)]
        fields += [(f"f{n}", str if n % 2 else int) for n in range(self.more_fields)]
        return dataclasses.make_dataclass("Part", fields)

    def table(self, name: str, **options: Any) -> Table[Any]:
        """Return a table in which each row is stored as three pairs."""
        return Table(f"{self.name}_{name}", self.cls, key="id", unique=["code"], index=["depot"], **options)

    def key(self, number: int) -> str:
        return f"{number:08}".ljust(self.key_bytes, "k")

    def records(self, count: int) -> list[Any]:
        draw = random.Random(count)
        more = [f"text {n}" if n % 2 else n for n in range(self.more_fields)]
        return [
            self.cls(
                self.key(n), code_of(n), n // DEPOT_ROWS, n % 90, draw.randbytes(self.note_bytes // 2).hex(), *more
            )
            for n in range(count)
        ]


def code_of(number: int) -> str:
    """Return a unique value that does not sort like the keys."""
    return f"c{number * 7919 % 1000003}"


@dataclasses.dataclass
class Depot:
    id: int


@dataclasses.dataclass
class Tables:
    """The tables of one run. `children` refer to `depots`, and the others have no references."""

    parts: Table[Any]
    loaded: Table[Any]
    depots: Table[Depot]
    children: Table[Any]

    @classmethod
    def of(cls, kind: Input) -> Tables:
        depots = Table(f"{kind.name}_depots", Depot, key="id")
        children = kind.table("children", refs={"depot": Ref(depots, on_delete="cascade")})
        return cls(kind.table("parts"), kind.table("loaded"), depots, children)


INPUTS: Final = {
    one.name: one
    for one in (
        Input("narrow", 50),
        Input("wide", 20, more_fields=100),
        Input("long_keys", 20, key_bytes=1000),
        Input("large_values", 1, note_bytes=1_000_000),
    )
}
tables: Final = [one.table(name) for one in INPUTS.values() for name in ("parts", "loaded")]
