"""The real server and real clients in virtual time, for tests of transactions that conflict.

A round trip takes 1 ms, and work takes no time. A test is an async function with the fixture `sim` and the decorator
`in_simulation`.
"""

import functools
from collections import Counter

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.txn.retries.scheduler import Scheduler
from pytikv.server.config import ServeConfig
from pytikv.server.engine.interface import CF_LOCK
from pytikv.server.serve import Server
from pytikv.testing.sim import Link, World
from tests.simulation.disk import Disk
from tests.simulation.simulated import ignore_leftovers

TRIP_S = 0.001


class Simulation:
    """One server. The test runs in the process `main`, whose runtime is `rt`."""

    def __init__(self, world):
        self.world = world
        self.rt = world.process("main")
        self.disk = Disk()
        self.sent = []
        """The requests of the clients that were opened with `watched`."""
        self._clients = []

    def run(self, test):
        """Start the server, await the test, and close its clients."""
        there = self.world.process("server")
        there.blocking_max_s = 0.0
        addresses = {"pd_addr": "server:2379", "addr": "server:20160", "status_addr": "server:20180"}
        server = Server(there, ServeConfig(**addresses, api_version="2", insecure=True), engine=self.disk)
        self.world.run(server.start(), process="server")

        async def main():
            try:
                await test
            finally:
                for db in self._clients:
                    await db.close()

        self.world.run(main())

    async def connect(self, rt=None, *, watched=False, **options):
        """Return a client whose transactions are serializable. `rt`: its process, if that is not the test's."""
        options = {"api_version": 2, "isolation": "serializable", **options}
        if watched:
            options["interceptors"] = (self._note_request,)
        db = await AsyncTransactionClient._open(rt or self.rt, "tikv://server:2379", options)
        if rt is None:
            self._clients.append(db)
        # The client connects to the store now, and not while the test takes the time.
        await db.snapshot().get(b"warm-up")
        return db

    async def _note_request(self, rpc, proceed):
        self.sent.append(rpc)
        return await proceed(rpc)

    def requests(self):
        """Count the requests to the store by their name, and forget them."""
        names = Counter(rpc.name for rpc in self.sent if rpc.name.startswith("Kv"))
        self.sent.clear()
        return names

    async def seconds_of(self, *calls):
        """Await calls side by side, and return how long they took."""
        began = self.rt.now()
        await self.rt.gather(*calls)
        return self.rt.now() - began

    async def after(self, seconds, call):
        """Await a call after a pause."""
        await self.rt.sleep(seconds)
        return await call

    def locks(self):
        """Return the number of locks in the store."""
        return len(list(self.disk.scan(CF_LOCK)))

    async def assert_nothing_is_left(self):
        """Check that no client has a call in a wait queue, and that the store has no lock."""
        # Locks are released in the background.
        await self.rt.sleep(20 * TRIP_S)
        assert [len(queued_calls_of(db)) for db in self._clients] == [0] * len(self._clients)
        assert not any(map(held_keys_of, self._clients))
        assert self.locks() == 0


def _scheduler_of(db):
    backend = getattr(db, "_core", db)._connection.backend
    return None if backend is None else backend.shared.get(Scheduler)


def queued_calls_of(db):
    """Return a live view of the calls of a client that wait for a turn or have got one."""
    scheduler = _scheduler_of(db)
    return [] if scheduler is None else scheduler.queued


def held_keys_of(db):
    """Return the keys at which a call of a client has the turn."""
    scheduler = _scheduler_of(db)
    return [] if scheduler is None else list(scheduler.queues.by_key)


@pytest.fixture
def sim():
    world = World(1, link=Link(0.95 * TRIP_S / 2, 1.05 * TRIP_S / 2))
    with world:
        yield Simulation(world)


@pytest.fixture
def sim_with_deaths():
    """Like `sim`, for a test that kills a process with its client."""
    world = World(1, link=Link(TRIP_S / 2, TRIP_S / 2))
    with ignore_leftovers(world), world:
        yield Simulation(world)


def in_simulation(test):
    """Run an async test in the simulation of its fixture."""

    @functools.wraps(test)
    def run(**arguments):
        [simulation] = [one for one in arguments.values() if isinstance(one, Simulation)]
        simulation.run(test(**arguments))

    return run


async def add_one(txn, key=b"row"):
    """Add one to the counter in `key`, and return its previous value."""
    count = int(await txn.get(key) or 0)
    await txn.put(key, b"%d" % (count + 1))
    return count


async def take_seat(txn, guest):
    """Count the taken seats, take another, and return the previous count."""
    count = len([pair async for pair in txn.scan(b"seat/", b"seat0")])
    await txn.put(b"seat/%03d" % guest, b"%d" % count)
    return count


class Counted:
    """A function for `run` that counts its calls, which are the attempts."""

    def __init__(self, work):
        self._work = work
        self.attempts = 0

    def __call__(self, txn, *args):
        self.attempts += 1
        return self._work(txn, *args)
