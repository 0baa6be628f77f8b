"""The counters of a store. `store_families` shows them, with values that it reads from the store.

The event loop counts a message when its response leaves, once for each type of command in the message. Commands that
change data are counted in the thread that runs them, under a mutex.

Sources of names and buckets: TiKV src/server/metrics.rs, src/storage/metrics.rs, src/server/lock_manager/metrics.rs.
"""

from __future__ import annotations

import re
from collections import defaultdict
from functools import cache
from typing import Any, Final

from pytikv.rt.locks import mutex
from pytikv.server.metrics.model import Histogram, exponential
from pytikv.server.storage.request_cost import RequestCost

_MESSAGE: Final = exponential(5e-5, 2, 22)
_BATCH: Final = exponential(1, 2, 10)
_COMMAND: Final = exponential(1e-5, 2, 26)
_KEYS: Final = exponential(1, 2, 21)
_ASYNC: Final = exponential(1e-5, 2, 32)
_STATUS: Final = exponential(1e-4, 2, 24)
_WORDS: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
_COMMANDS: Final = {"pessimistic_lock": "acquire_pessimistic_lock", "batch_rollback": "rollback"}
_CONFLICTS: Final = {
    "prewrite": "prewrite_write_conflict",
    "acquire_pessimistic_lock": "acquire_pessimistic_lock_conflict",
}


@cache
def type_of(rpc: str) -> str:
    """Return the name of an RPC in TiKV's message metrics: KvTxnHeartBeat is ``kv_txn_heart_beat``."""
    return _WORDS.sub("_", rpc).lower()


@cache
def command_of(rpc: str) -> str:
    """Return the name of an RPC in TiKV's storage and scheduler metrics: KvBatchRollback is ``rollback``."""
    name = type_of(rpc).removeprefix("kv_")
    return _COMMANDS.get(name, name)


def _histograms(bounds: tuple[float, ...]) -> defaultdict[str, Histogram]:
    return defaultdict(lambda: Histogram(bounds))


class StoreMetrics:
    """The counters of one store. Methods that say so are thread-safe."""

    def __init__(self) -> None:
        self.messages = _histograms(_MESSAGE)
        """By type: seconds from the arrival of a message until its response left."""
        self.failures: defaultdict[str, int] = defaultdict(int)
        self.requests_in_batch = Histogram(_BATCH)
        self.answers_in_batch = Histogram(_BATCH)
        self.writes = Histogram(_ASYNC)
        """Seconds from a change until it was durable."""
        self.failed_writes = 0
        self.waits = Histogram(_COMMAND)
        """Seconds that pessimistic lock requests waited."""
        self.pending = 0
        """Commands that run in another thread or wait for a lock."""
        self.status_requests: defaultdict[tuple[str, str], Histogram] = defaultdict(lambda: Histogram(_STATUS))
        self.gc_steps = Histogram(_COMMAND)
        self.failed_gc_steps = 0
        self.is_collecting = False
        """Whether a round of garbage collection is running."""
        self.worker_tasks: defaultdict[str, int] = defaultdict(int)
        """The number of steps by background worker."""
        self.heartbeats = 0
        self._mutex = mutex()
        self.commands = _histograms(_COMMAND)
        self.latch_waits = _histograms(_COMMAND)
        self.keys_written = _histograms(_KEYS)
        self.conflicts: defaultdict[str, int] = defaultdict(int)
        self.deadlocks = 0
        self.too_late: defaultdict[str, int] = defaultdict(int)

    def counts_of(self, command: str) -> tuple[Histogram, Histogram, Histogram]:
        """Return the histograms for a command that changes data. They are exported from now on."""
        return self.commands[command], self.latch_waits[command], self.keys_written[command]

    def changed(self, counts: tuple[Histogram, Histogram, Histogram], cost: RequestCost, keys: int) -> None:
        """Count a command that has changed data. Thread-safe."""
        times, latch_waits, keys_written = counts
        with self._mutex:
            times.observe(cost.process_s + cost.latch_wait_s)
            latch_waits.observe(cost.latch_wait_s)
            keys_written.observe(keys)

    def refused(self, command: str, response: Any) -> None:
        """Count the errors in the response of a command that has changed nothing. Thread-safe."""
        with self._mutex:
            for error in getattr(response, "errors", ()):
                if error.HasField("conflict"):
                    self.conflicts[_CONFLICTS.get(command, command)] += 1
                elif error.HasField("deadlock"):
                    self.deadlocks += 1

    def came_too_late(self, command: str) -> None:
        """Count a command that was not executed because the client's time limit had passed. Thread-safe."""
        with self._mutex:
            self.too_late[command] += 1
