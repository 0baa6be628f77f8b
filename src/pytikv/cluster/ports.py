"""Chooses ports on 127.0.0.1.

The ports are below 32768, where the range for outgoing connections begins on Linux, so a killed server finds its port
free when it restarts. The ports of other clusters count as used even while their servers are down.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Collection, Sequence

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import Home, clusters
from pytikv.cluster.members import Member

_FREE = range(20_000, 32_000)


def is_free(port: int) -> bool:
    """Return whether a port is free."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def choose_ports(
    wanted: Sequence[int | None], reserved: Collection[int], is_free: Callable[[int], bool] = is_free
) -> list[int]:
    """Return free ports: the wanted ports if possible, otherwise any others.

    None stands for any port. Raises ClusterError.
    """
    chosen: list[int] = []

    def is_ours(port: int) -> bool:
        return port not in reserved and port not in chosen and is_free(port)

    for port in wanted:
        if port is None or not is_ours(port):
            candidates = random.sample(_FREE, 200)
            port = next((candidate for candidate in candidates if is_ours(candidate)), None)
        if port is None:
            raise ClusterError(f"there is no free port from {_FREE.start} to {_FREE.stop}")
        chosen.append(port)
    return chosen


def reserved_ports(home: Home) -> set[int]:
    """Return the ports of the other running clusters, including those of servers that are down."""
    return {port for other, one in clusters() if other.path != home.path and other.is_running for port in one.ports()}


def place(members: Sequence[Member], reserved: set[int]) -> list[str]:
    """Give every member free ports, and keep its previous ports if possible. Return a note for each change.

    Port 0 means any port.
    """
    chosen = iter(choose_ports([port or None for member in members for port in member.ports], reserved))
    notes = []
    for member in members:
        pair = next(chosen), next(chosen)
        for before, after in zip(member.ports, pair, strict=True):
            if before not in (0, after):
                notes.append(f"port {before} is taken; {member.name} uses {after}")
        member.address, member.second = (f"127.0.0.1:{port}" for port in pair)
    return notes
