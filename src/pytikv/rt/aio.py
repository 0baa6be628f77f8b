"""The runtime on asyncio and uvloop, with its connections and listeners.

It differs from asyncio's own functions in a few points: `gather` waits until all tasks have ended and raises the first
error itself, not an ExceptionGroup. `wait` does not cancel the future when its deadline passes, and returns a value
that is already there even after the deadline. Times are those of `rt.clock`.

A runtime belongs to the loop that first uses it. Connecting, listening or spawning from another one raises
InvalidArgument. `run_blocking` uses up to `_BLOCKING_THREADS` threads, started when needed.
"""

import asyncio
import contextlib
import contextvars
import dataclasses
import importlib
import logging
import random
import select
import socket
import sys
import time
import weakref
from collections.abc import Callable, Coroutine
from concurrent import futures
from functools import partial
from typing import Any, Final, NoReturn, cast

from pytikv.codec.address import join_address
from pytikv.errors import ClientClosed, InvalidArgument
from pytikv.introspection.unfinished_imports import is_imported
from pytikv.rt import aio_timers
from pytikv.rt.aio_timers import AioTimer, Alarms
from pytikv.rt.clock import monotonic, system_time, wall_time
from pytikv.rt.forks import FORKED, in_child, is_same_process, notice_fork
from pytikv.rt.interface import Extend, Future, Runtime, SharedFutureLike, StreamProtocol, WithoutLeases, wake
from pytikv.rt.names import connect_to_name
from pytikv.rt.readiness import READ, new_poller
from pytikv.rt.sockets import reset_on_close
from pytikv.rt.tls import TlsContext

logger: Final = logging.getLogger("pytikv")

_BLOCKING_THREADS: Final = 16
_MORE_THAN_A_READ: Final = 1 << 20
_CLOSING_TURNS: Final = 10
_BUSY_LOOP_S: Final = 0.03
"""The CPU time that a loop may use during an import, before it stands still for the rest."""
_NO_TASK: Final[Any] = None


def _keep_reads_on_the_heap() -> None:
    """Allocate and free one large block, which saves three system calls and two page faults in each read.

    asyncio allocates 256 KiB for each read. glibc maps and unmaps such a block every time, until the process has freed
    a larger one (mallopt(3), M_MMAP_THRESHOLD).
    """
    bytes(_MORE_THAN_A_READ)


def _wrong_loop(own: asyncio.AbstractEventLoop) -> InvalidArgument:
    state = "has been closed" if own.is_closed() else "is not the running one"
    return InvalidArgument(
        f"an asyncio client belongs to the event loop that first used it, which {state}: "
        "connect inside each loop (asyncio.run makes a new one), or use only one loop"
    )


def _creator_of_futures(own: asyncio.AbstractEventLoop) -> Callable[[], asyncio.Future[Any]]:
    """Return a function that creates futures of the loop `own`. That function raises InvalidArgument in another loop,
    and ClientClosed in another process.

    Every request creates its future first. Without the check, a request from another loop could be sent although its
    caller gets an error.
    """
    new_future = asyncio.Future

    def create_future() -> asyncio.Future[Any]:
        if not is_same_process[0]:
            notice_fork()
            _refuse_after_fork()
        # The future looks up the running loop. This function need not do that again.
        future: asyncio.Future[Any] = new_future()
        if future.get_loop() is not own:
            raise _wrong_loop(own)
        return future

    return create_future


class _Limit:
    """Cancels the current task at a deadline, which `extend` may move."""

    __slots__ = ("_deadline", "_extend", "_rt", "_timer", "cancels", "has_fired", "task")

    def __init__(self, rt: AioRuntime, deadline: float, extend: Extend) -> None:
        task = asyncio.current_task()
        assert task is not None, "with_deadline must run inside a task"
        self.task = task
        self.cancels = task.cancelling()
        self.has_fired = False
        self._rt = rt
        self._deadline = deadline
        self._extend = extend
        self._timer = self._arm()

    def _expire(self) -> None:
        # uvloop runs timers up to a millisecond early. Callers tell this timeout from others by the clock.
        if self._rt.now() >= self._deadline:
            later = None if self._extend is None else self._extend()
            if later is None:
                self.has_fired = self.task.cancel()
                return
            self._deadline = later
        self._timer = self._arm()

    def _arm(self) -> AioTimer:
        delay_s = max(0.0, self._deadline - self._rt.now())
        return AioTimer(self.task.get_loop(), self._rt.alarms, delay_s, self._expire)

    def end(self) -> None:
        """Stop the timer, and revoke its cancellation."""
        self._timer.cancel()
        if self.has_fired:
            self.task.uncancel()


class AioRuntime(WithoutLeases):
    """`Runtime` on the running asyncio loop (or `loop`). Not thread-safe."""

    Cancelled: type[BaseException] = asyncio.CancelledError

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self.rng = random.Random()
        self.now = monotonic
        self.time = wall_time
        self.system_time = system_time
        # Replaced at the first use, which saves a call in each request.
        self.create_future: Callable[[], asyncio.Future[Any]] = self._create_first_future
        self.call_soon: Callable[[Callable[[], None]], object] = self._call_soon_first
        self.alarms = Alarms()
        self._own_loop = loop
        self._is_forked = False
        self._spawned: set[asyncio.Task[Any]] = set()
        self._executor: futures.Executor | None = None
        self._imports: dict[str, asyncio.Future[Any]] = {}
        self._connected: weakref.WeakSet[AioTransport] = weakref.WeakSet()
        _keep_reads_on_the_heap()
        in_child(self, AioRuntime._leave_to_parent)

    def _leave_to_parent(self) -> None:
        """Refuse all work in a forked child: the loop and its sockets belong to the parent."""
        self._is_forked, self._own_loop = True, None
        self.now = self.create_future = self.call_soon = _refuse_after_fork

    @property
    def _loop(self) -> asyncio.AbstractEventLoop:
        if not is_same_process[0]:
            notice_fork()
        if self._own_loop is None:
            if self._is_forked:
                _refuse_after_fork()
            self._own_loop = asyncio.get_running_loop()
            self.create_future = _creator_of_futures(self._own_loop)
            self.call_soon = self._own_loop.call_soon
        return self._own_loop

    def check_loop(self) -> None:
        if asyncio.get_running_loop() is not self._loop:
            raise _wrong_loop(self._loop)

    def _create_first_future(self) -> asyncio.Future[Any]:
        return self._loop.create_future()

    def _call_soon_first(self, callback: Callable[[], None]) -> object:
        return self._loop.call_soon(callback)

    async def wait[T](
        self, awaitable: Future[T] | SharedFutureLike[T], deadline: float | None, source: object = None
    ) -> T:
        """See `Runtime.wait`. Cancelling the waiter also cancels a future of this loop."""
        if awaitable.done():
            return awaitable.result()
        try:
            if isinstance(awaitable, asyncio.Future):
                if deadline is None:
                    return cast("T", await awaitable)
                return await self._wait_until(cast("asyncio.Future[T]", awaitable), deadline)
            return await self._wait_shared(cast("SharedFutureLike[T]", awaitable), deadline)
        except RuntimeError:
            self.check_loop()
            raise

    async def _wait_until[T](self, future: asyncio.Future[T], deadline: float) -> T:
        waiter: asyncio.Future[None] = self._loop.create_future()

        def end_wait(_: object = None) -> None:
            wake(waiter)

        timer = self.call_at(deadline, end_wait)
        future.add_done_callback(end_wait)
        try:
            await waiter
        finally:
            timer.cancel()
            future.remove_done_callback(end_wait)
        if future.done():
            return future.result()
        raise TimeoutError

    async def _wait_shared[T](self, shared: SharedFutureLike[T], deadline: float | None) -> T:
        loop = self._loop
        waiter: asyncio.Future[None] = loop.create_future()

        def wake_from_anywhere() -> None:
            try:
                loop.call_soon_threadsafe(wake, waiter)
            except RuntimeError:
                # The loop was closed, so nothing waits any more.
                logger.debug("a waiter's loop is closed")

        timer = None if deadline is None else self.call_at(deadline, partial(wake, waiter))
        try:
            if shared.add_waker(wake_from_anywhere):
                await waiter
        finally:
            shared.remove_waker(wake_from_anywhere)
            if timer is not None:
                timer.cancel()
        if shared.done():
            return shared.result()
        raise TimeoutError

    async def sleep(self, seconds: float) -> None:
        if seconds <= 0:
            await asyncio.sleep(0)
            return
        loop = asyncio.get_running_loop()
        over: asyncio.Future[None] = loop.create_future()
        timer = AioTimer(loop, self.alarms, seconds, partial(wake, over))
        try:
            await over
        finally:
            timer.cancel()

    async def gather[T](self, *coroutines: Coroutine[Any, Any, T]) -> list[T]:
        loop = self._loop
        tasks = [loop.create_task(coroutine) for coroutine in coroutines]
        ended: list[asyncio.Task[T]] = []  # in the order in which they ended
        for task in tasks:
            task.add_done_callback(ended.append)
        outer: BaseException | None = None
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION) if tasks else None
        except asyncio.CancelledError as error:
            # The frame of `asyncio.wait` references the current task, which will keep this error: a reference cycle.
            outer = error.with_traceback(None)
        outer = await self._cancel_rest(tasks, outer)
        # `ended` would lack a task that failed while the cancellation arrived.
        for task in tasks:
            if not task.cancelled():
                # asyncio logs an exception that nobody has retrieved.
                task.exception()
        try:
            if outer is not None:
                raise outer
            for task in ended:
                task.result()
            return [task.result() for task in tasks]
        finally:
            # An exception references this frame, so these names would form a reference cycle.
            del tasks, ended, outer
            task = _NO_TASK

    async def _cancel_rest(self, tasks: list[asyncio.Task[Any]], outer: BaseException | None) -> BaseException | None:
        """Cancel the unfinished tasks and wait for them. Another cancellation meanwhile is passed on to them."""
        # A cancel scope of anyio interrupts every wait, even one for tasks that have ended.
        while left := [task for task in tasks if not task.done()]:
            for task in left:
                task.cancel()
            try:
                await asyncio.wait(left)
            except asyncio.CancelledError as error:
                outer = outer or error.with_traceback(None)
        return outer

    async def with_deadline[T](self, coroutine: Coroutine[Any, Any, T], deadline: float, extend: Extend = None) -> T:
        limit = _Limit(self, deadline, extend)
        try:
            return await coroutine
        except asyncio.CancelledError:
            if not limit.has_fired or limit.task.cancelling() > limit.cancels + 1:
                raise
        finally:
            limit.end()
            # The task keeps its exception, which references this frame.
            del limit
        raise TimeoutError

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> asyncio.Task[Any]:
        self.check_loop()
        task = self._loop.create_task(coroutine, name=name)
        self._spawned.add(task)
        task.add_done_callback(self._spawned_done)
        return task

    def _spawned_done(self, task: asyncio.Task[Any]) -> None:
        self._spawned.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not isinstance(error, SystemExit):
            logger.error("background task %s failed", task.get_name(), exc_info=error)

    def call_at(self, when: float, callback: Callable[[], None]) -> AioTimer:
        return AioTimer(self._loop, self.alarms, max(0.0, when - self.now()), callback)

    async def run_blocking[T](self, function: Callable[..., T], *args: Any) -> T:
        work: Callable[[], Any] = partial(contextvars.copy_context().run, function, *args)
        started: asyncio.Future[T] | None = self._submit(work)
        if started is not None:
            return await started
        # A caller that loops must not keep other tasks from running.
        await asyncio.sleep(0)
        return cast("T", work())

    def _submit[T](self, work: Callable[[], T]) -> asyncio.Future[T] | None:
        """Start `work` in another thread. Return None if Python refuses that because the main thread has ended."""
        try:
            if self._executor is None:
                self._executor = futures.ThreadPoolExecutor(_BLOCKING_THREADS, "pytikv-blocking")
            return self._loop.run_in_executor(self._executor, work)
        except RuntimeError as error:
            # After other errors, such as "can't start new thread", the work is queued and must not run twice.
            if str(error).endswith(("after shutdown", "after interpreter shutdown")):
                return None
            raise

    async def import_module(self, name: str) -> None:
        if is_imported(name):
            return
        running = self._imports.get(name)
        if running is None or running.done():
            try:
                running = self._imports[name] = self._start_import(name)
            except RuntimeError:
                # Python starts no further thread, for example at its exit.
                importlib.import_module(name)
                return
        began_s = time.thread_time()
        while not running.done() and time.thread_time() - began_s < _BUSY_LOOP_S:
            await asyncio.wait([running], timeout=_BUSY_LOOP_S)
        if not running.done():
            # After each file operation, the thread must win the GIL back from a busy loop, which adds up to seconds.
            # This call waits for the lock of the module, and so leaves the GIL to the thread.
            importlib.import_module(name)
        await asyncio.shield(running)

    def _start_import(self, name: str) -> asyncio.Future[Any]:
        # This thread ends with the import, so a program that had no threads can still fork safely.
        executor = futures.ThreadPoolExecutor(1, "pytikv-import")
        try:
            return self._loop.run_in_executor(executor, importlib.import_module, name)
        finally:
            executor.shutdown(wait=False)

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> AioTransport:
        self.check_loop()
        adaptor = await open_connection(self, host, port, protocol, deadline, tls)
        self._connected.add(adaptor)
        return adaptor

    def has_unread_input(self, transport: Any) -> bool:
        # In a forked child, the socket is the parent's.
        self.check_loop()
        return cast("AioTransport", transport).has_unread_input()

    async def listen(
        self, host: str, port: int, factory: Callable[[], StreamProtocol], *, tls: TlsContext | None = None
    ) -> AioListener:
        """See `Runtime.listen`. With port 0 and a name with several addresses, returns the first address's port."""
        self.check_loop()
        return await listen(self, host, port, factory, tls)

    async def close(self) -> None:
        """Cancel the spawned tasks and wait for them, abort open connections, stop the threads. Idempotent.

        Aborting needs several turns of the loop with TLS, so this waits for the abort: the loop may be closed right
        after.
        """
        spawned = [task for task in self._spawned if task is not asyncio.current_task()]
        for task in spawned:
            task.cancel()
        if spawned:
            await asyncio.wait(spawned)
        await self._end_connections()
        if self._executor is not None:
            self._executor.shutdown(wait=False, cancel_futures=True)
            self._executor = None

    async def _end_connections(self) -> None:
        for _ in range(_CLOSING_TURNS):
            await asyncio.sleep(0)
            open_ones = [transport for transport in self._connected if not transport.is_lost]
            if not open_ones:
                return
            for transport in open_ones:
                transport.abort()


def _refuse_after_fork(*_: object) -> NoReturn:
    raise ClientClosed(FORKED)


# --- aio sockets ------------------------------------------------------------------------------------------------------
# Connections and listeners of the asyncio runtime (`rt.aio`), with and without TLS.

_HIGH_WATER_BYTES: Final = 1 << 20
_BACKLOG: Final = 1024
_HANDSHAKE_TIMEOUT_S: Final = 10.0
_ACCEPT_PAUSE_S: Final = 0.1


class AioTransport(asyncio.BaseProtocol):
    """Both sides of a connection: a protocol for asyncio, and a `Transport` for our protocol.

    Nobody gets it as a `Transport` before `connection_made`.
    """

    _transport: asyncio.Transport

    def __init__(self, protocol: StreamProtocol) -> None:
        self._protocol = protocol
        self._full = False
        self.is_lost = False
        """Whether the connection has ended."""
        # An attribute of the instance, so that asyncio and uvloop call our protocol directly.
        self.data_received = protocol.data_received

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by asyncio when the connection, including TLS, is established."""
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES)
        self._write = self._transport.write
        raw = transport.get_extra_info("socket")
        if raw is not None and raw.family in (socket.AF_INET, socket.AF_INET6):
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._protocol.connection_made(self)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called by asyncio when the connection has ended."""
        self.is_lost = True
        self._protocol.connection_lost(exc)
        # The protocol references this transport, and asyncio calls it no more.
        del self._protocol, self.data_received

    def eof_received(self) -> bool:
        """Called by asyncio when the peer sends no more. Half-open streams are not supported."""
        return False

    def pause_writing(self) -> None:
        """Called by asyncio when the buffer exceeds its high-water mark."""
        self._full = True

    def resume_writing(self) -> None:
        """Called by asyncio when the buffer is below its low-water mark again."""
        self._full = False
        self._protocol.writable()

    def has_unread_input(self) -> bool:
        """See `Runtime.has_unread_input`."""
        if self.is_lost:
            return False
        raw = self._transport.get_extra_info("socket")
        # The loop reports the end some turns after it has closed the socket, especially with TLS.
        if self._transport.is_closing() or raw is None or raw.fileno() < 0:
            return True
        poller = new_poller()
        poller.register(raw.fileno(), READ)
        return bool(poller.poll(0))

    def write(self, data: bytes) -> bool:
        if not self.is_lost:
            self._write(data)
        return not self._full

    def close(self) -> None:
        self._transport.close()

    def abort(self) -> None:
        # RuntimeError means that the loop is closed, which has closed the socket too.
        with contextlib.suppress(RuntimeError):
            self._transport.abort()

    def discard(self) -> None:
        if not self.is_lost:
            reset_on_close(self._transport.get_extra_info("socket"))
        self.abort()

    def pause_reading(self) -> None:
        if not self.is_lost and self._transport.is_reading():
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        if not self._transport.is_closing():
            self._transport.resume_reading()

    @property
    def peer_name(self) -> str:
        name = self._transport.get_extra_info("peername")
        if isinstance(name, tuple) and len(name) >= 2:
            return join_address(str(name[0]), name[1])
        return str(name) if name else "?"

    @property
    def alpn(self) -> str | None:
        tls = self._transport.get_extra_info("ssl_object")
        return None if tls is None else cast("str | None", tls.selected_alpn_protocol())


@dataclasses.dataclass(eq=False)
class AioListener:
    """A listening socket: an asyncio server, or a task that accepts, on Windows and to reload certificates."""

    port: int
    _server: asyncio.Server | None
    _task: asyncio.Task[None] | None

    async def close(self) -> None:
        if self._server is not None:
            self._server.close()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])


async def open_connection(
    rt: Runtime, host: str, port: int, protocol: StreamProtocol, deadline: float, tls: TlsContext | None
) -> AioTransport:
    """Implement `Runtime.connect` on the running loop."""
    left_s = deadline - rt.now()
    if left_s <= 0:
        raise TimeoutError
    options: dict[str, Any] = {}
    if tls is not None:
        options = {
            "ssl": tls.context(),
            "server_hostname": tls.server_name or host,
            "ssl_handshake_timeout": left_s,
        }

    async def connect(family: int, address: Any, until: float) -> AioTransport:
        adaptor = AioTransport(protocol)
        opening = asyncio.get_running_loop().create_connection(lambda: adaptor, address[0], address[1], **options)
        await rt.with_deadline(opening, until)
        return adaptor

    return await connect_to_name(host, port, deadline, rt.wait, connect)


async def listen(
    rt: Runtime, host: str, port: int, factory: Callable[[], StreamProtocol], tls: TlsContext | None
) -> AioListener:
    """Implement `Runtime.listen` on the running loop."""
    # On Windows, asyncio's own server stops listening for good if a client resets its connection before the accept.
    if tls is None and sys.platform != "win32":
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: AioTransport(factory()), host, port, backlog=_BACKLOG)
        return AioListener(server.sockets[0].getsockname()[1], server, None)
    if tls is not None:
        tls.context()
    listening = socket.create_server((host, port), family=_family(host), backlog=_BACKLOG)
    listening.setblocking(False)
    task = rt.spawn(_accept(rt, listening, factory, tls), name=f"accept on port {port}")
    return AioListener(listening.getsockname()[1], None, cast("asyncio.Task[None]", task))


async def _accept(
    rt: Runtime, listening: socket.socket, factory: Callable[[], StreamProtocol], tls: TlsContext | None
) -> None:
    with listening:
        while True:
            try:
                connection = await _next_connection(listening)
            except ConnectionError:
                # The client has left before the accept.
                continue
            except OSError as error:
                # The process may be out of file descriptors, for example, so accepting is tried again later.
                logger.warning("cannot accept a connection: %s", error)
                await aio_timers.sleep(_ACCEPT_PAUSE_S)
                continue
            rt.spawn(_do_handshake(connection, factory, tls), name="handshake")


async def _next_connection(listening: socket.socket) -> socket.socket:
    if sys.platform == "win32" and isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop):
        # The Proactor loop's accept logs an error and leaks a socket for each connection that was reset.
        while not select.select([listening], [], [], 0)[0]:
            await asyncio.to_thread(select.select, [listening], [], [], _ACCEPT_PAUSE_S)
        connection, _ = listening.accept()
        connection.setblocking(False)
    else:
        connection, _ = await asyncio.get_running_loop().sock_accept(listening)
    return connection


async def _do_handshake(
    connection: socket.socket, factory: Callable[[], StreamProtocol], tls: TlsContext | None
) -> None:
    try:
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: AioTransport(factory()),
            connection,
            ssl=None if tls is None else tls.context(),
            ssl_handshake_timeout=None if tls is None else _HANDSHAKE_TIMEOUT_S,
        )
    except (OSError, EOFError) as error:
        # SSLError and TimeoutError are OSErrors.
        connection.close()
        logger.info("a handshake failed: %s", str(error) or "the other side closed the connection")


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET
