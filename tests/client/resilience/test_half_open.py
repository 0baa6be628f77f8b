"""A call with more parts than a half-open breaker has probes: the other parts wait for the result of the probes."""

import pytest

from pytikv import BreakerPolicy, BulkheadPolicy, CircuitOpen, TikvError

KEYS = [b"a%02d" % number for number in range(40)]
LIMITS = [{}, {"bulkhead": BulkheadPolicy(max_in_flight=1, max_queue=0)}, {"bulkhead": 64, "adaptive_limit": True}]


async def client_after_outage(scene, probes, options):
    """Return a client whose breaker for store 1 is open, and due for probes."""
    kv = await scene.connect(breaker=BreakerPolicy(probes=probes), batch_keys=1, batch_concurrency=40, **options)
    await kv.batch_put(dict.fromkeys(KEYS, b"v"))
    await scene.rt.sleep(20)
    scene.fleet.trouble(1).is_silent = True
    while scene.guards(kv)["store-1"].breaker != "open":
        await scene.together(10, lambda: kv.with_options(timeout=0.1).get(KEYS[0]))
    await scene.rt.sleep(40)
    return kv


@pytest.mark.long
@pytest.mark.parametrize("probes", [3, 1, 50])
@pytest.mark.parametrize("options", LIMITS)
def test_batches_close_the_breaker_of_a_store_that_has_recovered(play, options, probes):
    async def script(scene):
        kv = await client_after_outage(scene, probes, options)
        scene.fleet.heal()
        refused = scene.guards(kv)["store-1"].rejected
        for _ in range(2):
            assert await kv.batch_get(KEYS) == dict.fromkeys(KEYS, b"v")
        state = scene.guards(kv)["store-1"]
        assert (state.breaker, state.rejected, state.in_flight) == ("closed", refused, 0)

    play(script)


def test_calls_that_are_cancelled_together_close_the_breaker_in_their_second_round(play):
    async def script(scene):
        kv = await client_after_outage(scene, 3, {})
        scene.fleet.heal()
        # A refused call asks PD for another leader before it raises, and the probes must take longer than that.
        scene.fleet.trouble(1).delay_seconds = 0.1
        with pytest.raises(CircuitOpen):
            await scene.rt.gather(*map(kv.get, KEYS))
        assert set(await scene.rt.gather(*map(kv.get, KEYS))) == {b"v"}
        assert scene.guards(kv)["store-1"].breaker == "closed"

    play(script)


@pytest.mark.long
def test_a_store_that_is_still_silent_gets_only_the_probes(play):
    async def script(scene):
        kv = await client_after_outage(scene, 3, {"bulkhead": 64})

        async def in_flight():
            await scene.rt.sleep(0.5)
            return scene.guards(kv)["store-1"].in_flight

        (error, took_s), sent = await scene.rt.gather(scene.attempt(kv.batch_get(KEYS)), in_flight())
        assert isinstance(error, TikvError)
        assert (sent, scene.guards(kv)["store-1"].breaker) == (3, "open")
        assert took_s < kv.config.rpc_timeout + 1

    play(script)
