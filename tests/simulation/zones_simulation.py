"""Simulate a replicated cluster whose clients lose their links to stores, or find a store slow.

These are the runs of `cluster_simulation` with other faults, and with clients that forward requests and divert reads.
The faults last longer than there, so that clients notice them and change their ways. The checks are the same,
and one more raw client repeats lost writes: it must never see one of its earlier values return.
"""

import dataclasses
import itertools
import random
from collections.abc import Sequence
from typing import Any, Final

from pytikv.client.raw.client import AsyncRawClient
from pytikv.errors import Outcome, TikvError
from pytikv.testing.sim import Link, SimRuntime
from tests.simulation.cluster_simulation import ClusterNemesis, ClusterRawRun, ClusterRun, ClusterTxnRun, milder
from tests.simulation.nemesis import Action
from tests.simulation.raft_judge import BrokenPromise
from tests.simulation.raw_simulation import RawOptions, RawOutcome
from tests.simulation.simulated import attempt
from tests.simulation.txn_simulation import TxnOutcome, judge
from tests.simulation.txn_workload import TxnRunOptions

_CHOICES: Final[dict[str, Sequence[Any]]] = {
    "forwarding": (True,),
    "replica_read": ("prefer_leader", "prefer_leader", "mixed", "leader"),
    "hedge_after_ms": (None, None, 20.0),
    "breaker": (None, None, True),
}
_TIMES: Final = {"fault_every_seconds": 1.0, "fault_lasts_seconds": 3.0, "storm_seconds": 10.0, "pause_seconds": 0.1}
_SLOW_S: Final = (0.05, 0.2)
_SOLE_WRITER: Final = "sole writer"
_SOLE_KEYS: Final = tuple(b"a sole writer %d" % number for number in range(16))
_SOLE_ATTEMPT_S: Final = 0.3
_SOLE_CALL_S: Final = 5.0
_SOLE_PAUSE_S: Final = 0.2
_FIND_WAY_S: Final = 1.0
_FROZEN_S: Final = (1.5, 3.0)


class _ZonesNemesis(ClusterNemesis):
    """Mostly injects faults that only clients see. Crashes also hit forwarders, and leaders move meanwhile."""

    _is_healed = False

    def actions(self) -> list[tuple[Action, int]]:
        return [
            (self._drop_link, 4),
            (self._refuse_link, 4),
            (self._slow_store, 4),
            (self._freeze_forwarder, 4),
            (self._crash, 2),
            (self._cut_off_store, 1),
            (self._break_connections, 2),
            (self._move_leader, 2),
            (self._split_region, 1),
            (self._kill_client, 1),
        ]

    def heal(self) -> None:
        for name in self._stores:
            self._delay_responses(name, 0.0)
        self._is_healed = True
        super().heal()

    def _drop_link(self, here: SimRuntime) -> str:
        """Drop the packets between the clients and a store, in one direction or both."""
        self.partition(here, sorted(self.run.names), [self._any_store()])
        return "link dropped"

    def _refuse_link(self, here: SimRuntime) -> str:
        self.world.network.refuse(sorted(self.run.names), [self._any_store()])
        self.later(here, self.world.network.heal)
        return "link refused"

    def _freeze_forwarder(self, here: SimRuntime) -> str:
        """Leave the clients one store as their forwarder. Then pause it, and let the other links return."""
        forwarder, *others = self.rng.sample(self._stores, len(self._stores))
        frozen_s = self.rng.uniform(*_FROZEN_S)
        self._is_healed = False

        def freeze() -> None:
            self.world.network.heal()
            if not self._is_healed and not self.world.process(forwarder).dead:
                self.world.pause(forwarder)
                here.call_at(here.now() + frozen_s, lambda: self.world.resume(forwarder))

        self.world.network.refuse([*sorted(self.run.names), _SOLE_WRITER], others)
        here.call_at(here.now() + _FIND_WAY_S, freeze)
        return "forwarder frozen"

    def _slow_store(self, here: SimRuntime) -> str:
        name = self._any_store()
        self._delay_responses(name, self.rng.choice(_SLOW_S))
        self.later(here, lambda: self._delay_responses(name, 0.0))
        return "slow store"

    def _delay_responses(self, store: str, seconds: float) -> None:
        options = self.run.options
        link = Link(Link().min_delay + seconds, options.max_delay_seconds + seconds, options.break_chance)
        for client in self.run.names:
            self.world.network.set_link(link, store, client)


class _SoleWriter:
    """Writes keys that nobody else writes, so that a write may be applied twice but never late."""

    def __init__(self, client: AsyncRawClient) -> None:
        self._client = client
        self._latest: dict[bytes, bytes] = {}
        self._undetermined: set[bytes] = set()

    async def put(self, key: bytes, value: bytes) -> None:
        try:
            await self._client.put(key, value)
            self._latest[key] = value
        except TikvError as error:
            if error.outcome is not Outcome.NOT_APPLIED:
                self._undetermined.add(value)

    async def check(self) -> None:
        """Raise BrokenPromise if a key has a value that was replaced."""
        found = await self._client.batch_get(self._latest)
        for key, latest in self._latest.items():
            value = found.get(key)
            if value != latest and value not in self._undetermined:
                raise BrokenPromise(f"the write of {value!r} has returned after that of {latest!r}")


class _ZonesRun(ClusterRun):
    nemesis_type = _ZonesNemesis

    def client_options(self) -> dict[str, Any]:
        rng = random.Random(f"zones options {self.seed}")
        return super().client_options() | {name: rng.choice(choices) for name, choices in _CHOICES.items()}


class _ZonesRaw(_ZonesRun, ClusterRawRun):
    async def prepare(self, here: SimRuntime) -> None:
        await super().prepare(here)
        self.start_background(_SOLE_WRITER, self._write_alone)

    async def _write_alone(self, rt: SimRuntime, owner: AsyncRawClient) -> None:
        client = owner.with_options(retry_lost_writes=True, rpc_timeout=_SOLE_ATTEMPT_S, timeout=_SOLE_CALL_S)
        writer = _SoleWriter(client)
        keys = itertools.cycle(_SOLE_KEYS)
        while self.running:
            # A forwarder usually freezes during this pause. It then holds the first write, which the second replaces.
            await rt.sleep(_SOLE_PAUSE_S)
            key = next(keys)
            await writer.put(key, b"first at %f" % rt.now())
            await writer.put(key, b"second at %f" % rt.now())
            await attempt(writer.check())


class _ZonesTxn(_ZonesRun, ClusterTxnRun):
    """The transactions of `ClusterTxnRun` with the faults and clients of `_ZonesRun`."""


def run_zones_raw(seed: int) -> RawOutcome:
    """Run one simulation of raw data. Errors of the simulated code are in the outcome."""
    return _ZonesRaw(seed, dataclasses.replace(milder(RawOptions.draw(seed)), **_TIMES)).outcome()


def run_zones_txn(seed: int) -> TxnOutcome:
    """Run one simulation of transactions. Errors of the simulated code are in the outcome."""
    return judge(_ZonesTxn(seed, dataclasses.replace(milder(TxnRunOptions.draw(seed)), **_TIMES)))
