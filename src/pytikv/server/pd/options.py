"""The options that users may change while PD runs: their names, and whether a value is valid.

A name is either complete (``schedule.leader-schedule-limit``) or only its last part. A new value must have the type of
the default. Errors have PD's texts. Source: PD server/api/config.go `SetConfig`, and responses of a real PD.
"""

from __future__ import annotations

import re
from typing import Any, Final

from pytikv.errors import ConfigError
from pytikv.server.pd.config import OPTIONS, schedule_fields

_TEMPORARY: Final = """
    max-snapshot-count max-merge-region-size max-pending-peer-count max-merge-region-keys leader-schedule-limit
    region-schedule-limit replica-schedule-limit merge-schedule-limit hot-region-schedule-limit
    split-scatter-schedule-limit scheduler-max-waiting-operator enable-location-replacement enable-tikv-split-region
"""
TEMPORARY: Final = frozenset(f"schedule.{name}" for name in _TEMPORARY.split())
"""The options that can be changed for a limited time. Source: PD server/config/persist_options.go."""

_STRUCTS: Final = {"schedule": "ScheduleConfig", "replication": "ReplicationConfig", "pd-server": "PDServerConfig"}
_SECTIONS: Final = (*_STRUCTS, "replication-mode", "keyspace", "micro-service", "controller", "cluster-version")
_DURATION: Final = re.compile(r"([0-9]+(\.[0-9]*)?(ns|us|µs|ms|s|m|h))+")
_VERSION: Final = re.compile(r"v?[0-9]+\.[0-9]+\.[0-9]+([-+][-+.0-9A-Za-z]+)?")
_KEY_TYPES: Final = ("table", "raw", "txn")


def full_name(name: str) -> str:
    """Return the complete name of an option. Raises ValueError if it does not exist or cannot be changed."""
    if "." not in name:
        found = next((known for known in OPTIONS if known.rsplit(".", 1)[-1] == name), None)
        if found is None:
            raise ValueError(f"config item {name} not found")
        name = found
    section = name.split(".", 1)[0]
    if section not in _SECTIONS:
        raise ValueError(f"config prefix {section} not found")
    if name not in OPTIONS:
        raise ValueError(f"config item {name.rsplit('.', 1)[-1]} not found")
    return name


def check_option(name: str, value: Any) -> None:
    """Raise ValueError if an option cannot have this value. `name`: complete."""
    default, item = OPTIONS[name], name.rsplit(".", 1)[-1]
    field = f"{_STRUCTS.get(name.split('.', 1)[0], 'Config')}.{item}"
    if isinstance(default, int) and not isinstance(default, bool):
        _check_count(field, value)
    elif isinstance(default, float):
        _check_ratio(field, item, value)
    elif default in ("true", "false"):
        if value not in ("true", "false"):
            shown = f'"{value}"' if isinstance(value, str) else "unquoted value"
            raise ValueError(f"json: invalid use of ,string struct tag, trying to unmarshal {shown} into bool")
    elif not isinstance(default, str):
        raise ValueError(f"config item {item} cannot be changed with this request")
    elif not isinstance(value, str):
        raise ValueError("invalid syntax")
    elif _DURATION.fullmatch(default) and not _DURATION.fullmatch(value):
        raise ValueError(f'time: invalid duration "{value}"')
    _check_rule(name, value)
    try:
        schedule_fields({name: value})
    except ConfigError as why:
        raise ValueError(str(why)) from None


def _check_count(field: str, value: Any) -> None:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 1 << 64:
        raise ValueError(f"json: cannot unmarshal {_shown(value)} into Go struct field {field} of type uint64")


def _check_ratio(field: str, item: str, value: Any) -> None:
    if not isinstance(value, (int, float)) or isinstance(value, bool):
        raise ValueError(f"json: cannot unmarshal {_shown(value)} into Go struct field {field} of type float64")
    if item.endswith("-ratio") and not 0 <= value <= 1:
        raise ValueError(f"{item} should between 0 and 1")


def _shown(value: Any) -> str:
    kinds = {str: "string", bool: "bool", list: "array", dict: "object", type(None): "null"}
    return kinds.get(type(value), f"number {value}")


def _check_rule(name: str, value: Any) -> None:
    """Check what only single options demand."""
    if name == "replication.max-replicas" and value == 0:
        raise ValueError("[PD:placement:ErrRuleContent]invalid rule content, invalid count 0")
    if name == "replication.enable-placement-rules" and value == "true":
        raise ValueError("this PD has no placement rules: max-replicas and location-labels determine the replicas")
    if name == "pd-server.key-type" and value not in _KEY_TYPES:
        raise ValueError(f"key-type {value} is invalid")
    if name == "cluster-version" and not _VERSION.fullmatch(value):
        raise ValueError(f"[PD:semver:ErrSemverNewVersion]{value} is not in dotted-tri format")
