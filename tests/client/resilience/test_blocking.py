"""Blocking and asyncio clients with all resilience options, and a real server behind a proxy."""

import asyncio
import contextlib
import threading

import pytest

import pytikv
from pytikv import BreakerPolicy, BulkheadPolicy, CircuitOpen, Overloaded
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.resilience.breaker import Breaker
from pytikv.testing.proxy import FaultProxy
from pytikv.wire.channel import ClientChannel
from tests.support.serving import Serving
from tests.support.waiting import until

QUICK = BreakerPolicy(min_calls=4, slow_s=0.5, open_s=0.3, probes=1)


@pytest.fixture
def server():
    with Serving() as server:
        yield server


def through(client, proxy):
    """Send a client's requests to the store through a proxy."""
    cluster = client._backend._cluster
    for store in cluster.stores.entries():
        store.address = store.way = proxy.address
    # The store keeps the proxy's address.
    cluster.stores.put = lambda meta: cluster.stores.entry(meta.id)


@pytest.fixture
def proxy(server):
    host, port = store_address(server)
    with FaultProxy(host, port) as proxy:
        yield proxy


def store_address(server):
    with server.connect() as kv:
        [store] = kv._core._backend._cluster.stores.entries()
        host, _, port = store.address.rpartition(":")
        return host, int(port)


@pytest.mark.long
def test_threads_share_the_slots_of_a_store(server, proxy):
    policy = BulkheadPolicy(max_in_flight=2, max_queue=2, max_queue_s=0.05)
    with server.connect(
        bulkhead=policy, breaker=True, retry_budget=True, adaptive_limit=True, timeout=60, rpc_timeout=60
    ) as kv:
        through(kv._core, proxy)
        kv.put(b"k", b"v")
        proxy.stall()
        results = []

        def work():
            try:
                results.append(kv.get(b"k"))
            except pytikv.TikvError as error:
                results.append(error)

        threads = [threading.Thread(target=work) for _ in range(12)]
        for thread in threads:
            thread.start()
        until(lambda: len(results) == 10)
        proxy.heal()
        for thread in threads:
            thread.join()
        assert results.count(b"v") == 2
        assert all(result == b"v" or type(result) is Overloaded for result in results)
        [state] = [one for one in kv._core._backend._cluster.guards.snapshot() if one.address == proxy.address]
        assert (state.in_flight, state.queued) == (0, 0)


@pytest.mark.long
def test_a_breaker_opens_and_closes_for_a_blocking_client(server, proxy, monkeypatch):
    backoff, batch, waits = Backoffer.backoff, ClientChannel.batch, []
    monkeypatch.setattr(Backoffer, "backoff", lambda *args, **more: waits.append("pause") or backoff(*args, **more))
    monkeypatch.setattr(ClientChannel, "batch", lambda *args: waits.append("request") or batch(*args))

    def is_refused():
        waits.clear()
        with pytest.raises(pytikv.TikvError) as failed:
            kv.with_options(timeout=0.6, rpc_timeout=0.2).get(b"k")
        return failed.type is CircuitOpen

    def is_served():
        with contextlib.suppress(pytikv.TikvError):
            assert kv.get(b"k") == b"v"
            return True

    with server.connect(breaker=QUICK) as kv:
        through(kv._core, proxy)
        kv.put(b"k", b"v")
        proxy.stall()
        with monkeypatch.context() as patch:
            # The clock of the open breaker stands still, so that no probe is due on a slow machine.
            is_due = Breaker.is_due
            patch.setattr(Breaker, "is_due", lambda self, now: is_due(self, self._opened_at))
            assert any(is_refused() for _ in range(20))
            assert is_refused()
            assert not waits
        proxy.heal()
        until(is_served)
        assert kv.get(b"k") == b"v"


@pytest.mark.long
def test_a_single_store_is_hedged_over_another_connection(server, proxy):
    with server.connect(hedge_after_ms=30, hedge_ratio=1.0) as kv:
        through(kv._core, proxy)
        kv.put(b"k", b"v")
        assert kv.get(b"k") == b"v"
        pool = kv._core._backend._cluster.connections
        before, open_before = proxy.connections, pool.open_connections
        proxy.delay(0.1)
        for _ in range(3):
            assert kv.get(b"k") == b"v"
        # Each hedged read opens at most one connection, and idle connections are reused.
        assert before < proxy.connections <= before + 3
        assert pool.open_connections == open_before
        proxy.heal()
        assert kv.get(b"k") == b"v"
        kv.put(b"k", b"w")
        assert kv.get(b"k") == b"w"


@pytest.mark.long
def test_everything_on_in_asyncio(server):
    async def main():
        client = await pytikv.AsyncRawClient.connect(
            server.url,
            breaker=BreakerPolicy(slow_s=60.0),
            bulkhead=BulkheadPolicy(max_in_flight=64, max_queue_s=30.0),
            adaptive_limit=True,
            retry_budget=0.1,
            hedge_after_ms="p95",
            interceptors=(passing,),
        )
        async with client:
            await client.batch_put({b"%03d" % n: b"v" for n in range(300)})
            values = await asyncio.gather(*(client.get(b"%03d" % n) for n in range(300)))
            assert set(values) <= {b"v"}
            assert [key async for key, _ in client.scan(b"0", b"1")][:3] == [b"000", b"001", b"002"]

    async def passing(rpc, proceed):
        names.add(rpc.name)
        return await proceed(rpc)

    names = set()
    asyncio.run(main())
    assert {"RawBatchPut", "RawGet", "RawScan"} <= names


def test_transactions_with_everything_on(server):
    options = {"breaker": True, "bulkhead": 64, "adaptive_limit": True, "retry_budget": 0.1, "hedge_after_ms": 50}
    with pytikv.TransactionClient.connect(server.url, **options) as db:
        for number in range(20):
            with db.begin() as txn:
                txn.put(b"t%d" % number, b"v")
        snapshot = db.snapshot()
        assert {snapshot.get(b"t%d" % number) for number in range(20)} == {b"v"}
        assert len(snapshot.batch_get([b"t%d" % number for number in range(20)])) == 20
