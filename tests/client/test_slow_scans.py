"""A scan that small pages complete also completes with pages that grow, and reports no error if it succeeds."""

import asyncio
import time

import pytest

import pytikv
from pytikv.client.pages import Paging
from pytikv.observe import telemetry
from pytikv.rt.clock import ambient_clock
from pytikv.testing.sim import World
from tests.simulation.fleet import URL, Fleet
from tests.support.older_tikv import OWN_REGIONS

pytestmark = pytest.mark.python_version

KINDS = {"raw": pytikv.AsyncRawClient, "txn": pytikv.AsyncTransactionClient}
PAIRS = {b"k%03d" % n: bytes(1 if n < 150 else 1000) for n in range(300)}
EAGER = Paging(first=4, long_after=4, most=128)


class Statuses(telemetry.Sink):
    def __init__(self):
        self.of_calls, self.of_rpcs = set(), set()

    def on_step(self, record, step):
        if step.kind == "rpc" and step.name.endswith("Scan"):
            self.of_rpcs.add(step.status)

    def on_end(self, record):
        self.of_calls.add(record.status)


@pytest.fixture
def statuses():
    telemetry.install(sink := Statuses())
    yield sink
    telemetry.remove(sink)


async def filled(client):
    """Write `PAIRS`, and return what scans them."""
    if isinstance(client, pytikv.AsyncRawClient):
        await client.batch_put(PAIRS)
        return client
    async with client.begin() as txn:
        for key, value in PAIRS.items():
            await txn.put(key, value)
    return client.snapshot()


def simulate(kind, scenario, delay_s):
    """Run `scenario(rt, reader)` with a store whose response to a scan takes `delay_s(response)`."""
    with World(1) as world:
        Fleet(world).start()
        rt = world.process("main")

        async def line(rpc, proceed):
            response = await proceed(rpc)
            if not rpc.name.endswith("Scan"):
                return response
            await rt.sleep(min(delay_s(response), rpc.deadline - rt.now()))
            return response if rt.now() < rpc.deadline - 1e-6 else await proceed(rpc)

        async def main():
            async with await KINDS[kind]._open(rt, URL, {"timeout": 3, "interceptors": line}) as client:
                await scenario(rt, await filled(client))

        world.run(main(), 1000)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("batch_size", [EAGER, EAGER._replace(reads_ahead=False), 4], ids=["ahead", "long", "short"])
def test_a_grown_page_that_takes_too_long_is_requested_again_smaller(kind, batch_size, statuses):
    async def scenario(rt, reader):
        assert {key: value async for key, value in reader.scan(batch_size=batch_size)} == PAIRS

    simulate(kind, scenario, lambda response: len(response) / 5000)
    assert statuses.of_calls == {"ok"}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("batch_size", [EAGER, EAGER._replace(most=4), 4], ids=["grown", "ahead", "short"])
def test_a_page_fails_within_its_timeout(kind, batch_size, statuses):
    times = []

    async def read(rt, reader):
        async for _ in reader.scan(batch_size=batch_size):
            times[:] = [rt.now()]

    async def scenario(rt, reader):
        with pytest.raises(pytikv.TikvError) as caught:
            await read(rt, reader)
        assert caught.value.retryable
        assert 2.5 < rt.now() - times[-1] < 3.01

    simulate(kind, scenario, lambda response: 99 if len(response) > 2000 else 0)
    assert len(statuses.of_calls) == 2


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("place", ["served v2", "embedded"])
def test_a_refused_page_is_no_error(kind, place, new_place, statuses):
    async def main(url):
        async with KINDS[kind].connect(url) as client:
            scan = (await filled(client)).scan(batch_size=EAGER._replace(page_bytes=4000, max_bytes=10_000))
            assert {key: value async for key, value in scan} == PAIRS

    asyncio.run(main(new_place(place).url))
    assert statuses.of_calls | statuses.of_rpcs == {"ok"}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.needs(OWN_REGIONS)
def test_a_caller_that_blocks_the_loop_for_longer_than_the_timeout(kind, new_place, statuses, monkeypatch):
    url = new_place("served v2").url
    skipped = []

    def clock():
        return time.monotonic() + sum(skipped)

    monkeypatch.setattr("pytikv.rt.aio.monotonic", clock)

    async def main(url):
        async def late(rpc, proceed):
            if rpc.name.endswith("Scan"):
                scans.append(rpc)
                if len(scans) == 3:
                    await was_busy.wait()
            return await proceed(rpc)

        ambient_clock.set(clock)
        asyncio.get_running_loop().time = clock
        found, scans, was_busy = {}, [], asyncio.Event()
        async with KINDS[kind].connect(url, timeout=5, interceptors=late) as client:
            async for key, value in (await filled(client)).scan(batch_size=EAGER._replace(most=4)):
                found[key] = value
                if len(found) == 5:
                    skipped.append(6)
                    was_busy.set()
        assert found == PAIRS

    asyncio.run(main(url))
    assert statuses.of_calls == {"ok"}
