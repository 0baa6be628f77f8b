"""Long scans of both APIs and both twins, with a server on real sockets and embedded."""

import asyncio
import itertools
import threading

import pytest

import pytikv
from pytikv.client.pages import Paging
from pytikv.observe import telemetry
from tests.support.older_tikv import OWN_REGIONS

pytestmark = [pytest.mark.python_version, pytest.mark.protobuf_runtime]

PAIRS = {b"k%04d" % n: b"v" * (n % 40 if n > 2500 else 9) for n in range(3000)}
EAGER = Paging(first=4, long_after=4, most=64)


@pytest.fixture(params=["raw", "txn"])
def kind(request):
    return request.param


@pytest.fixture
def start(new_place):
    """Return the URL of a new store: "embedded", or a server with an API version."""
    return lambda place: new_place(place if place == "embedded" else f"served v{place}").url


def connect(kind, url, pairs=PAIRS, **options):
    if kind == "raw":
        client = pytikv.RawClient.connect(url, **options)
        client.batch_put(pairs)
        return client
    client = pytikv.TransactionClient.connect(url, **options)
    with client.begin() as txn:
        for key, value in pairs.items():
            txn.put(key, value)
    return client


def reader(client):
    return client.snapshot() if hasattr(client, "snapshot") else client


@pytest.mark.parametrize(
    ("kind", "place"),
    [("raw", "1"), ("raw", "2"), ("txn", "2"), ("raw", "embedded"), ("txn", "embedded")],
    indirect=["kind"],
)
def test_results(start, kind, place):
    url = start(place)
    with connect(kind, url) as client:
        client.split([b"k1500"])
        assert list(reader(client).scan()) == list(PAIRS.items())
        assert list(reader(client).scan(reverse=True, keys_only=True, limit=2900)) == [
            (key, b"") for key in sorted(PAIRS, reverse=True)[:2900]
        ]


def test_a_reverse_scan_refuses_swapped_bounds(start, kind):
    with connect(kind, start("embedded"), {b"b": b"1"}) as client:
        for low, high, count in [(b"a", b"c", 1), (b"b", b"b", 0), (b"a", None, 1), (None, b"c", 1)]:
            assert len(list(reader(client).scan(low, high, reverse=True))) == count
        assert not list(reader(client).scan(b"c", b"a"))
        with pytest.raises(pytikv.InvalidArgument, match="pass the lower key first"):
            reader(client).scan(b"c", b"a", reverse=True)
        with pytest.warns(UserWarning, match="pass the lower key first"):
            assert not list(reader(client.with_options(strict=False)).scan(b"c", b"a", reverse=True))


def test_a_blocking_scan_reads_ahead_between_calls_and_can_be_dropped(start, kind):
    arrived = threading.Semaphore(0)

    async def note(rpc, proceed):
        data = await proceed(rpc)
        if rpc.name.endswith("Scan"):
            arrived.release()
        return data

    few = dict(itertools.islice(PAIRS.items(), 300))
    with connect(kind, start("2"), few, interceptors=note, max_connections=2) as client:
        for _ in range(4):
            scan = reader(client).scan(batch_size=EAGER)
            assert len(list(itertools.islice(scan, 5))) == 5
            assert all(arrived.acquire(timeout=10) for _ in range(3)), "two pages were used, and the third has arrived"
            assert reader(client).get(b"k0000") == PAIRS[b"k0000"]
        # Scans are dropped while their requests are on the way, and the last scan outlives the client.
        for _ in range(10):
            scan = reader(client).scan(batch_size=EAGER)
            assert len(list(itertools.islice(scan, 5))) == 5
    with pytest.raises(pytikv.ClientClosed):
        list(scan)


@pytest.mark.needs(OWN_REGIONS)
def test_an_asyncio_scan_is_sent_before_the_caller_works_and_can_be_dropped(start, kind):
    url, sent = start("2"), []

    async def note(rpc, proceed):
        sent.append(rpc.name)
        return await proceed(rpc)

    async def body():
        cls = pytikv.AsyncRawClient if kind == "raw" else pytikv.AsyncTransactionClient
        async with await cls.connect(url, interceptors=note) as client:
            assert [pair async for pair in reader(client).scan(batch_size=EAGER)] == list(few.items())
            sent.clear()
            async for key, _ in reader(client).scan(batch_size=EAGER):
                if key == b"k0004":
                    break
            assert len(sent) == 3

    few = dict(itertools.islice(PAIRS.items(), 300))
    connect(kind, url, few).close()
    asyncio.run(body())


@pytest.mark.parametrize("place", ["2", "embedded"])
def test_a_page_that_has_grown_is_refused_if_its_values_are_large(start, kind, place):
    pairs = {b"k%03d" % n: bytes(20_000 if 100 <= n < 130 else 1) for n in range(200)}
    paging = EAGER._replace(page_bytes=30_000, max_bytes=100_000)
    with connect(kind, start(place), pairs) as client:
        scan = reader(client)._core._scan(None, None, None, False, False, paging)
        pages = list(iter(lambda: client._rt.run(scan.next_page()), []))
    assert dict(itertools.chain(*pages)) == pairs
    assert max(sum(len(value) for _, value in page) for page in pages) <= 100_000


def test_a_transaction_scans_what_it_had_written_at_the_start(start):
    few = dict(itertools.islice(PAIRS.items(), 300))
    with connect("txn", start("2"), few) as client, client.begin() as txn:
        txn.put(b"k0200", b"own")
        found = {}
        for key, value in txn.scan(batch_size=EAGER):
            found[key] = value
            txn.put(b"k%04d" % (int(key[1:]) + 70), b"later")
        assert found == few | {b"k0200": b"own"}


@pytest.mark.needs(OWN_REGIONS)
def test_each_request_is_observed_once(start, kind):
    class Sink(telemetry.Sink):
        def on_step(self, record, step):
            if step.name.endswith("Scan"):
                steps.append((record.method, step.status))

    steps, sink = [], Sink()
    with connect(kind, start("2"), dict(itertools.islice(PAIRS.items(), 100))) as client:
        telemetry.install(sink)
        try:
            assert len(list(reader(client).scan(batch_size=EAGER))) == 100
        finally:
            telemetry.remove(sink)
    assert steps == [("raw_scan" if kind == "raw" else "snapshot_scan", "ok")] * 4


@pytest.mark.parametrize("batch_size", [1, 2])
def test_a_reverse_scan_ends_at_the_empty_key(kind, batch_size):
    """In API v1 the empty key has no prefix, and as the end of the remaining range it would mean "no limit"."""
    with connect(kind, "embedded://:memory:", {b"": b"1", b"a": b"2"}, api_version=1) as client:
        scan = reader(client).scan(reverse=True, batch_size=batch_size)
        assert list(itertools.islice(scan, 9)) == [(b"a", b"2"), (b"", b"1")]
