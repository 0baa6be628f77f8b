"""Every kind of request follows a moved leader, although the old leader passes health checks and never responds."""

import contextlib

import pytest

from pytikv import TikvError
from pytikv.client.connections import rpcs
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.errors import RpcError, Status
from tests.simulation.fleet import store_name
from tests.support.cases import in_turn
from tests.support.region_rpcs import ONE_OF_EACH_KIND, TO_A_REGION, name_of
from tests.support.scenes import play

__all__ = ["play"]


class Stores:
    """An interceptor that responds for the stores: to any request if it is the leader, and `slow_s` later."""

    def __init__(self, scene):
        self.scene = scene
        self.leader, self.stuck, self.slow_s = 1, None, 0.0
        self.asked = []

    def move_leader(self):
        self.leader, self.stuck = 3, 1
        self.scene.fleet.lead(b"a", 3)

    async def __call__(self, rpc, proceed):
        rt, leaders = self.scene.rt, self.scene.fleet._leaders
        number = next(number for number in (1, 2, 3) if rpc.address.startswith(store_name(number)))
        self.asked.append(number)
        if number == self.stuck:
            await rt.sleep(rpc.deadline - rt.now())
            raise RpcError(Status.DEADLINE_EXCEEDED, "no response")
        if number == self.leader:
            await rt.sleep(self.slow_s)
            return b""
        response = kvrpcpb.GetResponse()
        response.region_error.not_leader.leader.CopyFrom(leaders.peer(self.scene.fleet._regions[0]))
        return response.SerializeToString()


async def sender_of(scene, rpc, **options):
    """Return the stores, and a function that makes a call with one request. The first call has been made."""
    stores = Stores(scene)
    backend = (await scene.connect(interceptors=(stores,), rpc_timeout=1, **options))._backend

    def call():
        if rpc is rpcs.RAW_GET:
            return backend.get(b"a")
        return backend._send_with_care(rpc, b"a", b"", backend._call())

    await call()
    return stores, call


@pytest.mark.parametrize(
    ("rpc", "repeats"), [*in_turn(TO_A_REGION.values(), [False]), *in_turn(ONE_OF_EACH_KIND, [True])], ids=name_of
)
def test_a_request_that_may_be_repeated_follows_at_once_and_any_other_in_the_next_call(play, rpc, repeats):
    async def script(scene):
        stores, call = await sender_of(scene, rpc, timeout=10, retry_lost_writes=repeats)
        stores.move_leader()
        result, took_s = await scene.attempt(call())
        if rpc.kind is rpcs.Kind.SWAP or (rpc.kind is rpcs.Kind.PUT and not repeats):
            assert result.outcome.name == "UNDETERMINED"
            assert set(stores.asked) == {1}
            assert took_s < 1.5 or rpc is rpcs.RAW_COPROCESSOR
            result, took_s = await scene.attempt(call())
        assert not isinstance(result, Exception)
        assert took_s < 1.5, stores.asked

    play(script)


@pytest.mark.parametrize("cancel_after_s", [0.2, 9], ids=["cancelled", "timed out"])
@pytest.mark.parametrize("rpc", dict.fromkeys([*ONE_OF_EACH_KIND, rpcs.RAW_SCAN]), ids=name_of)
def test_calls_that_end_before_rpc_timeout_follow_too(play, rpc, cancel_after_s):
    async def script(scene):
        stores, call = await sender_of(scene, rpc, timeout=0.5)
        stores.move_leader()
        with contextlib.suppress(TikvError, TimeoutError):
            await scene.rt.with_deadline(call(), scene.now + cancel_after_s)
        await scene.rt.sleep(0.05)
        await call()
        assert stores.asked == [1, 1, 3]

    play(script)


@pytest.mark.parametrize("is_pd_down", [False, True])
@pytest.mark.parametrize("rpc", [rpcs.RAW_SCAN, rpcs.RAW_COMPARE_AND_SWAP], ids=name_of)
def test_a_slow_request_is_waited_for_while_its_store_leads(play, rpc, is_pd_down):
    async def script(scene):
        stores, call = await sender_of(scene, rpc, timeout=10)
        stores.slow_s, scene.fleet.pd_refuses = 9, is_pd_down
        scene.fleet.split(b"c")
        await call()
        assert stores.asked == [1, 1]

    play(script)


@pytest.mark.parametrize("name", ["exists", "scan", "checksum", "batch_get"])
def test_public_calls_return_the_data_of_the_new_leader(play, name):
    async def script(scene):
        stuck = []

        async def hang(rpc, proceed):
            if rpc.address.startswith(tuple(stuck)):
                await scene.rt.sleep(rpc.deadline - scene.now)
                raise RpcError(Status.DEADLINE_EXCEEDED, "no response")
            return await proceed(rpc)

        async def scan():
            return [pair async for pair in kv.scan(b"a", b"c")]

        kv = await scene.connect(interceptors=(hang,), timeout=10, rpc_timeout=1)
        await kv.batch_put({b"a": b"1", b"b": b"2"})
        call = {
            "exists": lambda: kv.exists(b"a"),
            "scan": scan,
            "checksum": lambda: kv.checksum(b"a", b"c"),
            "batch_get": lambda: kv.batch_get([b"a", b"b"]),
        }[name]
        before = await call()
        stuck.append(store_name(1))
        scene.fleet.lead(b"a", 2)
        assert await scene.attempt(call()) == (before, pytest.approx(1.2, abs=0.3))

    play(script)


def test_calls_that_give_up_together_ask_pd_once(play):
    async def script(scene):
        stores, call = await sender_of(scene, rpcs.RAW_GET, timeout=0.1)
        loader, asked = scene.clients[0]._backend._cluster.locator, []
        leading_store = loader.leading_store
        loader.leading_store = lambda *args: asked.append(args) or leading_store(*args)
        stores.stuck = 1
        for _ in range(5):
            await scene.together(20, call)
        assert len(asked) == 1

    play(script)
