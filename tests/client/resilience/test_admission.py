"""A store admits a call once: the parts of a call wait for each other, and only other calls are refused."""

import pytest

import pytikv
from pytikv import BulkheadPolicy, Overloaded
from pytikv.client.connections.rpcs import KV_COMMIT
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import Link
from tests.simulation.fleet import URL, store_name
from tests.support.cases import in_turn
from tests.support.every_call import CALLS, Clients, prepare, run_now

GUIDE = {"breaker": True, "bulkhead": 64, "adaptive_limit": True, "retry_budget": 0.1}
NO_QUEUE = BulkheadPolicy(max_in_flight=1, max_queue=0)
KEYS = [b"a%03d" % number for number in range(200)]


def far_away(scene, seconds=0.05):
    scene.world.network.set_link(Link(seconds, seconds), store_name(1), "client")


@pytest.mark.parametrize(
    ("name", "options"),
    [
        *in_turn(["batch_put", "batch_get", "batch_delete", "batch"], [GUIDE, {"bulkhead": 4}, {"bulkhead": NO_QUEUE}]),
        ("batch", {"bulkhead": NO_QUEUE}),
    ],
)
def test_the_only_call_is_not_refused(play, name, options):
    async def script(scene):
        kv = await scene.connect(batch_keys=1, batch_concurrency=200, rpc_timeout=1, timeout=30, **options)
        far_away(scene)
        if name == "batch":
            async with kv.batch() as batch:
                for key in KEYS:
                    await (batch.put(key, b"v") if key[-1] % 2 else batch.delete(key))
            assert batch.result.written == len(KEYS)
        else:
            await getattr(kv, name)(dict.fromkeys(KEYS, b"v") if name == "batch_put" else KEYS)
        assert not any(scene.guards(kv)["store-1"].rejected.values())
        assert not kv._backend._cluster.stores.entry(1).failures

    play(script)


@pytest.mark.long
def test_the_parts_wait_until_the_deadline_of_their_call(play):
    async def script(scene):
        kv = await scene.connect(batch_keys=1, batch_concurrency=200, rpc_timeout=1, timeout=3, bulkhead=NO_QUEUE)
        far_away(scene)
        error, took_s = await scene.attempt(kv.batch_put(dict.fromkeys(KEYS, b"v")))
        assert took_s == pytest.approx(3, abs=0.01)
        assert 50 < len(KEYS) - len(error.failed) < 60

    play(script)


def test_another_call_is_still_refused_quickly(play):
    async def script(scene):
        kv = await scene.connect(batch_keys=1, bulkhead=1)
        far_away(scene)

        async def other():
            await scene.rt.sleep(0.2)
            return await scene.attempt(kv.batch_get(KEYS[:5]))

        _, (error, took_s) = await scene.rt.gather(kv.batch_get(KEYS[:40]), other())
        assert all(isinstance(one, Overloaded) for one in getattr(error, "failed", {0: error}).values())
        assert took_s == pytest.approx(0.1, abs=0.01)

    play(script)


def test_parts_that_wait_when_their_call_is_admitted_go_on_waiting(play):
    async def script(scene):
        kv = await scene.connect(batch_keys=1, bulkhead=1)
        await kv.get(b"a")
        far_away(scene)

        async def second():
            await scene.rt.sleep(0.01)
            return await kv.batch_get(KEYS[:10])

        assert await scene.rt.gather(kv.get(b"a"), second()) == [None, {}]

    play(script)


def test_admission_by_one_store_does_not_count_at_another(play):
    async def script(scene):
        kv = await scene.connect(bulkhead=1)
        await kv.batch_get([b"a", b"k"])
        far_away(scene, 2.0)

        async def second():
            await scene.rt.sleep(0.01)
            return await scene.attempt(kv.batch_put({b"a": b"", b"k": b""}))

        _, (error, took_s) = await scene.rt.gather(kv.get(b"a"), second())
        assert list(error.failed) == [b"a"]
        assert took_s < 0.2

    play(script)


@pytest.mark.parametrize("pessimistic", [False, True])
def test_a_transaction_with_many_requests_commits_through_one_slot(new_place, pessimistic):
    pairs = {b"key%03d" % number + b"-" * 300: b"v" * 300 for number in range(300)}
    with new_place("served v2").connect(bulkhead=NO_QUEUE) as db, db.begin(pessimistic=pessimistic) as txn:
        txn.batch_get(pairs)
        txn.batch_put(pairs)
    assert txn.commit_ts


def test_a_call_waits_for_the_rest_of_a_commit_and_a_second_call_does_not(play):
    async def script(scene):
        async def commit():
            body = kvrpcpb.CommitRequest(keys=[b"b"], start_version=1, commit_version=2).SerializeToString()
            await kv._backend._send_with_care(KV_COMMIT, b"a", body, kv._backend._call())

        async def get_after(seconds):
            await scene.rt.sleep(seconds)
            return await scene.attempt(kv.get(b"a"))

        kv = await scene.connect(bulkhead=1)
        await kv.get(b"a")
        far_away(scene, 0.3)
        _, first, second = await scene.rt.gather(commit(), get_after(0.01), get_after(0.02))
        assert first[0] is None
        assert isinstance(second[0], Overloaded)

    play(script)


def test_the_only_call_is_not_refused_while_the_client_refreshes_the_safe_point_and_a_store(play):
    async def script(scene):
        db = await pytikv.AsyncTransactionClient._open(scene.rt, URL, {"bulkhead": NO_QUEUE})
        scene.clients.append(db)
        scene.world.network.set_link(Link(0.3, 0.3), "pd", "client")
        for _ in range(3):
            async with db.begin() as txn:
                await txn.get(b"a")
                await scene.rt.sleep(0.01)
                await txn.put(b"a", b"1")
            assert txn.commit_ts
            await scene.rt.sleep(16)
        assert not any(scene.guards(db)["pd"].rejected.values())

    play(script)


@pytest.mark.long
def test_no_call_overloads_itself(new_place):
    """Each call gets idle clients, and data in several regions."""
    place, refused = new_place("served v2"), []
    with place.connect_raw() as kv, place.connect() as db:
        run_now(prepare(Clients(kv, db)))
        kv.split([b"b", b"c", b"s"])
        db.split([b"b", b"c", b"s"])
    for name, use in CALLS.items():
        options = {"bulkhead": NO_QUEUE, "batch_keys": 1}
        with place.connect_raw(**options) as kv, place.connect(**options) as db:
            try:
                run_now(use(Clients(kv, db)))
            except pytikv.TikvError as error:
                refused.append(f"{name}: {error}")
    assert refused == []
