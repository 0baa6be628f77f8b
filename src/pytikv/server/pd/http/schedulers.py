"""The schedulers in PD's HTTP API: listing, pausing and removing them, and moving leaders away from stores.

    POST   /pd/api/v1/schedulers                             {"name": "evict-leader-scheduler", "store_id": 1}
    DELETE /pd/api/v1/schedulers/evict-leader-scheduler-1
    POST   /pd/api/v1/schedulers/balance-leader-scheduler    {"delay": 60}

Tools use the first two around the restart of a store, and the last one during backups. `grant-leader-scheduler` moves
all leaders to its stores, and `shuffle-leader-scheduler` moves one leader every half second. Source: PD
server/api/scheduler.go, pkg/schedule/schedulers/evict_leader.go, and responses of a real PD.
"""

from functools import partial
from typing import Any, Final

from pytikv.server.http import HttpResponse
from pytikv.server.pd.http.call import Call, Page, PageError, go_number
from pytikv.server.pd.http.stores import known_store
from pytikv.server.pd.scheduling.cluster_view import SCHEDULERS, SHUFFLE_LEADERS
from pytikv.server.pd.settings import EVICT_LEADER, GRANT_LEADER

_FOR_STORES: Final = (EVICT_LEADER, GRANT_LEADER)
_NOT_FOUND: Final = "[PD:scheduler:ErrSchedulerNotFound]scheduler not found"


def _schedulers(call: Call) -> Any:
    status, names = call.value("status"), call.settings.schedulers()
    if status == "paused":
        return sorted(call.settings.paused() & set(names))
    return [] if status == "disabled" else names


def _create(call: Call) -> str:
    name = call.json(dict).get("name")
    if not isinstance(name, str):
        raise PageError(400, "missing scheduler name")
    if name in _FOR_STORES:
        return _add_store(name, call)
    if name not in (*SCHEDULERS, SHUFFLE_LEADERS):
        raise PageError(400, "unknown scheduler")
    if name in call.settings.schedulers():
        raise PageError(400, "[PD:scheduler:ErrSchedulerExisted]scheduler existed")
    call.settings.update("switches", {name: True})
    return "The scheduler is created."


def _remove_store(call: Call, name: str, text: str) -> bool | None:
    """End a scheduler for one store.

    Return whether that was the scheduler's last store, or None if the store was not in the list.
    """
    store_id = go_number(text)
    old = call.settings.saved.stores.get(name, ())
    if store_id not in old:
        return None
    call.settings.update("stores", {name: sorted({*old} - {store_id})})
    return len(old) == 1


def _delete(call: Call) -> Any:
    name = call.path_name
    for one in _FOR_STORES:
        if name.startswith(f"{one}-"):
            if _remove_store(call, one, name.removeprefix(f"{one}-")) is None:
                raise PageError(404, None)
            return None
    if name not in call.settings.schedulers():
        raise PageError(404, _NOT_FOUND)
    if name in _FOR_STORES:
        call.settings.update("stores", {name: []})
    else:
        call.settings.update("switches", {name: False})
    return "The scheduler is removed."


def _pause(call: Call) -> str:
    """Pause a scheduler, or all, for `delay` seconds. 0 continues."""
    name, delay = call.path_name, call.json(dict).get("delay")
    if delay is None:
        raise PageError(400, "missing pause time")
    if not isinstance(delay, int) or isinstance(delay, bool):
        raise PageError(400, "delay must be a number of seconds")
    names = call.settings.schedulers()
    if name != "all" and name not in names:
        raise PageError(500, _NOT_FOUND)
    for one in names if name == "all" else [name]:
        call.settings.pause(one, max(0, delay))
    return "Pause or resume the scheduler successfully."


# --- the configuration of schedulers for stores -----------------------------------------------------------------------


def _list_stores(name: str, call: Call) -> Any:
    stores = call.settings.saved.stores.get(name)
    if not stores:
        return HttpResponse(404, b"404 page not found\n")
    everything = [{"end-key": "", "start-key": ""}]
    return {"store-id-ranges": {str(store_id): everything for store_id in stores}, "batch": 3}


def _delete_store(name: str, call: Call) -> Any:
    is_last = _remove_store(call, name, call.path_name)
    if is_last is None:
        raise PageError(404, "[PD:scheduler:ErrScheduleConfigNotExist]the config does not exist")
    return "The last store has been deleted" if is_last else None


def _add_store(name: str, call: Call) -> str:
    body = call.json(dict)
    if "store_id" not in body:
        raise PageError(400, "missing store id")
    store_id = body["store_id"]
    if not isinstance(store_id, int) or isinstance(store_id, bool):
        raise PageError(400, "please input a right store id")
    known_store(call, store_id, 400)
    old = call.settings.saved.stores.get(name, ())
    call.settings.update("stores", {name: sorted({*old, store_id})})
    return "The scheduler has been applied to the store." if old else "The scheduler is created."


SCHEDULER_PAGES: Final[dict[str, Page]] = {
    "schedulers": _schedulers,
    **{f"scheduler-config/{name}/list": partial(_list_stores, name) for name in _FOR_STORES},
}
SCHEDULER_CHANGES: Final[dict[tuple[str, str], Page]] = {
    ("POST", "schedulers"): _create,
    ("DELETE", "schedulers/{}"): _delete,
    ("POST", "schedulers/{}"): _pause,
    **{("POST", f"scheduler-config/{name}/config"): partial(_add_store, name) for name in _FOR_STORES},
    **{("DELETE", f"scheduler-config/{name}/delete/{{}}"): partial(_delete_store, name) for name in _FOR_STORES},
}
