"""The background thread of the blocking API: it runs background tasks and watches idle connections.

It starts with the first connection that a call returns or with the first `spawn`, sleeps in `poll` while nothing is
due, and ends with its runtime.

* *Background tasks* (`spawn`) are calls too: each has a scope, leases connections, and returns them at its end.
* *Idle transports*: a call that ends puts its transports into `idle`. Any thread may pop a transport from this
  dictionary and then owns it, without a lock. Once a second, the housekeeper *parks* transports that were idle for
  longer: it polls them, responds to PINGs, and notices GOAWAY or the end. A call takes a parked transport back under
  `loop.lock`. A transport that expects a response (`read_soon`) is parked after `_READ_AFTER_S`. A busy client reads
  the response itself before that, so the housekeeper is not woken for each response.

Do not hold a lock that a protocol's callbacks take while you attach its transport: `attach` may wait for them.
"""

import contextlib
import logging
import operator
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import copy_context
from functools import partial
from typing import Any, Final

from pytikv.errors import ClientClosed
from pytikv.rt.forks import in_child, notice_fork
from pytikv.rt.locks import OuterMutex, mutex
from pytikv.rt.polling import CallScope, Pollable, SocketLoop
from pytikv.rt.readiness import READ, Waker, new_poller
from pytikv.rt.sockets import SocketTransport
from pytikv.rt.tasks import Cancelled, LoopTask

logger: Final = logging.getLogger("pytikv")

PARK_AFTER_S: Final = 1.0
_READ_AFTER_S: Final = 0.02
_GRACE_S: Final = 1.0


class BackgroundTask:
    """A spawned coroutine. The methods without another note are thread-safe."""

    def __init__(self, housekeeper: Housekeeper, coroutine: Coroutine[Any, Any, Any], name: str) -> None:
        self._housekeeper = housekeeper
        self._task = LoopTask(housekeeper.loop, coroutine, name=name, context=copy_context(), scope=CallScope())
        self._cancelled = False

    def done(self) -> bool:
        """Return whether the coroutine has ended."""
        return self._task.finished

    def cancel(self) -> bool:
        """Cancel the task. Return False if it has ended."""
        if self._task.finished:
            return False
        self._cancelled = True
        self._housekeeper.loop.post(self.cancel_here)
        return True

    def cancel_here(self) -> None:
        """Cancel the task. Call this in the housekeeper's thread."""
        self._task.cancel()

    def start(self) -> None:
        """Start the task. Call this in the housekeeper's thread."""
        self._task.on_done = self._ended
        if self._cancelled:
            self._task.cancel()
        self._housekeeper.tasks.add(self)
        self._housekeeper.loop.ready.append(self._task.run)

    def pause(self) -> None:
        """See `CallScope.pause`. Call this in the housekeeper's thread."""
        task, loop = self._task, self._housekeeper.loop
        if task.scope.callbacks:
            loop.current = task
            try:
                task.scope.pause()
            finally:
                loop.current = None

    def drop(self) -> None:
        """Close the coroutine, whether it has started or not."""
        self._task.close()

    def _ended(self, task: LoopTask[Any]) -> None:
        self._housekeeper.tasks.discard(self)
        error = task.take_error()
        if error is not None and not isinstance(error, Cancelled):
            logger.error("background task %s failed", task.name, exc_info=error)
        scope: CallScope = task.scope
        scope.end()
        for transport in list(scope.transports):
            self._housekeeper.loop.give_back(transport)


class HousekeeperLoop(SocketLoop):
    """A `SocketLoop` that also polls parked transports, and handles their events under `lock`."""

    def __init__(self, keeper: Housekeeper) -> None:
        super().__init__(keeper)
        self.lock = mutex()
        self.parked: dict[Pollable, None] = {}
        self.begin_outside_wait()

    @property
    def scope(self) -> CallScope | None:
        """The scope of the running task."""
        return None if self.current is None else self.current.scope

    def give_back(self, transport: SocketTransport) -> None:
        super().give_back(transport)
        if self.scope is not None:
            self.scope.transports.pop(transport, None)

    def interest_changed(self, transport: Pollable) -> None:
        """See `TransportOwner`. Forgets a parked transport that was closed."""
        if transport.closed:
            self.parked.pop(transport, None)
        super().interest_changed(transport)

    def _dispatch(self, fd: int, event: int) -> None:
        # Transports of tasks need the lock too, because other threads must not change the map meanwhile.
        with self.lock:
            super()._dispatch(fd, event)

    def _rebuild(self) -> Any:
        with self.lock:
            return super()._rebuild()


class Housekeeper:
    """Runs background tasks and watches idle connections. Created with its runtime; the thread starts when needed."""

    def __init__(self, enter_thread: Callable[[SocketLoop], None]) -> None:
        """Create a housekeeper. `enter_thread` is called in the new thread with its loop."""
        self.wakers: deque[Waker] = deque()
        self.loop = HousekeeperLoop(self)
        self.tasks: set[BackgroundTask] = set()
        self.idle: dict[SocketTransport, bool] = {}
        self._enter_thread: Callable[[SocketLoop], None] | None = enter_thread
        self._start_lock = OuterMutex()
        self._thread: threading.Thread | None = None
        self.is_watching = False
        """Whether idle transports will be parked without a call of `watch`."""
        self._expecting: dict[SocketTransport, Callable[[], bool]] = {}
        self._is_reading_soon = False
        self._stopping = False
        self.is_forked = False
        self._unstarted: set[BackgroundTask] = set()
        in_child(self, Housekeeper._leave_to_parent)

    # --- called in any thread ---

    @property
    def is_running(self) -> bool:
        """Whether the thread has started, and was not told to end."""
        return self._thread is not None and not self._stopping

    def spawn(self, coroutine: Coroutine[Any, Any, Any], name: str) -> BackgroundTask:
        """Run `coroutine` on the housekeeper's thread."""
        task = BackgroundTask(self, coroutine, name)
        self._unstarted.add(task)
        self._ensure_thread()
        self.loop.post(partial(self._begin, task))
        return task

    def watch(self, transport: SocketTransport) -> None:
        """Look after a transport that was added to `idle`. Not needed while `is_watching`, except to send its queue."""
        # The runtime may have been closed meanwhile.
        if self._stopping:
            if self.idle.pop(transport, False):
                transport.close()
            return
        self._ensure_thread()
        if transport.wants_write:
            self.loop.post(partial(self._park, transport))
        elif not self.is_watching:
            self.is_watching = True
            self.loop.post(self._park_idle)

    def read_soon(self, transport: SocketTransport, is_expected: Callable[[], bool]) -> None:
        self._expecting[transport] = is_expected
        if not self._is_reading_soon:
            self._is_reading_soon = True
            self._ensure_thread()
            self.loop.post(self._park_expecting)

    def take(self, transport: SocketTransport) -> bool:
        """Take a parked transport out. Return False if it is not parked."""
        with self.loop.lock:
            if transport not in self.loop.parked:
                return False
            del self.loop.parked[transport]
            self.loop.drop(transport)
            transport.owner = None
            return True

    def stop(self, join: bool = True) -> None:
        """Cancel the tasks, close all transports, end the thread (and wait for it). Idempotent."""
        notice_fork()
        if self.is_forked:
            return
        with self._start_lock:
            first, self._stopping = not self._stopping, True
            thread = self._thread
        if thread is None:
            if first:
                self._close_all()
            return
        self.loop.post(_nothing)
        # At the end of the interpreter, the thread does not run any more.
        if join and not sys.is_finalizing() and thread.is_alive() and thread is not threading.current_thread():
            thread.join()

    def _leave_to_parent(self) -> None:
        """End in a forked child. The tasks stay as they are, because their clean-up is the parent's job."""
        self.is_forked = self._stopping = True
        self._drop_wakers()

    # --- called in the housekeeper's thread ---

    def _ensure_thread(self) -> None:
        if self._thread is not None:
            return
        with self._start_lock:
            if self._thread is None and not self._stopping:
                self._thread = threading.Thread(target=self._main, name="pytikv-housekeeper", daemon=True)
                self._thread.start()

    def _main(self) -> None:
        assert self._enter_thread is not None
        self._enter_thread(self.loop)
        self._enter_thread = None
        try:
            while not self._stopping:
                self.loop.run_ready()
                for task in self.tasks:
                    task.pause()
                if not self.loop.ready:
                    self.loop.wait_once()
        except ClientClosed:
            if not self.is_forked:
                raise
        if self.is_forked:
            # Under gevent this thread is a greenlet, which goes on in the child. If it ended, its tasks would clean up.
            threading.Event().wait()
        self._shut_down()

    def _shut_down(self) -> None:
        self.loop.run_ready()
        for task in list(self.tasks):
            task.cancel_here()
        until = self.loop.now() + _GRACE_S
        self.loop.call_at(until, _nothing)
        while self.tasks and self.loop.now() < until:
            self.loop.run_ready()
            if self.tasks:
                self.loop.wait_once()
        self._close_all()

    def _close_all(self) -> None:
        # The flag changes first, so that `watch` closes whatever becomes idle from now on.
        self.is_watching = False
        for task in [*self.tasks, *self._unstarted]:
            task.drop()
        for transport in [*self.idle, *self.loop.attached]:
            if isinstance(transport, SocketTransport):
                transport.owner = None
                transport.close()
        self.idle.clear()
        self._expecting.clear()
        self.loop.attached.clear()
        self.loop.parked.clear()
        self._drop_wakers()

    def _drop_wakers(self) -> None:
        """Close all wake-up descriptors, those in use when their loops return them."""
        self.wakers = deque(maxlen=0)
        self.loop.waker = None

    def _begin(self, task: BackgroundTask) -> None:
        self._unstarted.discard(task)
        task.start()

    def _park_idle(self) -> None:
        """Park transports that were idle for long enough. Repeats while there are idle transports."""
        now = self.loop.now()
        for transport in list(self.idle):
            if now - transport.idle_since >= PARK_AFTER_S:
                self._park(transport)
        if not self.idle:
            self.is_watching = False
            # A transport may have arrived before the flag changed.
            if not self.idle:
                return
            self.is_watching = True
        self.loop.call_at(now + PARK_AFTER_S, self._park_idle)

    def _park_expecting(self) -> None:
        """Park idle transports that expect a response. Repeats while there are any."""
        now = self.loop.now()
        for transport in list(self._expecting):
            is_expected = self._expecting.pop(transport)
            if is_expected() and not transport.closed:
                self._expecting.setdefault(transport, is_expected)
                if now - transport.idle_since >= _READ_AFTER_S:
                    self._park(transport)
        if not self._expecting:
            self._is_reading_soon = False
            # A transport may have arrived before the flag changed.
            if not self._expecting:
                return
            self._is_reading_soon = True
        self.loop.call_at(now + _READ_AFTER_S, self._park_expecting)

    def _park(self, transport: SocketTransport) -> None:
        # A call that does not find the transport idle waits for the lock, and then finds the transport parked.
        with self.loop.lock:
            if not self.idle.pop(transport, False) or transport.closed:
                return
            transport.owner = self.loop
            self.loop.parked[transport] = None
            self.loop.adopt(transport)
            # Data may have arrived in the meantime.
            while transport.receive():
                pass


def _nothing() -> None:
    """Used to wake the loop."""


# --- resting ----------------------------------------------------------------------------------------------------------
# Pauses the housekeeper thread between the calls of a uWSGI master, so that the master can fork safely.
#
# A worker hangs if a thread of the master had the GIL, or was waiting for it, at the time of the fork. A resting thread
# waits for a descriptor instead. It must not wait for a lock: Python lists the waiters of a lock on their own stacks,
# and a worker crashes if it follows that list after one of its threads has reused the stack.
#
# * A master without threads keeps the GIL for ever once it has loaded the application, so the rest lasts until the next
#   call. Before version 2.0.27, uWSGI runs without threads by default.
# * A master with threads may run background tasks, such as a `Sweeper`, so the rest ends after a few seconds. That
#   covers the most dangerous time: the master forks its first workers just after it has loaded the application.

_PATIENCE_S: Final = 5.0
# A longer rest would endanger the locks of an open transaction, which expire 10 s after their heartbeat is due.
_REST_WITH_THREADS_S: Final = 5.0


def is_needed() -> bool:
    """Return whether this process is a uWSGI master."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "has_threads") and uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0


class Rest:
    """The rest of one housekeeper."""

    def __init__(self, housekeeper: Housekeeper) -> None:
        self._housekeeper = housekeeper
        self._lock = OuterMutex()
        self._calls = 0
        self._gate: Waker | None = None

    @contextlib.contextmanager
    def interrupted(self) -> Iterator[None]:
        """Let the housekeeper work during the block."""
        with self._lock:
            self._calls += 1
            gate, self._gate = self._gate, None
        # A worker shares the descriptor with its master, whose rest must go on.
        if gate is not None and not self._housekeeper.is_forked:
            gate.wake()
        try:
            yield
        finally:
            with self._lock:
                self._calls -= 1
                if not self._calls and self._housekeeper.is_running and is_needed():
                    self._begin()

    def _begin(self) -> None:
        arrival, gate = threading.Lock(), Waker()
        arrival.acquire()
        self._gate = gate
        timeout_ms = _REST_WITH_THREADS_S * 1000 if sys.modules["uwsgi"].has_threads else None
        self._housekeeper.loop.post(partial(_rest, arrival, gate, timeout_ms))
        arrival.acquire(timeout=_PATIENCE_S)


def _rest(arrival: threading.Lock, gate: Waker, timeout_ms: float | None) -> None:
    """Release `arrival` and wait for `gate`, in the housekeeper's thread."""
    poller = new_poller()
    poller.register(gate.fd, READ)
    steps: list[Callable[[], object]] = [arrival.release, partial(poller.poll, timeout_ms)]
    # A loop in Python could lose the GIL between the steps, and would then wait for it.
    list(map(operator.call, steps))
