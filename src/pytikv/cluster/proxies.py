"""Proxies in front of a cluster's servers, for faults that only clients see.

A server behind a proxy listens on another port, and the proxy takes the address that PD announces. So the other servers
connect to the proxy too. It finds out which process opened a connection, and spares those of the cluster's servers.
This needs no help from the servers, and works with TLS.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Sequence

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.members import Member
from pytikv.codec.address import split_address
from pytikv.rt.fault_proxy import FaultProxy


def need_psutil() -> None:
    """Raise ClusterError if proxies cannot tell the servers' connections from those of clients."""
    try:
        import psutil  # noqa: F401
    except ImportError:
        raise ClusterError("faults between clients and servers need psutil: pip install 'pytikv[cluster]'") from None


class Proxies:
    """The proxies by the names of their servers. They run in threads of the launcher's process."""

    def __init__(self) -> None:
        self._open: dict[str, FaultProxy] = {}
        self._faults: dict[str, str] = {}

    def open(self, member: Member, members: Sequence[Member]) -> None:
        """Start the proxy of a member that has an inner address, unless it runs. Raises ClusterError."""
        if not member.inner or member.name in self._open:
            return
        port = member.ports[0]
        spares = functools.partial(_ports_of_servers, members, member)
        try:
            self._open[member.name] = FaultProxy(*split_address(member.inner), listen_port=port, spares=spares).open()
        except OSError as error:
            raise ClusterError(f"the proxy of {member.name} cannot listen on {member.address}: {error}") from error

    def cut(self, name: str, *, silently: bool) -> None:
        """Cut a server off from its clients."""
        proxy = self._open[name]
        if silently:
            proxy.stall()
        else:
            proxy.refuse()
            proxy.cut()
        self._faults[f"cut {name}"] = f"{name} is cut off from clients"

    def delay(self, name: str, seconds: float) -> None:
        """Delay what a server sends to its clients."""
        self._open[name].delay(seconds, "down")
        self._faults[f"delay {name}"] = f"{name} responds to clients after {seconds:g} s" if seconds else ""

    def describe(self) -> list[str]:
        """Return one sentence for each fault."""
        return sorted(filter(None, self._faults.values()))

    def heal(self) -> None:
        """End all faults."""
        self._faults.clear()
        for proxy in self._open.values():
            proxy.heal()

    def close(self, name: str) -> None:
        """Stop the proxy of a server, if it has one."""
        self._faults = {key: text for key, text in self._faults.items() if key.split()[1] != name}
        proxy = self._open.pop(name, None)
        if proxy is not None:
            proxy.close()


def _ports_of_servers(members: Sequence[Member], target: Member) -> set[int]:
    """Return the ports from which the members are connected to the proxy of `target`."""
    import psutil

    # Asking for a process takes milliseconds, and PD does not connect to stores.
    others = [one for one in members if one.pid and (target.is_pd or not one.is_pd)]
    ports: set[int] = set()
    for member in others:
        # The server may just have ended.
        with contextlib.suppress(psutil.Error):
            found = psutil.Process(member.pid).net_connections("tcp")
            ports |= {one.laddr.port for one in found if one.raddr and one.raddr.port == target.ports[0]}
    return ports
