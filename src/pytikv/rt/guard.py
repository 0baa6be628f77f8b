"""Ends child processes together with this process, even after a crash or `kill -9`.

A small shell command, the *guard*, waits until a pipe is closed whose other end only this process has open. Then the
guard kills its process group, which contains the children, including paused children. The guard needs no process ids,
which the system might have reused. The group is not that of the terminal, so Ctrl-C does not reach the children, and
this process can stop them in order.

Windows has neither that shell nor SIGTERM. There each server waits for the end of such a pipe itself, and then stops.
"""

import os
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import IO, Final

from pytikv.rt.forks import in_every_child, notice_fork

_COMMAND: Final = ("/bin/sh", "-c", "read _; kill -9 0")
_IS_GUARDED: Final = "_PYTIKV_GUARDED"


def _environment() -> dict[str, str]:
    return {name: text for name, text in os.environ.items() if not name.startswith("PYTIKV_")}


if sys.platform == "win32":

    class Guard:
        """The servers that `start` runs end with this process. They must call `watch_guard`."""

        def __init__(self) -> None:
            self._children: list[subprocess.Popen[bytes]] = []

        def start(self, command: Sequence[str], stdout: IO[bytes] | int, stderr: IO[bytes]) -> subprocess.Popen[bytes]:
            """Start a server, without the variables that configure pytikv in this process."""
            process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=stderr,
                env=_environment() | {_IS_GUARDED: "1"},
                creationflags=subprocess.CREATE_NEW_PROCESS_GROUP,
            )
            self._children.append(process)
            return process

        def terminate(self, process: subprocess.Popen[bytes]) -> None:
            """Ask a child to stop in order."""
            assert process.stdin is not None
            process.stdin.close()

        def pause(self, process: subprocess.Popen[bytes]) -> None:
            """Raise RuntimeError."""
            raise RuntimeError("pausing a server needs Linux or macOS; on Windows use WSL")

        def resume(self, process: subprocess.Popen[bytes]) -> None:
            """Do nothing, because no child can be paused."""

        def close(self) -> None:
            """Kill all children that still run. Idempotent."""
            while self._children:
                process = self._children.pop()
                self.terminate(process)
                process.kill()
                process.wait()

else:

    class Guard:
        """The children that `start` runs end with this process."""

        def __init__(self) -> None:
            end, mine = os.pipe()
            own(mine)
            try:
                process = subprocess.Popen(_COMMAND, stdin=end, stderr=subprocess.DEVNULL, process_group=0)
            except BaseException:
                close_own(mine)
                raise
            finally:
                os.close(end)
            self.group: Final = process.pid
            """The process group of the children."""
            self._end = weakref.finalize(self, _end, mine, process)

        def start(self, command: Sequence[str], stdout: IO[bytes] | int, stderr: IO[bytes]) -> subprocess.Popen[bytes]:
            """Start a server in the group, without the variables that configure pytikv in this process."""
            return subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=stdout,
                stderr=stderr,
                env=_environment(),
                process_group=self.group,
            )

        def terminate(self, process: subprocess.Popen[bytes]) -> None:
            """Ask a child to stop in order."""
            process.terminate()
            # A paused process does not handle SIGTERM.
            self.resume(process)

        def pause(self, process: subprocess.Popen[bytes]) -> None:
            """Suspend a child."""
            process.send_signal(signal.SIGSTOP)

        def resume(self, process: subprocess.Popen[bytes]) -> None:
            """Resume a child if it is paused."""
            process.send_signal(signal.SIGCONT)

        def close(self) -> None:
            """Kill all children that still run. Idempotent."""
            self._end()


def watch_guard(on_end: Callable[[], None]) -> None:
    """If a `Guard` on Windows has started this process, call `on_end` in another thread when its pipe closes."""
    if not os.environ.pop(_IS_GUARDED, ""):
        return
    # A pending read blocks other calls on its handle, and libraries inspect the standard input while they are loaded.
    pipe = os.dup(0)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)

    def wait() -> None:
        os.read(pipe, 1)
        on_end()

    threading.Thread(target=wait, name="pytikv-guard", daemon=True).start()


def _end(descriptor: int, process: subprocess.Popen[bytes]) -> None:
    close_own(descriptor)
    process.wait()


# --- descriptors ------------------------------------------------------------------------------------------------------
# File descriptors that belong to this process alone.
#
# Child processes do not inherit them. Children made by `os.fork`, as by multiprocessing, close them at once, so locks
# and pipes end with this process and not with its last child.

_own: dict[int, None] = {}  # in the order in which a child closes them


def own(descriptor: int) -> int:
    """Close `descriptor` in all children from now on, and return the descriptor."""
    notice_fork()
    _own[descriptor] = None
    return descriptor


def close_own(descriptor: int) -> None:
    """Close a descriptor that was given to `own`. Does nothing in a child, where the descriptor is already closed."""
    if descriptor in _own:
        del _own[descriptor]
        os.close(descriptor)


def _close_all() -> None:
    for descriptor in list(_own):
        close_own(descriptor)


in_every_child(_close_all)
