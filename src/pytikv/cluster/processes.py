"""The child processes of a local cluster and their ports. Only this module starts, signals and reaps them."""

import contextlib
import random
import signal
import socket
import subprocess
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path

from pytikv.cluster.errors import ClusterError
from pytikv.cluster.home import Home, clusters, require_posix
from pytikv.cluster.members import Member
from pytikv.rt.clock import monotonic
from pytikv.rt.guard import Guard

_STOP_S = 10.0


class Processes:
    """Servers by name. For each name, only one thread at a time may call the methods."""

    def __init__(self) -> None:
        require_posix()
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._guard = Guard()

    def start(self, name: str, command: Sequence[str], log: Path) -> int:
        """Start a server that appends its output to `log`. Return its process id. Raises ClusterError."""
        with log.open("ab") as output:
            try:
                process = self._guard.start(command, output, output)
            except OSError as error:
                raise ClusterError(f"cannot start {command[0]}: {error.strerror}") from error
        self._running[name] = process
        return process.pid

    def exit_code(self, name: str) -> int | None:
        """Return the exit code of a server that has ended by itself (negative: a signal), or None while it runs."""
        process = self._running.get(name)
        return None if process is None else process.poll()

    def signal(self, name: str, number: int) -> None:
        """Send a signal to a server, if it runs."""
        process = self._running.get(name)
        if process is not None:
            process.send_signal(number)

    def kill(self, name: str) -> None:
        """End a server at once (SIGKILL), if it runs."""
        process = self._running.pop(name, None)
        if process is not None:
            process.kill()
            process.wait()

    def stop(self, names: Iterable[str]) -> None:
        """Stop servers at the same time, and wait for them. Those that take too long are killed."""
        stopping = {name: process for name in names if (process := self._running.get(name)) is not None}
        for process in stopping.values():
            process.send_signal(signal.SIGTERM)
            # A paused process does not react to SIGTERM.
            process.send_signal(signal.SIGCONT)
        deadline = monotonic() + _STOP_S
        for name, process in stopping.items():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline - monotonic()))
            self.kill(name)

    def close(self) -> None:
        """Kill all servers that still run. Idempotent."""
        self._guard.close()
        for name in list(self._running):
            self.kill(name)


# --- ports ------------------------------------------------------------------------------------------------------------
# Chooses ports on 127.0.0.1.
#
# The ports are below 32768, where the range for outgoing connections begins on Linux, so a killed server finds its port
# free when it restarts. The ports of other clusters count as used even while their servers are down.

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
