"""The current state of clients: connections, regions, stores, guards. Used by metrics, `doctor` and profiles.

`look` returns a `ClusterStats` for each open client. The client half creates them and registers with `provide`, so this
module does not depend on the client. Thread-safe, without locks: the figures of one result may be some microseconds
apart.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple


class AddressStats(NamedTuple):
    """The connections of one client to one address (a store's, or PD's)."""

    address: str
    in_use: int
    """Used by a call (blocking), or with running requests (asyncio)."""
    idle: int
    in_flight: int
    """Requests without a response."""


class GuardState(NamedTuple):
    """State of the limits for one address, for metrics and diagnosis."""

    address: str
    breaker: str
    """``closed``, ``half_open`` or ``open``; ``closed`` if there is no breaker."""
    in_flight: int
    """Running requests; 0 if neither a bulkhead nor a limit counts them."""
    queued: int
    """Requests that wait for a slot."""
    limit: int | None
    """Largest number of concurrent requests. None: no limit."""
    rejected: dict[str, int]
    """Refused requests by reason: ``open``, ``queue_full``, ``queue_timeout``."""
    transitions: dict[str, int]
    """How often the breaker became ``closed``, ``half_open``, ``open``."""
    reason: str
    """Why the breaker last opened, or empty."""


class ClusterStats(NamedTuple):
    """The state of one client. An embedded store has neither connections nor stores."""

    target: str
    """The target of the connection, without secrets."""
    connections: tuple[AddressStats, ...] = ()
    max_connections: int = 0
    """The maximum number of open connections, or 0."""
    waiting: int = 0
    """Calls that wait for a connection."""
    regions: int = 0
    """Cached regions."""
    avoided: tuple[tuple[str, bool], ...] = ()
    """The address of each store, and whether other replicas are preferred because it was unreachable or is slow."""
    guards: tuple[GuardState, ...] = ()
    retry_tokens: float | None = None
    """What remains of the retry budget, or None if there is no budget."""


logger: Final = logging.getLogger("pytikv")

_watchers: list[Callable[[], None]] = []
_source: Callable[[], Iterable[ClusterStats]] = tuple


def provide(source: Callable[[], Iterable[ClusterStats]]) -> None:
    """Register the function that returns the stats of all open clients. Replaces an earlier function."""
    global _source
    _source = source


def look() -> list[ClusterStats]:
    """Return the current stats of each open client of this process."""
    return list(_source())


def watch(watcher: Callable[[], None]) -> None:
    """Call `watcher` whenever a client has been closed."""
    _watchers.append(watcher)


def changed() -> None:
    """Report that a client has been closed."""
    for watcher in _watchers:
        try:
            watcher()
        except Exception as error:
            # A watcher must not keep a client from closing.
            logger.error("a watcher of closed clients failed: %s", error, exc_info=error)
