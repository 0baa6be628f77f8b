"""Batch reads, scans and commits behave on the fast path as they do with the sender alone.

Each case runs twice in the same simulated world. The runs must send the same requests at the same times, and end with
the same results, steps for metrics and traces, and state of the stores.
"""

import itertools
import random

import pytest

from pytikv.client.connections.rpcs import KV_PREWRITE
from pytikv.client.raw.client import AsyncRawClient
from pytikv.client.requests.remote_view import RemoteView
from pytikv.client.requests.sender import RequestSender
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec import api
from pytikv.errors import Outcome
from pytikv.observe import telemetry
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.errors import MessageTooLarge, Status
from tests.client.requests.first_attempts import COMMON, FAULTS, SETTINGS, prepare
from tests.simulation.fleet import URL, store_name
from tests.support.scenes import play

__all__ = ["play"]

PAIRS = {b"a": b"1", b"b": b"2", b"c": b"3", b"d": b"4", b"k": b"", b"l": b"6", b"r": b"7"}
WATCHED = ("RawBatchGet", "RawScan", "KvBatchGet", "KvScan", "KvPrewrite", "KvCommit", "KvPessimisticLock")


async def listed(pairs):
    return [pair async for pair in pairs]


CALLS = {
    "batch": lambda source: source.batch_get([b"d", b"a", b"bb", b"c"]),
    "scan": lambda source: listed(source.scan(b"a", b"e")),
    "reverse": lambda source: listed(source.scan(b"a", b"j", reverse=True, limit=3)),
}


class Steps(telemetry.Sink):
    """Keeps what metrics and traces would show of the calls."""

    def __init__(self):
        self.seen = []

    def on_end(self, record):
        if record.method.endswith(("batch_get", "scan", "commit")):
            # Steps in the background may end at the same instant as the call's own.
            steps = sorted((step.kind, step.name, step.status, step.store) for step in record.steps)
            self.seen.append((record.method, record.status, steps))


class Reader:
    """A raw or a transactional client of `PAIRS`, whose requests meet the faults in `due`."""

    def __init__(self, scene, is_raw):
        self.scene, self.is_raw = scene, is_raw
        self.codec = api.v2(0, is_raw=is_raw)
        self.sent, self.due = [], []

    async def connect(self, **options):
        kind = AsyncRawClient if self.is_raw else AsyncTransactionClient
        self.client = self.source = await kind._open(
            self.scene.rt, URL, {"interceptors": (self._interfere,), **options}
        )
        self.scene.clients.append(self.client)
        # Look-ups in the cache may draw numbers, which must not change the waits between attempts.
        self.client._backend._cluster.regions._rng = random.Random(0)
        if not self.is_raw:
            self.source = await self.client.snapshot(cache=False)
        assert dict(await listed(self.source.scan())) == PAIRS
        self.sent.clear()
        return self

    async def _interfere(self, rpc, proceed):
        if rpc.name not in WATCHED:
            return await proceed(rpc)
        request = getattr(kvrpcpb, f"{rpc.name.removeprefix('Kv')}Request").FromString(rpc.request)
        # Durations are rounded down to milliseconds, from differences of floats.
        request.context.max_execution_duration_ms = round(request.context.max_execution_duration_ms, -1)
        self.sent.append((rpc.address, round(rpc.deadline - self.scene.now, 4), request))
        met = self.due.pop(0) if self.due else None
        if isinstance(met, bytes):
            return met
        if isinstance(met, Exception):
            raise met
        if met is not None:
            await self.scene.rt.sleep(met if isinstance(met, float) else rpc.deadline - self.scene.now)
        return await proceed(rpc)

    async def outcome(self, call, within_s=99.0):
        result, took_s = await self.scene.attempt(
            self.scene.rt.with_deadline(call(self.source), self.scene.now + within_s)
        )
        stores = [(store.failures, store.is_doubted) for store in self.client._backend._cluster.stores.entries()]
        return result if isinstance(result, dict | list) else repr(result), round(took_s, 4), self.sent, stores


@pytest.fixture(params=["raw", "txn"])
def compare(request, play, monkeypatch):
    """Return a function that runs `case(reader, argument)` both ways for some arguments, and returns its results."""
    is_raw = request.param == "raw"
    codec = api.v2(0, is_raw=is_raw)

    async def script(scene, case, arguments, found):
        if is_raw:
            await (await scene.connect()).batch_put(PAIRS)
        else:
            scene.fleet._border = lambda key: codec.region_key(codec.encode_key(key))
            scene.fleet.split(b"j")
            scene.fleet.split(b"q")
            scene.fleet.lead(b"a", 1)
            async with await AsyncTransactionClient._open(scene.rt, URL, {}) as db:
                await db.run(lambda txn: txn.batch_put(PAIRS))
        for argument in arguments:
            # The order of events at the same instant must not depend on the cases before.
            scene.world._choose.seed(0)
            steps.seen = []
            found.append((await case(Reader(scene, is_raw), argument), steps.seen[:]))
            scene.world.network.heal()
            await scene.clients.pop().close()

    def run(case, arguments):
        fast, general, arguments = [], [], list(arguments)
        play(lambda scene: script(scene, case, arguments, fast), api_version="2")
        with monkeypatch.context() as patch:
            patch.setattr(RemoteView, "_fast_region", lambda *_: None)
            patch.setattr(RemoteView, "_is_usual", lambda *_: False)
            play(lambda scene: script(scene, case, arguments, general), api_version="2")
        for argument, one, other in zip(arguments, fast, general, strict=True):
            assert one == other, argument
            assert one[1], "nothing was recorded"
        return [result for result, _ in fast]

    steps = Steps()
    telemetry.install(steps)
    yield run
    telemetry.remove(steps)


async def with_fault(reader, argument):
    (setting, fault), call = argument
    options, block = SETTINGS[setting]
    await reader.connect(**options)
    await prepare(reader.scene, reader.client, setting, reader.source.get)
    reader.due.append(FAULTS[fault]())
    with block():
        return await reader.outcome(CALLS[call], 0.1 if fault == "cancelled" else 99.0)


def test_a_read_in_one_region_does_not_reach_the_sender(compare, monkeypatch):
    sent, send = [], RequestSender.send
    monkeypatch.setattr(RequestSender, "send", lambda *args: sent.append(args[1].name) or send(*args))

    async def case(reader, call):
        await reader.connect()
        sent.clear()
        await CALLS[call](reader.source)
        counts.append(len(sent))

    counts = []
    compare(case, CALLS)
    assert counts == [0, 0, 0, 1, 1, 1]


def test_common_faults(compare):
    faults = ["connection lost", "not_leader", "epoch_not_match", "too large", "no free connection", "cancelled"]
    compare(with_fault, itertools.product([("plain", fault) for fault in faults], ["batch", "scan"]))


@pytest.mark.long
def test_every_fault(compare):
    compare(with_fault, itertools.product([("plain", fault) for fault in FAULTS], ["batch", "scan"]))


@pytest.mark.long
def test_every_setting(compare):
    compare(with_fault, itertools.product(itertools.product(SETTINGS, COMMON), ["batch", "reverse"]))


def test_an_outdated_cache(compare):
    async def case(reader, argument):
        call, key, store = argument
        await reader.connect()
        reader.scene.fleet.split(key)
        reader.scene.fleet.lead(b"a", store)
        return await reader.outcome(CALLS[call])

    found = compare(case, [("batch", b"j", 2), ("scan", b"j", 3), ("scan", b"d", 3), ("reverse", b"c", 1)])
    assert found[0][0] == {b"d": b"4", b"a": b"1", b"c": b"3"}
    assert found[1][0] == found[2][0] == list(PAIRS.items())[:4]
    assert found[3][0] == list(PAIRS.items())[3:0:-1]


def test_a_split_divides_a_batch(compare):
    async def case(reader, key):
        await reader.connect()
        reader.scene.fleet.split(key)
        return await reader.outcome(CALLS["batch"])

    [(result, _, sent, _)] = compare(case, [b"c"])
    assert result == {b"d": b"4", b"a": b"1", b"c": b"3"}
    assert [len(request.keys) for _, _, request in sent] == [4, 2, 2]


def test_a_response_that_is_too_large_is_asked_for_in_parts(compare):
    async def case(reader, call):
        await reader.connect()
        reader.due += [MessageTooLarge(Status.RESOURCE_EXHAUSTED, "too large") for _ in range(2)]
        return await reader.outcome(CALLS[call])

    batch, scan = compare(case, ["batch", "scan"])
    assert (len(batch[0]), [len(request.keys) for _, _, request in batch[2]]) == (3, [4, 4, 2, 2])
    assert (len(scan[0]), [request.limit for _, _, request in scan[2]]) == (4, [256, 256, 32])


def test_a_slow_scan_outlasts_rpc_timeout_unless_the_leader_moves(compare):
    async def case(reader, leader):
        await reader.connect(rpc_timeout=1.0, timeout=10.0)
        reader.scene.fleet.lead(b"a", leader)
        reader.due.append(8.0)
        return await reader.outcome(CALLS["scan"])

    stayed, moved = compare(case, [1, 2])
    assert stayed[0] == moved[0] == list(PAIRS.items())[:4]
    assert (len(stayed[2]), round(stayed[1])) == (1, 8)
    assert moved[1] < 2
    assert moved[2][-1][0].startswith(store_name(2))


def test_generated_reads(compare):
    keys = sorted({*PAIRS, b"", b"bb", b"j", b"j\x00", b"q", b"z"})

    async def case(reader, seed):
        await reader.connect()
        rng = random.Random(seed)
        for _ in range(25):
            start, end, limit, reverse = (
                rng.choice(keys),
                rng.choice(keys),
                rng.choice([None, 1, 2]),
                rng.random() < 0.5,
            )
            start, end = sorted((start, end)) if end else (start, end)
            stored = sorted((pair for pair in PAIRS.items() if start <= pair[0] < (end or b"\xff")), reverse=reverse)
            pairs = reader.source.scan(start, end, limit=limit, reverse=reverse, batch_size=rng.choice([1, 2, 256]))
            assert await listed(pairs) == stored[:limit]
            at = rng.randrange(1, len(keys) - 1)
            wanted = rng.sample(keys[at : at + 3], 2)
            assert await reader.source.batch_get(wanted) == {key: PAIRS[key] for key in wanted if key in PAIRS}
        return reader.sent

    compare(case, [1])


@pytest.mark.parametrize("compare", ["txn"], indirect=True)
def test_a_lock_is_resolved_without_repeating_the_first_request(compare):
    async def case(reader, argument):
        call, key = argument
        await reader.connect()
        backend, wire = reader.client._backend, reader.codec.encode_key(key)
        mutation = kvrpcpb.Mutation(key=wire, value=b"lost")
        start_ts = await backend.timestamp(reader.scene.now + 1)
        request = kvrpcpb.PrewriteRequest(mutations=[mutation], primary_lock=wire, start_version=start_ts, lock_ttl=1)
        own = backend.call()
        assert not (await backend.send(KV_PREWRITE, await backend.find(wire, own), request, own)).errors
        await reader.scene.rt.sleep(1.0)
        reader.source = await reader.client.snapshot()
        reader.sent.clear()
        return await reader.outcome(CALLS[call])

    batch, *scans = compare(case, [("batch", b"c"), ("scan", b"a"), ("scan", b"c")])
    assert (len(batch[0]), [len(request.keys) for _, _, request in batch[2]]) == (3, [4, 1])
    assert [(result, len(sent)) for result, _, sent, _ in scans] == [(list(PAIRS.items())[:4], 2)] * 2


async def commit_with_fault(reader, argument):
    (setting, fault), options, passed = argument
    await reader.connect(**SETTINGS[setting][0])
    await prepare(reader.scene, reader.client, setting, reader.source.get)
    reader.due += [*[None] * passed, FAULTS[fault]()]
    txn = await reader.client.begin(**options)

    async def write(_):
        async with txn:
            await txn.put(b"a", PAIRS[b"a"])

    with SETTINGS[setting][1]():
        found = await reader.outcome(write, 0.1 if fault == "cancelled" else 99.0)
    # The clean-up in the background must be the same too.
    await reader.scene.rt.sleep(1.0)
    return found, txn.outcome


TWO_PHASES = {"one_pc": False, "async_commit": False}


@pytest.mark.parametrize("compare", ["txn"], indirect=True)
def test_a_commit_hands_over_its_lost_response(compare):
    cases = [(("plain", "connection lost"), {}, 0), (("plain", "connection lost"), TWO_PHASES, 1)]
    for (_, _, sent, _), outcome in compare(commit_with_fault, cases):
        assert outcome is Outcome.APPLIED
        assert [request.context.is_retry_request for _, _, request in sent[-2:]] == [False, True]


@pytest.mark.long
@pytest.mark.parametrize("compare", ["txn"], indirect=True)
def test_commits_with_every_fault_and_setting(compare):
    cases = [*(("plain", fault) for fault in FAULTS), *((setting, "silence") for setting in SETTINGS)]
    requests = itertools.cycle([({}, 0), (TWO_PHASES, 1), ({"pessimistic": True}, 1)])
    compare(commit_with_fault, [(case, *next(requests)) for case in cases])
