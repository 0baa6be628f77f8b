"""The tables of `tests/jobs/samples-0.4.0`. The samples describe these classes, so do not change them."""

import dataclasses

from pytikv.model import Ref, Table


@dataclasses.dataclass
class Item:
    id: int
    shelf: int
    price: float = 1.5


@dataclasses.dataclass
class Shelf:
    id: int


def items(cls=Item, **options):
    return Table("item", cls, key="id", **options)


def with_reference():
    shelves = Table("shelf", Shelf, key="id")
    return shelves, items(index=["shelf"], refs={"shelf": Ref(shelves)})
