"""The change feed of the embedded store, whose writers are threads."""

import asyncio
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.embedded import feeds
from pytikv.errors import ClientClosed
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.feed.hub import FeedSettings, Tap
from pytikv.server.feed.subscription import Subscription
from pytikv.types import EVERYTHING
from tests.support.feed_calls import Writer, errors_of, resolved_of, told
from tests.support.feed_witness import Witness, stored_versions

REQUEST = cdcpb.ChangeDataRequest(region_id=1, request_id=1)
COMMITS = [{}, {"one_pc": False}, {"one_pc": False, "async_commit": False}, {"pessimistic": True}]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(feeds, "SETTINGS", FeedSettings(min_ts_interval_s=0.001))


class Watcher:
    def __init__(self, db):
        self.backend = db._backend
        self.store = self.backend._store
        self.writer = Writer(self.store.txn, self.store.pd.get_ts)
        self.feed = self.backend.open_feed()
        self.feed.send(REQUEST)

    async def until(self, is_enough):
        messages, deadline = [], self.backend.rt.now() + 20
        while not is_enough(messages):
            messages.append(await self.feed.receive(deadline))
        return messages


def watching(test, url="embedded://:memory:"):
    async def main():
        async with await pytikv.AsyncTransactionClient.connect(url, api_version=1) as db:
            watcher = Watcher(db)
            await watcher.until(resolved_of)
            await test(watcher)
        assert (watcher.store.txn.runner.tap, watcher.store._feeds.hub.queues) == (None, {})

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("on_disk", [False, True])
def test_subscriptions_miss_nothing_that_threads_write(tmp_path, on_disk):
    url = f"embedded://{tmp_path}/db" if on_disk else "embedded://:memory:feed"

    def write(seed):
        rng = random.Random(seed)
        with pytikv.TransactionClient.connect(url, sync=False) as db:
            for number in range(40):
                with db.begin(**rng.choice(COMMITS)) as txn:
                    for key in rng.sample(range(4), 2):
                        value = rng.choice([None, b"%d" % number, b"%300d" % number])
                        txn.delete(b"%d %d" % (seed, key)) if value is None else txn.put(b"%d %d" % (seed, key), value)

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(url, sync=False) as db:
            backend, witnesses = db._backend, []
            with ThreadPoolExecutor(3) as pool:
                writers = [pool.submit(write, seed) for seed in range(3)]
                last_ts = None
                while last_ts is None:
                    last_ts = await db.current_timestamp() if all(writer.done() for writer in writers) else None
                    feed, witness, count = backend.open_feed(), Witness(EVERYTHING, 0), 0
                    feed.send(REQUEST)
                    while count < 20 or witness.resolved_ts < (last_ts or 1):
                        witness.take(await feed.receive(backend.rt.now() + 20))
                        count += 1
                    feed.close()
                    witnesses.append(witness)
            for writer in writers:
                writer.result()
            stored = stored_versions(backend._store.engine)
            assert len(witnesses[-1].versions) == len(stored) == 240
            for witness in witnesses:
                witness.check(stored)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        asyncio.run(main())
    finally:
        sys.setswitchinterval(interval)


@pytest.mark.parametrize("kind", ["one phase", "async commit", "second phase"])
def test_a_write_that_has_not_reached_the_tap_holds_the_resolved_timestamp(monkeypatch, kind):
    async def test(watcher):
        writer, written, go_on, wrote = watcher.writer, threading.Event(), threading.Event(), Tap.wrote
        start_ts = writer.prewrite([(b"a", b"1")])[0] if kind == "second phase" else writer.ts()

        def late(*arguments):
            written.set()
            assert go_on.wait(20)
            wrote(*arguments)

        def write():
            if kind == "second phase":
                return writer.commit([b"a"], start_ts)
            response = writer.prewrite([(b"a", b"1")], start_ts, use_async_commit=True, try_one_pc=kind == "one phase")
            return response[1].min_commit_ts

        monkeypatch.setattr(Tap, "wrote", late)
        writing = asyncio.ensure_future(asyncio.to_thread(write))
        await asyncio.to_thread(written.wait, 20)
        messages = await watcher.until(lambda messages: len(resolved_of(messages)) == 3)
        go_on.set()
        assert max(resolved_of(messages)) < await writing

    watching(test)


def test_a_write_that_is_in_the_snapshot_and_reaches_the_tap_later_comes_once(monkeypatch):
    async def test(watcher):
        held = []
        with monkeypatch.context() as patch:
            patch.setattr(Tap, "wrote", lambda *arguments: held.append(arguments))
            watcher.writer.put((b"a", b"1"))
        watcher.feed.send(cdcpb.ChangeDataRequest(region_id=1, request_id=2))
        messages = await watcher.until(told)
        Tap.wrote(*held[0])
        messages += await watcher.until(lambda messages: told(messages, 1))
        assert [kind for kind, *_ in told(messages, 2)] == ["COMMITTED", "INITIALIZED"]

    watching(test)


def test_ctrl_c_between_a_write_and_the_tap_ends_the_subscription(monkeypatch):
    async def test(watcher):
        def interrupt(*_):
            raise KeyboardInterrupt

        monkeypatch.setattr(Tap, "wrote", interrupt)
        with pytest.raises(KeyboardInterrupt):
            watcher.writer.put((b"a", b"1"))
        assert errors_of(await watcher.until(errors_of)) == [(1, "region_not_found")]

    watching(test)


def test_an_interrupted_step_closes_the_stream(monkeypatch):
    async def test(watcher):
        def interrupt(*_):
            raise KeyboardInterrupt

        monkeypatch.setattr(Subscription, "advance", interrupt)
        with pytest.raises(KeyboardInterrupt):
            await watcher.until(told)
        assert not watcher.store._feeds.hub.queues
        with pytest.raises(ClientClosed):
            await watcher.until(told)

    watching(test)


def test_timeouts_and_cancellations_lose_nothing(tmp_path):
    async def test(watcher):
        keys, messages = [b"%02d" % number for number in range(20)], []
        for turns, key in enumerate(keys):
            watcher.writer.put((key, b"1"))
            task = asyncio.ensure_future(watcher.feed.receive(0.0 if turns % 2 else None))
            for _ in range(turns // 2):
                await asyncio.sleep(0)
            task.cancel()
            (result,) = await asyncio.gather(task, return_exceptions=True)
            messages += [result] if isinstance(result, cdcpb.ChangeDataEvent) else []
        messages += await watcher.until(lambda more: len(told(messages + more)) == len(keys))
        assert [key for _, key, *_ in told(messages)] == keys

    watching(test, f"embedded://{tmp_path}/db")


def test_closing_a_client_ends_its_streams_and_frees_the_directory(tmp_path):
    async def main():
        url = f"embedded://{tmp_path}/db"
        db, other = [await pytikv.AsyncTransactionClient.connect(url, api_version=1) for _ in range(2)]
        watcher, idle = Watcher(db), other._backend.open_feed()
        watcher.writer.put(*((b"%d" % number, b"1") for number in range(2000)))
        # The scan is under way, and has a snapshot.
        await watcher.until(told)
        waiting = asyncio.ensure_future(idle.receive())
        await asyncio.sleep(0)
        await other.close()
        with pytest.raises(ClientClosed):
            await waiting
        await watcher.until(told)
        await db.close()
        with pytest.raises(ClientClosed):
            await watcher.until(told)
        with pytest.raises(ClientClosed):
            watcher.backend.open_feed()
        await (await pytikv.AsyncTransactionClient.connect(url)).close()

    asyncio.run(main())
