"""A write without a version is not repeated while its first copy may still arrive."""

import pytest

import pytikv
from pytikv import Outcome
from pytikv.client.connections import rpcs
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.wire.errors import ConnectionLost
from tests.simulation.fleet import store_name
from tests.support.cases import in_turn
from tests.support.forwarding import drop, forwarded, forwarder_of, refuse
from tests.support.region_rpcs import ONE_OF_EACH_KIND, TO_A_REGION, name_of
from tests.support.scenes import RTT_S, play

__all__ = ["play"]

VERSIONS = {"start_version", "start_ts", "lock_ts"}


def has_version(rpc):
    """Return whether the store can tell from the protocol's fields that a copy of the request is out of date."""
    if rpc is rpcs.SPLIT_REGION:
        # The split changes the region's epoch, which the request carries.
        return True
    name = rpc.response.DESCRIPTOR.name.replace("Response", "Request")
    return not VERSIONS.isdisjoint(getattr(kvrpcpb, name).DESCRIPTOR.fields_by_name)


def can_harm(rpc):
    return rpc.is_write and not has_version(rpc)


@pytest.mark.parametrize("rpc", rpcs._ALL, ids=lambda rpc: rpc.name)
def test_only_reads_and_writes_with_a_version_are_always_repeated(rpc):
    assert rpc.may_repeat(retry_lost_writes=False, is_forwarded=False) is not can_harm(rpc)
    assert rpc.may_repeat(retry_lost_writes=True, is_forwarded=True) is not can_harm(rpc)


@pytest.mark.parametrize(
    ("rpc", "is_reset"), [*in_turn(TO_A_REGION.values(), [False]), *in_turn(ONE_OF_EACH_KIND, [True])], ids=name_of
)
def test_a_request_that_a_frozen_forwarder_holds_is_repeated_only_if_it_is_harmless(play, rpc, is_reset):
    sent = []

    async def respond_to_the_second(info, proceed):
        if info.name != rpc.name or not sent:
            return await proceed(info)
        sent.append(info)
        return await proceed(info) if len(sent) == 2 else b""

    async def script(scene):
        kv = await forwarded(scene, interceptors=(respond_to_the_second,), timeout=30)
        frozen = store_name(forwarder_of(kv))
        scene.world.pause(frozen)
        if is_reset:
            scene.rt.call_at(scene.now + RTT_S, lambda: scene.world.network.break_connections("client"))
        sent.append("begun")
        result, _ = await scene.attempt(kv._backend._send_with_care(rpc, b"a", b"", kv._backend._call()))
        scene.world.crash(frozen)
        if can_harm(rpc):
            assert (result.outcome, len(sent)) == (Outcome.UNDETERMINED, 2)
        else:
            assert result == b""

    play(script)


@pytest.mark.parametrize("name", ["put", "delete", "batch_put", "batch_delete", "delete_range", "batch"])
def test_no_call_reports_success_for_a_write_that_a_frozen_forwarder_holds(play, name):
    async def script(scene):
        async def batch():
            async with kv.batch() as writer:
                await writer.put(b"a", b"old")
            raise writer.result.errors[b"a"]

        kv = await forwarded(scene)
        write = {
            "put": lambda: kv.put(b"a", b"old"),
            "delete": lambda: kv.delete(b"a"),
            "batch_put": lambda: kv.batch_put({b"a": b"old", b"b": b"old"}),
            "batch_delete": lambda: kv.batch_delete([b"a", b"b"]),
            "delete_range": lambda: kv.delete_range(b"a", b"b"),
            "batch": batch,
        }[name]

        frozen = store_name(forwarder_of(kv))
        scene.world.pause(frozen)
        error, _ = await scene.attempt(write())
        assert (error.outcome, error.retryable) == (Outcome.UNDETERMINED, False)
        await kv.put(b"a", b"the next write finds another way")
        scene.world.resume(frozen)

    play(script, api_version="2")


def test_the_way_of_the_lost_attempt_counts_although_the_client_has_left_it(play):
    async def script(scene):
        kv = await forwarded(scene, refuse)
        frozen = store_name(forwarder_of(kv))
        scene.world.pause(frozen)
        scene.rt.call_at(
            scene.now + 1, lambda: kv._backend._cluster.stores._switch(kv._backend._cluster.stores.entry(1), "")
        )
        scene.world.network.heal()
        error, _ = await scene.attempt(kv.put(b"a", b"old"))
        scene.world.resume(frozen)
        assert error.outcome is Outcome.UNDETERMINED

    play(script)


def test_a_copy_that_waits_in_a_cut_link_is_discarded_when_another_store_has_applied_the_write(play):
    async def script(scene):
        kv = await scene.connect(rpc_timeout=1, retry_lost_writes=True)
        await kv.put(b"a", b"first")
        drop(scene, 1)
        scene.fleet.lead(b"a", 2)
        await kv.put(b"a", b"old")
        await kv.put(b"a", b"new")
        scene.fleet.lead(b"a", 1)
        scene.world.network.heal()
        await scene.rt.sleep(5)
        assert await kv.get(b"a") == b"new"

    play(script)


@pytest.mark.parametrize("repeats", [False, True])
def test_destroying_a_range_follows_retry_lost_writes(new_place, repeats):
    sent = []

    async def lose_the_first(rpc, proceed):
        if rpc.name == "UnsafeDestroyRange":
            sent.append(rpc.name)
            if len(sent) == 1:
                raise ConnectionLost("the connection broke")
        return await proceed(rpc)

    with new_place("served v2").connect(interceptors=(lose_the_first,), retry_lost_writes=repeats) as db:
        if repeats:
            db.unsafe_destroy_range(b"a", b"b")
            assert len(sent) > 1
            return
        with pytest.raises(pytikv.TikvError) as raised:
            db.unsafe_destroy_range(b"a", b"b")
        assert raised.value.outcome is Outcome.UNDETERMINED
