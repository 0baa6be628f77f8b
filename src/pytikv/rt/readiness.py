"""Waiting until sockets are ready, and waking a thread that waits: `poll` on POSIX, `select` on Windows."""

import contextlib
import os
import select
import socket
import sys
import time
from typing import Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv._support.signals import longest_block_s
from pytikv.rt.clock import monotonic

_SELECT_LIMIT: Final = 512  # FD_SETSIZE in Python for Windows
_SWEEP_S: Final = 0.005
_ONE: Final = (1).to_bytes(8, sys.byteorder)  # an eventfd adds this to its counter


class Poller(Protocol):
    """The part of `select.poll` that loops use."""

    def register(self, fd: int, mask: int, /) -> None:
        """Wait for `READ`, `WRITE` or both on a socket."""

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        """Return the sockets that are ready, each with its events. The list is empty after the timeout."""
        ...


class SelectPoller:
    """A `Poller` for Windows. There, `select` takes 1 to 512 sockets, and Ctrl-C does not interrupt it."""

    def __init__(self) -> None:
        self._groups: list[dict[int, int]] = []

    def register(self, fd: int, mask: int, /) -> None:
        if not self._groups or len(self._groups[-1]) == _SELECT_LIMIT:
            self._groups.append({})
        self._groups[-1][fd] = mask

    def poll(self, timeout_ms: float | None, /) -> list[tuple[int, int]]:
        deadline = float("inf") if timeout_ms is None else monotonic() + timeout_ms / 1000
        while True:
            events = self._wait(min(max(0.0, deadline - monotonic()), longest_block_s()))
            if events or monotonic() >= deadline:
                return events

    def _wait(self, seconds: float) -> list[tuple[int, int]]:
        if len(self._groups) == 1:
            return _select(self._groups[0], seconds)
        events = [event for group in self._groups for event in _select(group, 0.0)]
        if not events:
            time.sleep(min(seconds, _SWEEP_S))
        return events


def _select(masks: dict[int, int], seconds: float) -> list[tuple[int, int]]:
    readers = [fd for fd, mask in masks.items() if mask & READ]
    writers = [fd for fd, mask in masks.items() if mask & WRITE]
    try:
        # Windows reports a failed connect only in the third set.
        readable, writable, failed = select.select(readers, writers, writers, seconds)
    except OSError:
        pass_interrupt()
        # Another thread has closed a socket. Like `poll`, report this as an event of that socket.
        if len(masks) == 1:
            return list(masks.items())
        return [event for fd, mask in masks.items() for event in _select({fd: mask}, 0.0)]
    return [(fd, WRITE) for fd in {*writable, *failed}] + [(fd, READ) for fd in readable]


if sys.platform == "win32":
    READ: Final = 1
    WRITE: Final = 4
    READABLE: Final = READ
    WRITABLE: Final = WRITE

    def new_poller() -> Poller:
        """Return a poller without sockets."""
        return SelectPoller()

    class Waker:
        """A socket that becomes readable when a thread calls `wake`. Windows cannot wait for a pipe."""

        _ends: tuple[socket.socket, ...] = ()

        def __init__(self) -> None:
            self._ends = socket.socketpair()
            for end in self._ends:
                end.setblocking(False)
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.fd = self._ends[0].fileno()

        def wake(self) -> None:
            """Make the socket readable. Thread-safe."""
            with contextlib.suppress(BlockingIOError):
                self._ends[1].send(b"1")

        def clear(self) -> None:
            """Make the socket unreadable again."""
            with contextlib.suppress(BlockingIOError):
                self._ends[0].recv(256)

        def __del__(self) -> None:
            for end in self._ends:
                end.close()

else:
    READ: Final = select.POLLIN
    WRITE: Final = select.POLLOUT
    READABLE: Final = select.POLLIN | select.POLLHUP | select.POLLERR | select.POLLNVAL
    WRITABLE: Final = select.POLLOUT | select.POLLHUP | select.POLLERR

    def new_poller() -> Poller:
        """Return a poller without sockets. gevent may replace `select.poll` after this module is imported."""
        return select.poll()

    class Waker:
        """A descriptor that becomes readable when a thread calls `wake`: an eventfd, or a pipe where there is none."""

        _ends: tuple[int, ...] = ()

        def __init__(self) -> None:
            if sys.platform == "linux" and hasattr(os, "eventfd"):
                self._ends = (os.eventfd(0, os.EFD_CLOEXEC),)
            else:
                self._ends = os.pipe()
            for end in self._ends:
                os.set_blocking(end, False)
            self.fd = self._ends[0]

        def wake(self) -> None:
            """Make the descriptor readable. Thread-safe."""
            try:
                os.write(self._ends[-1], _ONE)
            except BlockingIOError:
                # The pipe is already full of wake-ups.
                return

        def clear(self) -> None:
            """Make the descriptor unreadable again."""
            try:
                os.read(self.fd, 256)
            except BlockingIOError:
                return

        def __del__(self) -> None:
            # Not earlier: `wake` in another thread could write to a new file with the same descriptor.
            for end in self._ends:
                os.close(end)
