"""PD's data about a region is outdated for long, as after a change of its leader. The stores know better."""

from typing import Any

import pytest

from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.types import Region


@pytest.fixture
def frozen_pd(model: Any) -> Any:
    """A function that freezes PD's present responses."""

    def freeze() -> None:
        old = [region.meta() for region in model.regions]

        async def get_region(key: bytes, deadline: float) -> Region | None:
            return next(meta for meta in old if meta.start_key <= key and (not meta.end_key or key < meta.end_key))

        async def scan_regions(start: bytes, end: bytes, limit: int, deadline: float) -> list[Region]:
            return old[:limit]

        model.get_region, model.scan_regions = get_region, scan_regions

    return freeze


def test_an_election_after_a_split(model: Any, frozen_pd: Any) -> None:
    kv = model.client(timeout=5.0)
    frozen_pd()
    kv.get(b"a")
    model.split(b"m")
    kv.get(b"a")
    # After this read, the client knows both regions.
    kv.get(b"z")

    # Each store says once that it knows no leader.
    left = [1, 2, 3]

    def fault(address: str, name: str, request: Any) -> Any:
        if not left:
            return None
        left.pop()
        error = errorpb.Error()
        error.not_leader.region_id = request.context.region_id
        return error

    model.fault = fault
    began = model.rt.now()
    kv.get(b"z")
    assert model.rt.now() - began < 0.5


@pytest.mark.parametrize("leader", [2, 4], ids=["known", "unknown"])
def test_a_region_that_left_its_old_leader(make_model: Any, leader: int) -> None:
    """PD names a leader that is gone, and does not know the replica on store 4."""
    model = make_model(stores=4)
    region = model.regions[0]
    region.stores = (1, 2, 3)
    old = region.meta()

    async def get_region(key: bytes, deadline: float) -> Region | None:
        return old

    def fault(address: str, name: str, request: Any) -> Any:
        if address != "store1:20160":
            return None
        return errorpb.Error(region_not_found=errorpb.RegionNotFound(region_id=region.id))

    model.get_region, model.fault = get_region, fault
    region.stores, region.leader = (2, 3, 4), leader
    kv = model.client(timeout=5.0, retry_lost_writes=True)
    for _ in range(100):
        kv.put(b"k", b"v")
        model.rt.clock += 0.1
    assert sum(model.rt.slept) < 0.1
    assert model.addresses().count(f"store{leader}") >= 100
    # The leader that was found is remembered for a while.
    assert len(model.calls) < 150
