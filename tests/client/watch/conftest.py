"""Both twins behind one blocking interface, on an embedded store and on a server, with short intervals."""

import asyncio
import inspect
import itertools
import threading

import pytest

import pytikv
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.watch import feed, subscriptions
from pytikv.embedded import feeds
from pytikv.server import serve
from pytikv.server.config import ServeConfig
from pytikv.server.feed.hub import FeedSettings
from pytikv.testing.sim import World
from tests.client.watch.watched import Watched
from tests.simulation.disk import Disk
from tests.support.places import EMBEDDED
from tests.support.waiting import until_async

QUICK = FeedSettings(min_ts_interval_s=0.01)


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    monkeypatch.setattr(feeds, "SETTINGS", QUICK)
    monkeypatch.setattr(feed, "TICK_S", 0.01)
    monkeypatch.setattr(feed, "STALL_S", 0.04)
    monkeypatch.setattr(subscriptions, "CROWDED_PAUSE_S", 0.05)


@pytest.fixture(params=[pytest.param("embedded", marks=EMBEDDED), "served"])
def place(request, new_place, quick):
    return new_place("served v2", stores=3, feed=QUICK) if request.param == "served" else new_place()


@pytest.fixture
def db(place):
    """A blocking client for the test's writes."""
    with place.connect() as client:
        yield client


class Driven:
    """Calls an asyncio object like its blocking twin. The event loop runs in another thread."""

    def __init__(self, loop, target):
        self._loop, self.target = loop, target

    def _call(self, function, *arguments, **options):
        async def call():
            result = function(*arguments, **options)
            return await result if inspect.isawaitable(result) else result

        result = asyncio.run_coroutine_threadsafe(call(), self._loop).result(30)
        is_twin = hasattr(result, "__anext__") or isinstance(result, pytikv.AsyncTransactionClient)
        return Driven(self._loop, result) if is_twin else result

    def __getattr__(self, name):
        found = getattr(self.target, name)
        return (lambda *arguments, **options: self._call(found, *arguments, **options)) if callable(found) else found

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def __iter__(self):
        return self

    def __next__(self):
        found = self._call(anext, self.target, None)
        if found is None:
            raise StopIteration
        return found


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request):
    """Returns a client of either twin."""
    if request.param == "blocking":
        yield pytikv.TransactionClient.connect
        return
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield Driven(loop, pytikv.AsyncTransactionClient).connect
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture
def watcher(place, connect):
    with connect(place.url) as client:
        yield client


@pytest.fixture
def play(monkeypatch):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)

    def run(test, **options):
        addresses = {"pd_addr": "server:2379", "addr": "server:20160", "status_addr": "server:20180"}
        config = ServeConfig(**addresses, insecure=True, api_version="2")
        with World(0) as world:
            server = serve.Server(world.process("server"), config, engine=Disk())
            world.run(server.start(), process="server")

            async def main():
                rt = world.process("main")
                db = await pytikv.AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2, **options})
                async with db:
                    await test(Watched(world, server, db))
                await until_async(lambda: not server.feeds.queues, rt=rt)

            try:
                world.run(main())
            finally:
                world.run(server.stop(), process="server")

    return run


def write(db, values, **options):
    """Commit a dictionary, in which None deletes. Return the commit timestamp."""
    with db.begin(**options) as txn:
        for key, value in values.items():
            txn.delete(key) if value is None else txn.put(key, value)
    return txn.commit_ts


def take(changes, count):
    with pytikv.deadline(20):
        return list(itertools.islice(changes, count))


def read_up_to(watch, ts):
    """Return the changes until the watch's position has reached `ts`."""
    found = []
    with pytikv.deadline(20):
        while watch.resume_ts < ts:
            if (change := watch.poll(0.01)) is not None:
                found.append(change)
    return found


def told(changes):
    return [(change.key, change.value, change.old) for change in changes]
