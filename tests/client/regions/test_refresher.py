"""Regions in use are reloaded in the background, in virtual time."""

import pytest

from tests.support.scenes import RTT_S, play

__all__ = ["play"]


def count_look_ups(kv):
    pd, asked = kv._backend._cluster.pd, []
    get_region = pd.get_region
    pd.get_region = lambda key, deadline: asked.append(key) or get_region(key, deadline)
    return asked


async def read_for(scene, kv, seconds):
    for _ in range(seconds // 2):
        assert await scene.attempt(kv.get(b"a")) == (None, pytest.approx(RTT_S, abs=RTT_S * 1.1))
        await scene.rt.sleep(2.0)


def test_closest_learns_of_a_new_local_replica_on_a_new_store(play):
    async def script(scene):
        fleet = scene.fleet
        region = fleet._regions[0]
        local = region.peers.pop()
        region.region_epoch.conf_ver += 1
        fleet._report()
        kv = await scene.connect(replica_read="closest", match_labels={"zone": "here"})
        del kv._backend._cluster.stores._stores[3]
        await kv.get(b"a")
        meta = fleet._meta(3)
        meta.labels.add(key="zone", value="here")
        fleet.pd.put_store(meta)
        region.peers.append(local)
        region.region_epoch.conf_ver += 1
        fleet._report()
        await read_for(scene, kv, 50)
        assert fleet.tallies[3].arrivals == []
        await read_for(scene, kv, 76)
        before = len(fleet.tallies[3].arrivals)
        await read_for(scene, kv, 10)
        assert len(fleet.tallies[3].arrivals) == before + 5

    play(script)


@pytest.mark.long
def test_only_regions_in_use_are_reloaded_and_an_idle_client_asks_nothing(play):
    async def script(scene):
        kv = await scene.connect()
        await kv.batch_get([b"a", b"k"])
        asked = count_look_ups(kv)
        await read_for(scene, kv, 250)
        assert set(asked) == {b""}
        assert 2 <= len(asked) <= 4
        asked.clear()
        await scene.rt.sleep(200.0)
        assert asked == []

    play(script)


def test_no_call_waits_for_a_reload_while_pd_is_down(play):
    async def script(scene):
        kv = await scene.connect()
        await kv.get(b"a")
        asked = count_look_ups(kv)
        scene.world.network.partition(["client"], ["pd"])
        await read_for(scene, kv, 130)
        assert asked

    play(script)


def test_regions_that_are_due_together_are_reloaded_one_at_a_time(play):
    async def script(scene):
        kv = await scene.connect()
        keys = [b"a", b"k", b"z"]
        await kv.batch_get(keys)
        asked = count_look_ups(kv)
        await scene.rt.sleep(130.0)
        await kv.batch_get(keys)
        await scene.rt.sleep(1.0)
        assert len(asked) == 1

    play(script)
