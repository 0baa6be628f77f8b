"""The event loop of the blocking API: polls sockets, receives from them directly, and is woken by other threads.

A `SocketLoop` waits in one of two ways. If it waits only for data on one transport, it calls the transport's blocking
`recv`. In the usual call, the coroutine does this itself (`receive_from`) and is never suspended. Otherwise the loop
calls `poll`. The loop has a wake-up descriptor only while it waits for other threads (`outside` > 0), so ordinary calls
never pay for the descriptor. The loops of a runtime reuse them, because a program may start a thread or greenlet for
each request: the number of descriptors must not depend on when the garbage collector finds the loops of ended threads.
A loop may therefore be woken by a late `post` to the previous user of its descriptor, which does no harm.

`post` appends to the inbox and writes to the descriptor only if the loop is `sleeping`. The loop sets that flag
*before* it checks the inbox for the last time, so no wake-up is lost.
"""

import contextlib
import logging
import socket
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.errors import ClientClosed
from pytikv.rt.clock import monotonic
from pytikv.rt.forks import FORKED
from pytikv.rt.interface import SharedFutureLike, wake
from pytikv.rt.readiness import READ, READABLE, WRITABLE, WRITE, Poller, Waker, new_poller
from pytikv.rt.sockets import DIRECT_FROM_S, SocketTransport
from pytikv.rt.tasks import Loop, LoopFuture
from pytikv.rt.waits import wait_shared

logger: Final = logging.getLogger("pytikv")

_FOREVER_S: Final = 1e9
_ALONE_S: Final = 1.0
_UNEQUIPPED_S: Final = 0.01


class Connecting:
    """A socket that is connecting. `done` completes when it is connected or has failed."""

    closed = False
    wants_read = False
    wants_write = True

    def __init__(self, raw: socket.socket) -> None:
        self.fd = raw.fileno()
        self.done: LoopFuture[None] = LoopFuture()

    def receive(self) -> bool:
        """Never called, because `wants_read` is False."""
        return False

    def flush(self) -> None:
        """Complete `done`: the socket is connected or has failed."""
        wake(self.done)


Pollable = SocketTransport | Connecting
"""What a `SocketLoop` waits for."""


class CallScope:
    """What belongs to one call until it ends: values by key, callbacks, and leased transports."""

    __slots__ = ("callbacks", "data", "must_pause", "transports")

    def __init__(self) -> None:
        self.data: dict[Any, Any] = {}
        self.callbacks: list[tuple[Callable[[], None], Callable[[], bool] | None]] = []
        """The arguments of `Runtime.at_call_end`."""
        self.must_pause = False
        """Whether `pause` must run before any wait, also a wait for one response."""
        self.transports: dict[SocketTransport, None] = {}

    def pause(self) -> None:
        """Run the `earlier` functions, because the call is about to wait."""
        self.must_pause = False
        callbacks = self.callbacks
        for index in reversed(range(len(callbacks))):
            earlier = callbacks[index][1]
            if earlier is not None:
                # The entry is out of the list meanwhile, so that a Ctrl-C cannot make the job run twice.
                entry = callbacks.pop(index)
                try:
                    if not earlier():
                        callbacks.insert(index, entry)
                except ClientClosed:
                    # As in `end`.
                    continue

    def end(self) -> None:
        """Run the callbacks in reverse order. A failure is logged and does not stop the others."""
        while self.callbacks:
            callback = self.callbacks.pop()[0]
            try:
                callback()
            except ClientClosed:
                # The callback wanted to spawn a task, but the client is closed.
                continue
            except Exception:
                pass_interrupt()
                logger.exception("a callback at the end of a call failed")
        self.must_pause = False
        self.data.clear()


class Keeper(Protocol):
    """The part of `rt.housekeeper.Housekeeper` that is used here."""

    idle: dict[SocketTransport, bool]
    is_watching: bool
    is_forked: bool
    wakers: deque[Waker]
    """Those that no loop uses now."""

    def watch(self, transport: SocketTransport, /) -> None:
        """See `Housekeeper`."""


class SocketLoop(Loop):
    """The ready callbacks, timers and sockets of one thread."""

    def __init__(self, keeper: Keeper) -> None:
        super().__init__()
        self._keeper = keeper
        self.attached: dict[Pollable, None] = {}
        self.outside = 0
        self.sleeping = False
        self.interrupt: BaseException | None = None
        """Ctrl-C, or another signal handler's exception, that `receive_from` caught and the loop must raise."""
        self.inbox: deque[Callable[[], None]] = deque()
        self._poller: Poller | None = None
        self._by_fd: dict[int, Pollable] = {}
        self._stale = True
        self.waker: Waker | None = None

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return monotonic()

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Run `callback` later in this turn."""
        self.ready.append(callback)

    def adopt(self, pollable: Pollable) -> None:
        """Start waiting for `pollable`."""
        self.attached[pollable] = None
        self._stale = True

    def drop(self, pollable: Pollable) -> None:
        """Stop waiting for `pollable`."""
        self.attached.pop(pollable, None)
        self._stale = True

    def give_back(self, transport: SocketTransport) -> None:
        """Release a transport, so that another call can use it."""
        self.attached.pop(transport, None)
        self._stale = True
        transport.owner = None
        if transport.closed:
            return
        keeper = self._keeper
        transport.idle_since = monotonic()
        keeper.idle[transport] = True
        if not keeper.is_watching or not transport.direct:
            keeper.watch(transport)

    def interest_changed(self, transport: Pollable) -> None:
        self._stale = True
        if transport.closed:
            self.drop(transport)

    def post(self, callback: Callable[[], None]) -> None:
        """Run `callback` on this loop. Thread-safe, but only between `begin_outside_wait` and `end_outside_wait`."""
        self.inbox.append(callback)
        waker = self.waker
        if self.sleeping and waker is not None:
            waker.wake()

    def begin_outside_wait(self) -> None:
        """Let `post` wake this loop, until `end_outside_wait`."""
        self.outside += 1
        if self.waker is None:
            self._equip()
        self._stale = True

    def _equip(self) -> None:
        """Get a wake-up descriptor. If the process has too many open files, the loop looks at its inbox regularly."""
        self._stale = True
        try:
            self.waker = self._keeper.wakers.pop()
        except IndexError:
            with contextlib.suppress(OSError):
                self.waker = Waker()

    def end_outside_wait(self) -> None:
        """End one `begin_outside_wait`."""
        self.outside -= 1
        if not self.outside and self.waker is not None:
            self._keeper.wakers.append(self.waker)
            self.waker = None
        self._stale = True

    async def wait_outside[T](self, shared: SharedFutureLike[T], deadline: float | None) -> T:
        """Wait for a future that another thread completes."""
        self.begin_outside_wait()
        try:
            return await wait_shared(shared, deadline, self.post)
        finally:
            self.end_outside_wait()

    def wait_once(self) -> None:
        """Wait for a socket, a timer, the root task's deadline or another thread, and queue the callbacks."""
        when = self.root.expires if self.root is not None else None
        if self.timers:
            due = self.next_timer()
            if due is not None and (when is None or due < when):
                when = due
        timeout = _FOREVER_S if when is None else when - monotonic()
        if not self._receive_directly(timeout):
            self._poll(None if when is None else timeout)
        if when is not None and (now := monotonic()) >= when:
            self.fire_timers(now)
            root = self.root
            if root is not None and root.expires is not None and root.expires <= now:
                root.expire()

    def _receive_directly(self, timeout: float) -> bool:
        """Receive without `poll`, if the loop waits for one transport only. Otherwise return False."""
        if len(self.attached) != 1 or timeout <= DIRECT_FROM_S or self.outside:
            return False
        (sole,) = self.attached
        if not isinstance(sole, SocketTransport) or not sole.direct:
            return False
        if data := sole.take(timeout):
            sole.deliver(data)
        return True

    def receive_from(self, source: SocketTransport, deadline: float) -> bytes:
        """Wait for data on `source` and return it, if the call waits for nothing else.

        This is the usual case, and without this shortcut each response would take the long way through the loop. Empty:
        nothing came until the deadline, or there is more to do. Then the caller must await its response.
        """
        if self.outside or self.current is not self.root:
            return b""
        if self.timers and (due := self.next_timer()) is not None:
            deadline = min(deadline, due)
        # Other transports may need attention too, such as PINGs.
        if len(self.attached) > 1:
            deadline = min(deadline, monotonic() + _ALONE_S)
        while source.direct and not (self.ready or self.interrupt):
            timeout = deadline - monotonic()
            if timeout <= DIRECT_FROM_S:
                break
            try:
                if data := source.take(timeout):
                    return data
            except BaseException as error:
                self.interrupt = error
        return b""

    def _poll(self, timeout: float | None) -> None:
        if self.outside and self.waker is None:
            self._equip()
            if self.waker is None:
                timeout = _UNEQUIPPED_S if timeout is None else min(timeout, _UNEQUIPPED_S)
        poller = self._poller
        if poller is None or self._stale:
            poller = self._rebuild()
        if timeout is None and not self._by_fd and not self.outside:
            raise RuntimeError("deadlock: the call waits for an event that cannot happen")
        self.sleeping = True
        if self.inbox:
            timeout = 0.0
        events = poller.poll(None if timeout is None else max(0.0, timeout * 1000))
        self.sleeping = False
        if self._keeper.is_forked:
            # Under gevent a waiting call goes on in a forked child, where it must not take the parent's events.
            raise ClientClosed(FORKED)
        if self.outside:
            self._take_inbox(events)
        for fd, event in events:
            self._dispatch(fd, event)

    def _dispatch(self, fd: int, event: int) -> None:
        pollable = self._by_fd.get(fd)
        if pollable is None or pollable not in self.attached:
            self._stale = True
            return
        if event & WRITABLE and pollable.wants_write:
            pollable.flush()
        if event & READABLE and pollable.wants_read:
            pollable.receive()

    def _take_inbox(self, events: list[tuple[int, int]]) -> None:
        # A needless system call would hand the GIL to another thread. A late wake-up is cleared after the next poll.
        waker = self.waker
        if waker is not None and any(fd == waker.fd for fd, _ in events):
            waker.clear()
        inbox = self.inbox
        while inbox:
            self.ready.append(inbox.popleft())

    def _rebuild(self) -> Poller:
        poller = self._poller = new_poller()
        self._by_fd.clear()
        self._stale = False
        for pollable in self.attached:
            mask = (READ if pollable.wants_read else 0) | (WRITE if pollable.wants_write else 0)
            if mask:
                poller.register(pollable.fd, mask)
                self._by_fd[pollable.fd] = pollable
        if self.outside and self.waker is not None:
            poller.register(self.waker.fd, READ)
        return poller
