"""Split regions at given keys: send orders to the leaders, and wait until the new regions are reported.

Source: PD pkg/schedule/splitter/region_splitter.go.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.scheduling.orders import Order, Step
from pytikv.server.pd.server import PdServer

_MAX_KEYS: Final = 10_000
_LOOK_S: Final = 0.05
_TRY_S: Final = 10.0
"""How long to wait for the new regions before the split is ordered again."""
_MAX_TRIES: Final = 6


async def split_regions(
    rt: Runtime, coordinator: Coordinator, keys: Collection[bytes], retries: int
) -> tuple[int, list[int]]:
    """Split regions at keys. Return the percentage of keys where a region was split, and the regions that begin there.

    A key where a region begins already is not split, and not counted as done.
    """
    if len(keys) > _MAX_KEYS:
        raise PdError(f"more than {_MAX_KEYS} keys", type=pdpb.INVALID_VALUE)
    made: dict[bytes, int] = {}
    wanted = set(keys)
    for _ in range(min(retries + 1, _MAX_TRIES)):
        ordered = _order_splits(coordinator, wanted - made.keys())
        end = rt.now() + _TRY_S
        while ordered - made.keys() and rt.now() < end:
            await rt.sleep(_LOOK_S)
            made.update(_regions_at(coordinator.pd, ordered - made.keys()))
        if not ordered or len(made) == len(wanted):
            break
    share = 100 - 100 * (len(wanted) - len(made)) // len(wanted) if wanted else 0
    return share, list(made.values())


def _order_splits(coordinator: Coordinator, keys: Iterable[bytes]) -> set[bytes]:
    """Order the leaders to split their regions. Return the keys where this is possible."""
    groups: defaultdict[int, list[bytes]] = defaultdict(list)
    regions = coordinator.pd.regions
    for key in keys:
        region = regions.search(key)
        if region is not None and region.leader is not None and region.meta.start_key != key:
            groups[region.meta.id].append(key)
    for region_id, inside in groups.items():
        region = regions.get(region_id)
        version = region.meta.region_epoch.version if region is not None else 0
        order = Order(region_id, Step.SPLIT, "region-splitter", version=version, keys=tuple(sorted(inside)))
        coordinator.request(order)
    return {key for inside in groups.values() for key in inside}


def _regions_at(pd: PdServer, keys: Iterable[bytes]) -> dict[bytes, int]:
    found = ((key, pd.regions.search(key)) for key in keys)
    return {key: region.meta.id for key, region in found if region is not None and region.meta.start_key == key}
