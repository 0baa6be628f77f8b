"""Three related tables for the simulated server of `tests.support.round_trips`, each in a region of its own."""

import dataclasses
from typing import NamedTuple

from pytikv.codec.tuples import encode
from pytikv.model import Ref, Table
from tests.model.binding.stores import create
from tests.support.round_trips import PAUSE_S


@dataclasses.dataclass
class Guest:
    id: int
    email: str
    stays: int = 0


@dataclasses.dataclass
class Room:
    id: int
    free: int = 100


@dataclasses.dataclass
class Booking:
    id: int
    guest: int
    room: int
    code: str | None = None
    nights: int = 1


class Hotel(NamedTuple):
    guests: Table
    rooms: Table
    bookings: Table


async def open_hotel(db, rt, *, with_migrations=False, rows=10):
    """Return the tables. Each has the keys from 1 to `rows`, and booking n is that of guest n in room n."""
    prefix = b"hotel"
    guests = Table("guest", Guest, key="id", unique=["email"], prefix=prefix)
    rooms = Table("room", Room, key="id", prefix=prefix)
    refs = {"guest": Ref(guests), "room": Ref(rooms)}
    bookings = Table("booking", Booking, key="id", unique=["code"], index=["guest", "room"], refs=refs, prefix=prefix)
    await db.split([prefix + encode((name,)) for name in ("guest", "room")])
    if with_migrations:
        await create(db, guests, rooms, bookings)
    ids = range(1, rows + 1)
    await guests.insert_many(db, [Guest(id, f"g{id}") for id in ids])
    await rooms.insert_many(db, [Room(id) for id in ids])
    await bookings.insert_many(db, [Booking(id, id, id, f"b{id}") for id in ids])
    # While a reference is new, its children also lock their parents.
    await rt.sleep(2 * PAUSE_S)
    for table in (guests, rooms, bookings):
        await table.put(db, await table.get(db, 1))
    return Hotel(guests, rooms, bookings)
