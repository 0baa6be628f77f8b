"""The endpoints ``min-resolved-ts`` of PD's HTTP API. Source: PD server/api/min_resolved_ts.go."""

from __future__ import annotations

from typing import Any, Final

from pytikv.server.pd.http.call import Call, Page, bad_request, go_number
from pytikv.types import MAX_TIMESTAMP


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
