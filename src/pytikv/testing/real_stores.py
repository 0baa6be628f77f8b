"""Empty stores on real PD and TiKV, for the pytest plugin's option `--pytikv-binaries`.

A cluster needs seconds to start, so tests reuse it. With API v2 each store is a new keyspace. With API v1, or a PD
before 6.6, no keyspaces can be created, so a store is a whole cluster, which is wiped afterwards. A cluster is replaced
once a test has changed it for good. The stores of unused clusters are paused, because even an idle store takes some
percent of a core.
"""

from __future__ import annotations

import contextlib
import dataclasses
import urllib.parse
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from pytikv.client.keyspaces import create_keyspace
from pytikv.client.regions.features import Feature, is_before
from pytikv.cluster import ClusterError, LocalCluster
from pytikv.cluster.binaries import find_binaries, version_of
from pytikv.codec import memcomparable
from pytikv.rt.clock import monotonic
from pytikv.testing.wiping import wipe

if TYPE_CHECKING:
    from pytikv import RawClient
    from pytikv.cluster import LocalServer

_MAX_KEYSPACES: Final = 150
"""Each keyspace adds regions, and PD needs longer for the next one."""
_MAX_IDLE_S: Final = 90.0
_SAFE_POINTS: Final = {"", "gc_worker"}
"""The safe points of garbage collection itself. They cannot be deleted or moved back."""
_CREATE_S: Final = 60.0
_FIRST_BORDERS: Final = {"", *(f"{mode}00000{number}00000000FB" for mode in ("72", "78") for number in (0, 1))}
"""Where regions begin in a new cluster of any API version: PD splits off the default keyspace."""
# With TiKV's defaults, an ordered watch would wait more than three seconds for each change.
_STORE_CONFIG: Final = {"cdc": {"min-ts-interval": "100ms"}, "causal-ts": {"alloc-ahead-buffer": "100ms"}}


def real_cluster(binaries: str, api_version: str, stores: int, *, is_wiped: bool = True) -> LocalCluster:
    """Return a cluster with settings for tests. It is not started yet. `is_wiped`: it is emptied between tests."""
    config: dict[str, Any] = dict(_STORE_CONFIG)
    # Wiping removes only the locks that the store lists.
    if is_wiped and Feature.LISTED_PESSIMISTIC_LOCKS.is_missing_in(version_of(binaries), ""):
        config["pessimistic-txn"] = {"in-memory": False}
    return LocalCluster(stores, api_version, binaries, store_config=config)


def wait_for_first_splits(cluster: LocalCluster) -> None:
    """Wait until PD has split off the default keyspace, a few seconds after the start. That could disturb a test."""

    def missing() -> str | None:
        return None if _borders(cluster) >= _FIRST_BORDERS else "PD has not split off the default keyspace yet"

    if cluster.launcher.pd("config").get("keyspace", {}).get("wait-region-split"):
        cluster.launcher.wait(missing)


@dataclasses.dataclass(slots=True, eq=False)
class _Pooled:
    cluster: LocalCluster
    api_version: str
    stores: int
    has_keyspaces: bool
    users: int = 0
    keyspaces: int = 0
    last_used: float = 0.0

    def can_serve(self, api_version: str, stores: int) -> bool:
        has_room = self.has_keyspaces or not self.users
        return has_room and (self.api_version, self.stores) == (api_version, stores)

    def pause(self) -> None:
        for store in self.cluster.stores:
            store.pause()

    def resume(self) -> None:
        for store in self.cluster.stores:
            if store.state == "paused":
                store.resume()

    def discard(self) -> None:
        """End the cluster. Its data is deleted, so nobody needs to wait for a clean stop."""
        for server in (*self.cluster.stores, self.cluster.pd):
            server.kill()
        self.cluster.close()


class RealStores:
    """Lends empty stores, and starts clusters for them as needed. Call `close` at the end.

    Args:
        binaries: Directory with pd-server and tikv-server. Raises ClusterError if they are missing.
    """

    def __init__(self, binaries: str) -> None:
        find_binaries(binaries)
        self.binaries = binaries
        self._pool: list[_Pooled] = []

    @contextlib.contextmanager
    def empty(
        self, api_version: str = "2", *, stores: int = 1, unsplit: bool = False, any_safe_point: bool = False
    ) -> Generator[str]:
        """Yield the URL of an empty store with API version "1", "1ttl" or "2", on a cluster of `stores` stores.

        Without keyspaces, the regions that earlier tests have split remain, unless `unsplit` is true. With
        `any_safe_point`, an earlier test may have collected garbage in the cluster.
        """
        pooled = self._find(api_version, stores, unsplit, any_safe_point)
        pooled.users += 1
        self._stop_idle_clusters()
        try:
            yield _new_keyspace(pooled) if pooled.has_keyspaces else pooled.cluster.url
        finally:
            pooled.users -= 1
            pooled.last_used = monotonic()
            if not pooled.users:
                self._put_back(pooled)

    def close(self) -> None:
        """Stop all clusters and delete their data."""
        with contextlib.ExitStack() as stack:
            while self._pool:
                stack.callback(self._pool.pop().discard)

    def _find(self, api_version: str, stores: int, unsplit: bool, any_safe_point: bool) -> _Pooled:
        for found in [pooled for pooled in self._pool if pooled.can_serve(api_version, stores)]:
            is_too_split = unsplit and not found.has_keyspaces and not _borders(found.cluster) <= _FIRST_BORDERS
            is_collected = not any_safe_point and any(_safe_points(found.cluster).values())
            if not is_too_split and not is_collected:
                found.resume()
                return found
            if not found.users:
                self._pool.remove(found)
                found.discard()
        has_keyspaces = api_version == "2" and not is_before(version_of(self.binaries), "6.6")
        cluster = real_cluster(self.binaries, api_version, stores, is_wiped=not has_keyspaces)
        cluster.start()
        self._pool.append(_Pooled(cluster, api_version, stores, has_keyspaces))
        wait_for_first_splits(cluster)
        return self._pool[-1]

    def _stop_idle_clusters(self) -> None:
        since = monotonic() - _MAX_IDLE_S
        for pooled in [one for one in self._pool if not one.users and one.last_used < since]:
            self._pool.remove(pooled)
            pooled.discard()

    def _put_back(self, pooled: _Pooled) -> None:
        """Keep a cluster for the next test, or stop it. Raises ClusterError if one of its servers has crashed."""
        self._pool.remove(pooled)
        with contextlib.ExitStack() as stack:
            stack.callback(pooled.discard)
            if crashes := pooled.cluster.watch():
                raise ClusterError(crashes[0])
            if _reset(pooled):
                pooled.pause()
                self._pool.append(pooled)
                stack.pop_all()


def _new_keyspace(pooled: _Pooled) -> str:
    """Create a keyspace and return its URL. PD responds once the keyspace has regions of its own."""
    pooled.keyspaces += 1
    name = f"test{pooled.keyspaces}"
    cluster = pooled.cluster
    create_keyspace(cluster.url, name, timeout=_CREATE_S)
    return f"{cluster.url}/{name}"


def _reset(pooled: _Pooled) -> bool:
    """Prepare a cluster for the next test. Return False if that test could notice the earlier ones."""
    cluster = pooled.cluster
    if not _delete_barriers(cluster):
        return False
    if pooled.has_keyspaces:
        return pooled.keyspaces < _MAX_KEYSPACES
    if _has_raw_borders(cluster):
        return False
    wipe(cluster.url, pooled.api_version)
    # PD learns of a split a moment after the store has made it.
    return not _has_raw_borders(cluster)


def _delete_barriers(cluster: LocalCluster) -> bool:
    """Delete the barriers that a test has left, and return whether all are gone."""
    for name in _safe_points(cluster).keys() - _SAFE_POINTS:
        with contextlib.suppress(ClusterError):
            cluster.launcher.pd(f"gc/safepoint/{urllib.parse.quote(name, safe='')}", "DELETE")
    return _safe_points(cluster).keys() <= _SAFE_POINTS


def _safe_points(cluster: LocalCluster) -> dict[str, int]:
    """Return the safe points by service. The cluster's own has the name ""."""
    shown = cluster.launcher.pd("gc/safepoint")
    services = {one["service_id"]: one["safe_point"] for one in shown.get("service_gc_safe_points") or ()}
    return services | {"": shown.get("gc_safe_point") or 0}


def _borders(cluster: LocalCluster) -> set[str]:
    return {region["start_key"] for region in cluster.launcher.pd("regions")["regions"]}


def _has_raw_borders(cluster: LocalCluster) -> bool:
    """Return whether a region was split at a raw key. The next test would notice that in its regions."""
    try:
        for border in _borders(cluster):
            memcomparable.decode_border(bytes.fromhex(border))
    except ValueError:
        return True
    return False


# --- real server ------------------------------------------------------------------------------------------------------


class RealServer:
    """A running cluster of real PD and one store, with the methods of `ServerProcess`. Faults hit both processes."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.url = cluster.url
        self.pd_address = cluster.pd.address

    @property
    def pid(self) -> int:
        """The process id of the store."""
        return self._cluster.stores[0].pid

    @property
    def _servers(self) -> list[LocalServer]:
        return [*self._cluster.stores, self._cluster.pd]

    def client(self, **options: Any) -> RawClient:
        """Connect a blocking raw client."""
        return self._cluster.client(**options)

    def clear(self) -> None:
        """Delete all data, raw and transactional, and all locks."""
        wipe(self.url, self._cluster.launcher.description.api_version)

    def start(self) -> None:
        """Start the servers again after `stop` or `kill`, and wait until they are ready."""
        self._cluster.heal()

    def stop(self) -> int:
        """Stop the servers with SIGTERM. Return 0."""
        for server in self._servers:
            server.stop()
        return 0

    def kill(self) -> None:
        """Kill the servers with SIGKILL."""
        for server in self._servers:
            server.kill()

    def pause(self) -> None:
        """Suspend the servers with SIGSTOP."""
        for server in self._servers:
            server.pause()

    def resume(self) -> None:
        """Resume paused servers."""
        for server in self._servers:
            server.resume()

    def heal(self) -> None:
        """Resume the servers if they are paused, and start them again if they have ended."""
        self._cluster.heal()

    def restart(self, *, kill: bool = False) -> None:
        """Stop the servers, with SIGKILL if `kill`, and start them again with their data and addresses."""
        if kill:
            self.kill()
        else:
            self.stop()
        self.start()

    def log_tail(self) -> str:
        """Return the end of the store's log."""
        launcher = self._cluster.launcher
        return launcher.log_tail(launcher.description.stores[0])
