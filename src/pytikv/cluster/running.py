"""`pytikv cluster up`: runs a cluster and executes commands until a signal arrives."""

import contextlib
import signal
from collections.abc import Callable, Mapping
from typing import Any, Final

from pytikv._support.signals import handling
from pytikv._version import __version__
from pytikv.cluster.control import Control
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import require_posix
from pytikv.cluster.local import LocalCluster
from pytikv.cluster.servers import LocalStore

_LOOK_S: Final = 0.5
_OF_SERVERS: Final = {
    **dict.fromkeys(("kill", "stop", "restart", "pause", "resume"), "{server.name} is {server.state}"),
    "cut_off": "{server.name} is cut off from clients",
    "delay": "{server.name} responds to clients after {latency_ms:g} ms",
    "isolate": "{server.name} is disconnected from the other stores",
    "slow": "{server.name} sends with a delay of {latency_ms:g} ms",
    "fill_disk": "the disk of {server.name} {disk}",
}
"""The commands that are methods of a server, with the line to print afterwards."""


def run_cluster(cluster: LocalCluster, ready: Callable[[str], None], note: Callable[[str], None]) -> None:
    """Start `cluster` and run it until SIGINT, SIGTERM or SIGHUP. A second signal kills the remaining servers.

    Calls `ready` with the URL, and `note` with messages for the user. Raises the errors of the start.
    """
    require_posix()
    with _signals(), contextlib.suppress(KeyboardInterrupt), cluster:
        for line in cluster.notes:
            note(line)
        launcher = cluster.launcher
        control = Control(launcher.home.path, lambda wanted: perform(cluster, wanted))
        try:
            launcher.description.control = control.path
            launcher.home.write(launcher.description)
            ready(cluster.url)
            while True:
                control.serve(_LOOK_S)
                for line in cluster.watch():
                    note(line)
        finally:
            launcher.description.control = ""
            control.close()


def _signals() -> contextlib.AbstractContextManager[None]:
    """Let SIGTERM and SIGHUP raise KeyboardInterrupt, like SIGINT. SIGHUP stays ignored if `nohup` runs the command."""
    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    return handling(signal.default_int_handler, *numbers)


def perform(cluster: LocalCluster, wanted: Mapping[str, Any]) -> Any:
    """Run a command given as JSON and return its result. Raises ClusterError."""
    options = dict(wanted)
    command = options.pop("command", "")
    if command in _OF_SERVERS:
        server = cluster.server(options.pop("server"))
        method = getattr(server, command, None)
        if method is None:
            raise ClusterError(f"{server.name} is not a store")
        method(**options)
        disk = "is full" if options.get("full") else "has free space"
        return _OF_SERVERS[command].format(server=server, latency_ms=options.get("latency", 0) * 1000, disk=disk)
    if command == "partition":
        sides = [[_store(cluster, name) for name in options[side]] for side in ("one", "other")]
        cluster.partition(*sides)
        return "the two groups of stores are disconnected"
    if command == "heal":
        cluster.heal()
        return "all servers are running and connected"
    if command == "add_store":
        store = cluster.add_store()
        return f"{store.name} is up at {store.address}"
    if command == "remove_store":
        store = _store(cluster, options["server"])
        cluster.remove_store(store)
        return f"{store.name} was removed"
    if command == "transfer_leader":
        store = _store(cluster, options["server"])
        cluster.transfer_leader(options["region"], store)
        return f"{store.name} is the leader of region {options['region']}"
    raise ClusterError(
        f"unknown command {command!r}: the cluster was started by a version of pytikv other than {__version__}"
    )


def _store(cluster: LocalCluster, name: str) -> LocalStore:
    server = cluster.server(name)
    if not isinstance(server, LocalStore):
        raise ClusterError(f"{server.name} is not a store")
    return server
