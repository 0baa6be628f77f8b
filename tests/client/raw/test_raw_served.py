"""Both raw clients with a server on real sockets: splits under load, broken connections, threads, tasks, forks."""

import asyncio
import gc
import itertools
import random
import re
import subprocess
import sys
import threading
import warnings
from collections.abc import Callable
from pathlib import Path
from types import FrameType

import pytest

import pytikv
from pytikv import ConfigError, ConnectionFailed, DeadlineExceeded, Outcome, UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.server.pd import region_service
from pytikv.testing.proxy import FaultProxy
from pytikv.wire.server_calls import ServerStream
from tests.support.paths import ROOT
from tests.support.windows import posix_only

pytestmark = pytest.mark.python_version

MODES = ["1", "1ttl", "2"]


@pytest.mark.parametrize("mode", ["1", "2"])
def test_splits_while_reading_and_writing(serving, mode: str) -> None:
    keys = [b"%04d" % n for n in range(600)]
    failures: list[BaseException] = []
    with serving(mode) as server, server.connect() as kv:
        kv.batch_put({key: b"v" + key for key in keys})
        stop = threading.Event()

        def work(seed: int) -> None:
            rng = random.Random(seed)
            try:
                while not stop.is_set():
                    key = rng.choice(keys)
                    assert kv.get(key) == b"v" + key
                    low, high = sorted(rng.choices(range(600), k=2))
                    reverse = rng.random() < 0.5
                    found = [k for k, _ in kv.scan(keys[low], keys[high], reverse=reverse, batch_size=37)]
                    assert found == (keys[low:high][::-1] if reverse else keys[low:high])
                    sample = rng.sample(keys, 20)
                    assert list(kv.batch_get(sample)) == sample
                    kv.put(b"w%d" % seed, b"x")
            except BaseException as error:
                failures.append(error)

        workers = [threading.Thread(target=work, args=(seed,)) for seed in range(3)]
        for worker in workers:
            worker.start()
        for key in random.Random(1).sample(keys, 20):
            server.split(key)
        stop.set()
        for worker in workers:
            worker.join(60)
        assert not failures
        assert [k for k, _ in kv.scan(b"0", b"9")] == keys
        assert kv.checksum(b"0", b"9").total_kvs == 600
        kv.batch_delete(keys[:300])
        kv.delete_range(b"0400", b"0500")
        assert [k for k, _ in kv.scan(b"0", b"9")] == keys[300:400] + keys[500:]


def modules_of(work: Callable[[], object]) -> set[str]:
    """Return the modules of pytikv whose functions `work` calls in this thread."""
    top = f"{Path(pytikv.__file__).parent}/"
    found: set[str] = set()

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(top):
            found.add(frame.f_code.co_filename.removeprefix(top))

    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(None)
    return found


@posix_only("the page describes the blocking sockets of Linux")
def test_a_get_passes_through_the_modules_that_the_docs_name(serving) -> None:
    page = (ROOT / "docs" / "design" / "request-path.md").read_text("utf-8")
    table = page.partition("\n## A get, step by step\n")[2].partition("\n\nThe context of the request")[0]
    with serving("1") as server, server.connect() as kv:
        kv.put(b"k", b"v")
        kv.get(b"k")
        # The encoded head of a message is renewed once in 128 requests, so the second get may be the ordinary one.
        walks = [modules_of(lambda: kv.get(b"k")) for _ in range(2)]
    assert min(walks, key=len) == set(re.findall(r"`([\w/]+\.py)`", table))


def test_asyncio_with_many_in_flight(serving) -> None:
    async def body(url: str, version: int) -> None:
        async with await pytikv.AsyncRawClient.connect(url, api_version=version) as kv:

            async def one(n: int) -> None:
                key = b"%05d" % n
                await kv.put(key, b"v%d" % n)
                assert await kv.get(key) == b"v%d" % n

            await asyncio.gather(*(one(n) for n in range(500)))
            found = [key async for key, _ in kv.scan(batch_size=64)]
            assert found == [b"%05d" % n for n in range(500)]
            assert [k async for k, _ in kv.scan(limit=2, reverse=True)] == [b"00499", b"00498"]
            assert (await kv.compare_and_swap(b"c", None, b"1")).swapped
            await kv.delete_prefix(b"0")
            assert [key async for key, _ in kv.scan_prefix(b"0")] == []

    with serving("2") as server:
        asyncio.run(body(server.url, server.api_version))


@pytest.mark.long
def test_a_response_of_more_than_64_mib(serving) -> None:
    with serving("1") as server, server.connect() as kv:
        for n in range(10):
            kv.put(b"%d" % n, bytes(7_000_000))
        assert [len(value) for _, value in kv.scan()] == [7_000_000] * 10


@pytest.mark.long
@pytest.mark.breaks_connections
def test_responses_that_are_too_large_together(serving) -> None:
    """Each response is within `max_message_bytes`, but not all of them in one message."""
    keys = [b"large%02d" % n for n in range(40)]
    values = {key: key * 4000 for key in keys}
    options = {"max_message_bytes": 1 << 16, "retry_lost_writes": True}
    with serving("1") as server, server.connect(**options) as kv:
        kv.batch_put(values)
        assert dict(kv.scan()) == dict(kv.scan(reverse=True)) == kv.batch_get(keys) == values

        async def main() -> None:
            async with await pytikv.AsyncRawClient.connect(server.url, grpc_concurrency=1, **options) as client:
                reads = [client.get(key) for key in keys]
                *found, small, _ = await asyncio.gather(*reads, client.get(b"small"), client.put(b"w", b"1"))
                assert dict(zip(keys, found, strict=True)) == values
                assert small is None

        asyncio.run(main())


def test_keyspaces(serving) -> None:
    with serving("2", keyspaces=("shop",)) as server:
        with pytikv.RawClient.connect(f"{server.url}/shop") as shop, server.connect() as default:
            shop.put(b"k", b"1")
            assert default.get(b"k") is None
            assert list(shop.scan()) == [(b"k", b"1")]
            assert list(shop.scan(reverse=True)) == [(b"k", b"1")]
        with pytest.raises(ConfigError, match="nope"):
            pytikv.RawClient.connect(f"{server.url}/nope")


@pytest.mark.parametrize("use_query_region", [True, False])
def test_region_lookups_on_a_stream(serving, monkeypatch, use_query_region: bool) -> None:
    streamed: list[int] = []  # the number of keys in each message
    answer = region_service._query

    def watched(pd, request):
        streamed.append(len(request.keys))
        return answer(pd, request)

    async def read(url: str) -> None:
        async with await pytikv.AsyncRawClient.connect(url, use_query_region=use_query_region) as kv:
            found = await asyncio.gather(*(kv.get(b"%02d" % n) for n in range(20)))
            assert found == [b"v%02d" % n for n in range(20)]

    monkeypatch.setattr(region_service, "_query", watched)
    with serving("1") as server:
        with server.connect(use_query_region=use_query_region) as kv:
            for n in range(20):
                kv.put(b"%02d" % n, b"v%02d" % n)
        assert bool(streamed) is use_query_region
        for n in range(1, 20):
            server.split(b"%02d" % n)
        streamed.clear()
        asyncio.run(read(server.url))
    assert (max(streamed, default=0) > 1) is use_query_region


@pytest.mark.parametrize(("score", "is_avoided"), [(100, True), (1, False)])
def test_a_store_that_reports_slowness_is_avoided(serving, monkeypatch, score: int, is_avoided: bool) -> None:
    with serving("1") as server, server.connect() as kv:
        store_id = server.server.store.id
        feedback = kvrpcpb.HealthFeedback(store_id=store_id, slow_score=score)
        tail = tikvpb.BatchCommandsResponse(health_feedback=feedback).SerializeToString()

        send = ServerStream.send

        def send_and_tell(stream, message):
            send(stream, message + tail if stream.info.path.endswith(b"/BatchCommands") else message)

        monkeypatch.setattr(ServerStream, "send", send_and_tell)
        cluster = kv._core._backend._cluster
        kv.put(b"k", b"v")
        assert cluster.stores.entry(store_id).is_avoided(cluster.rt.now()) is is_avoided
        assert kv.get(b"k") == b"v"


def test_a_store_without_ttl_gets_no_ttl_request(serving) -> None:
    with serving("1") as server:
        with server.connect() as kv, pytest.raises(UnsupportedByServer, match="TTL"):
            kv.get_ttl(b"k")
        with server.connect(ttl=False) as kv, pytest.raises(UnsupportedByServer):
            kv.get_ttl(b"k")


def test_nobody_there() -> None:
    with pytest.raises(ConnectionFailed, match=r"127\.0\.0\.1:1"):
        pytikv.RawClient.connect("tikv://127.0.0.1:1", timeout=0.5)


# --- connections that break: a proxy stands before the store ----------------------------------------------------------


@pytest.fixture
def proxied(serving):
    """A client whose requests to the store go through a proxy, and this proxy."""
    with (
        serving("1") as server,
        FaultProxy("127.0.0.1", server.server.port) as proxy,
        server.connect(timeout=60, rpc_timeout=20) as kv,
    ):
        cluster = kv._core._backend._cluster
        for store in cluster.stores.entries():
            store.address = store.way = proxy.address
        # The store keeps the proxy's address.
        cluster.stores.put = lambda meta: cluster.stores.entry(meta.id)
        kv.put(b"warm", b"v")
        yield kv, proxy


def test_a_cut_connection_is_replaced(proxied) -> None:
    kv, proxy = proxied
    for n in range(2):
        proxy.cut()
        # The put is written to the old connection, which was in use a moment ago.
        kv.with_options(retry_lost_writes=True).put(b"k", b"%d" % n)
        proxy.cut()
        assert kv.get(b"k") == b"%d" % n


@pytest.mark.long
@pytest.mark.parametrize("fault", ["reset", "silence"])
def test_a_lost_response_is_undetermined(proxied, fault) -> None:
    kv, proxy = proxied

    def outcome_of(operation, seconds):
        if fault == "silence":
            proxy.drop("down")
        else:
            proxy.reset_after(1)
        with pytest.raises((ConnectionFailed, DeadlineExceeded, pytikv.BatchError)) as caught:
            operation(seconds)
        proxy.heal()
        proxy.cut()
        kv.with_options(retry_lost_writes=True).delete(b"k")
        return caught.value.outcome

    # On a busy machine, a short timeout may end before the request is sent.
    limits_s = (0.5, 4, 32) if fault == "silence" else (20,)
    for operation in (
        lambda seconds: kv.with_options(rpc_timeout=seconds).put(b"k", b"v"),
        lambda seconds: kv.with_options(rpc_timeout=seconds).delete(b"k"),
        lambda seconds: kv.with_options(rpc_timeout=seconds).batch_put({b"k": b"v"}),
        lambda seconds: kv.with_options(timeout=seconds).compare_and_swap(b"k", None, b"v"),
        lambda seconds: kv.with_options(timeout=seconds).add(b"k", b"v"),
    ):
        assert any(outcome_of(operation, seconds) is Outcome.UNDETERMINED for seconds in limits_s)


def test_a_lost_put_is_sent_again_with_retry_lost_writes(proxied) -> None:
    kv, proxy = proxied
    proxy.drop("down")
    threading.Timer(0.7, lambda: (proxy.heal(), proxy.cut())).start()
    kv.with_options(rpc_timeout=0.5, retry_lost_writes=True).put(b"k", b"v")
    assert kv.get(b"k") == b"v"


def test_a_silent_store_ends_in_time(proxied) -> None:
    kv, proxy = proxied
    proxy.stall()
    with pytikv.deadline(0.3), pytest.raises((DeadlineExceeded, ConnectionFailed)) as caught:
        kv.get(b"k")
    assert caught.value.outcome is Outcome.NOT_APPLIED
    # On a busy machine, a short deadline may end before the request is sent.
    for seconds in (0.3, 3, 30):
        with pytikv.deadline(seconds), pytest.raises((DeadlineExceeded, ConnectionFailed)) as caught:
            kv.put(b"k", b"v")
        if caught.value.outcome is not Outcome.NOT_APPLIED:
            break
    assert caught.value.outcome is Outcome.UNDETERMINED
    proxy.heal()
    proxy.cut()
    assert kv.get(b"warm") == b"v"
    kv.put(b"k", b"v")


def test_cancelled_tasks_leave_the_client_sound(serving) -> None:
    async def body(url: str) -> None:
        async with await pytikv.AsyncRawClient.connect(url) as kv:
            await kv.put(b"k", b"v")
            tasks = [asyncio.create_task(kv.get(b"k")) for _ in range(200)]
            await asyncio.sleep(0)
            for task in itertools.islice(tasks, 0, None, 2):
                task.cancel()
            answers = await asyncio.gather(*tasks, return_exceptions=True)
            assert {answer for answer in answers if isinstance(answer, bytes)} == {b"v"}
            assert await kv.get(b"k") == b"v"

    with serving("1") as server:
        asyncio.run(body(server.url))


# --- life -------------------------------------------------------------------------------------------------------------


def test_use_after_close(serving) -> None:
    with serving("1") as server:
        kv = server.connect()
        view = kv.with_options(timeout=1.0)
        kv.close()
        kv.close()
        for client in (kv, view):
            with pytest.raises(pytikv.ClientClosed):
                client.get(b"k")

        async def body() -> None:
            client = await pytikv.AsyncRawClient.connect(server.url)
            await client.close()
            await client.close()
            with pytest.raises(pytikv.ClientClosed):
                await client.get(b"k")

        asyncio.run(body())


def test_running_calls_finish_when_an_asyncio_client_is_closed(serving) -> None:
    async def commit(db: pytikv.AsyncTransactionClient, number: int) -> None:
        async with await db.begin() as txn:
            for part in range(3):
                await txn.put(b"t%d-%d" % (number, part), b"v")
            began.set()

    async def body(url: str) -> None:
        kv, db = await pytikv.AsyncRawClient.connect(url), await pytikv.AsyncTransactionClient.connect(url)
        tasks = [asyncio.create_task(kv.put(b"r%d" % number, b"v")) for number in range(20)]
        tasks += [asyncio.create_task(commit(db, number)) for number in range(5)]
        await began.wait()
        await asyncio.gather(kv.close(), db.close())
        for answer in await asyncio.gather(*tasks, return_exceptions=True):
            # A transaction that had not called commit yet is refused.
            assert answer is None or (isinstance(answer, pytikv.ClientClosed) and answer.outcome is Outcome.NOT_APPLIED)

    began = asyncio.Event()
    with serving("1") as server:
        asyncio.run(body(server.url))


def test_a_forgotten_client_warns_and_does_not_hang(serving) -> None:
    with serving("1") as server:
        kv = server.connect()
        kv.put(b"k", b"v")
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            del kv
            gc.collect()
        assert any("not closed" in str(warning.message) for warning in caught)


@pytest.mark.long
def test_a_forked_child_connects_again_and_the_parent_continues(serving) -> None:
    code = """
import os, sys, pytikv
kv = pytikv.RawClient.connect(sys.argv[1])
kv.put(b"k", b"v")
pid = os.fork()
if pid == 0:
    assert kv.get(b"k") == b"v"
    kv.close()
    with pytikv.RawClient.connect(sys.argv[1]) as own:
        assert own.get(b"k") == b"v"
    raise SystemExit(0)
assert os.waitpid(pid, 0)[1] == 0
assert kv.get(b"k") == b"v"
kv.close()
print("done")
"""
    with serving("1") as server:
        # Python warns of every fork of a process with threads, which is the case here.
        warnings = ["-W", "error", "-W", "ignore:This process:DeprecationWarning"]
        command = [sys.executable, *warnings, "-c", code, server.url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "done\n", done.stderr


def test_a_response_may_need_longer_than_rpc_timeout(proxied) -> None:
    kv, proxy = proxied
    kv.put(b"large", large := bytes(1 << 20))
    # The proxy delays each 64 KiB, so the response to a health check waits behind the value.
    proxy.delay(0.03)
    assert kv.with_options(rpc_timeout=0.25, timeout=20).get(b"large") == large
