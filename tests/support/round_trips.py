"""Counts the round trips of a table's calls, on a simulated server with a fixed delay."""

import dataclasses
import datetime

from pytikv import AsyncTransactionClient
from pytikv.codec.tuples import encode
from pytikv.model import Sequence, Table
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import Link, World
from tests.simulation.disk import Disk

TRIP_S = 0.0002
PAUSE_S = 3
"""Longer than the lease of a catalog row."""
ROWS = 200
CITIES = 100


@dataclasses.dataclass
class User:
    id: int | None
    email: str | None
    city: int
    visits: int = 0
    photo: bytes = b""
    until: datetime.datetime | None = None
    revision: int = 0


KINDS = {
    "plain": {},
    "text keys": {"keys": "text"},
    "shards": {"shards": 4},
    "groups": {"groups": {"photo": ["photo"]}},
    "expiry": {"expires": "until"},
    "everything": {"shards": 4, "groups": {"photo": ["photo"]}, "expires": "until", "revision": "revision"},
}


def simulate(work, **options):
    """Return the result of `work(db, rt)`, with a client of a new server."""
    with World(1, link=Link(TRIP_S / 2, TRIP_S / 2)) as world:
        there, here = world.process("server"), world.process("main")
        there.blocking_max_s = 0.0
        addresses = {"pd_addr": "server:2379", "addr": "server:20160", "status_addr": "server:20180"}
        config = ServeConfig(**addresses, api_version="2", insecure=True)
        server = Server(there, config, engine=Disk())
        there.spawn(server.start(), name="server")

        async def main():
            await here.sleep(0.1)
            async with await AsyncTransactionClient._open(
                here, "tikv://server:2379", {"api_version": 2, **options}
            ) as db:
                return await work(db, here)

        return world.run(main(), 600)


async def trips_of(rt, call, after_s=0):
    # Earlier commits may still be removing their locks.
    await rt.sleep(after_s + 5 * TRIP_S)
    began = rt.now()
    await call
    return round((rt.now() - began) / TRIP_S, 2)


async def filled(db, kind, rows=ROWS, cities=CITIES):
    """Return a table whose rows, groups and indexes are in different regions."""
    users = Table(
        "user", User, key="id", unique=["email"], index=["city"], ids=Sequence("user"), prefix=kind.encode(),
        **KINDS[kind],
    )  # fmt: skip
    await db.split([users.schema.prefix + encode(("user", part)) for part in ("city", "email", 0, 1)])
    await users.put_many(db, [User(None, f"u{id}", id % cities) for id in range(1, rows + 1)])
    # The next block of ids is reserved now, and the first query compares the declaration with the catalog.
    await users.insert(db, User(None, None, cities))
    assert await users.select(city=1).count(db)
    return users
