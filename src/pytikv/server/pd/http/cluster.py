"""The endpoints of PD's HTTP API about the PD itself and the whole cluster: members, health, version, GC."""

import datetime
from typing import Any, Final

from pytikv.server.http import HttpResponse
from pytikv.server.pd.http.call import Call, Page, PageError, bad_request, go_number
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.gc import FOREVER_S, GC_WORKER
from pytikv.server.pd.store_service import VERSION, member
from pytikv.types import MAX_TIMESTAMP


def go_time(seconds: float) -> str:
    """Format a Unix time like Go."""
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat().replace("+00:00", "Z")


# --- the PD -----------------------------------------------------------------------------------------------------------


def _member(pd: PdServer, *, with_version: bool = True) -> dict[str, Any]:
    one = member(pd)
    shown: dict[str, Any] = {
        "name": one.name,
        "member_id": one.member_id,
        "peer_urls": list(one.peer_urls),
        "client_urls": list(one.client_urls),
    }
    if with_version:
        shown |= {"binary_version": one.binary_version, "git_hash": one.git_hash}
    return shown


def _members(call: Call) -> Any:
    one = _member(call.pd)
    return {"header": {"cluster_id": call.pd.cluster_id}, "members": [one], "leader": one, "etcd_leader": one}


def health(call: Call) -> Any:
    """Return the members with their health."""
    one = _member(call.pd)
    return [{"name": one["name"], "member_id": one["member_id"], "client_urls": one["client_urls"], "health": True}]


def _status(call: Call) -> Any:
    return {
        "build_ts": "None",
        "version": f"v{VERSION}",
        "git_hash": "None",
        "start_timestamp": int(call.pd.started_at_s),
        "kernel_type": "Classic",
    }


# --- the cluster ------------------------------------------------------------------------------------------------------


def _cluster(call: Call) -> Any:
    return {"id": call.pd.cluster_id, "max_peer_count": call.pd.config.schedule.max_replicas}


def _cluster_status(call: Call) -> Any:
    pd = call.pd
    shown: dict[str, Any] = {"is_initialized": pd.is_bootstrapped, "replication_status": ""}
    return {"raft_bootstrap_time": go_time(pd.bootstrap_s), **shown} if pd.is_bootstrapped else shown


def _gc(call: Call) -> Any:
    """Return the safe points of services.

    Garbage collection itself appears as a service whose safe point never expires.
    """
    states, now_s = call.pd.gc_states, int(call.pd.now_s())
    services = [(barrier.service_id, barrier.expires_at_s, barrier.ts) for barrier in states.barriers(now_s)]
    services.append((GC_WORKER, FOREVER_S, states.txn_safe_point))
    names = ("service_id", "expired_at", "safe_point")
    shown = [dict(zip(names, service, strict=True)) for service in sorted(services)]
    return {"service_gc_safe_points": shown, "gc_safe_point": states.gc_safe_point}


def _delete_safe_point(call: Call) -> Any:
    service = call.path_name
    if service != GC_WORKER:
        call.pd.update_service_gc_safe_point(service, 0, 0)
    return "Delete service GC safepoint successfully."


def _delete_member(call: Call) -> Any:
    name = call.path_name
    if name not in (call.pd.config.name, str(call.pd.member_id)):
        raise PageError(404, f"not found, pd: {name}")
    raise PageError(500, f"{name} is the only PD and cannot be removed")


def _transfer_leader(call: Call) -> Any:
    raise PageError(500, "no valid pd to transfer etcd leader")


def _fixed(value: Any) -> Page:
    """Return an endpoint with a constant response, because this PD has only one state there."""
    return lambda call: value


CLUSTER_PAGES: Final[dict[str, Page]] = {
    "members": _members,
    "leader": lambda call: _member(call.pd, with_version=False),
    "health": health,
    "ping": lambda call: HttpResponse(200, b""),
    "version": _fixed({"version": f"v{VERSION}", "build_time": "", "hash": "", "branch": ""}),
    "status": _status,
    "cluster": _cluster,
    "cluster/status": _cluster_status,
    "gc/safepoint": _gc,
    "replication_mode/status": _fixed(
        {"mode": "majority", "dr-auto-sync": {"label_key": "", "state": "", "acid_consistent": False}}
    ),
    "admin/cluster/markers/snapshot-recovering": _fixed({"marked": False}),
    "admin/unsafe/remove-failed-stores/show": _fixed([{"info": "No on-going recovery."}]),
}
CLUSTER_CHANGES: Final[dict[tuple[str, str], Page]] = {
    ("DELETE", "gc/safepoint/{}"): _delete_safe_point,
    ("DELETE", "members/name/{}"): _delete_member,
    ("DELETE", "members/id/{}"): _delete_member,
    # The only PD becomes the leader again at once.
    ("POST", "leader/resign"): _fixed("The resign command is submitted."),
    ("POST", "leader/transfer/{}"): _transfer_leader,
}


# --- resolved ---------------------------------------------------------------------------------------------------------
# The endpoints ``min-resolved-ts`` of PD's HTTP API. Source: PD server/api/min_resolved_ts.go.


def _shown(resolved_ts: int, by_store: dict[int, int] | None = None) -> dict[str, Any]:
    return {
        "is_real_time": True,
        "min_resolved_ts": resolved_ts,
        "persist_interval": "1s",
        "stores_min_resolved_ts": by_store,
    }


def _of_scope(call: Call) -> Any:
    """Show the cluster's value. The parameter ``scope`` adds all stores (``cluster``), or selects stores by id."""
    scope = call.value("scope")
    lowest, counting = call.pd.resolved.read()
    if not scope:
        return _shown(lowest)
    if scope == "cluster":
        return _shown(lowest, {one.meta.id: counting.get(one.meta.id, MAX_TIMESTAMP) for one in call.pd.stores.all()})
    by_store = {store_id: counting.get(store_id, MAX_TIMESTAMP) for store_id in map(go_number, scope.split(","))}
    return _shown(min(by_store.values()), by_store)


def _of_store(call: Call) -> Any:
    """Show one store's value. As in PD, a store that does not count has the largest timestamp."""
    store_id = call.path_id(bad_request)
    return _shown(call.pd.resolved.read()[1].get(store_id, MAX_TIMESTAMP))


RESOLVED_PAGES: Final[dict[str, Page]] = {
    "min-resolved-ts": _of_scope,
    "min-resolved-ts/{}": _of_store,
}
