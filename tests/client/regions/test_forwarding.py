"""Requests reach a store through another store while the client's own link is cut, in virtual time."""

import contextlib

import pytest

from pytikv import BreakerPolicy, Outcome, TikvError
from pytikv.client.connections import rpcs
from pytikv.client.regions.forwarding import forwarders_for
from pytikv.client.regions.stores import CachedStore
from pytikv.proto import health_pb2
from pytikv.server import health
from pytikv.server.services import forwarding as server
from tests.simulation.capacity import Station
from tests.simulation.fleet import store_name
from tests.support.forwarding import drop, forwarded, forwarder_of, refuse, store_of
from tests.support.recording_sink import recorder
from tests.support.region_rpcs import TO_A_REGION
from tests.support.scenes import RTT_S, play

__all__ = ["play", "recorder"]


def drop_responses(scene, number):
    scene.world.network.partition([store_name(number)], ["client"], one_way=True)


cuts = pytest.mark.parametrize("cut", [refuse, drop, drop_responses])


@cuts
@pytest.mark.parametrize("options", [{}, {"breaker": BreakerPolicy(min_calls=2, open_s=60.0, open_cap_s=60.0)}])
def test_no_call_fails_and_later_calls_take_two_hops(play, cut, options):
    async def script(scene):
        kv = await scene.connect(forwarding=True, retry_lost_writes=True, **options)
        await kv.put(b"a", b"0")
        cut(scene, 1)
        results = await scene.together(10, lambda: kv.put(b"a", b"1"))
        assert [value for value, _ in results] == [None] * 10
        assert max(seconds for _, seconds in results) < (0.5 if cut is refuse else 6.0)
        for _ in range(30):
            assert await scene.attempt(kv.get(b"a")) == (b"1", pytest.approx(2 * RTT_S))
            await scene.rt.sleep(0.3)

    play(script)


def test_without_the_option_the_call_fails(play):
    async def script(scene):
        kv = await scene.connect(timeout=3)
        refuse(scene, 1)
        with pytest.raises(TikvError) as raised:
            await kv.put(b"a", b"1")
        assert raised.value.outcome is Outcome.NOT_APPLIED

    play(script)


@pytest.mark.parametrize("cut", [refuse, drop])
@pytest.mark.parametrize("own_stream", [False, True])
def test_every_rpc_for_a_region_reaches_its_store(play, cut, own_stream, monkeypatch):
    arrived = []

    async def respond(station):
        arrived.append(station._rt.name)
        # This is an unknown field, so the response is no refusal, whatever the server appends.
        return b"\xf8\x07\x01"

    async def script(scene):
        backend = (await forwarded(scene, cut))._backend
        monkeypatch.setattr(Station, "pass_through", respond)
        for rpc in TO_A_REGION.values():
            call = backend._call()
            call.needs_own_stream = own_stream and rpc is not rpcs.RAW_COPROCESSOR
            await backend._send_with_care(rpc, b"a", b"", call)
        assert arrived == [store_name(1)] * len(TO_A_REGION)

    play(script)


def test_the_question_whether_a_store_has_ttl_is_forwarded(play):
    async def script(scene):
        kv = await forwarded(scene)
        kv._backend._cluster.store_configs._known.clear()
        await kv.put(b"a", b"1", ttl=100)
        assert 0 < await kv.get_ttl(b"a") <= 101

    play(script, api_version="1ttl")


def test_the_client_forwards_only_rpcs_that_stores_pass_on():
    assert {rpc.name for rpc in rpcs._ALL if rpc.path not in server._FORWARDED} == {
        "RawCoprocessor",
        "UnsafeDestroyRange",
    }


@cuts
def test_a_scan_that_is_the_first_to_meet_the_cut_succeeds(play, cut):
    async def script(scene):
        kv = await scene.connect(forwarding=True)
        await kv.put(b"a", b"1")
        cut(scene, 1)
        began = scene.now
        assert [pair async for pair in kv.scan(b"a", b"b")] == [(b"a", b"1")]
        assert scene.now - began < 6.0

    play(script)


def test_a_scan_searches_again_if_no_forwarder_worked(play):
    async def script(scene):
        kv = await scene.connect(forwarding=True, rpc_timeout=1, timeout=10)
        await kv.put(b"a", b"1")
        for number in (1, 2, 3):
            drop(scene, number)

        async def mend():
            await scene.rt.sleep(3)
            scene.world.network.heal()
            drop(scene, 1)

        async def scan():
            return [pair async for pair in kv.scan(b"a", b"b")]

        assert (await scene.rt.gather(scan(), mend()))[0] == [(b"a", b"1")]

    play(script)


@cuts
def test_a_client_that_connects_during_the_cut_works(play, cut):
    async def script(scene):
        cut(scene, 1)
        kv = await scene.connect(forwarding=True)
        assert (await kv.compare_and_swap(b"a", None, b"1")).swapped

    play(script)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_calls_that_end_before_rpc_timeout_find_the_way_too(play, is_cancelled):
    async def script(scene):
        kv = await scene.connect(forwarding=True)
        await kv.put(b"a", b"1")
        drop(scene, 1)
        hasty = kv.with_options(timeout=10 if is_cancelled else 0.1)
        until = scene.now + 1.0
        while scene.now < until:
            with contextlib.suppress(TikvError, TimeoutError):
                await scene.rt.with_deadline(hasty.get(b"a"), scene.now + 0.11)
        assert await scene.attempt(hasty.get(b"a")) == (b"1", pytest.approx(2 * RTT_S))

    play(script)


@cuts
@pytest.mark.parametrize("replica_read", ["leader", "prefer_leader"])
def test_the_client_returns_to_the_direct_way(play, cut, replica_read):
    async def script(scene):
        kv = await forwarded(scene, cut, breaker=True)
        reader = kv.with_options(replica_read=replica_read)
        scene.world.network.heal()
        for _ in range(25):
            assert await reader.get(b"a") == b"1"
            await scene.rt.sleep(0.1)
        assert not store_of(kv).forwarder
        assert await scene.attempt(kv.put(b"a", b"2")) == (None, pytest.approx(RTT_S))

    play(script)


@pytest.mark.parametrize("status", ["SERVICE_UNKNOWN", "NOT_SERVING"])
def test_a_store_that_calls_itself_unhealthy_is_reached_directly_whenever_its_link_works(play, status, monkeypatch):
    response = health_pb2.HealthCheckResponse(status=status).SerializeToString()
    monkeypatch.setattr(health, "_check", lambda request, info: response)

    async def script(scene):
        kv = await forwarded(scene)
        scene.world.network.heal()
        for _ in range(25):
            assert await kv.get(b"a") == b"1"
            await scene.rt.sleep(0.1)
        assert not store_of(kv).forwarder

        scene.rt.call_at(scene.now + RTT_S / 4, lambda: scene.world.network.break_connections("client"))
        assert await kv.get(b"a") == b"1"
        await scene.rt.sleep(0.5)
        assert not store_of(kv).forwarder

    play(script)


def test_an_idle_client_tests_nothing(play):
    async def script(scene):
        kv = await forwarded(scene)
        scene.world.network.heal()
        await scene.rt.sleep(100.0)
        assert store_of(kv).forwarder

    play(script)


@pytest.mark.parametrize("after_hops", [0.5, 1.5, 2.5], ids=["before the forwarder", "behind it", "applied"])
@pytest.mark.parametrize(("write", "is_silent"), [("put", False), ("put", True), ("put once", False), ("swap", True)])
def test_a_write_whose_forwarder_dies_has_a_true_outcome(play, write, after_hops, is_silent):
    async def script(scene):
        kv = await forwarded(scene, retry_lost_writes=write == "put")
        first = forwarder_of(kv)
        scene.rt.call_at(scene.now + after_hops * RTT_S / 2, lambda: scene.fleet.crash(first, silent=is_silent))
        result, _ = await scene.attempt(
            kv.compare_and_swap(b"a", b"1", b"2") if write == "swap" else kv.put(b"a", b"2")
        )
        stored = await kv.get(b"a")
        assert result.outcome is Outcome.UNDETERMINED
        assert stored == (b"2" if after_hops > 1 else b"1")
        assert forwarder_of(kv) != first

    play(script)


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_store_that_is_down_gets_no_forwarded_writes(play, is_silent):
    async def script(scene):
        kv = await scene.connect(forwarding=True, timeout=8, retry_lost_writes=False)
        scene.fleet.crash(1, silent=is_silent)
        await scene.rt.sleep(100.0)
        error, _ = await scene.attempt(kv.put(b"a", b"1"))
        assert error.outcome is Outcome.NOT_APPLIED
        scene.fleet.lead(b"a", 2)
        assert (await scene.attempt(kv.put(b"a", b"1")))[1] < 0.1
        assert not store_of(kv).forwarder

    play(script)


def test_a_forwarder_that_cannot_reach_the_store_is_passed_over(play):
    async def script(scene):
        scene.world.network.partition([store_name(2)], [store_name(1)])
        assert forwarder_of(await forwarded(scene)) == 3

    play(script)


def test_a_store_that_ignores_the_header_is_no_forwarder(play, monkeypatch):
    monkeypatch.setattr(server, "_target", lambda info: "")

    async def script(scene):
        kv = await scene.connect(forwarding=True, timeout=2)
        refuse(scene, 1)
        assert isinstance((await scene.attempt(kv.get(b"a")))[0], TikvError)
        assert not store_of(kv).forwarder

    play(script)


def test_a_broken_connection_changes_no_way(play):
    async def script(scene):
        kv = await scene.connect(forwarding=True)
        await kv.put(b"a", b"1")
        scene.rt.call_at(scene.now + RTT_S / 4, lambda: scene.world.network.break_connections("client"))
        assert await kv.get(b"a") == b"1"
        assert not store_of(kv).forwarder

    play(script)


def test_interceptors_and_records_name_the_store_and_a_step_names_the_forwarder(play, recorder):
    seen = []

    async def note(rpc, proceed):
        seen.append(rpc.address)
        return await proceed(rpc)

    async def script(scene):
        kv = await forwarded(scene, interceptors=(note,))
        await kv.get(b"a")
        steps = [(step.kind, step.name, step.store) for step in recorder.ended[-1].steps]
        assert steps == [("forward", store_of(kv).forwarder, "store-1:20160"), ("rpc", "RawGet", "store-1:20160")]
        assert seen[-1] == "store-1:20160"

    play(script)


def test_healthy_stores_of_the_region_are_the_first_forwarders():
    stores = [CachedStore(number) for number in range(9)]
    for store in stores[1:]:
        store.address = f"s{store.id}"
    stores[2].labels = (("engine", "tiflash"),)
    stores[3].failures, stores[4].forwarder = 1, "s8"
    assert forwarders_for(stores[1], stores, [1, 3, 4, 7]) == ["s7", "s5", "s6", "s8"]


@pytest.mark.parametrize("forwarding", [False, True])
def test_a_call_goes_on_after_waiting_for_the_connection_of_a_more_patient_call(play, forwarding):
    async def script(scene):
        kv = await scene.connect(forwarding=forwarding, replica_read="prefer_leader")
        await kv.get(b"k")
        drop(scene, 2)
        kv._backend._cluster.pool.forget("store-2:20160")

        async def hasty():
            await scene.rt.sleep(0.1)
            return await kv.with_options(rpc_timeout=0.5).get(b"k")

        assert await scene.rt.gather(kv.get(b"k"), hasty()) == [None, None]

    play(script)


@pytest.mark.breaks_connections
@pytest.mark.parametrize("is_reset", [False, True], ids=["silent", "reset"])
def test_no_write_is_sent_to_a_proxy_that_only_accepts_the_connection(play, is_reset):
    class Proxy:
        def connection_made(self, transport):
            if is_reset:
                transport.abort()

        def data_received(self, data):
            assert b"precious" not in data

        def connection_lost(self, error):
            pass

    async def script(scene):
        listener = scene.world.network._listeners[store_name(1), 20160]
        serve, listener.factory = listener.factory, Proxy
        kv = await scene.connect(forwarding=True, timeout=5)
        error, _ = await scene.attempt(kv.compare_and_swap(b"a", None, b"precious"))
        assert error.outcome is Outcome.NOT_APPLIED
        listener.factory = serve

    play(script)
