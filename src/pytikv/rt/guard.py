"""Ends child processes together with this process, even after a crash or `kill -9`.

A small shell command, the *guard*, waits until a pipe is closed whose other end only this process has open. Then the
guard kills its process group, which contains the children, including paused children. The guard needs no process ids,
which the system might have reused. The group is not that of the terminal, so Ctrl-C does not reach the children, and
this process can stop them in order.
"""

from __future__ import annotations

import os
import subprocess
import weakref
from collections.abc import Sequence
from typing import IO, Final

from pytikv.rt.forks import in_every_child, notice_fork

_COMMAND: Final = ("/bin/sh", "-c", "read _; kill -9 0")


class Guard:
    """The children that `start` runs end with this process. Only for Linux and macOS."""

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
        environment = {name: text for name, text in os.environ.items() if not name.startswith("PYTIKV_")}
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, env=environment, process_group=self.group
        )

    def close(self) -> None:
        """Kill all children that still run. Idempotent."""
        self._end()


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
