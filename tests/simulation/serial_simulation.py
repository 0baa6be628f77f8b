"""Simulate serializable transactions beside those of other levels, on one server or on a cluster, with faults.

The faults, the garbage collection and the checks of the store are those of `txn_simulation` and `cluster_simulation`.
The workload is `serial_workload`, and its history must pass the replay of `serial_history`.

There are further faults for a retry that has locked its keys: its client dies, a store loses the locks, or the response
to its prewrite is lost. In the end, the keys of these locks are locked and read like all others, so a range lock key
must neither stay locked nor have data.
"""

import dataclasses
import json
import random
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from pytikv import errors
from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.locks.decisions import MANAGED_TTL_MS
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.writes.cleanup import release_locks
from pytikv.client.txn.writes.retry_locks import TTL_MS
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.testing.sim import SimRuntime
from pytikv.wire.errors import ConnectionLost
from tests.simulation.cluster_simulation import ClusterTxnRun, milder
from tests.simulation.late_requests import LateRequests
from tests.simulation.serial_history import Played, replay
from tests.simulation.serial_workload import KEYS, SerialProcess
from tests.simulation.simulated import Outcome, attempt
from tests.simulation.store_records import commit_records
from tests.simulation.txn_simulation import TxnRun
from tests.simulation.txn_workload import TxnRunOptions

HOLDER_DEATH: Final = "death of a turn's holder"
LOST_LOCK: Final = "loss of a retry's lock"
LOST_RESPONSE: Final = "loss of the response to a prewrite of locked keys"
_MOST_HOLDER_DEATHS: Final = 2
_HOLDER_DEATH_CHANCE: Final = 0.3
_TRIPS_OF_A_TURN: Final = 6
_LOSS_CHANCE: Final = 0.2


@dataclasses.dataclass(frozen=True, slots=True)
class SerialOutcome(Outcome):
    """The result of a run. `findings`: what the replay found wrong."""

    history: list[Played]
    findings: list[str]
    turn_locks: int = 0
    """How often a retry got locks."""

    def counts(self) -> dict[str, int]:
        checked = [txn for txn in self.history if txn.is_serializable]
        return {
            "serializable commits": sum(txn.outcome is errors.Outcome.APPLIED for txn in checked),
            "of other levels": len(self.history) - len(checked),
            "locks of turns": self.turn_locks,
            **Counter(txn.error for txn in checked if txn.error),
        }

    def judgement(self) -> str:
        return "\n".join(self.findings)

    def history_lines(self) -> Iterator[str]:
        for txn in self.history:
            yield json.dumps(dataclasses.asdict(txn) | {"steps": list(map(repr, txn.steps))}, default=str)


class SerialRun(TxnRun):
    def __init__(self, seed: int, options: TxnRunOptions) -> None:
        super().__init__(seed, options)
        self.played: list[Played] = []
        self.last: dict[bytes, bytes] = {}
        self.turn_locks = 0
        self._watchers: list[TurnLocks] = []
        self._clients: dict[int, AsyncTransactionClient] = {}
        self._holder_deaths = min(options.client_deaths, _MOST_HOLDER_DEATHS)
        # So these keys are split, and locked and read at the end.
        self.workload.names += KEYS

    async def client(self, rt: SimRuntime, number: int, rng: random.Random) -> None:
        late = LateRequests(rt, self.world.rng.child(f"late {number}"), self.options.late_share)
        # Without interceptors, requests take a shorter path.
        interceptors = [late.intercept] if self.options.late_share else []
        if self.options.crowd_share:
            self._watchers.append(TurnLocks(partial(self._on_turn_lock, rt, number)))
            interceptors[:0] = self._watchers[-1].intercept, self._lose_response
        client = self._clients[number] = await self.connect(rt, interceptors=tuple(interceptors))
        await SerialProcess(client, rt, self.played, self.options, rng).run()
        await attempt(client.close())

    def _on_turn_lock(
        self, rt: SimRuntime, number: int, locks: TurnLocks, request: kvrpcpb.PessimisticLockRequest
    ) -> None:
        """Count a lock, and perhaps choose a moment of this turn at which its client dies or the lock is lost."""
        self.turn_locks += 1
        here, rng = self.world.process("main"), self.nemesis.rng
        delay_s = rng.uniform(0, _TRIPS_OF_A_TURN * self.options.max_delay_seconds)
        if self._holder_deaths and rng.random() < _HOLDER_DEATH_CHANCE:
            here.call_at(here.now() + delay_s, partial(self._kill_holder, rt.name, number, locks))
        elif rng.random() < _LOSS_CHANCE:
            rt.spawn(attempt(self._lose_lock(self._clients[number], request, delay_s / 2)), name="loss of a lock")

    async def _lose_lock(
        self, client: AsyncTransactionClient, request: kvrpcpb.PessimisticLockRequest, delay_s: float
    ) -> None:
        """Remove a lock without a trace, as a leader does that kept it in memory."""
        backend = backend_of(client)
        await backend.rt.sleep(delay_s)
        self.nemesis.count(LOST_LOCK)
        await release_locks(backend, [request.mutations[0].key], request.start_version, TxnOptions().write_context())

    async def _lose_response(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        """Sometimes lose the response to a prewrite that takes over locks, as that of a retry does."""
        response = await proceed(rpc)
        if rpc.name != "KvPrewrite" or not kvrpcpb.PrewriteRequest.FromString(rpc.request).for_update_ts:
            return response
        if self.nemesis.rng.random() >= _LOSS_CHANCE:
            return response
        self.nemesis.count(LOST_RESPONSE)
        raise ConnectionLost("the response was lost")

    def _kill_holder(self, name: str, number: int, locks: TurnLocks) -> None:
        if self._holder_deaths and locks.held and self.running.get(name) == number:
            self._holder_deaths -= 1
            self.nemesis.count(HOLDER_DEATH)
            # This restarts the client as a new process.
            self.start_client(name)

    async def finish(self, here: SimRuntime) -> None:
        turn_keys = sorted({self.codec.decode_key(key) for locks in self._watchers for key in locks.keys})
        self.workload.names += turn_keys
        await super().finish(here)
        client = await self.connect(here, timeout=25.0)
        self.last = await client.snapshot().batch_get([*KEYS, *turn_keys])
        await client.close()

    def outcome(self) -> SerialOutcome:
        """Play the run, and judge it."""
        error = self.play()
        findings = []
        if error is None:
            commits = commit_records(self.engines(), self.codec.decode_key)
            for txn in self.played:
                if txn.outcome is errors.Outcome.UNDETERMINED:
                    txn.settle(max(commits.get(txn.own_id or txn.start_ts, {}).values(), default=None))
            findings = replay(self.played, self.last)
        fields = self.seed, self.options, self.world.digest, self.world.now, self.nemesis.faults, error
        return SerialOutcome(*fields, self.played, findings, self.turn_locks)


class ClusterSerialRun(SerialRun, ClusterTxnRun):
    pass


def run_serial(seed: int, options: TxnRunOptions | None = None) -> SerialOutcome:
    """Run one simulation on one server. Errors of the simulated code are in the outcome."""
    return SerialRun(seed, options or TxnRunOptions.draw(seed)).outcome()


def run_cluster_serial(seed: int, options: TxnRunOptions | None = None) -> SerialOutcome:
    """Run one simulation on a cluster. Errors of the simulated code are in the outcome."""
    return ClusterSerialRun(seed, milder(options or TxnRunOptions.draw(seed))).outcome()


# --- turn holders -----------------------------------------------------------------------------------------------------


class TurnLocks:
    """Follows the requests of one client. `on_taken` is called whenever a retry has got locks."""

    def __init__(self, on_taken: Callable[[TurnLocks, kvrpcpb.PessimisticLockRequest], None]) -> None:
        self._on_taken = on_taken
        self.keys: set[bytes] = set()
        """The encoded keys that the client has asked to lock."""
        self.held: set[int] = set()
        """The ids that have locks, and have not begun to release or to commit them."""

    async def intercept(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        if rpc.name == "KVPessimisticRollback":
            self.held.discard(kvrpcpb.PessimisticRollbackRequest.FromString(rpc.request).start_version)
        if rpc.name == "KvPrewrite":
            self.held.discard(kvrpcpb.PrewriteRequest.FromString(rpc.request).start_version)
        if rpc.name != "KvPessimisticLock":
            return await proceed(rpc)

        request = kvrpcpb.PessimisticLockRequest.FromString(rpc.request)
        # The probe of a commit that has withdrawn may leave an expired lock on a range lock key too.
        self.keys.update(mutation.key for mutation in request.mutations)
        # The locks of pessimistic transactions have other TTLs.
        if not request.check_existence or not TTL_MS <= request.lock_ttl < MANAGED_TTL_MS:
            return await proceed(rpc)
        answer = await proceed(rpc)
        response = kvrpcpb.PessimisticLockResponse.FromString(answer)
        if not response.errors and not response.HasField("region_error"):
            self.held.add(request.start_version)
            self._on_taken(self, request)
        return answer
