"""The timestamps that a store gets from PD."""

from pytikv.server.raftstore.context import TimestampPool
from pytikv.testing.sim import World
from pytikv.types import LOGICAL_BITS


def test_the_latest_timestamp_is_not_below_pd_after_the_machine_slept() -> None:
    """While a machine sleeps, its monotonic clock stops, but PD's timestamps advance."""
    with World(1) as world:
        rt = world.process("store")

        async def pd_ts(count: int) -> int:
            return int(rt.time() * 1000) << LOGICAL_BITS

        async def scenario() -> None:
            pool = TimestampPool(rt, pd_ts)
            await pool.fresh(rt.now() + 1)
            rt.clock_skew += 3600
            assert pool.latest() >= await pd_ts(1)

        world.run(scenario(), process="store")
