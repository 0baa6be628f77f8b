"""PD's configuration in its HTTP API: reading it, and changing options while PD runs.

The configuration has all options of a real PD. Those without effect here show PD's defaults, or what users set.
Booleans of the schedule and the replication are strings, like PD's. This PD has no placement rules: the number of
replicas and the location labels decide, as in a real PD with `enable-placement-rules = false`. Source: PD
server/api/config.go, and responses of a real PD.
"""

import copy
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from pytikv.server.pd.config_defaults import DEFAULTS
from pytikv.server.pd.http.call import Call, Page, PageError, bad_request, go_number, input_error, is_number
from pytikv.server.pd.scheduling.cluster_view import SCHEDULERS
from pytikv.server.pd.settings import DEFAULT_LIMIT, TEMPORARY, check_option, full_name
from pytikv.server.pd.state.tso import WINDOW_MS
from pytikv.server.pd.store_service import VERSION

_log = logging.getLogger("pytikv.server")
_LEVELS: Final = {"debug": 10, "info": 20, "warn": 30, "error": 40, "fatal": 50}


def _config(call: Call) -> dict[str, Any]:
    """Return the current configuration."""
    config = call.pd.config
    client_urls, peer_urls = ",".join(config.client_urls), ",".join(config.peer_urls)
    shown = copy.deepcopy(DEFAULTS)
    shown |= {
        "client-urls": client_urls,
        "peer-urls": peer_urls,
        "advertise-client-urls": client_urls,
        "advertise-peer-urls": peer_urls,
        "name": config.name,
        "data-dir": config.data_dir,
        "enable-grpc-gateway": False,
        "initial-cluster": ",".join(f"{config.name}={url}" for url in config.peer_urls),
        "tso-save-interval": f"{WINDOW_MS // 1000}s",
        "cluster-version": VERSION,
    }
    level = _log.getEffectiveLevel()
    shown["log"]["level"] = next((name for name, number in _LEVELS.items() if number >= level), "fatal")
    shown["pd-server"] |= {"dashboard-address": "none"}
    shown["keyspace"] |= {"pre-alloc": list(config.keyspaces) or None, "wait-region-split": False}
    # Regions are not merged here, and hot ones are not moved.
    shown["schedule"] |= {"merge-schedule-limit": 0, "hot-region-schedule-limit": 0, "enable-joint-consensus": "false"}
    for name, value in call.settings.saved.options.items():
        *tables, item = name.split(".")
        table = shown
        for part in tables:
            table = table[part]
        table[item] = value
    _show_schedule(call, shown)
    return shown


def _show_schedule(call: Call, shown: dict[str, Any]) -> None:
    """Add the options that have an effect, and those that other requests change."""
    schedule, saved = call.settings.lasting_schedule(), call.settings.saved
    shown["replication"] |= {
        "max-replicas": schedule.max_replicas,
        "location-labels": ",".join(schedule.location_labels),
        "enable-placement-rules": "false",
    }
    shown["schedule"] |= {
        "max-store-down-time": go_duration(schedule.max_store_down_s),
        "leader-schedule-limit": schedule.leader_limit,
        "region-schedule-limit": schedule.region_limit,
        "replica-schedule-limit": schedule.replica_limit,
        "default-store-limit": saved.default_limit,
        "store-limit": {str(store.meta.id): call.settings.limit(store.meta.id) for store in call.pd.stores.all()},
        "schedulers-v2": [
            {
                "type": name.removesuffix("-scheduler"),
                "args": None,
                "disable": not saved.switches.get(name, True),
                "args-payload": "",
            }
            for name in SCHEDULERS
        ],
    }


def go_duration(seconds: float) -> str:
    """Format seconds like Go's time.Duration."""
    hours, rest = divmod(seconds, 3600)
    minutes, rest = divmod(rest, 60)
    text = f"{rest:.9f}".rstrip("0").rstrip(".") + "s"
    if hours or minutes:
        text = f"{int(minutes)}m{text}"
    return f"{int(hours)}h{text}" if hours else text


def _part(name: str) -> Page:
    """Return an endpoint that shows one part of the configuration."""
    return lambda call: _config(call)[name]


# --- changes ----------------------------------------------------------------------------------------------------------


def _valid(values: Mapping[str, Any], error: Callable[[str], PageError]) -> dict[str, Any]:
    """Return options with their complete names. Raises PageError, created by `error`."""
    valid = {}
    for name, value in values.items():
        try:
            complete = full_name(name)
            check_option(complete, value)
        except ValueError as why:
            raise error(str(why)) from None
        valid[complete] = value
    return valid


def _change(call: Call) -> str:
    values = dict(call.json(dict, bad_request))
    if call.value("ttlSecond"):
        return _change_temporarily(call, values)
    level = values.pop("log.level", None)
    options = _valid(values, bad_request)
    _check_not_temporary(call, options)
    if level is not None:
        _set_level(level)
    if options:
        call.settings.set_options(options)
    return "The config is updated."


def _set_level(level: object) -> None:
    """Change the level of this process's log until the process ends."""
    if not isinstance(level, str) or level not in _LEVELS:
        raise PageError(400, f"log level {level} is illegal")
    _log.setLevel(_LEVELS[level])


def _change_level(call: Call) -> str:
    _set_level(call.json(str, bad_request))
    return "The log level is updated."


def _check_not_temporary(call: Call, options: Mapping[str, Any]) -> None:
    for name in options:
        if call.settings.is_temporary(name):
            raise PageError(400, f"need to clean up TTL first for {name}")


def _change_temporarily(call: Call, values: Mapping[str, Any]) -> str:
    """Change options for some seconds, as backups do. 0 ends an earlier change."""
    seconds = go_number(call.value("ttlSecond"), "Atoi")
    for name in values:
        if name not in TEMPORARY:
            raise PageError(400, f"unsupported ttl config {name}")
    call.settings.set_temporarily(_valid(values, bad_request), max(0, seconds))
    return "The ttl config is deleted." if seconds == 0 else "The ttl config is updated."


def _change_section(section: str, call: Call) -> str:
    """Change options of one section. Like PD, ignore unknown options.

    Programs read the whole section, change something, and send everything back.
    """
    old = _config(call)[section]
    new = {name: value for name, value in call.json(dict).items() if name in old and value != old[name]}
    if "store-limit" in new:
        _change_limits(call, new.pop("store-limit"))
    values = {f"{section}.{name}": value for name, value in new.items()}
    _check_not_temporary(call, values)
    call.settings.set_options(_valid(values, input_error))
    return "The config is updated."


def _change_limits(call: Call, limits: Any) -> None:
    if not isinstance(limits, dict) or not all(_is_limit(limit) for limit in limits.values()):
        raise input_error("store-limit must have add-peer and remove-peer for each store")
    known = {str(store.meta.id) for store in call.pd.stores.all()}
    new = {store_id: limit for store_id, limit in limits.items() if store_id in known}
    call.settings.update("limits", new)


def _is_limit(value: object) -> bool:
    if not isinstance(value, dict) or value.keys() != DEFAULT_LIMIT.keys():
        return False
    return all(map(is_number, value.values()))


def _change_version(call: Call) -> str:
    version = call.json(dict).get("cluster-version")
    if not isinstance(version, str):
        raise PageError(400, "not set cluster-version")
    call.settings.set_options(_valid({"cluster-version": version}, bad_request))
    return "The cluster version is updated."


def _no_labels(call: Call) -> Any:
    raise PageError(400, "this PD does not support region labels")


def _no_rules(call: Call) -> Any:
    """Refuse a request about placement rules like a PD that has disabled them."""
    raise PageError(412, "[PD:placement:ErrPlacementDisabled]placement rules feature is disabled")


_RULE_PATHS: Final = """
    rules rules/batch rules/group/{} rules/region/{} rules/region/{}/detail rules/key/{} rule rule/{}/{} rule_group
    rule_group/{} rule_groups placement-rule placement-rule/{}
"""
_RULE_PAGES: Final = {f"config/{path}": _no_rules for path in _RULE_PATHS.split()}

CONFIG_PAGES: Final[dict[str, Page]] = {
    "config": _config,
    "config/default": lambda call: DEFAULTS,
    "config/schedule": _part("schedule"),
    "config/replicate": _part("replication"),
    "config/pd-server": _part("pd-server"),
    "config/label-property": _part("label-property"),
    "config/cluster-version": _part("cluster-version"),
    "config/replication-mode": _part("replication-mode"),
    "config/region-label/rules": lambda call: [],
    "config/region-label/rules/ids": lambda call: [],
    **_RULE_PAGES,
}
CONFIG_CHANGES: Final[dict[tuple[str, str], Page]] = {
    ("POST", "config"): _change,
    ("POST", "config/schedule"): partial(_change_section, "schedule"),
    ("POST", "config/replicate"): partial(_change_section, "replication"),
    ("POST", "config/cluster-version"): _change_version,
    ("POST", "admin/log"): _change_level,
    ("POST", "config/region-label/rule"): _no_labels,
    ("PATCH", "config/region-label/rules"): _no_labels,
    **{(method, path): page for path, page in _RULE_PAGES.items() for method in ("POST", "DELETE")},
}
