"""The blocking API's runtime: it runs a coroutine in the calling thread, without another thread.

`CallerRuntime.run(coroutine)` runs the first step directly, so a coroutine that never waits needs no loop. A coroutine
that waits is driven by the thread's `CallLoop`: ready tasks, timers, and the sockets of the call. Each thread reuses
its loop.

A *call* is one `run`. The connections that a call opens or attaches belong to the call until it ends, even by an error.
Then the callbacks of `at_call_end` run, and the housekeeper takes over the connections.

* Nesting: a `run` inside a `run` of the same runtime and thread raises InvalidArgument. Inside a running asyncio loop,
  `run` works but blocks that loop, like any blocking call: use the asynchronous client there.
* Ctrl-C: the coroutine and its children are cancelled and get a second to clean up, then KeyboardInterrupt is raised.
  A second Ctrl-C ends the wait. An interrupted `poll` keeps all connections. An interrupted direct receive may have
  lost bytes, so that transport is aborted. If Python code was interrupted, all transports of the call are aborted. The
  thread's context variables are as before the call, and it owns no mutex. The same applies to exceptions of signal
  handlers and of other threads (`pytikv._support.interrupts`). `gevent.Timeout` also cancels the call.
* Fork: in the child every use raises ClientClosed, because sockets and housekeeper belong to the parent. That includes
  the calls of other greenlets, which go on in the child under gevent.
* Threads: any number may call at the same time. Each has its own loop, and they share the idle transports.
* gevent: with `monkey.patch_all()` each greenlet counts as a thread. Its loop waits in gevent's `poll`, never in a
  receive (see `rt.sockets`), so that other greenlets can run.
"""

import atexit
import contextlib
import importlib
import os
import random
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from typing import Any, Final, NoReturn, cast

from pytikv.errors import ClientClosed, InvalidArgument, TikvError
from pytikv.introspection.frames import clear_own_frames, is_interrupt, may_be_sent
from pytikv.rt.clock import monotonic, system_time, wall_time
from pytikv.rt.connecting import open_connection
from pytikv.rt.forks import FORKED, in_child, is_same_process, notice_fork
from pytikv.rt.housekeeper import BackgroundTask, Housekeeper, HousekeeperLoop, Rest, is_needed
from pytikv.rt.interface import RECHECK_AFTER_S, Extend, Future, SharedFutureLike, StreamProtocol
from pytikv.rt.locks import release_leaked
from pytikv.rt.polling import CallScope, SocketLoop
from pytikv.rt.sockets import SocketTransport
from pytikv.rt.tasks import Cancelled, LoopFuture, LoopTask, LoopTimer
from pytikv.rt.tls import TlsContext
from pytikv.rt.waits import gather, with_deadline

# --- workers ----------------------------------------------------------------------------------------------------------


class WorkerExit:
    """Calls `action` once at the end of each forked worker, if that process or an ancestor has called `arm`."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action
        self._armed_in = 0
        self._done_in = 0

    def arm(self) -> None:
        """Register the action. May be called again."""
        # Every worker has imported this module, and other programs need not pay for it.
        util = sys.modules.get("multiprocessing.util")
        if not hasattr(util, "Finalize") or self._armed_in == os.getpid():
            return
        self._armed_in = os.getpid()
        self._register()
        # A worker forgets all finalizers when it starts, which is after it has imported the main module.
        sys.modules["multiprocessing.util"].register_after_fork(self, WorkerExit._register)

    def _register(self) -> None:
        sys.modules["multiprocessing.util"].Finalize(None, self._run, exitpriority=0)

    def _run(self) -> None:
        import multiprocessing

        # The main process and a spawned worker end in the usual way.
        if multiprocessing.parent_process() is None or multiprocessing.get_start_method(allow_none=True) == "spawn":
            return
        if self._done_in != os.getpid():
            self._done_in = os.getpid()
            self._action()


# --- caller -----------------------------------------------------------------------------------------------------------


_GRACE_S: Final = 1.0


class CallLoop(SocketLoop):
    """The loop of one thread, reused by all of its calls."""

    def __init__(self, housekeeper: Housekeeper) -> None:
        super().__init__(housekeeper)
        self.running = False
        self.scope = CallScope()
        self._root: LoopTask[Any] = LoopTask(self, None, name="call", context=None)
        self._children: dict[LoopTask[Any], None] = {}
        """The other tasks of the call, until they end."""

    def task_made(self, task: LoopTask[Any]) -> None:
        self._children[task] = None

    def task_ended(self, task: LoopTask[Any]) -> None:
        self._children.pop(task, None)

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run `coroutine` until it ends."""
        root = self.root = self.current = self._root
        try:
            self.running = True
            try:
                awaited = coroutine.send(None)
            except StopIteration as stop:
                if self.interrupt is not None:
                    raise self.interrupt from None
                value: T = stop.value
                return value
            self.current = None
            root.take(coroutine)
            root.started(awaited)
            self._drive()
            value = root.result()
            return value
        except BaseException as error:
            if (
                (root.begun and not root.finished)
                or error is self.interrupt
                or is_interrupt(error)
                or may_be_sent(error)
            ):
                self._interrupted(coroutine)
            raise
        finally:
            try:
                self._end_call()
            except BaseException:
                # Ctrl-C may have come before the first step of `_end_call`.
                if self.running:
                    self._end_call()
                raise

    def _drive(self) -> None:
        root = self._root
        while True:
            if self.ready:
                self.run_ready()
            if self.interrupt is not None:
                raise self.interrupt
            if root.finished:
                return
            self.scope.pause()
            if not self.ready:
                self.wait_once()

    def _interrupted(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        """Abort connections that may have lost data, cancel the coroutine, and give it a moment to clean up."""
        in_poll, self.sleeping, self.interrupt = self.sleeping, False, None
        if not in_poll:
            for pollable in list(self.attached):
                if isinstance(pollable, SocketTransport):
                    pollable.abort()
        if not self._root.begun:
            # The coroutine has ended, or it has begun to wait and the task does not know yet for what.
            self._root.take(coroutine)
            self._root.close()
            self._root.reset()
        elif self._root.cancel():
            self.call_at(monotonic() + _GRACE_S, self._root.close)
            try:
                self._drive()
            except BaseException:
                self._root.close()
                raise

    def _end_call(self) -> None:
        """Release everything.

        If a signal handler raises an exception meanwhile, as for Ctrl-C, that exception is raised at the end."""
        interrupted: BaseException | None = None
        while True:
            try:
                self.current = None
                # An interrupted `gather` leaves its tasks behind.
                while self._children:
                    self._children.popitem()[0].close()
                # An aborted connection must close before its lease ends, or another thread could take it.
                if self.ready:
                    self.run_ready()
                if self.scope.callbacks or self.scope.data:
                    self.scope.end()
                if self.ready:
                    self.run_ready()
                while self.attached:
                    pollable = next(iter(self.attached))
                    if isinstance(pollable, SocketTransport):
                        self.give_back(pollable)
                    else:
                        self.drop(pollable)
                if self.timers:
                    self.timers.clear()
                    self._cancelled_timers = 0
                root = self._root
                if root.begun:
                    # The coroutine is still suspended if the loop failed, or after a Ctrl-C between two steps.
                    root.close()
                    root.reset()
                self.root = None
                self.running = False
                break
            except BaseException as again:
                if interrupted is not None and isinstance(again, Exception):
                    self.running = False
                    raise
                interrupted = again
        if interrupted is not None:
            try:
                raise interrupted
            finally:
                # Break the cycle between this frame and the traceback, which would keep a lost lease alive.
                del interrupted


def _restore(before: Context) -> None:
    """Undo the changes of context variables that an interrupted call has left, such as a deadline of its own."""
    for variable, value in copy_context().items():
        if variable not in before:
            # A variable cannot be unset without its token, so it gets its default.
            with contextlib.suppress(LookupError):
                variable.set(Context().run(variable.get))
        elif before[variable] is not value:
            variable.set(before[variable])


def _per_thread() -> Any:
    """Return an object whose `loop` is the current thread's. Created late: gevent may replace `threading.local`."""
    return type("PerThread", (threading.local,), {"loop": None})()


class _Forked:
    """Stands for the loops of all threads in a forked child, where none may be used."""

    @property
    def loop(self) -> NoReturn:
        raise ClientClosed(FORKED)


class CallerRuntime:
    """`Runtime` for blocking callers. Close it, because it may have a thread and connections."""

    exclusive_connections = True
    Cancelled: type[BaseException] = Cancelled

    def __init__(self) -> None:
        self.rng = random.Random()
        self.now = monotonic
        self.time = wall_time
        self.system_time = system_time
        self.create_future: Callable[[], LoopFuture[Any]] = LoopFuture
        self.is_closed = False
        """Whether `run` raises ClientClosed. Running calls go on, except in a forked child."""
        self._why_closed = "the client is closed"
        per_thread: Any = _per_thread()
        self._thread: Any = per_thread
        self._housekeeper = Housekeeper(lambda loop: setattr(per_thread, "loop", loop))
        self._idle = self._housekeeper.idle
        self._finalizer = weakref.finalize(self, self._housekeeper.stop, False)
        # `_at_exit` closes all runtimes.
        self._finalizer.atexit = False
        _runtimes.add(self)
        _worker_exit.arm()
        in_child(self, CallerRuntime._leave_to_parent)
        self._rest = Rest(self._housekeeper)
        if is_needed():
            self.run = self._run_and_rest  # type: ignore[method-assign]  # other programs must not pay for a check

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run `coroutine` in this thread and return its value or raise its error.

        Raises ClientClosed after `close` or in a forked child, InvalidArgument inside another `run` of this thread.
        The traceback of a TikvError ends here, except in development mode (`python -X dev`).
        """
        before = copy_context()
        try:
            if not is_same_process[0]:
                notice_fork()
            if not self.is_closed:
                loop = self._thread.loop
                if type(loop) is CallLoop:
                    if not loop.running:
                        return loop.run(coroutine)
                elif loop is None:
                    loop = self._thread.loop = CallLoop(self._housekeeper)
                    return loop.run(coroutine)
            self._refuse(coroutine)
        except TikvError as error:
            if sys.flags.dev_mode:
                raise
            raise error.with_traceback(None) from error.__cause__
        except BaseException as error:
            # The exception may have come from anywhere, and at any point.
            release_leaked(error)
            _restore(before)
            if is_interrupt(error) or may_be_sent(error):
                # The pool takes a lost connection back only when no variable refers to its owner.
                clear_own_frames(error)
            raise

    def _run_and_rest[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        notice_fork()
        with self._rest.interrupted():
            return CallerRuntime.run(self, coroutine)

    @property
    def is_in_call(self) -> bool:
        """Whether this thread is inside `run`, as a signal handler may be."""
        loop = None if self.is_closed else self._thread.loop
        return type(loop) is CallLoop and loop.running

    def leave(self, coroutine: Coroutine[Any, Any, None], error: BaseException | None) -> None:
        """Like `run`, for the end of a `with` block. ClientClosed does not replace the `error` that ends the block."""
        notice_fork()
        if self.is_closed and error is not None:
            coroutine.close()
        else:
            self.run(coroutine)

    def _refuse(self, coroutine: Coroutine[Any, Any, Any]) -> NoReturn:
        coroutine.close()
        if self.is_closed:
            raise ClientClosed(self._why_closed)
        raise InvalidArgument("a blocking call cannot be made from inside another one of the same client")

    def _loop(self) -> CallLoop | HousekeeperLoop:
        loop: CallLoop | HousekeeperLoop | None = self._thread.loop
        if loop is None:
            raise RuntimeError("only allowed inside CallerRuntime.run")
        return loop

    async def wait[T](
        self, awaitable: Future[T] | SharedFutureLike[T], deadline: float | None, source: Any = None
    ) -> T:
        if isinstance(awaitable, LoopFuture):
            awaitable.deadline = deadline
            if source is not None and deadline is not None:
                while not awaitable.state and (data := self.receive(source, deadline)):
                    source.deliver(data)
            value: T = awaitable.result() if awaitable.state else await awaitable
            return value
        if awaitable.done():
            return awaitable.result()
        return await self._loop().wait_outside(cast("SharedFutureLike[T]", awaitable), deadline)

    def receive(self, transport: Any, deadline: float) -> bytes:
        loop = self._thread.loop
        scope = loop.scope
        if scope is not None and scope.must_pause:
            return b""
        data: bytes = loop.receive_from(transport, deadline)
        return data

    async def sleep(self, seconds: float) -> None:
        over: LoopFuture[None] = LoopFuture()
        loop = self._loop()
        timer = loop.call_at(monotonic() + seconds, lambda: over.set_result(None))
        try:
            await over
        finally:
            timer.cancel()

    async def gather[T](self, *coroutines: Coroutine[Any, Any, T]) -> list[T]:
        return await gather(self._loop(), coroutines)

    async def with_deadline[T](self, coroutine: Coroutine[Any, Any, T], deadline: float, extend: Extend = None) -> T:
        return await with_deadline(self._loop(), coroutine, deadline, extend)

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> BackgroundTask:
        """See `Runtime.spawn`. Raises ClientClosed after `close` or in a forked child."""
        if self.is_closed:
            self._refuse(coroutine)
        return self._housekeeper.spawn(coroutine, name)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._loop().ready.append(callback)

    def is_alone(self) -> bool:
        return not (self._thread.loop or self._loop()).ready

    def check_loop(self) -> None:
        """See `Runtime.check_loop`: nothing to check here."""

    def call_at(self, when: float, callback: Callable[[], None]) -> LoopTimer:
        return self._loop().call_at(when, callback)

    async def run_blocking[T](self, function: Callable[..., T], *args: Any) -> T:
        """See `Runtime.run_blocking`: calls the function directly."""
        return function(*args)

    async def import_module(self, name: str) -> None:
        """See `Runtime.import_module`: imports it directly."""
        importlib.import_module(name)

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> SocketTransport:
        """See `Runtime.connect`. The transport is attached to the current call."""
        loop = self._loop()
        transport = await open_connection(loop, host, port, protocol, deadline, tls)
        self._note_lease(loop, transport)
        return transport

    async def listen(
        self, host: str, port: int, factory: Callable[[], StreamProtocol], *, tls: TlsContext | None = None
    ) -> NoReturn:
        """See `Runtime.listen`: raises NotImplementedError."""
        raise NotImplementedError("the blocking runtime cannot accept connections")

    def attach(self, transport: Any) -> None:
        """Lease `transport` to the current call.

        First delivers what arrived while the transport was idle (PING, GOAWAY, end).
        Do not hold a lock that its protocol's callbacks take. Raises RuntimeError if another call uses the transport.
        """
        loop = self._thread.loop or self._loop()
        if not self._idle.pop(transport, False):
            if transport.owner is loop and transport not in self._housekeeper.loop.parked:
                return
            if not self._housekeeper.take(transport) and not transport.closed:
                raise RuntimeError("the connection is in use by another call")
        if transport.closed:
            return
        transport.owner = loop
        loop.adopt(transport)
        if type(loop) is not CallLoop:
            self._note_lease(loop, transport)
        if monotonic() - transport.idle_since > RECHECK_AFTER_S:
            while transport.receive():
                pass

    def has_unread_input(self, transport: Any) -> bool:
        return False

    def _note_lease(self, loop: CallLoop | HousekeeperLoop, transport: SocketTransport) -> None:
        if type(loop) is not CallLoop and loop.scope is not None:
            loop.scope.transports[transport] = None

    def detach(self, transport: Any) -> None:
        """End the lease. No effect if the transport does not belong to the current call."""
        loop = self._thread.loop
        if loop is not None and transport.owner is loop:
            loop.give_back(transport)

    def read_soon(self, transport: Any, is_expected: Callable[[], bool]) -> None:
        self._housekeeper.read_soon(transport, is_expected)

    def call_scope(self) -> dict[Any, Any] | None:
        """See `Runtime.call_scope`. A background task has its own scope."""
        scope = (self._thread.loop or self._loop()).scope
        return None if scope is None else scope.data

    def at_call_end(
        self, callback: Callable[[], None], earlier: Callable[[], bool] | None = None, *, urgent: bool = False
    ) -> None:
        """See `Runtime.at_call_end`. Callbacks run in reverse order."""
        scope = (self._thread.loop or self._loop()).scope
        if scope is None:
            raise RuntimeError("at_call_end is only allowed inside a call")
        scope.callbacks.append((callback, earlier))
        if urgent:
            scope.must_pause = True

    def close(self) -> None:
        """Cancel background tasks (waiting up to a second), close idle connections, end the thread. Idempotent.

        Running calls in other threads go on and close their connections at their end. In a forked child, this does
        nothing.
        """
        notice_fork()
        self.is_closed = True
        self._finalizer.detach()
        with self._rest.interrupted():
            self._housekeeper.stop()

    def _leave_to_parent(self) -> None:
        """Refuse all further calls, in a forked child."""
        if not self.is_closed:
            self.is_closed, self._why_closed = True, FORKED
        self._thread = _Forked()
        self._finalizer.detach()


_runtimes: Final[weakref.WeakSet[CallerRuntime]] = weakref.WeakSet()
before_exit: Final[list[Callable[[], None]]] = []
"""Called when the program or a worker exits, while the runtimes are still open. Each must limit its own time."""


def _finish_work() -> None:
    notice_fork()
    for finish in before_exit:
        finish()


def _at_exit() -> None:
    report = threading.excepthook

    def report_unless_closed(failure: threading.ExceptHookArgs) -> None:
        if not isinstance(failure.exc_value, ClientClosed):
            report(failure)

    # Daemon threads are about to get ClientClosed. Python aborts if it exits while one of them prints a traceback.
    threading.excepthook = report_unless_closed
    try:
        _finish_work()
    finally:
        for runtime in list(_runtimes):
            runtime.close()


atexit.register(_at_exit)
# The runtimes of a worker stay open, because its other threads may still use them.
_worker_exit: Final = WorkerExit(_finish_work)
