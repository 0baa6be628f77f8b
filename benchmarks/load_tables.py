"""The tables that `load_measures` loads with `pytikv table load`."""

import dataclasses
import datetime

from pytikv.model import Table

__all__ = ["articles", "flights"]


@dataclasses.dataclass
class Article:
    """One field of each usual type."""

    id: int
    name: str
    price: float
    count: int
    date: datetime.date
    is_active: bool


articles = Table("article", Article, key="id")


@dataclasses.dataclass(slots=True)
class Flight:
    """A flight from New York in 2013. Other columns of the file are ignored."""

    year: int
    month: int
    day: int
    carrier: str
    flight: int
    origin: str
    dest: str
    tailnum: str | None
    sched_dep_time: int
    dep_time: int | None
    dep_delay: int | None
    arr_delay: int | None
    air_time: int | None
    distance: int


flights = Table(
    "flight",
    Flight,
    key=("carrier", "year", "month", "day", "flight", "origin"),
    index=["tailnum", ("origin", "dest")],
)
