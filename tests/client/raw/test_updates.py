"""`increment` and `expire` under contention, with lost responses and with bad input."""

import contextlib
import io
import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import AsyncRawClient, DeadlineExceeded, InvalidArgument, Outcome, TikvError, WrongType
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import World
from pytikv.wire.errors import ConnectionLost

LARGEST = 2**63 - 1


@pytest.fixture
def kv(new_place):
    with pytikv.RawClient.connect(new_place().url) as client:
        yield client


def simulate(scenario, *, clock_skew=0.0):
    """Run `scenario(rt, connect)` against a server in virtual time."""

    async def main(world):
        addresses = {"pd_addr": "main:2379", "addr": "main:20160", "status_addr": "main:20180"}
        server = Server(world.process("main"), ServeConfig(**addresses, api_version="2", insecure=True, sync=False))
        await server.start()
        rt = server.rt
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(server.stop)

            async def connect(**options):
                client = await AsyncRawClient._open(rt, "tikv://main:2379", options)
                stack.push_async_callback(client.close)
                if clock_skew:
                    client._connection.rt = Skewed(rt, clock_skew)
                    stack.callback(setattr, client._connection, "rt", rt)
                return client

            await scenario(rt, connect)

    with World(1) as world:
        world.run(main(world), 1000)


class Skewed:
    """A runtime whose wall clock is ahead of the store's."""

    def __init__(self, rt, skew):
        self._rt, self._skew = rt, skew

    def time(self):
        return self._rt.time() + self._skew

    def __getattr__(self, name):
        return getattr(self._rt, name)


@pytest.mark.parametrize("value", [b"", b"x", b"1.0", b" 1", b"1\n", b"+1", b"01", b"-0", b"1_0", b"%d" % 2**63])
def test_other_values_are_refused_and_kept(kv, value):
    kv.put(b"n", value)
    with pytest.raises(InvalidArgument, match="cannot increment b'n': its value is not a 64-bit integer"):
        kv.increment(b"n", -1)
    assert kv.get(b"n") == value


@pytest.mark.parametrize(("limit", "step"), [(LARGEST, 1), (-LARGEST - 1, -1)])
def test_an_overflow_is_refused(kv, limit, step):
    assert kv.increment(b"n", limit) == limit
    with pytest.raises(InvalidArgument, match="does not fit"):
        kv.increment(b"n", step)
    assert kv.increment(b"n", -step) == limit - step


def test_bad_arguments(kv):
    for by in (1.0, True, "1", None):
        with pytest.raises(WrongType, match="by must be an int"):
            kv.increment(b"n", by)
    with pytest.raises(InvalidArgument, match="by must be between"):
        kv.increment(b"n", LARGEST + 1)
    for ttl in (0, -1, 1.5):
        with pytest.raises(InvalidArgument, match="ttl must be"):
            kv.expire(b"n", ttl)
    assert kv.get(b"n") is None


def test_threads_get_distinct_sums(kv):
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda _: kv.increment(b"n"), range(400))) == list(range(1, 401))


@pytest.mark.long
def test_clients_get_distinct_sums():
    async def scenario(rt, connect):
        clients = [await connect() for _ in range(8)]
        assert sorted(await rt.gather(*(kv.increment(b"n", ttl=500) for kv in clients * 5))) == list(range(1, 41))
        assert 495 < await clients[0].get_ttl(b"n") <= 500

    simulate(scenario)


def test_the_calls_of_one_client_take_turns():
    swaps = []

    async def count(rpc, proceed):
        swaps.append(rpc.name == "RawCompareAndSwap")
        return await proceed(rpc)

    async def scenario(rt, connect):
        kv = await connect(interceptors=(count,))
        await kv.put(b"n", b"0", ttl=100)
        calls = [kv.with_options(timeout=20).increment(b"n") for _ in range(40)]
        calls.insert(20, kv.expire(b"n", 500))
        await rt.gather(*calls)
        assert (await kv.get(b"n"), sum(swaps)) == (b"40", 41)
        assert 495 < await kv.get_ttl(b"n") <= 500

    simulate(scenario)


@pytest.mark.long
def test_calls_keep_their_turns_in_a_queue_that_is_too_long_for_their_time():
    async def scenario(rt, connect):
        swaps, outcomes = [], []

        async def slow(rpc, proceed):
            swaps.append(rpc.name == "RawCompareAndSwap")
            await rt.sleep(0.005)
            return await proceed(rpc)

        async def call():
            try:
                await kv.with_options(timeout=1).increment(b"n")
                outcomes.append(Outcome.APPLIED)
            except DeadlineExceeded as error:
                outcomes.append(error.outcome)

        kv = await connect(interceptors=(slow,))
        await kv.put(b"n", b"0")
        await rt.gather(*(call() for _ in range(200)))
        assert set(outcomes) == {Outcome.APPLIED, Outcome.NOT_APPLIED}
        assert int(await kv.get(b"n")) == outcomes.count(Outcome.APPLIED) == sum(swaps) > 40

    simulate(scenario)


def test_a_call_that_hangs_does_not_stop_the_next():
    async def scenario(rt, connect):
        delays = [3.0]

        async def hang_once(rpc, proceed):
            if rpc.name == "RawCompareAndSwap" and delays:
                await rt.sleep(delays.pop())
            return await proceed(rpc)

        async def next_call():
            await rt.sleep(0.5)
            return await kv.with_options(timeout=1).increment(b"n")

        kv = await connect(interceptors=(hang_once,), rpc_timeout=5)
        assert await rt.gather(kv.increment(b"n"), next_call()) == [2, 1]

    simulate(scenario)


def test_a_lost_response_never_counts_twice():
    async def lose(rpc, proceed):
        response = await proceed(rpc)
        if rpc.name == "RawCompareAndSwap":
            raise ConnectionLost("the response is lost")
        return response

    async def scenario(rt, connect):
        kv = await connect(interceptors=(lose,))
        for call in (kv.increment(b"n"), kv.expire(b"n", 100)):
            with pytest.raises(TikvError) as caught:
                await call
            assert caught.value.outcome is Outcome.UNDETERMINED
        assert await kv.get(b"n") == b"1"

    simulate(scenario)


@pytest.mark.parametrize("call", [lambda kv: kv.increment(b"n", 10**6), lambda kv: kv.expire(b"n", 100)])
def test_endless_contention_ends_at_the_deadline_without_a_write(call):
    async def scenario(rt, connect):
        rival = await connect()

        async def overtake(rpc, proceed):
            if rpc.name == "RawCompareAndSwap":
                await rival.increment(b"n")
            return await proceed(rpc)

        kv = await connect(interceptors=(overtake,), timeout=0.5)
        await rival.increment(b"n")
        began = rt.now()
        with pytest.raises(DeadlineExceeded, match="other clients changed b'n'") as caught:
            await call(kv)
        assert caught.value.outcome is Outcome.NOT_APPLIED
        assert 0.4 < rt.now() - began <= 0.5
        assert int(await rival.get(b"n")) < 10**6
        assert await rival.get_ttl(b"n") is None

    simulate(scenario)


@pytest.mark.parametrize("seed", range(12))
def test_an_election_during_one_attempt_does_not_end_the_call(seed):
    rng = random.Random(seed)
    conflicts = rng.randint(1, 4)
    waits = [0.0] * conflicts
    waits[rng.randrange(conflicts)] = rng.uniform(11, 25)

    async def scenario(rt, connect):
        rival = await connect()

        async def overtake(rpc, proceed):
            response = await proceed(rpc)
            if rpc.name == "RawGet" and waits:
                await rt.sleep(waits.pop())
                await rival.increment(b"n")
            return response

        await rival.increment(b"n")
        kv = await connect(interceptors=(overtake,), timeout=30, rpc_timeout=30)
        if seed % 2:
            assert await kv.expire(b"n", 100)
        else:
            assert await kv.increment(b"n") == conflicts + 2
        assert not waits

    simulate(scenario)


@pytest.mark.long
@pytest.mark.parametrize("clock_skew", [0.0, 0.43])
def test_a_counter_expires_although_it_is_incremented_all_the_time(clock_skew):
    async def scenario(rt, connect):
        async def slow(rpc, proceed):
            await rt.sleep(0.06)
            response = await proceed(rpc)
            await rt.sleep(0.06)
            return response

        kv = await connect(interceptors=(slow,))
        await kv.increment(b"n", ttl=30)
        began = rt.now()
        while await kv.increment(b"n") > 1:
            pass
        assert 27 < rt.now() - began < 33

    simulate(scenario, clock_skew=clock_skew)


@pytest.mark.parametrize("before", ["RawGetKeyTTL", "RawCompareAndSwap"])
def test_a_key_that_expires_during_the_call_starts_again(before):
    async def scenario(rt, connect):
        async def delay(rpc, proceed):
            if rpc.name == before:
                await rt.sleep(2.5)
            return await proceed(rpc)

        kv = await connect(interceptors=(delay,), rpc_timeout=5)
        await kv.put(b"n", b"7", ttl=2)
        assert await kv.increment(b"n", ttl=100) == 1
        assert await (await connect()).get_ttl(b"n") > 90

    simulate(scenario)


@pytest.mark.long
@pytest.mark.parametrize("clock_skew", [0.0, 0.43])
def test_the_errors_of_many_increments_do_not_add_up(clock_skew):
    async def scenario(rt, connect):
        async def slow_swaps(rpc, proceed):
            await rt.sleep(0.3 if rpc.name == "RawCompareAndSwap" else 0)
            return await proceed(rpc)

        kv = await connect(interceptors=(slow_swaps,))
        await kv.increment(b"n", ttl=100)
        began = rt.now()
        while rt.now() < began + 30:
            await kv.increment(b"n")
        assert await kv.get_ttl(b"n") == pytest.approx(100 - (rt.now() - began), abs=2)

    simulate(scenario, clock_skew=clock_skew)


@pytest.mark.parametrize("refused", ["RawGet", "RawGetKeyTTL", "RawCompareAndSwap"])
@pytest.mark.parametrize(
    "update",
    [lambda kv: kv.increment(b"n"), lambda kv: kv.compare_and_swap(b"n", b"7", b"8", pytikv.KEEP)],
    ids=["increment", "KEEP"],
)
def test_a_repeated_request_does_not_move_the_expiry(update, refused):
    async def scenario(rt, connect):
        async def busy(rpc, proceed):
            if rpc.name == refused and rt.now() < began + 6:
                return kvrpcpb.GetResponse(region_error={"server_is_busy": {}}).SerializeToString()
            return await proceed(rpc)

        other, kv = await connect(), await connect(interceptors=(busy,))
        await other.put(b"n", b"7", ttl=100)
        began = rt.now()
        await update(kv)
        assert await other.get(b"n") == b"8"
        assert await other.get_ttl(b"n") == pytest.approx(100 - (rt.now() - began), abs=1.5)

    simulate(scenario)


def test_an_increment_keeps_an_expiry_that_another_call_has_changed(kv):
    kv.increment(b"n", ttl=100)
    for ttl in (110, 50):
        kv.increment(b"n")
        kv.put(b"n", b"1", ttl=ttl)
        kv.increment(b"n")
        assert kv.get_ttl(b"n") == pytest.approx(ttl, abs=2)


def test_an_update_is_recorded_as_one_call(new_place):
    stream, place = io.StringIO(), new_place("embedded v1")
    with pytikv.logging.json(stream, calls="all"), place.connect_raw() as kv:
        kv.increment(b"n")
        kv.increment(b"n")
        kv.expire(b"n", None)
    lines = [json.loads(line)["message"] for line in stream.getvalue().splitlines()]
    assert lines == ["raw_increment", "raw_increment", "raw_expire"]


# --- expiry -----------------------------------------------------------------------------------------------------------


def put_in_a_batch(kv, ttl):
    with kv.batch() as batch:
        batch.put(b"n", b"1", ttl)


WRITES = {
    "put": lambda kv, ttl: kv.put(b"n", b"1", ttl),
    "batch_put": lambda kv, ttl: kv.batch_put({b"n": b"1"}, ttl),
    "triple": lambda kv, ttl: kv.batch_put([(b"n", b"1", ttl)]),
    "batch": put_in_a_batch,
    "swap": lambda kv, ttl: kv.compare_and_swap(b"n", kv.get(b"n"), b"1", ttl),
    "add": lambda kv, ttl: kv.delete(b"n") or kv.add(b"n", b"1", ttl),
}
UPDATES = {"increment": lambda kv, ttl: kv.increment(b"n", ttl=ttl), "expire": lambda kv, ttl: kv.expire(b"n", ttl)}


@pytest.mark.parametrize("name", [*WRITES, *UPDATES])
def test_a_ttl_of_zero_is_refused(kv, name):
    with pytest.raises(InvalidArgument, match="NO_EXPIRY"):
        (WRITES | UPDATES)[name](kv, 0)
    assert kv.get(b"n") is None


@pytest.mark.parametrize("name", [*WRITES, "expire"])
def test_no_expiry_removes_an_expiry(kv, name):
    kv.put(b"n", b"1", ttl=1000)
    (WRITES | UPDATES)[name](kv, pytikv.NO_EXPIRY)
    assert kv.batch_get_ttl([b"n"]) == {b"n": None}


def test_expire_does_not_give_a_counter_its_first_expiry(kv):
    kv.increment(b"n")
    kv.increment(b"other")
    for _ in range(2):
        with pytest.raises(InvalidArgument, match=r"increment\(key, ttl="):
            kv.with_options(timeout=20).expire(b"n", 1000)
    with pytest.raises(InvalidArgument, match="would never expire"):
        kv.increment(b"n", 0, ttl=1000)
    assert kv.get_ttl(b"n") is None
    with pytest.warns(UserWarning, match="would never expire"):
        assert kv.with_options(strict=False).expire(b"n", 1000)
    assert kv.get_ttl(b"n")


def test_expire_renews_and_removes_the_expiry_of_a_counter(kv):
    kv.increment(b"n")
    assert kv.expire(b"n", None)
    assert kv.increment(b"n", 0, ttl=100) == 1
    kv.increment(b"n")
    assert kv.expire(b"n", 5000)
    assert kv.get_ttl(b"n") > 100


def test_expire_renews_an_expiry_from_another_client(kv):
    kv.increment(b"n")
    with pytikv.RawClient.connect(kv) as other:
        other.increment(b"n", ttl=100)
    assert kv.expire(b"n", 5000)


@pytest.mark.parametrize("name", WRITES)
def test_expire_works_after_another_write_of_a_counter(kv, name):
    kv.increment(b"n")
    WRITES[name](kv, None)
    assert kv.expire(b"n", 1000)


def test_only_recent_counters_are_remembered(kv, monkeypatch):
    monkeypatch.setattr("pytikv.client.raw.updates._REMEMBERED", 2)
    for key in (b"a", b"b", b"a", b"c"):
        kv.increment(key)
    assert kv.expire(b"b", 1000)
    with pytest.raises(InvalidArgument):
        kv.expire(b"a", 1000)
