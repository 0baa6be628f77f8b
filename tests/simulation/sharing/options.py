"""The options of a simulation of shared requests."""

import dataclasses
import random
from typing import Any, Final

from tests.simulation.txn_workload import TxnRunOptions

_WORKLOADS: Final = ("raw", "keys", "table", "keys and table")
_CALM: Final = {
    "storm_seconds": 0.0,
    "break_chance": 0.0,
    "client_deaths": 0,
    "aimed_fault_share": 0.0,
    "closes_early": False,
    "is_cluster": False,
    "max_delay_seconds": 0.002,
    "disk_seconds": 0.001,
    "late_share": 0.5,
}


@dataclasses.dataclass(frozen=True, slots=True)
class SharingOptions(TxnRunOptions):
    """The options of one run. `operations` and the shares of `TxnRunOptions` apply to the competitors."""

    workload: str = "raw"
    share_requests: bool = True
    is_cluster: bool = False
    is_calm: bool = False
    has_metrics: bool = False
    tasks: int = 32
    calls: int = 10
    """The number of calls of each task."""
    borders: int = 1
    """The number of keys at which regions are split from the start, or by the nemesis."""
    hot_share: float = 0.3
    deadline_share: float = 0.2
    cancelled_share: float = 0.1
    context_share: float = 0.0
    """The share of calls with another priority, which must not share a request with the others."""
    aimed_fault_share: float = 0.1
    """The share of the messages with a shared request that a fault hits."""
    fallback_share: float = 0.1
    """The share of the busy client's 1PC requests that fall back to 2PC."""
    abandonments: int = 1
    """How often a competitor crashes between the phases of a commit."""
    changes_schema: bool = False
    closes_early: bool = False
    """Whether the busy client is closed while calls are running."""
    pauses_after_refusal: bool = False
    """Whether commits go alone for a while after a refused group, as they usually do. Such a run has few groups."""
    turn_delays: float = 1.0
    """The length of a turn of the busy client's event loop, in units of `max_delay_seconds`. 0: turns take no time."""
    retry_lost_writes: bool = False

    @property
    def turn_s(self) -> float:
        return self.turn_delays * self.max_delay_seconds

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> SharingOptions:
        rng = random.Random(f"sharing options {seed}")
        drawn = dataclasses.asdict(TxnRunOptions.draw(seed)) | {
            "workload": _WORKLOADS[seed % len(_WORKLOADS)],
            "is_cluster": rng.random() < 0.25,
            "is_calm": rng.random() < 0.25,
            "has_metrics": rng.random() < 0.4,
            "tasks": rng.choice([24, 32, 48]),
            "borders": rng.choice([0, 0, 1, 3, 100]),
            "hot_share": rng.choice([0.05, 0.2, 0.4]),
            "deadline_share": rng.choice([0.0, 0.2, 0.6]),
            "cancelled_share": rng.choice([0.0, 0.1, 0.3]),
            "context_share": rng.choice([0.0, 0.2]),
            "aimed_fault_share": rng.choice([0.0, 0.15, 0.4]),
            "fallback_share": rng.choice([0.0, 0.1, 0.4]),
            "abandonments": rng.choice([0, 1, 2]),
            "changes_schema": rng.random() < 0.5,
            "closes_early": rng.random() < 0.2,
            "clients": rng.choice([2, 3]),
            "keys": rng.choice([3, 6]),
            "operations": 15,
            "client_deaths": rng.choice([0, 0, 1]),
            "pause_seconds": 0.1,
            # With more faults or slower links, few calls would get as far as a shared request.
            "break_chance": rng.choice([0.0, 0.0, 0.002]),
            "max_delay_seconds": rng.choice([0.002, 0.02, 0.05]),
            "disk_seconds": rng.choice([0.001, 0.02]),
            "fault_every_seconds": rng.choice([0.4, 1.5]),
            "turn_delays": rng.choice([0.0, 1.0, 2.0, 2.0]),
            "pauses_after_refusal": rng.random() < 0.2,
            # The calls of the busy client use only the registers.
            "weights": (1, 8, 1),
            "gc": False,
        }
        drawn |= (_CALM if (drawn | fixed)["is_calm"] else {}) | fixed
        # Raw calls need the least CPU, and transactions on a cluster the most.
        calls = 20 if drawn["workload"] == "raw" else 5 if drawn["is_cluster"] else 10
        return cls(**({**drawn, "calls": calls} | fixed))
