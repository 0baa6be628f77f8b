"""The lifetime of a client and its views (`with_options`).

Views share the connection that `connect` opened. The client that `connect` returned owns the connection: closing that
client closes all views, and closing a view closes only the view. The backend of a closed client is replaced by a
backend that raises ClientClosed from every method, so open clients need no check.

After a fork, the child's copy of a connection is closed in the same way: sockets and threads belong to the parent, and
two processes on one connection would read each other's responses. Blocking clients then open another one
(`client.inherited`). An owner that is dropped without `close` emits a ResourceWarning and releases its connections at
once.

Recording of calls is switched on and off here for all views of all connections, when `observe.telemetry` gets its first
sink or loses its last one (`client.observed`).
"""

from __future__ import annotations

import atexit
import dataclasses
import logging
import warnings
import weakref
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from pytikv.errors import ClientClosed
from pytikv.observe import state, telemetry
from pytikv.observe.state import ClusterStats
from pytikv.observe.telemetry import Telemetry
from pytikv.rt import forks
from pytikv.rt.interface import Runtime, Task
from pytikv.rt.locks import OuterMutex
from pytikv.rt.turns import Turns
from pytikv.settings.client_config import ClientConfig

if TYPE_CHECKING:
    from pytikv.settings.url import Target

CLOSED: Final = "the client was closed"
UNSENT: Final = (
    "the client has ended, but a batch has items that were never sent, so they are not stored: use the batch in a "
    "`with` statement, or call its flush()"
)
_ASYNC_FORKED: Final = "an asyncio client belongs to its event loop and cannot be used after a fork: connect again"
EMBEDDED_FORKED: Final = (
    "an embedded store belongs to the process that opened it and cannot be used after a fork: to share a store between "
    "processes, run `pytikv serve` and connect to its URL"
)


class Backend(Protocol):
    """The common part of the interfaces `RawBackend` and `TxnBackend`."""

    config: ClientConfig
    """The client's options, with a definite `api_version`."""

    @property
    def cluster_id(self) -> int:
        """The id that PD gave the cluster."""
        ...

    def pd_members(self) -> list[str]:
        """Return the known addresses of PD. An embedded store has none."""
        ...

    async def confirm_version(self) -> None:
        """Wait until a store has confirmed `config.api_version`, if it was only assumed. Raises ConfigError."""
        ...

    async def peek(self, keys: Sequence[bytes], *, is_raw: bool) -> list[bytes]:
        """Return the latest values of those raw or transactional keys that exist, whatever the client's own kind.

        It ignores locks, takes no timestamp, and gives up soon with a TikvError.
        """
        ...

    async def region_borders(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the user keys inside a non-empty range at which regions begin, in order."""
        ...

    def with_config(self, config: ClientConfig) -> Any:
        """Return a view with other options that shares the connections."""
        ...

    def observe(self, is_observed: bool) -> None:
        """Switch reporting to `current_record()` on or off, for the requests of all present and future views."""

    def stats(self, target: str) -> ClusterStats:
        """Return the client's present connections, regions and stores. `target` names the cluster."""
        ...

    async def close(self) -> None:
        """Close the connection for all views."""

    def abandon(self, *, forked: bool) -> None:
        """Like `close`, without waiting and from any thread: for a client that was not closed, or in a forked child."""


class View(Protocol):
    """The part of a client that a connection uses."""

    _backend: Any

    def _observe(self, telemetry: Telemetry | None) -> None:
        """Record calls with `telemetry`, or (None) stop recording."""


class Closed:
    """A backend whose every method raises ClientClosed."""

    def __init__(self, message: str) -> None:
        self._message = message

    def __getattr__(self, name: str) -> Any:
        raise ClientClosed(self._message)


class Forked(Closed):
    """The backend of a client that was open when the process was forked. Only its options remain."""

    def __init__(self, message: str, config: ClientConfig) -> None:
        super().__init__(message)
        self.config = config


class Connection:
    """The runtime and backend that `connect` opened, and the clients that use them."""

    def __init__(self, rt: Runtime, backend: Backend, place: Target, target: str) -> None:
        """`target`: the cluster's URL without secrets."""
        self.rt = rt
        self.target = target
        self.place = place
        """What `connect` opened."""
        self.telemetry: Telemetry | None = None
        """Records calls; None while there is no sink."""
        self.turns = Turns()
        """Orders the calls of all views that read a key and then swap it."""
        self.expiries: dict[bytes, int] = {}
        """The Unix times at which recently swapped keys expire (`client.raw.updates`)."""
        self.lasting_counters: OrderedDict[bytes, None] = OrderedDict()
        """Recent keys whose last write was an increment that left no expiry, oldest first (`client.raw.updates`)."""
        self.unsent_batches: set[object] = set()
        """A token for each batch writer outside a `with` block that has collected items (`client.batch_writers`)."""
        self.inheritance: ClientConfig | None = None
        """The options for a successor. Set in a forked child, until the owner is closed there."""
        self.successor: Connection | None = None
        """The connection that has replaced this one after a fork."""
        self.collector: Task[None] | None = None
        """Collects garbage for the option `gc_interval`, until `close`."""
        self.close_runtime: Callable[[], Awaitable[None]] | None = None
        """Closes the runtime after `close`, if it belongs to this connection."""
        self.drop_runtime: Callable[[], None] | None = None
        """The same after `abandon`."""
        self._depth = forks.depth
        self.backend: Backend | None = backend
        """None after `close`."""
        self._views: weakref.WeakSet[View] = weakref.WeakSet()
        self._lock = OuterMutex()
        _open.add(self)
        forks.in_child(self, Connection._leave_to_parent)
        self._slow_s = backend.config.slow_log
        self._hold_slow_log(True)
        self.observe()

    @property
    def is_open(self) -> bool:
        """Whether `close` was not called yet."""
        return self.backend is not None

    def present_place(self) -> Target:
        """Return the target for a further client of the same store, with the members that PD has now."""
        backend = self.backend
        if backend is None or self.place.scheme != "tikv":
            return self.place
        members = tuple(sorted(backend.pd_members()))
        return dataclasses.replace(self.place, members=members, cluster_id=backend.cluster_id)

    def add(self, view: View) -> None:
        """Add a client that is closed with this connection."""
        with self._lock:
            self._views.add(view)
            view._observe(self.telemetry)

    def end(self, view: View) -> None:
        """Close one view."""
        with self._lock:
            view._backend = Closed(CLOSED)

    def observe(self) -> None:
        """Switch recording on or off for all views, depending on whether there are sinks."""
        with self._lock:
            is_observed = bool(telemetry.sinks())
            if is_observed is (self.telemetry is not None) or self.backend is None:
                return
            self.backend.observe(is_observed)
            self.telemetry = Telemetry(self.rt.now, self.rt.time, self.target, self._slow_s) if is_observed else None
            for view in self._views:
                if not isinstance(view._backend, Closed):
                    view._observe(self.telemetry)

    def _hold_slow_log(self, is_held: bool) -> None:
        if self._slow_s is not None:
            from pytikv.observe import slow_log

            (slow_log.hold if is_held else slow_log.release)(self)

    async def close(self, finish: Callable[[Backend], Awaitable[None]], refuse_work: Callable[[Backend], None]) -> None:
        """Close all clients and then the connection. A second call does nothing.

        `finish` completes the background work while the connection is still open. `refuse_work` runs after the
        connection has closed, so that a call that is still running cannot start more.
        """
        backend = self._take(CLOSED)
        if backend is not None:
            state.changed()
            if self.collector is not None:
                self.collector.cancel()
                self.collector = None
            try:
                try:
                    await finish(backend)
                finally:
                    await backend.close()
            finally:
                refuse_work(backend)
                if self.close_runtime is not None:
                    await self.close_runtime()

    def abandon(self, message: str) -> None:
        """Like `close`, without waiting."""
        backend = self._take(message)
        if backend is not None:
            backend.abandon(forked=False)
            state.changed()
            if self.drop_runtime is not None:
                self.drop_runtime()

    def _leave_to_parent(self) -> None:
        """Close the copy of a forked child, without sending anything."""
        if (backend := self.backend) is None:
            return
        configs = [(view, view._backend.config) for view in self._views if not isinstance(view._backend, Closed)]
        self.place = self.present_place()
        self._take(CLOSED)
        backend.abandon(forked=True)
        self.inheritance = backend.config
        message = EMBEDDED_FORKED if self.place.scheme == "embedded" else _ASYNC_FORKED
        for view, config in configs:
            view._backend = Forked(message, config)

    def _take(self, message: str) -> Backend | None:
        with self._lock:
            backend, self.backend = self.backend, None
            for view in self._views:
                view._backend = Closed(message)
        _open.discard(self)
        self._hold_slow_log(False)
        return backend

    def log_unsent(self) -> None:
        """Log that batch items are lost, where a client ends without `close` and so cannot raise."""
        if self.unsent_batches:
            self.unsent_batches.clear()
            logging.getLogger("pytikv").error(UNSENT)

    def __del__(self) -> None:
        # At interpreter exit `warnings` may be gone; the OS closes the sockets then.
        if self.__dict__.get("backend") is None or warnings is None:
            return
        forks.notice_fork()
        if self._depth != forks.depth:
            # The collector may have removed the action of this object before the fork was noticed.
            self._leave_to_parent()
            return
        self.log_unsent()
        warnings.warn("a pytikv client was not closed", ResourceWarning, source=self, stacklevel=2)
        self.abandon(CLOSED)


_open: weakref.WeakSet[Connection] = weakref.WeakSet()


def open_connections() -> list[Connection]:
    """Return all open connections."""
    return [connection for connection in list(_open) if connection.is_open]


@atexit.register
def _log_unsent_at_exit() -> None:
    for connection in open_connections():
        connection.log_unsent()


def _stats() -> list[ClusterStats]:
    return [backend.stats(one.target) for one in list(_open) if (backend := one.backend) is not None]


state.provide(_stats)


def _on_sinks(is_observed: bool) -> None:
    for connection in open_connections():
        connection.observe()


telemetry.on_change(_on_sinks)
