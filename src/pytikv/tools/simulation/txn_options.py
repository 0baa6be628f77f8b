"""The options of a simulation of transactions, and the keys of its workload."""

from __future__ import annotations

import dataclasses
import itertools
import random
from collections.abc import Callable
from typing import Any, Final

from pytikv.tools.simulation.simulated import SimulationOptions

_BALANCE: Final = 100


@dataclasses.dataclass(frozen=True, slots=True)
class TxnRunOptions(SimulationOptions):
    """The options of one run. `weights` are for lists, registers and accounts. Shares are of all transactions."""

    operations: int = 25
    pessimistic_share: float = 0.4
    async_commit_share: float = 0.6
    one_pc_share: float = 0.6
    causal_share: float = 0.1
    snapshot_share: float = 0.2
    cancel_share: float = 0.1
    short_ttl_share: float = 0.1
    collision_share: float = 0.1
    late_share: float = 0.0
    """Share of writes that reach the store late (`late_requests`)."""
    weights: tuple[int, int, int] = (4, 4, 3)
    gc: bool = True
    fresh_share: float = 0.1
    crowd_share: float = 0.0
    """Share of the operations of `serial_workload` in which several calls of `run` race on one rule."""

    @classmethod
    def draw(cls, seed: int, **fixed: Any) -> TxnRunOptions:
        rng = random.Random(f"txn options {seed}")
        drawn = cls.drawn(rng) | {
            # A store in v1ttl mode does not support transactions.
            "api_version": rng.choice(["1", "2"]),
            "keys": rng.randint(1, 3),
            "client_deaths": rng.choice([0, 2, 4, 8]),
            "pessimistic_share": rng.choice([0.0, 0.3, 0.6, 1.0]),
            "async_commit_share": rng.choice([0.0, 0.5, 1.0]),
            "one_pc_share": rng.choice([0.0, 0.5, 1.0]),
            "causal_share": rng.choice([0.0, 0.0, 0.2]),
            "cancel_share": rng.choice([0.0, 0.1, 0.3]),
            "short_ttl_share": rng.choice([0.0, 0.1, 0.5]),
            "collision_share": rng.choice([0.0, 0.1]),
            "clock_step_seconds": rng.choice([0.05, 0.5]),  # real PD: 0.05
            "late_share": rng.choice([0.0, 0.0, 0.1, 0.3]),
            "weights": rng.choice([(4, 4, 3), (1, 0, 0), (0, 1, 0), (0, 0, 1)]),
            "fresh_share": rng.choice([0.0, 0.1, 0.4]),
            "crowd_share": rng.choice([0.0, 0.2, 0.5]),
        }
        return cls(**(drawn | fixed))


class TxnWorkload:
    """What the clients of a run share: options, keys, and the source of new values."""

    def __init__(self, options: TxnRunOptions, pipelined_share: float = 0.05) -> None:
        self.options = options
        self.pipelined_share = pipelined_share
        self.last_issued_ts: Callable[[], int | None] = lambda: None
        """Returns PD's newest timestamp without taking one, or None if that is not known."""
        self.elements = itertools.count(1)
        self.lists = [b"a-%d" % number for number in range(options.keys)]
        self.registers = [b"r-%d" % number for number in range(options.keys)]
        self.accounts = {b"b-%d" % number: _BALANCE for number in range(options.keys + 1)}
        self.names = [*self.lists, *self.accounts, *self.registers]
