"""How many requests of background jobs run at once."""

import collections

import pytest

import pytikv
from pytikv.client.requests.background_limits import BackgroundLimits
from tests.support.txn_world import simulated


async def rounds(node, limits, places):
    """Send a request of one second to each (region, store). Return how many began in each second."""
    began, starts = node.rt.now(), collections.Counter()

    async def send():
        starts[round(node.rt.now() - began)] += 1
        await node.rt.sleep(1)

    await node.rt.gather(*(limits.run(*place, node.call().backoffer, send) for place in places))
    return list(starts.values())


TEN_REGIONS = [(region, 1) for region in range(10)]


@pytest.mark.parametrize(
    ("per_region", "per_store", "places", "expected"),
    [
        pytest.param(3, None, [(1, 1)] * 4, [3, 1], id="one region"),
        pytest.param(1, None, TEN_REGIONS * 2, [10, 10], id="a slot for each region"),
        pytest.param(2, None, TEN_REGIONS * 2, [18, 2], id="spare slots for eight regions"),
        pytest.param(2, 9, [*TEN_REGIONS, (10, 2)], [10, 1], id="regions of a store"),
        pytest.param(2, 1, TEN_REGIONS, [8, 2], id="never fewer than eight regions"),
    ],
)
@simulated
async def test_requests_beyond_a_limit_wait(node, per_region, per_store, places, expected):
    limits = BackgroundLimits(node.rt, per_region, per_store)
    # The second time shows that all slots were given back.
    for _ in range(2):
        assert await rounds(node, limits, places) == expected


@simulated
async def test_a_request_that_gets_no_slot_in_time_names_its_region(node):
    with pytikv.deadline(0.5), pytest.raises(pytikv.DeadlineExceeded, match="requests to region 7 are still running"):
        await rounds(node, BackgroundLimits(node.rt, 1), [(7, 1)] * 2)
