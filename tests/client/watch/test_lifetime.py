"""How a watch begins and ends."""

import asyncio
import concurrent.futures
import gc
import os
import signal
import threading
import uuid
import warnings

import pytest

import pytikv
from pytikv.cluster.certificates import certificate_files, write_certificates
from tests.client.watch.conftest import QUICK, take, told, write
from tests.support import served_stores
from tests.support.serving import Serving
from tests.support.waiting import until, until_async
from tests.support.windows import press_ctrl_c

pytestmark = pytest.mark.python_version


def is_waiting(watch):
    core = getattr(watch, "_core", None) or getattr(watch, "target", watch)
    arrival = core._feed.inbox._arrival
    return arrival is not None and bool(arrival._wakers)


def test_closing_the_watch_ends_a_waiting_loop_and_closing_the_client_raises(db, watcher):
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        watches = [watcher.watch() for _ in range(3)]
        loops = [pool.submit(list, each) for each in (watches[0], watches[1].transactions(), watches[2])]
        until(lambda: all(map(is_waiting, watches)))
        for watch, loop in zip(watches[:2], loops, strict=False):
            watch.close()
            assert loop.result(10) == []
            assert watch.poll() is None
        watcher.close()
        with pytest.raises(pytikv.ClientClosed):
            loops[2].result(10)
        watches[2].close()


def test_a_deadline_ends_the_wait_but_not_the_watch(db, watcher):
    with watcher.watch() as changes:
        with pytikv.deadline(0.01), pytest.raises(pytikv.DeadlineExceeded):
            next(changes)
        write(db, {b"a": b"1"})
        assert len(take(changes, 1)) == 1


def signal_when_waiting(watch):
    thread = threading.Thread(target=lambda: (until(lambda: is_waiting(watch)), press_ctrl_c()))
    thread.start()
    return thread


@pytest.mark.windows
def test_ctrl_c_ends_the_wait_and_a_signal_handler_may_close_the_watch(db):
    with db.watch() as changes:
        thread = signal_when_waiting(changes)
        with pytest.raises(KeyboardInterrupt):
            take(changes, 1)
        thread.join()
        write(db, {b"a": b"1"})
        assert len(take(changes, 1)) == 1
        before = signal.signal(signal.SIGINT, lambda *_: changes.close())
        try:
            thread = signal_when_waiting(changes)
            assert take(changes, 1) == []
        finally:
            thread.join()
            signal.signal(signal.SIGINT, before)


def test_cancelling_ends_the_wait_and_loses_nothing(place, db):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url) as client:
            with pytest.raises(pytikv.InvalidArgument, match="has not begun"):
                await anext(client.watch())
            async with client.watch() as changes:
                transactions = changes.transactions()
                waiting = asyncio.ensure_future(anext(transactions))
                await until_async(lambda: is_waiting(changes))
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
                write(db, {b"a": b"1"})
                assert told((await asyncio.wait_for(anext(transactions), 20)).changes) == [(b"a", b"1", None)]

    asyncio.run(main())


def test_a_forked_child_cannot_read_the_watch_or_end_it(db):
    with db.watch() as changes:
        write(db, {b"a": b"1", b"b": b"1"})
        take(changes, 1)
        with warnings.catch_warnings(action="ignore"):
            pid = os.fork()
        if not pid:
            try:
                next(changes)
            except pytikv.ClientClosed:
                changes.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        write(db, {b"c": b"1"})
        assert [change.key for change in take(changes, 2)] == [b"b", b"c"]


def test_a_forgotten_watch_warns_and_stops(db):
    watch = db.watch()
    feed = watch._core._feed
    with pytest.warns(ResourceWarning, match="watch was not closed"):
        del watch
    gc.collect(0)
    until(feed._ended.done)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ({"prefix": "user_"}, "prefix must be bytes"),
        ({"prefix": b"a", "end": b"b"}, "not both"),
        ({"start": b"b", "end": b"b"}, "is empty"),
        ({"start_ts": 2**63}, "in the future"),
        ({"start_ts": "1"}, "start_ts must be an int"),
        ({"ordered": "no"}, "ordered must be True or False"),
        ({"keep": "gc_worker"}, "not allowed as the name"),
        ({"keep": "mailer", "keep_ttl": 0}, "keep_ttl must be"),
        ({"progress": 0}, "progress must be"),
        ({"buffer_bytes": 64}, "buffer_bytes must be"),
        ({"skip_source": 256}, "skip_source must be between 1 and 255"),
    ],
)
def test_bad_arguments_are_named(arguments, text):
    with (
        pytikv.TransactionClient.connect("embedded://:memory:") as db,
        pytest.raises(pytikv.InvalidArgument, match=text),
    ):
        db.watch(**arguments)


@pytest.mark.parametrize("is_served", [False, True])
def test_api_v1_needs_an_option_and_a_range_without_keys_that_begin_with_r(quick, connect, is_served):
    with Serving("1", feed=QUICK) as server:
        url = server.url if is_served else f"embedded://:memory:{uuid.uuid4().hex}"
        with pytikv.TransactionClient.connect(url, api_version=1) as db, connect(url, api_version=1) as watcher:
            with pytest.raises(pytikv.UnsupportedByServer, match=r"ends the TiKV process.*pytikv copy.*api_v1=True"):
                watcher.watch(b"user_")
            for keys in ({}, {"prefix": b"roles"}, {"start": b"q", "end": b"r\0"}, {"start": b"r\xff"}):
                with pytest.raises(pytikv.InvalidArgument, match=r"begin with b'r'.*pytikv copy"):
                    watcher.watch(**keys, api_v1=True)
            with watcher.watch(end=b"r", api_v1=True) as low, watcher.watch(start=b"s", api_v1=True) as high:
                write(db, {b"a": b"1", b"\xff\xff": b"2"})
                assert told(take(low, 1) + take(high, 1)) == [(b"a", b"1", None), (b"\xff\xff", b"2", None)]


@pytest.mark.long
def test_a_watch_uses_the_tls_of_its_client(tmp_path, connect):
    write_certificates(str(tmp_path))
    tls = pytikv.TLS(**certificate_files(str(tmp_path)))
    with (
        Serving("2", feed=QUICK, tls=tls) as server,
        pytikv.TransactionClient.connect(server.url, tls=tls) as db,
        connect(server.url, tls=tls) as watcher,
        watcher.watch() as changes,
    ):
        write(db, {b"a": b"1"})
        assert len(take(changes, 1)) == 1


@pytest.mark.long
def test_a_watch_follows_the_leader(tmp_path):
    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db, db.watch(b"a", api_v1=True) as changes:
            for store in cluster.stores:
                await cluster.lead(cluster.leaders()[0][1].region_id, store)
                async with db.begin() as txn:
                    await txn.put(b"a", store.address.encode())
                assert (await changes.poll(20)).value == store.address.encode()
                assert store.feeds.queues

    served_stores.run(test, tmp_path, feed=QUICK)
