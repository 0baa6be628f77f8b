"""The counters of a store and of PD. `store_families` and `pd.http.metrics` show them.

The event loop counts a message when its response leaves, once for each type of command in the message. Commands that
change data are counted in the thread that runs them, under a mutex.

Sources of names and buckets: TiKV src/server/metrics.rs, src/storage/metrics.rs, src/server/lock_manager/metrics.rs.
"""

import re
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import cache
from typing import Any, Final

from pytikv.rt.locks import mutex
from pytikv.server.metrics.model import Histogram, exponential
from pytikv.server.storage.request_cost import RequestCost
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, Unary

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


# --- pd ---------------------------------------------------------------------------------------------------------------
# The counters of PD, used by its event loop. `pd.http.metrics` shows them.
#
# Unary calls are counted around their routes, like in go-grpc-prometheus. On the stream of timestamps, each request
# counts as a message and as a handled call.
#
# Sources: PD server/metrics.go, server/grpc_service.go; go-grpc-prometheus for ``grpc_server_*``.

_TSO: Final = exponential(0.0005, 2, 13)
_TSO_BATCH: Final = exponential(1, 2, 13)
_DEFAULT: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

_Handler = Callable[[bytes, CallInfo], bytes | Awaitable[bytes]]
CallKey = tuple[str, str]
"""Service and method."""


class PdMetrics:
    """The counters of one PD. `now`: a monotonic clock in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.tso_durations = Histogram(_TSO)
        self.tso_batches = Histogram(_TSO_BATCH)
        self.tso_streams = 0
        self.started: defaultdict[CallKey, int] = defaultdict(int)
        self.handled: defaultdict[tuple[str, str, str], int] = defaultdict(int)
        """By service, method and the name of the status in Go."""
        self.durations: defaultdict[CallKey, Histogram] = defaultdict(lambda: Histogram(_DEFAULT))

    def counted(self, routes: dict[bytes, Route]) -> dict[bytes, Route]:
        """Return the routes with counters around the unary routes."""
        return {
            path: Unary(self._counted(_key(path), route.handler)) if isinstance(route, Unary) else route
            for path, route in routes.items()
        }

    def _counted(self, key: CallKey, handler: _Handler) -> _Handler:
        def handle(request: bytes, info: CallInfo) -> bytes | Awaitable[bytes]:
            began = self.now()
            self.started[key] += 1
            try:
                answer = handler(request, info)
            except RpcError as error:
                self._done(key, began, error.status)
                raise
            if isinstance(answer, bytes):
                self._done(key, began, Status.OK)
                return answer
            return self._await(key, began, answer)

        return handle

    async def _await(self, key: CallKey, began: float, answer: Awaitable[bytes]) -> bytes:
        status: int = Status.CANCELLED
        try:
            body = await answer
            status = Status.OK
        except RpcError as error:
            status = error.status
            raise
        finally:
            self._done(key, began, status)
        return body

    def _done(self, key: CallKey, began: float, status: int) -> None:
        self.handled[*key, _go_name(status)] += 1
        self.durations[key].observe(self.now() - began)


def _key(path: bytes) -> CallKey:
    service, _, method = path[1:].decode().partition("/")
    return service, method


def _go_name(status: int) -> str:
    name = Status(status).name
    return name if status == Status.OK else "".join(word.capitalize() for word in name.split("_"))
