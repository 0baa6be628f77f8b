"""`RealServer`: what the fixture `tikv_server` is with the option `--pytikv-binaries`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytikv.testing.wiping import wipe

if TYPE_CHECKING:
    from pytikv import RawClient
    from pytikv.cluster import LocalCluster, LocalServer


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
