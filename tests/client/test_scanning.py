"""Long scans in virtual time: how pages grow, and that reading ahead saves time and changes no result."""

import pytest

import pytikv
from pytikv.calls.current import current_context, current_deadline
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, Paging, drain, paging_of
from pytikv.client.scanning import Scan
from pytikv.codec.columns import Columns
from pytikv.errors import ConnectionFailed, DeadlineExceeded, SnapshotTooOld
from pytikv.settings.client_config import ClientConfig
from tests.support.scripted_store import store, world

pytestmark = pytest.mark.python_version

__all__ = ["store", "world"]

RAW = Paging(growth=1)
EAGER = Paging(first=4, long_after=4, most=4)


class Source:
    """Pairs whose keys are their numbers. `sizes` gives the size of a value, and `fault` may raise or wait."""

    prefix_size = 0
    is_remote = True

    def __init__(self, world, count, sizes=lambda n: 100, pair_s=1e-6):
        self.rt = world.process("main")
        self.options = ClientConfig(timeout=30)
        self.count, self.sizes, self.pair_s = count, sizes, pair_s
        self.limits, self.tenants, self.received = [], [], []
        self.running = 0
        self.fault = None

    def scan(self, paging=RAW, limit=None):
        return Scan(self, (0, self.count), limit, paging)

    async def read(self, span, limit, max_bytes, is_ahead):
        deadline, context = current_deadline(), current_context()
        if deadline is not None and deadline <= self.rt.now():
            raise DeadlineExceeded("no time left")
        keys = range(span[0], min(span[0] + limit, self.count))
        self.limits.append(limit)
        self.tenants.append((span[0], context and context.tenant_id))
        self.running += 1
        try:
            await self.rt.sleep(0.0002 + len(keys) * self.pair_s)
            if self.fault is not None:
                await self.fault(span[0])
        finally:
            self.running -= 1
        size = sum(map(self.sizes, keys))
        if max_bytes is not None and size > max_bytes:
            raise AnswerTooLarge("too large")
        self.received.append(size)
        return Page(Columns(keys, (), size), (keys.stop, self.count) if len(keys) == limit else None, limit)


async def take(scan, count):
    """Return the keys of the pages that hold the next `count` pairs."""
    keys = []
    while len(keys) < count and (page := await scan.next_page()):
        keys += [key for key, _ in page]
    return keys


def test_store_and_caller_work_at_the_same_time(world):
    source = Source(world, 100_000)

    async def seconds(paging):
        began, scan = source.rt.now(), source.scan(paging)
        while page := await scan.next_page():
            await source.rt.sleep(len(page) * source.pair_s)
        return source.rt.now() - began

    assert world.run(seconds(RAW)) < 0.115, "each of them needs 0.1 s"
    assert source.limits[:8] == [256, 256, 256, 256, 1024, 4096, 10240, 10240]
    assert world.run(seconds(RAW._replace(reads_ahead=False))) > 0.2


@pytest.mark.parametrize(("paging", "limits"), [(RAW, [256] * 4), (Paging(), [256, 512, 1024])])
def test_a_short_scan_reads_only_the_pages_that_it_uses(world, paging, limits):
    source = Source(world, 100_000)

    async def body():
        await take(source.scan(paging), 1024)
        await source.rt.sleep(1)

    world.run(body())
    assert source.limits == limits


def test_nothing_is_read_beyond_the_limit(world):
    source = Source(world, 100_000)
    assert len(world.run(drain(source.scan(limit=7000)))) == sum(source.limits) == 7000


@pytest.mark.parametrize("size", [256, 500])
def test_a_batch_size_keeps_its_pages_and_is_not_read_ahead(world, size):
    source = Source(world, 100_000)
    world.run(take(source.scan(paging_of(size, RAW)), size * 10))
    assert source.limits == [size] * 10


@pytest.mark.parametrize("size", [100, 5000, 300_000])
def test_pages_settle_at_a_size_in_bytes(world, size):
    source = Source(world, 40_000 if size < 10_000 else 1200, lambda n: size)
    world.run(drain(source.scan()))
    assert 1_000_000 < source.received[-3] <= RAW.page_bytes


def test_values_that_suddenly_get_large(world):
    source = Source(world, 30_600, lambda n: 10 if n < 30_000 else 50_000)
    assert world.run(take(source.scan(), 10**6)) == list(range(30_600))
    assert max(source.received) <= RAW.max_bytes
    assert len(source.limits) - len(source.received) < 8, "a store builds each response that is refused"


@pytest.mark.parametrize("size", [10, 2000])
def test_scans_of_4096_shards_share_their_memory(world, size):
    source = Source(world, 3000, lambda n: size)
    world.run(drain(source.scan(Paging(first=32).shared_by(4096))))
    assert max(source.limits) * 4096 <= 1 << 17
    assert max(source.received) * 4096 <= 128 << 20
    assert sum(source.received[-10:]) / 10 * 4096 <= 64 << 20


def test_an_error_is_raised_at_its_page_and_the_scan_continues(world):
    source = Source(world, 40)

    async def fault(start):
        if start == 12:
            raise ConnectionFailed("down")

    async def body():
        source.fault, scan = fault, source.scan(EAGER)
        assert await take(scan, 12) == list(range(12))
        for _ in range(2):
            with pytest.raises(ConnectionFailed):
                await scan.next_page()
        source.fault = None
        assert await take(scan, 99) == list(range(12, 40))

    world.run(body())


def test_an_error_from_before_the_caller_asked_is_not_raised(world):
    source = Source(world, 40)

    async def fault(start):
        raise ConnectionFailed("down")

    async def body():
        scan = source.scan(EAGER)
        await take(scan, 12)
        source.fault = fault
        await source.rt.sleep(60)
        source.fault = None
        assert await take(scan, 99) == list(range(12, 40))

    world.run(body())


def test_a_page_is_read_in_the_context_in_which_it_is_used(world):
    source = Source(world, 40)

    async def body():
        scan = source.scan(EAGER)
        with pytikv.context(tenant_id="a"):
            await take(scan, 12)
        with pytikv.context(tenant_id="b"):
            assert await take(scan, 4) == [12, 13, 14, 15]

    world.run(body())
    assert source.tenants[-2:] == [(12, "a"), (12, "b")]


def test_deadlines_hold_for_a_page_that_is_read_ahead(world):
    source = Source(world, 80)

    async def body():
        scan = source.scan(EAGER)
        with pytikv.deadline(1):
            await take(scan, 12)
            await source.rt.sleep(2)
            with pytest.raises(DeadlineExceeded):
                await scan.next_page()
        source.limits.clear()
        for start in range(12, 80, 4):
            with pytikv.deadline(1):
                assert (await scan.next_page())[0][0] == start
        assert len(source.limits) == 17, "with a deadline for each page, none is read twice"

    world.run(body())


@pytest.mark.parametrize("after_s", [0.0, 0.0001, 0.000204, 0.0003])
def test_a_cancelled_caller_loses_no_page(world, after_s):
    source = Source(world, 40)

    async def body():
        scan = source.scan(EAGER)
        keys = await take(scan, 4)
        for _ in range(5):
            try:
                page = await source.rt.with_deadline(scan.next_page(), source.rt.now() + after_s)
            except TimeoutError:
                continue
            keys += [key for key, _ in page]
        assert keys + await take(scan, 99) == list(range(40))

    world.run(body())


def test_a_dropped_scan_stops_waiting_for_a_silent_store(world):
    source = Source(world, 40)

    async def body():
        scan = source.scan(EAGER)
        await take(scan, 12)
        source.fault = lambda start: source.rt.sleep(25)
        await source.rt.sleep(5)
        assert source.running == 1
        del scan
        await source.rt.sleep(1.1)
        assert source.running == 0

    world.run(body())


# --- snapshots --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("reverse", [False, True])
def test_locks_are_resolved_only_when_the_caller_gets_there(world, store, reverse):
    pairs = {b"k%02d" % n: b"v" for n in range(30)}

    async def body():
        store.commit(**{key.decode(): value for key, value in pairs.items()})
        store.lock(b"k15", store.now_ts(ago_ms=60_000), primary=b"k15")
        store.split(b"k22")
        scan = store.reader().scan(b"k", b"l", reverse=reverse, batch_size=EAGER)
        keys = await take(scan, 12)
        await store.rt.sleep(1)
        assert store.locks
        assert keys + await take(scan, 99) == sorted(pairs, reverse=reverse)
        assert not store.locks

    world.run(body())


def test_a_page_from_behind_the_safe_point_is_never_returned(world, store):
    async def body():
        store.commit(**{f"k{n:02}": b"v" for n in range(30)})
        reader = store.reader()
        scan = reader.scan(b"k", b"l", batch_size=EAGER)
        await take(scan, 12)
        reader._visibility.tell(store.now_ts())
        for _ in range(3):
            with pytest.raises(SnapshotTooOld):
                await scan.next_page()

    world.run(body())


@pytest.mark.parametrize("paging", [RAW, Paging()])
def test_pages_grow_only_as_far_as_the_timeout_allows(world, paging):
    source = Source(world, 20_000, pair_s=1e-4)
    source.options = ClientConfig(timeout=0.5)
    assert len(world.run(drain(source.scan(paging)))) == 20_000
    assert 500 < max(source.limits) <= 1024, "a page of 5,000 pairs would take all the time"


def test_pages_shrink_when_the_store_gets_slow(world):
    source = Source(world, 60_000)
    source.options = ClientConfig(timeout=1)

    async def slow_down(start):
        if start > 10_000:
            source.pair_s = 6e-5

    source.fault = slow_down
    world.run(drain(source.scan()))
    assert max(source.limits) == 10_240
    assert source.limits[-1] * source.pair_s < 0.13


@pytest.mark.parametrize("guard", [{"bulkhead": 1}, {"adaptive_limit": pytikv.LimitPolicy()}])
def test_a_scan_leaves_limited_slots_to_the_calls_of_its_caller(world, guard):
    source = Source(world, 100_000)
    source.options = ClientConfig(**guard)

    async def body():
        scan = source.scan()
        while await scan.next_page():
            assert not source.running

    world.run(body())
    assert max(source.limits) == 10_240


def test_a_long_scan_is_short_again_after_the_pairs_that_were_wanted(world):
    source = Source(world, 100_000)

    async def body():
        scan = source.scan(RAW._replace(wanted=9000))
        assert await take(scan, 9000) == list(range(9000))
        await source.rt.sleep(1)
        assert source.limits == [256, 256, 256, 256, 1024, 4096, 2856]
        assert await take(scan, 1024) == list(range(9000, 10_024))
        assert source.limits[7:] == [256] * 4

    world.run(body())
