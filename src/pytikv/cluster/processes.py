"""The child processes of a local cluster. Only this module starts, signals and reaps them. See `rt.guard`."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterable, Sequence
from pathlib import Path

from pytikv.cluster.errors import ClusterError
from pytikv.rt.clock import monotonic
from pytikv.rt.guard import Guard

_STOP_S = 10.0


class Processes:
    """Servers by name. For each name, only one thread at a time may call the methods."""

    def __init__(self) -> None:
        if os.name != "posix":
            raise ClusterError("local clusters need Linux or macOS; on Windows use WSL")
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

    def signal(self, name: str, number: signal.Signals) -> None:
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
