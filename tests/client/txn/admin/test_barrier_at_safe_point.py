"""The data at the transaction safe point is still whole, so a barrier may be set exactly there."""

import pytest

from pytikv import InvalidArgument, Outcome
from tests.support.gc_cluster import play

__all__ = ["play"]


@pytest.mark.tikv("8.5", None)
def test_a_barrier_exactly_at_the_safe_point_holds_and_one_below_is_refused(play, tikv_profile):
    async def scenario(cluster):
        client = await cluster.connect()
        await cluster.put(client, key=b"kept")
        await cluster.here.sleep(700)
        await client.gc(600)
        safe_point = (await client.gc_state()).txn_safe_point
        with pytest.raises(InvalidArgument, match="too late") as raised:
            await client.set_gc_barrier("below", safe_point - 1, 3600)
        assert raised.value.outcome is Outcome.NOT_APPLIED
        await client.set_gc_barrier("exact", safe_point, 3600)

        await cluster.put(client, key=b"newer")
        await cluster.here.sleep(700)
        await client.gc(600)
        assert (await client.gc_state()).txn_safe_point == safe_point
        assert await client.snapshot(safe_point).get(b"key") == b"kept"

    play(scenario)
