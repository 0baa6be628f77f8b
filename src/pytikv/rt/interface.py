"""The interface to time, network, tasks and threads, with three implementations.

The packages `client`, `wire`, `server` and `embedded` reach the network and the clock only through a `Runtime`, and
import neither asyncio nor socket or time. The implementations are `rt.aio` (asyncio, uvloop), `rt.caller` (the blocking
API, which runs the coroutine in the calling thread) and `testing.sim` (a seeded simulation).

Rules:

* Futures, tasks and transports belong to the loop that created them; use them only from there. `SharedFuture` and what
  is built on it (`SingleFlight`, `Combiner`, all in `rt.shared`) may be used from any loop and thread.
* Every wait has an end: `wait` takes a `deadline` (a value of `now()`, or None if an outer wait has a deadline) and
  raises TimeoutError. Cancellation raises `Cancelled` inside the coroutine, which must not suppress it.
* Nothing blocks the loop: blocking work, such as disk access, goes through `run_blocking`.
* Protocols are callbacks, as in asyncio. The transport calls them from its loop, never from within `write`.
* In `rt.caller`, connections are *leased*: between calls they belong to no loop (`exclusive_connections` is True). The
  connection pool calls `attach` before a call uses a transport and `detach` at its end. In the other runtimes,
  connections are shared, and both methods do nothing.
"""

import random
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Final, Protocol

from pytikv.rt.tls import TlsContext

Extend = Callable[[], float | None] | None
"""See `Runtime.with_deadline`."""

RECHECK_AFTER_S: Final = 0.1
"""If a connection was unused for so long, what has arrived on it is read before the next request is written."""


class Future[T](Protocol):
    """A value that will be available later, within one loop, such as `asyncio.Future`. Await it only once."""

    def done(self) -> bool:
        """Return whether the future has a value or an error."""
        ...

    def set_result(self, result: T, /) -> None:
        """Set the value. Raises an error if the future is done."""
        ...

    def set_exception(self, exception: BaseException, /) -> None:
        """Set an error, which the waiter raises. Raises an error if the future is done."""
        ...

    def result(self) -> T:
        """Return the value or raise the error. Raises an error if the future is not done."""
        ...

    def cancelled(self) -> bool:
        """Return whether the future was cancelled."""
        ...

    def __await__(self) -> Generator[Any, Any, T]: ...


def wake(waiter: Future[None] | None) -> None:
    """Complete a future that only signals an event, unless there is none or it is done."""
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


class Task[T](Protocol):
    """A running coroutine, created by `Runtime.spawn`."""

    def done(self) -> bool:
        """Return whether the coroutine has ended."""
        ...

    def cancel(self) -> Any:
        """Raise `Cancelled` in the coroutine at its current or next wait."""
        ...


class Timer(Protocol):
    """A scheduled callback, created by `Runtime.call_at`."""

    def cancel(self) -> None:
        """Cancel the callback. No effect after it was called."""
        ...


class StreamProtocol(Protocol):
    """Callbacks of a transport. They run in the transport's loop and must not raise."""

    def connection_made(self, transport: Transport) -> None:
        """The connection is established, including TLS. `transport` may be used from now on."""
        ...

    def data_received(self, data: bytes) -> None:
        """Bytes arrived, in chunks of any size."""
        ...

    def connection_lost(self, error: BaseException | None) -> None:
        """The connection has ended. Called exactly once; `error` is None if it was closed in an orderly way."""
        ...

    def writable(self) -> None:
        """The write buffer has drained after `write` returned False."""
        ...


class Transport(Protocol):
    """A byte stream (TCP, TLS or simulated). Its buffer has no limit: heed the return value of `write`."""

    def write(self, data: bytes) -> bool:
        """Send or queue `data`. False: the buffer is over its high-water mark, so wait for `writable`."""
        ...

    def close(self) -> None:
        """Send queued data, then close; `connection_lost` follows. Idempotent."""
        ...

    def abort(self) -> None:
        """Close at once and drop queued data."""
        ...

    def discard(self) -> None:
        """Like `abort`, and also drop what the kernel holds. It would otherwise go on sending that for minutes."""
        ...

    def pause_reading(self) -> None:
        """Stop receiving until `resume_reading`. The end of the connection may go unnoticed meanwhile."""
        ...

    def resume_reading(self) -> None:
        """Continue receiving."""
        ...

    @property
    def peer_name(self) -> str:
        """The peer's `host:port`, for messages."""
        ...

    @property
    def alpn(self) -> str | None:
        """The protocol selected in the TLS handshake, or None."""
        ...


class Listener(Protocol):
    """A listening socket, created by `Runtime.listen`."""

    @property
    def port(self) -> int:
        """The port that the socket is bound to."""
        ...

    async def close(self) -> None:
        """Stop accepting connections. Existing connections stay open."""
        ...


class Runtime(Protocol):
    """Provides time, network, tasks and threads. Each client or server uses one instance."""

    exclusive_connections: bool
    """Whether a connection serves one call at a time (True in `rt.caller`)."""

    Cancelled: type[BaseException]
    """The exception that cancellation raises inside a coroutine: a BaseException that must not be suppressed."""

    rng: random.Random
    """Randomness for jitter and choices; seeded in simulations."""

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        ...

    def time(self) -> float:
        """Return the wall clock's Unix time in seconds. It may jump."""
        ...

    def system_time(self) -> float:
        """Return the system's Unix time in seconds, even while a test mocks `time.time`."""
        ...

    def create_future(self) -> Future[Any]:
        """Return a new future of the current loop."""
        ...

    async def wait[T](
        self, awaitable: Future[T] | SharedFutureLike[T], deadline: float | None, source: Transport | None = None
    ) -> T:
        """Wait for a future of this loop or for a `SharedFuture`.

        Raises TimeoutError at `deadline`; the future stays valid.
        `source`: the transport on which the value will arrive. `rt.caller` waits faster with this hint.

        If the future is done, its value is returned even after the deadline. Cancelling the waiter may cancel an
        asyncio future, so check `done` before you complete it.
        """
        ...

    def receive(self, transport: Transport, deadline: float) -> bytes:
        """Wait for data on a leased transport and return it instead of passing it to the protocol (`rt.caller`).

        Empty: nothing came until `deadline`, or the call must do other things too. Then await a future.
        """
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`; 0 lets other tasks run."""
        ...

    async def gather[T](self, *coroutines: Coroutine[Any, Any, T]) -> list[T]:
        """Run coroutines concurrently; return results in order. The first error cancels the others and is raised."""
        ...

    async def with_deadline[T](self, coroutine: Coroutine[Any, Any, T], deadline: float, extend: Extend = None) -> T:
        """Run `coroutine`; cancel it at `deadline` and raise TimeoutError, when `now()` has reached `deadline`.

        `extend` is called at the deadline. If it returns a time, that is the new deadline.
        """
        ...

    def spawn(self, coroutine: Coroutine[Any, Any, Any], *, name: str) -> Task[Any]:
        """Run in the background, also after the current call (`rt.caller`: in the housekeeper thread). Logs errors."""
        ...

    def call_soon(self, callback: Callable[[], None], /) -> object:
        """Run `callback` later in the same turn of the loop. Used to combine writes."""
        ...

    def is_alone(self) -> bool:
        """Return whether nothing else is ready in this turn of the loop, so that there are no writes to combine.

        False if the runtime cannot know.
        """
        ...

    def check_loop(self) -> None:
        """Raise InvalidArgument if this runtime belongs to another event loop than the running loop.

        asyncio itself raises only a RuntimeError that does not say what to do.
        """

    def call_at(self, when: float, callback: Callable[[], None]) -> Timer:
        """Run `callback` at `when` (a value of `now()`). In `rt.caller`, the timer ends with the call.

        uvloop counts in milliseconds, so it may run the callback up to 1.5 ms early.
        """
        ...

    async def run_blocking[T](self, function: Callable[..., T], *args: Any) -> T:
        """Run a blocking function in another thread.

        The function runs in the calling thread in `rt.caller`, and in `rt.aio` after the main thread has ended.
        """
        ...

    async def import_module(self, name: str) -> None:
        """Import a module. `rt.aio` does so in another thread, and the tasks that ask meanwhile wait for that one."""
        ...

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> Transport:
        """Connect, with TLS if `tls` is given. Raises OSError, ssl.SSLError or TimeoutError."""
        ...

    async def listen(
        self, host: str, port: int, factory: Callable[[], StreamProtocol], *, tls: TlsContext | None = None
    ) -> Listener:
        """Listen on `host:port` (0: any free port). `rt.caller` raises NotImplementedError."""
        ...

    def attach(self, transport: Transport) -> None:
        """Give a leased transport to the current call's loop (`rt.caller`; elsewhere a no-op).

        Delivers first what arrived while the transport was idle. Raises RuntimeError if another call uses the
        transport. Do not hold a lock that its protocol's callbacks take: the housekeeper may be running them.
        """
        ...

    def has_unread_input(self, transport: Transport) -> bool:
        """Return True if data or the connection's end has arrived, and the loop has not yet told the protocol.

        This costs a system call in `rt.aio`. It is always False in `rt.caller`, where `attach` delivers the input,
        and in a simulation.
        """
        ...

    def detach(self, transport: Transport) -> None:
        """End the lease (`rt.caller`; elsewhere a no-op)."""
        ...

    def read_soon(self, transport: Transport, is_expected: Callable[[], bool]) -> None:
        """Read a leased transport within some milliseconds whenever it is idle, for as long as `is_expected()`.

        For responses that no call waits for (`rt.caller`; elsewhere a no-op). `is_expected` runs in another thread.
        """
        ...

    def call_scope(self) -> dict[Any, Any] | None:
        """Return a dictionary that lives until the current blocking call ends (`rt.caller`), otherwise None."""
        ...

    def at_call_end(
        self, callback: Callable[[], None], earlier: Callable[[], bool] | None = None, *, urgent: bool = False
    ) -> None:
        """Run `callback` when the current blocking call ends, even by an error (`rt.caller`; elsewhere an error).

        `earlier` runs whenever all parts of the call wait. `receive` waits without running it, unless it is `urgent`.
        If `earlier` returns True, the job is done, and neither function runs again. Functions that were registered
        later run first.
        """
        ...


class WithoutLeases:
    """The methods that only `rt.caller` needs, for the runtimes whose calls share all connections."""

    exclusive_connections = False

    def receive(self, transport: object, deadline: float) -> bytes:
        """See `Runtime.receive`: returns nothing."""
        return b""

    def is_alone(self) -> bool:
        return False

    def attach(self, transport: object) -> None:
        """See `Runtime.attach`: connections are shared here."""

    def has_unread_input(self, transport: Any) -> bool:
        return False

    def detach(self, transport: object) -> None:
        """See `Runtime.detach`: connections are shared here."""

    def read_soon(self, transport: object, is_expected: Callable[[], bool]) -> None:
        """See `Runtime.read_soon`: transports are always read here."""

    def call_scope(self) -> dict[Any, Any] | None:
        """See `Runtime.call_scope`: there is none here."""
        return None

    def at_call_end(
        self, callback: Callable[[], None], earlier: Callable[[], bool] | None = None, *, urgent: bool = False
    ) -> None:
        """See `Runtime.at_call_end`: raises NotImplementedError."""
        raise NotImplementedError("only the blocking runtime supports at_call_end")


class SharedFutureLike[T](Protocol):
    """A value that any thread and any loop may wait for. Implemented by `rt.shared.SharedFuture`."""

    def done(self) -> bool:
        """Return whether the future has a value or an error."""
        ...

    def result(self) -> T:
        """Return the value or raise the error."""
        ...

    def add_waker(self, waker: Callable[[], None]) -> bool:
        """Call `waker` when done, from any thread. Return False, without a call, if already done."""
        ...

    def remove_waker(self, waker: Callable[[], None]) -> None:
        """Remove `waker`. It may still be called if the value is being set right now."""
        ...
