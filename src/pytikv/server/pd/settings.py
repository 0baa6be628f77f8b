"""What users changed while PD runs: options, weights and limits of stores, and schedulers. Durable.

`tuning` returns what this means for the scheduler at the moment. A temporary option or a pause ends there by itself;
both are only in memory, so a restart ends them, too. Changed options win over the configuration file, as in a real PD.

Store limits, and most options, are stored and shown but have no effect. Thread-safe. Methods that change something
write to disk.
"""

import dataclasses
import json
import logging
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal

from pytikv.errors import ConfigError
from pytikv.rt.locks import mutex
from pytikv.server.pd.config import OPTIONS, schedule_fields
from pytikv.server.pd.scheduling.cluster_view import SCHEDULERS, SHUFFLE_LEADERS, ClusterView, Schedule
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.storage import SETTINGS_KEY

EVICT_LEADER: Final = "evict-leader-scheduler"
GRANT_LEADER: Final = "grant-leader-scheduler"
DEFAULT_LIMIT: Final[Mapping[str, float]] = {"add-peer": 15, "remove-peer": 15}
_Table = Literal["options", "weights", "limits", "switches", "stores"]
_log = logging.getLogger("pytikv.server")


@dataclasses.dataclass(frozen=True, slots=True)
class Saved:
    """The durable part, as JSON: stores have strings as ids. Do not change the values."""

    options: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """By complete name."""
    weights: Mapping[str, tuple[float, float]] = dataclasses.field(default_factory=dict)
    """Of leaders and replicas."""
    limits: Mapping[str, Mapping[str, float]] = dataclasses.field(default_factory=dict)
    default_limit: Mapping[str, float] = dataclasses.field(default_factory=lambda: DEFAULT_LIMIT)
    switches: Mapping[str, bool] = dataclasses.field(default_factory=dict)
    """The schedulers that users added or removed."""
    stores: Mapping[str, Sequence[int]] = dataclasses.field(default_factory=dict)
    """The stores of `EVICT_LEADER`, which must not lead, and of `GRANT_LEADER`, which alone may lead."""


@dataclasses.dataclass(frozen=True, slots=True)
class Tuning:
    """What the scheduler must know. `active`: schedulers that are not paused. `stores`: see `Saved`."""

    schedule: Schedule
    weights: Mapping[str, tuple[float, float]]
    stores: Mapping[str, Sequence[int]]
    active: frozenset[str]

    def may_lead(self, store_id: int) -> bool:
        """Return whether users allow a store to have leaders."""
        evicted, granted = (self.stores.get(name, ()) for name in (EVICT_LEADER, GRANT_LEADER))
        return store_id not in evicted and (not granted or store_id in granted)

    def apply(self, view: ClusterView) -> None:
        """Add this to the scheduler's view of the cluster."""
        view.active = self.active
        for store in view.stores.values():
            store.leader_weight, store.region_weight = self.weights.get(str(store.id), (1, 1))
            store.may_lead = self.may_lead(store.id)


class Settings:
    """Loads the changes in the storage of `pd`, and applies them."""

    def __init__(self, pd: PdServer) -> None:
        self._pd = pd
        self._mutex = mutex()
        self._base = pd.config.schedule
        data = pd.storage.get(SETTINGS_KEY)
        self.saved = Saved(**json.loads(data)) if data else Saved()
        self._temporary: dict[str, tuple[Any, float]] = {}
        self._paused: dict[str, float] = {}
        self._apply()

    def change(self, update: Callable[[Saved], Saved]) -> None:
        """Replace what is saved by the result of `update`, durably."""
        with self._mutex:
            saved = update(self.saved)
            self._pd.storage.write({SETTINGS_KEY: json.dumps(dataclasses.asdict(saved)).encode()}, sync=True)
            self.saved = saved
            self._apply()

    def update(self, table: _Table, new: Mapping[str, Any]) -> None:
        """Add or replace entries in one table of `Saved`, durably."""
        self.change(lambda saved: dataclasses.replace(saved, **{table: {**getattr(saved, table), **new}}))

    def set_options(self, values: Mapping[str, Any]) -> None:
        """Change options, which must be valid."""
        if unused := sorted(name for name in values if not schedule_fields({name: values[name]})):
            _log.warning("these options have no effect here: %s", ", ".join(unused))
        self.update("options", values)

    def set_temporarily(self, values: Mapping[str, Any], seconds: float) -> None:
        """Change options for a while, only in memory. `seconds` 0 ends an earlier change."""
        until = self._pd.now_s() + seconds
        with self._mutex:
            self._temporary |= {name: (value, until) for name, value in values.items()}
            self._apply()

    def is_temporary(self, name: str) -> bool:
        """Return whether an option currently has a temporary value."""
        return name in self._temporary and self._temporary[name][1] > self._pd.now_s()

    def lasting_schedule(self) -> Schedule:
        """Return the schedule without temporary options."""
        return dataclasses.replace(self._base, **schedule_fields(self.saved.options))

    def pause(self, scheduler: str, seconds: float) -> None:
        """Pause a scheduler. `seconds` 0 ends a pause."""
        with self._mutex:
            self._paused = {**self._paused, scheduler: self._pd.now_s() + seconds}

    def paused(self) -> set[str]:
        """Return the schedulers that are paused."""
        return {name for name, until in self._paused.items() if until > self._pd.now_s()}

    def schedulers(self) -> list[str]:
        """Return the schedulers that exist, also if they are paused."""
        switches, stores = self.saved.switches, self.saved.stores
        names = [name for name in (*SCHEDULERS, SHUFFLE_LEADERS) if switches.get(name, name in SCHEDULERS)]
        return names + [name for name in (EVICT_LEADER, GRANT_LEADER) if stores.get(name)]

    def limit(self, store_id: int) -> Mapping[str, float]:
        """Return the limits of a store, in changes a minute."""
        return self.saved.limits.get(str(store_id), self.saved.default_limit)

    def weights(self, store_id: int) -> tuple[float, float]:
        """Return a store's weights for leaders and for replicas."""
        return self.saved.weights.get(str(store_id), (1, 1))

    def tuning(self) -> Tuning:
        """Return what the scheduler must know now."""
        with self._mutex:
            self._apply()
            saved = self.saved
        active = frozenset(self.schedulers()) - self.paused()
        stores = {name: stores for name, stores in saved.stores.items() if name in active}
        return Tuning(self._pd.config.schedule, saved.weights, stores, active)

    def _apply(self) -> None:
        now_s = self._pd.now_s()
        self._temporary = {name: one for name, one in self._temporary.items() if one[1] > now_s}
        options = {**self.saved.options, **{name: value for name, (value, _) in self._temporary.items()}}
        schedule = dataclasses.replace(self._base, **schedule_fields(options))
        if schedule != self._pd.config.schedule:
            self._pd.config = dataclasses.replace(self._pd.config, schedule=schedule)


# --- options ----------------------------------------------------------------------------------------------------------
# The options that users may change while PD runs: their names, and whether a value is valid.
#
# A name is either complete (``schedule.leader-schedule-limit``) or only its last part. A new value must have the type
# of the default. Errors have PD's texts. Source: PD server/api/config.go `SetConfig`, and responses of a real PD.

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
