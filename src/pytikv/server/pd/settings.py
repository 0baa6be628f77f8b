"""What users changed while PD runs: options, weights and limits of stores, and schedulers. Durable.

`tuning` returns what this means for the scheduler at the moment. A temporary option or a pause ends there by itself;
both are only in memory, so a restart ends them, too. Changed options win over the configuration file, as in a real PD.

Store limits, and most options, are stored and shown but have no effect. Thread-safe. Methods that change something
write to disk.
"""

from __future__ import annotations

import dataclasses
import json
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal

from pytikv.rt.locks import mutex
from pytikv.server.pd.config import schedule_fields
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
