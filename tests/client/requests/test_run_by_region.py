"""`run_by_region` ends, with all parts sent, however often regions change."""

from typing import Any

import pytest

from pytikv.client.connections.backoff import Backoffer
from pytikv.client.requests.by_region import run_by_region
from pytikv.client.requests.call import Call, RegionStale
from pytikv.errors import Outcome, ServerError

CHANGES = 3000


def run(rt: Any, work: Any, divide: Any, send: Any) -> Any:
    call = Call(Backoffer(rt, rt.now() + 10))
    return rt.run(run_by_region(rt, work, call, divide, send, limit=4, stops=False))


def test_a_region_that_is_stale_again_and_again(model: Any) -> None:
    sent: list[str] = []

    async def divide(part: str, call: Call) -> Any:
        return [(None, part)]

    async def send(region: Any, part: str, call: Call) -> None:
        sent.append(part)
        if len(sent) < CHANGES:
            raise RegionStale

    assert run(model.rt, "key", divide, send) == []
    assert len(sent) == CHANGES


@pytest.mark.parametrize("failing", [None, 5, CHANGES - 5])
def test_a_range_whose_regions_become_known_one_by_one(model: Any, failing: int | None) -> None:
    done: list[int] = []

    async def divide(keys: range, call: Call) -> Any:
        return [(None, keys[:1]), (None, keys[1:])]

    async def send(region: Any, keys: range, call: Call) -> None:
        if len(keys) > 1:
            raise RegionStale
        assert not call.lost, "the loss of one part is not that of the others"
        if keys[0] == failing:
            call.lost += 1
            raise ServerError("refused")
        done.append(keys[0])

    failed = run(model.rt, range(CHANGES), divide, send)
    assert sorted(done) == [key for key in range(CHANGES) if key != failing]
    assert [(keys[0], error.outcome) for keys, error in failed] == (
        [(failing, Outcome.UNDETERMINED)] if failing else []
    )
