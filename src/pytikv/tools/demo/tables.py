"""The tables of the demo: airports, flights, and three tables for selling seats.

They also serve as an example: `pytikv table query airport country=IS --tables pytikv.tools.demo.tables` works on the
data of `pytikv demo PATH`. All keys are below `pytikv-demo/`.

Airports have the ICAO code as their key, and a unique index on the IATA code, which most do not have. Flights are
ordered by day. Their index on carrier and day also contains the destination and the delay, so that a carrier's flights
can be listed from the index only.
"""

import dataclasses
import datetime
from typing import Final

from pytikv.model import Index, Ref, Table

__all__ = ["PREFIX", "TABLES", "Airport", "Flight", "Offer", "Purse", "Seat"]
__all__ += ["airports", "flights", "offers", "purses", "seats"]

PREFIX: Final = b"pytikv-demo/"


@dataclasses.dataclass(slots=True)
class Airport:
    """An airport. Elevation is in feet, the position in degrees. Unknown values are None."""

    icao: str
    iata: str | None
    name: str
    city: str | None
    subdivision: str | None
    country: str
    elevation_ft: float
    latitude: float
    longitude: float
    timezone: str
    lid: str | None


@dataclasses.dataclass(slots=True)
class Flight:
    """A flight from New York. Times are local, as HHMM. Delays and air time are minutes, None if cancelled."""

    day: datetime.date
    carrier: str
    number: int
    origin: str
    dest: str
    tail: str | None
    scheduled_departure: int
    departure: int | None
    departure_delay: int | None
    scheduled_arrival: int
    arrival: int | None
    arrival_delay: int | None
    air_time: int | None
    distance_miles: int


airports = Table("airport", Airport, key="icao", unique=["iata"], index=["country"], prefix=PREFIX)
flights = Table(
    "flight",
    Flight,
    key=("day", "carrier", "number", "origin"),
    index=[Index("carrier", "day", covering=("dest", "departure_delay"))],
    prefix=PREFIX,
)


@dataclasses.dataclass(slots=True)
class Offer:
    """A flight on sale, with free seats and earned money. All its buyers change this row."""

    flight: str
    left: int
    earned: int


@dataclasses.dataclass(slots=True)
class Seat:
    """A sold seat."""

    flight: str
    number: int
    buyer: int


@dataclasses.dataclass(slots=True)
class Purse:
    """The money of a buyer."""

    buyer: int
    money: int


offers = Table("offer", Offer, key="flight", prefix=PREFIX)
seats = Table("seat", Seat, key=("flight", "number"), refs={"flight": Ref(offers)}, prefix=PREFIX)
purses = Table("purse", Purse, key="buyer", prefix=PREFIX)

TABLES: Final = (airports, flights, offers, seats, purses)
