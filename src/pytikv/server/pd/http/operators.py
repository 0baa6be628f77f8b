"""The requests of PD's HTTP API that change regions: operators, splitting and scattering.

    POST  /pd/api/v1/operators       {"name": "transfer-leader", "region_id": 2, "to_store_id": 4}
                                     {"name": "transfer-peer", "region_id": 2, "from_store_id": 1, "to_store_id": 4}
                                     {"name": "split-region", "region_id": 2, "keys": ["61"]}
                                     {"name": "scatter-region", "region_id": 2}
    POST  /pd/api/v1/regions/split   {"split_keys": ["61"]}

Also `transfer-region`, `add-peer`, `add-learner`, `remove-peer` and `scatter-regions`. Regions cannot be merged. Fields
and texts are PD's. Split keys are region borders in hex. Our stores split only at given keys, so `split-region`
without keys has no effect. Sources: PD pkg/schedule/handler/handler.go, and responses of a real PD.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.http import HttpResponse, json_response
from pytikv.server.pd.coordinator import Coordinator
from pytikv.server.pd.http.call import Call, Page, PageError, bad_request, go_number, unhex
from pytikv.server.pd.http.regions import find_region
from pytikv.server.pd.http.stores import known_store
from pytikv.server.pd.region_service import split_regions
from pytikv.server.pd.scheduling.scheduler import Order, OrderKind, Wish
from pytikv.server.pd.state.regions import RegionInfo

_NOT_FOUND: Final = "[PD:operator:ErrOperatorNotFound]operator not found"


def _coordinator(call: Call) -> Coordinator:
    if call.coordinator is None:
        raise PageError(500, "this PD runs in the process of its only store and does not move or split regions")
    return call.coordinator


# --- current and executed orders --------------------------------------------------------------------------------------


def _kinds(order: Order) -> set[str]:
    kind = "leader" if order.step is OrderKind.TRANSFER else "region"
    return {"admin", kind} if order.why.startswith("admin-") else {kind}


def _operators(call: Call) -> Any:
    orders = [] if call.coordinator is None else call.coordinator.orders()
    wanted = set(call.values("kind"))
    shown = [str(order) for order in orders if not wanted or wanted & _kinds(order)]
    return shown or (None if wanted else [])


def _records(call: Call) -> Any:
    """Return executed orders, with `from` only those since a Unix time."""
    since_s = go_number(call.value("from") or "0", "ParseInt")
    orders = [] if call.coordinator is None else call.coordinator.done_orders(call.pd.now_s() - since_s)
    if not orders:
        raise PageError(500, _NOT_FOUND)
    return [f"{order} finished" for order in orders]


def _operator_of_region(call: Call) -> Any:
    region_id = call.path_id(bad_request)
    if call.coordinator is not None:
        if (order := call.coordinator.order_of(region_id)) is not None:
            return f"status: RUNNING, operator: {order}"
        if (order := call.coordinator.done_order_of(region_id)) is not None:
            return f"status: SUCCESS, operator: {order}"
    raise PageError(500, _NOT_FOUND)


def _cancel(call: Call) -> str:
    region_id = call.path_id(bad_request)
    if not _coordinator(call).cancel(region_id):
        raise PageError(500, _NOT_FOUND)
    return "The pending operator is canceled."


def _cancel_all(call: Call) -> str:
    coordinator = _coordinator(call)
    for order in coordinator.orders():
        coordinator.cancel(order.region_id)
    return "All pending operators are canceled."


# --- new orders -------------------------------------------------------------------------------------------------------


def _create(call: Call) -> Any:
    wanted = call.json(dict)
    name = wanted.get("name")
    if not isinstance(name, str):
        raise PageError(400, "missing operator name")
    coordinator = _coordinator(call)
    if name == "scatter-regions":
        return {"processed-percentage": _scatter(call, wanted, "region_ids"), "error": ""}
    if name == "merge-region":
        raise PageError(500, "this PD does not merge regions")
    if name not in _KINDS:
        raise PageError(400, "unknown operator")
    region = find_region(call.pd, _id(wanted, "region_id", "missing region id"), 500)
    _KINDS[name](call, coordinator, region, wanted)
    return "The operator is created."


def _id(wanted: Mapping[str, Any], name: str, error: str) -> int:
    value = wanted.get(name)
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise PageError(400, error)
    return value


def _transfer_leader(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    store_id = _id(wanted, "to_store_id", "missing store id to transfer leader to")
    peer = next((p for p in region.meta.peers if p.store_id == store_id and p.role == metapb.Voter), None)
    if peer is None:
        raise PageError(500, f"region has no voter in store {store_id}")
    if region.leader is not None and region.leader.store_id == store_id:
        raise PageError(500, "no operator step is built")
    coordinator.request(Order(region.meta.id, OrderKind.TRANSFER, "admin-transfer-leader", store_id, peer.id))


def _split_region(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    texts, policy = wanted.get("keys") or [], wanted.get("policy", "usekey" if wanted.get("keys") else "approximate")
    if policy not in ("scan", "approximate", "usekey"):
        raise PageError(500, f"check policy {policy} is not supported")
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise PageError(400, "bad format keys")
    keys = []
    for text in texts:
        try:
            keys.append(unhex(text))
        except PageError:
            raise PageError(500, f"split key {text} is not in hex format") from None
    version = region.meta.region_epoch.version
    coordinator.request(Order(region.meta.id, OrderKind.SPLIT, "admin-split-region", version=version, keys=tuple(keys)))


def _scatter_region(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    coordinator.scatter(region, str(wanted.get("group", "")))


def _stores(region: RegionInfo) -> frozenset[int]:
    return frozenset(peer.store_id for peer in region.meta.peers)


def _check_target(call: Call, region: RegionInfo, store_id: int) -> None:
    if store_id in _stores(region):
        raise PageError(500, f"region already has peer in store {store_id}")
    known_store(call, store_id, 500)
    if not call.pd.is_up(store_id):
        raise PageError(500, f"store {store_id} is not up")


def _add_peer(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    store_id = _id(wanted, "store_id", "invalid store id to transfer peer to")
    _check_target(call, region, store_id)
    coordinator.wish(Wish(region.meta.id, _stores(region) | {store_id}, "admin-add-peer"))


def _add_learner(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    store_id = _id(wanted, "store_id", "invalid store id to transfer peer to")
    _check_target(call, region, store_id)
    coordinator.request(Order(region.meta.id, OrderKind.ADD_LEARNER, "admin-add-learner", store_id))


def _remove_peer(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    store_id = _id(wanted, "store_id", "invalid store id to transfer peer to")
    if store_id not in _stores(region):
        raise PageError(500, f"region has no peer in store {store_id}")
    if len(region.meta.peers) == 1:
        raise PageError(500, "cannot remove the only peer of a region")
    coordinator.wish(Wish(region.meta.id, _stores(region) - {store_id}, "admin-remove-peer"))


def _transfer_peer(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    old = _id(wanted, "from_store_id", "invalid store id to transfer peer from")
    new = _id(wanted, "to_store_id", "invalid store id to transfer peer to")
    if old not in _stores(region):
        raise PageError(500, f"region has no peer in store {old}")
    _check_target(call, region, new)
    coordinator.wish(Wish(region.meta.id, _stores(region) - {old} | {new}, "admin-move-peer"))


def _transfer_region(call: Call, coordinator: Coordinator, region: RegionInfo, wanted: Mapping[str, Any]) -> None:
    stores = wanted.get("to_store_ids")
    if not isinstance(stores, list) or not all(isinstance(store, int) for store in stores):
        raise PageError(400, "invalid store ids to transfer region to")
    if not stores:
        raise PageError(400, "missing store ids to transfer region to")
    for store_id in set(stores) - _stores(region):
        _check_target(call, region, store_id)
    coordinator.wish(Wish(region.meta.id, frozenset(stores), "admin-move-region"))


_Create = Callable[[Call, Coordinator, RegionInfo, Mapping[str, Any]], None]
_KINDS: Final[dict[str, _Create]] = {
    "transfer-leader": _transfer_leader,
    "transfer-region": _transfer_region,
    "transfer-peer": _transfer_peer,
    "add-peer": _add_peer,
    "add-learner": _add_learner,
    "remove-peer": _remove_peer,
    "split-region": _split_region,
    "scatter-region": _scatter_region,
}


# --- many regions -----------------------------------------------------------------------------------------------------


def _scatter(call: Call, wanted: Mapping[str, Any], ids_name: str) -> int:
    """Scatter regions by id or in a range. Return the percentage that was possible."""
    coordinator, start, end = _coordinator(call), wanted.get("start_key"), wanted.get("end_key")
    if isinstance(start, str) and isinstance(end, str):
        regions = call.pd.regions.scan(unhex(start, 500), unhex(end, 500))
    else:
        ids = wanted.get(ids_name)
        if not isinstance(ids, list) or not all(isinstance(region_id, int) for region_id in ids):
            raise PageError(500, f"{ids_name} is invalid")
        regions = [find_region(call.pd, region_id, 500) for region_id in ids]
    for region in regions:
        coordinator.scatter(region, str(wanted.get("group", "")))
    return 100


def _scatter_regions(call: Call) -> Any:
    return {"processed-percentage": _scatter(call, call.json(dict), "regions_id")}


async def _split_regions(call: Call) -> HttpResponse:
    body = call.json(dict)
    texts, retries = body.get("split_keys"), body.get("retry_limit", 5)
    if texts is None:
        raise PageError(400, "split_keys should be provided.")
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise PageError(400, "bad format split_keys")
    if not texts:
        raise PageError(400, "empty split keys.")
    if not isinstance(retries, int) or retries < 0:
        raise PageError(400, "bad format retry_limit")
    keys = {unhex(text, 500) for text in texts}
    share, found = await split_regions(call.rt, _coordinator(call), keys, retries)
    return json_response({"processed-percentage": share, "regions-id": found})


def _accelerate(call: Call) -> HttpResponse:
    """Check a range soon. This PD checks all regions all the time."""
    text = f"Accelerate regions scheduling in a given range {_range(call.json(dict))}"
    return HttpResponse(200, text.encode())


def _accelerate_ranges(call: Call) -> HttpResponse:
    ranges = "".join(f"{_range(one)}, " for one in call.json(list))
    return HttpResponse(200, f"Accelerate regions scheduling in given ranges: {ranges}".encode())


def _range(value: Any) -> str:
    """Return a range of hexadecimal keys as a text. Raises PageError."""
    keys = [value.get(name) if isinstance(value, dict) else None for name in ("start_key", "end_key")]
    if not all(isinstance(key, str) for key in keys):
        raise PageError(400, "start_key or end_key is not string")
    for key in keys:
        unhex(str(key), 500)
    return f"[{keys[0]},{keys[1]})"


OPERATOR_PAGES: Final[dict[str, Page]] = {
    "operators": _operators,
    "operators/records": _records,
    "operators/{}": _operator_of_region,
}
OPERATOR_COMMANDS: Final[dict[tuple[str, str], Page]] = {
    ("POST", "operators"): _create,
    ("DELETE", "operators"): _cancel_all,
    ("DELETE", "operators/{}"): _cancel,
    ("POST", "regions/split"): _split_regions,
    ("POST", "regions/scatter"): _scatter_regions,
    ("POST", "regions/accelerate-schedule"): _accelerate,
    ("POST", "regions/accelerate-schedule/batch"): _accelerate_ranges,
}
