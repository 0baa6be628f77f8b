"""The ambient settings of calls: deadline, context and service class.

    with pytikv.deadline(0.05, reserve=0.01):                      # the calls inside get 40 ms
    with pytikv.context(trace_id=..., tenant_id="acme"):           # the caller
    with pytikv.context.from_headers(request.headers):             # both, from an incoming request

All settings are one immutable value, `Ambient`, in one context variable. It follows asyncio tasks, threads that were
started with a copied context, and the coroutines of a blocking call. A call reads it once at its start.

* Deadlines are absolute (values of the runtime's `now()`), and nested deadlines can only be earlier. Calls end
  `reserve` seconds before the block's deadline. An expired block does not interrupt other code; the next call in the
  block fails at once.
* A context inherits the values of the outer context. Another `trace_id` starts another trace, without the outer span,
  flags and tracestate.
* A block that has ended still applies to the tasks that it started, but to no other thread. With
  `-X thread_inherit_context=1`, a pool's thread would otherwise keep the settings of the request that started it.
* A service class names an entry of the client's `sla`, whose seconds replace `timeout` (`end_of_call`).

Work that outlives its call, such as the commit of secondary keys, keeps the context but not the deadline: `on_behalf`.
Tasks that work for many calls first call `forget_ambient`, and so do the processes of `multiprocessing`.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from contextvars import Context, ContextVar, Token, copy_context
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from pytikv._support.context_vars import reset_variable
from pytikv.calls.context import NOBODY, CallContext
from pytikv.calls.service_classes import Sla
from pytikv.errors import InvalidArgument, WrongType
from pytikv.rt.clock import ambient_clock
from pytikv.rt.forks import in_every_child

if TYPE_CHECKING:
    from pytikv.rt.interface import Runtime


class _Extension:
    """The time that imports have added to a deadline. Its inner blocks and their tasks share this object."""

    __slots__ = ("_counted_until", "seconds")

    def __init__(self) -> None:
        self.seconds = 0.0
        self._counted_until = -math.inf

    def add(self, began: float, ended: float) -> None:
        """Add a wait. Tasks that have waited at the same time count once."""
        self.seconds += max(0.0, ended - max(began, self._counted_until))
        self._counted_until = max(ended, self._counted_until)


_per_thread = threading.local()
"""Its `__dict__` identifies the running thread. Unlike a thread's id, that is never reused while we refer to it."""


class _Block:
    """One run of a `with` block. `outer`: the settings around it. `ended_in`: its thread, once it has ended."""

    __slots__ = ("ended_in", "outer")

    def __init__(self, outer: Ambient | None) -> None:
        self.outer = outer
        self.ended_in: object = None

    def end(self) -> None:
        """Take the block's settings away from all other threads."""
        # Ended blocks are skipped, or an endless chain of tasks would keep them all.
        while self.outer is not None and self.outer.block.ended_in is not None:
            self.outer = self.outer.block.outer
        self.ended_in = _per_thread.__dict__


class Ambient(NamedTuple):
    """The settings of a block. None: not set. `until` is the deadline without its `extension`."""

    until: float | None = None
    context: CallContext | None = None
    service_class: str | None = None
    extension: _Extension | None = None
    block: _Block = _Block(None)
    """The default never ends."""

    @property
    def deadline(self) -> float | None:
        """When the calls in the block must end."""
        if self.until is None or self.extension is None:
            return self.until
        return self.until + self.extension.seconds


class Timed(Protocol):
    """The options of a client that `end_of_call` uses."""

    @property
    def timeout(self) -> float: ...

    @property
    def service_class(self) -> str | None: ...

    @property
    def sla(self) -> Sla: ...


_NOTHING = Ambient()
_ambient: ContextVar[Ambient | None] = ContextVar("pytikv_ambient", default=None)
stored_ambient = _ambient.get
"""Return None if there are no settings, which is the usual case. Otherwise ask `current_ambient`."""


def current_ambient() -> Ambient | None:
    """Return the present settings, without those of blocks that have ended in another thread, or None."""
    ambient = _ambient.get()
    while ambient is not None and (thread := ambient.block.ended_in) is not None and thread is not _per_thread.__dict__:
        ambient = ambient.block.outer
    return ambient


def current_context() -> CallContext | None:
    """Return the present context, or None."""
    if _ambient.get() is None or (ambient := current_ambient()) is None:
        return None
    return ambient.context


def current_deadline() -> float | None:
    """Return the ambient deadline as a value of the runtime's `now()`, or None."""
    if _ambient.get() is None or (ambient := current_ambient()) is None:
        return None
    return ambient.deadline


class _Surrounding:
    """A block that changes the settings of the calls inside. One object serves one block at a time."""

    __slots__ = ("_block", "_token")

    _block: _Block
    _token: Token[Ambient | None] | None

    def _inside(self, outer: Ambient) -> Ambient:
        raise NotImplementedError

    def __enter__[Block: _Surrounding](self: Block) -> Block:
        if self._token is not None:
            raise InvalidArgument(f"this {type(self).__name__} is already in use: create a new one for each with block")
        outer = current_ambient()
        self._block = _Block(outer)
        try:
            self._token = _ambient.set(self._inside(outer or _NOTHING))
        except BaseException:
            # An interrupt may have come right after the change, and Python does not call `__exit__` then.
            _ambient.set(outer)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        token, self._token = self._token, None
        if token is not None:
            _ambient.reset(token)
            self._block.end()


class deadline(_Surrounding):
    """Limit the time of all calls in a block: `with pytikv.deadline(seconds):`.

    Calls that take longer raise DeadlineExceeded, or a more specific error. A nested deadline can only shorten the
    outer deadline. Make a new object for each block.

    The first use of a table in a process imports some code. The time of that import extends all deadlines around the
    call, but not those of calls that other tasks have already begun. With asyncio, the event loop keeps running during
    the import, unless the loop is very busy.

    Args:
        seconds: Time from the beginning of the block, at least 0. `math.inf` sets no limit, for use with `reserve`.
        reserve: Seconds to keep for your own code: calls end that much earlier.

    Raises:
        InvalidArgument: A number is negative or NaN.
        WrongType: An argument is not a number.
    """

    __slots__ = ("_reserve", "_seconds")

    def __init__(self, seconds: float, *, reserve: float = 0.0) -> None:
        self._seconds = _check_seconds(seconds, "a deadline")
        self._reserve = _check_seconds(reserve, "a reserve")
        if self._reserve == math.inf:
            raise InvalidArgument("reserve must be a finite number of seconds")
        self._token = None

    def _inside(self, outer: Ambient) -> Ambient:
        return _limited(outer, self._seconds, self._reserve, self._block)


class context(_Surrounding):
    """Attach a trace, tenant or priority to the calls in a block: `with pytikv.context(tenant_id="acme"):`.

    Arguments that are None keep the value of the outer block. Make a new object for each block.

    Args:
        trace_id: Trace that the calls belong to, 32 hex digits. Dashes, as in a UUID, are ignored.
        span_id: Span of the caller in this trace, 16 hex digits. Default: derived from `trace_id`.
        tenant_id: Appears in logs, spans and metadata.
        request_source: Source of the requests, for the metrics of the stores. Replaces the client's option.
        resource_group: Resource group that pays for the requests. Replaces the client's option.
        priority: "low", "normal" or "high". Replaces the client's option.
        user_token: Sent as `authorization: Bearer ...`, in a request of its own. Never logged.
        service_class: Service class whose time in the client's `sla` replaces `timeout`. An outer deadline still
            applies.
        baggage: Names and values that travel with the calls, added to those of the outer block.

    Raises:
        InvalidArgument: A value is malformed.
        WrongType: A value has the wrong type.
    """

    __slots__ = ("_changes", "_seconds", "_service_class")

    def __init__(
        self,
        *,
        trace_id: str | None = None,
        span_id: str | None = None,
        tenant_id: str | None = None,
        request_source: str | None = None,
        resource_group: str | None = None,
        priority: str | None = None,
        user_token: str | None = None,
        service_class: str | None = None,
        baggage: Mapping[str, str] | None = None,
    ) -> None:
        said: dict[str, Any] = {
            "trace_id": trace_id,
            "span_id": span_id,
            "tenant_id": tenant_id,
            "request_source": request_source,
            "resource_group": resource_group,
            "priority": priority,
            "user_token": user_token,
            "baggage": baggage,
        }
        self._changes = CallContext.check({name: value for name, value in said.items() if value is not None})
        if service_class is not None and not isinstance(service_class, str):
            raise WrongType(f"service_class must be a string, not {type(service_class).__name__}")
        if service_class == "":
            raise InvalidArgument("service_class must be a class of the client's sla, not ''")
        self._service_class = service_class
        self._seconds: float | None = None
        self._token = None

    @classmethod
    def from_headers(cls, headers: Mapping[Any, Any] | Iterable[tuple[Any, Any]]) -> context:
        """Return a context with the trace, the baggage and the remaining time of an incoming request.

        Reads `traceparent`, `tracestate`, `baggage` (W3C) and `grpc-timeout`, which counts from the beginning of the
        block. Malformed headers are ignored.

        Args:
            headers: A mapping, pairs, or a WSGI environ. Names and values are str or bytes, names in any case.

        Raises:
            WrongType: `headers` is neither a mapping nor pairs.
        """
        # The import is local, because only servers need this module.
        from pytikv.calls.inbound_headers import read_headers

        inbound = read_headers(headers)
        taken = cls()
        taken._changes, taken._seconds = inbound.changes, inbound.timeout_s
        return taken

    def _inside(self, outer: Ambient) -> Ambient:
        limited = outer if self._seconds is None else _limited(outer, self._seconds, 0.0, self._block)
        whose = (outer.context or NOBODY).changed(self._changes) if self._changes else outer.context
        return Ambient(limited.until, whose, self._service_class or outer.service_class, limited.extension, self._block)

    def __repr__(self) -> str:
        names = [*self._changes, *(["service_class"] if self._service_class is not None else [])]
        return f"context({', '.join(f'{name}=...' for name in names)})"


def _check_seconds(seconds: float, what: str) -> float:
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise WrongType(f"{what} must be a number of seconds, not {type(seconds).__name__}")
    if not seconds >= 0:
        raise InvalidArgument(f"{what} must be at least 0 seconds, not {seconds}")
    return seconds


def _limited(outer: Ambient, seconds: float, reserve: float, block: _Block) -> Ambient:
    """Return the settings with a deadline in `seconds`, unless the outer one is sooner."""
    if seconds == math.inf:
        return outer if outer.until is None else outer._replace(until=outer.until - reserve, block=block)
    extension = outer.extension or _Extension()
    until = ambient_clock.get()() + seconds - extension.seconds
    if outer.until is not None:
        until = min(until, outer.until)
    return Ambient(until - reserve, outer.context, outer.service_class, extension, block)


def effective(now: float, timeout: float) -> float:
    """Return when a call that begins at `now` must end: after `timeout` seconds, or at the ambient deadline."""
    at = now + timeout
    if _ambient.get() is None or (end := current_deadline()) is None or at < end:
        return at
    return end


def end_of_call(now: float, options: Timed, more_s: float = 0.0) -> float:
    """Return when a call that begins at `now` must end, by the client's options and the ambient settings.

    The service class of the block has precedence over the client's, and both over `timeout`. `more_s` is added for a
    wait that the caller requested. The ambient deadline limits the result. Raises InvalidArgument if `sla` has no such
    class.
    """
    name, ambient = options.service_class, _ambient.get()
    if ambient is not None and (ambient := current_ambient()) is not None:
        name = ambient.service_class or name
    at = now + (options.timeout if name is None else options.sla.seconds(name)) + more_s
    if ambient is None or (end := ambient.deadline) is None or at < end:
        return at
    return end


def seconds_of_call(options: Timed) -> float:
    """Return how long a call may take if no ambient deadline ends it sooner. See `end_of_call`."""
    name = (current_ambient() or _NOTHING).service_class or options.service_class
    return options.timeout if name is None else options.sla.seconds(name)


def on_behalf[T](work: Callable[[], Coroutine[Any, Any, T]]) -> Callable[[], Coroutine[Any, Any, T]]:
    """Return `work` for a task that has called `forget_ambient`: the work runs in the present context, but without the
    deadline."""
    context = current_context()
    if context is None:
        return work
    kept = Ambient(None, context)

    async def run() -> T:
        token = _ambient.set(kept)
        try:
            return await work()
        finally:
            reset_variable(token)

    return run


def copy_for_worker() -> Context:
    """Copy the context variables for a thread that works for the running call, whose settings it then keeps."""
    variables = copy_context()
    # The caller may be a task that has outlived its block.
    if (ambient := current_ambient()) is not None:
        variables.run(_ambient.set, ambient._replace(block=_NOTHING.block))
    return variables


def run_in_context[T](whose: CallContext | None, work: Callable[[], T]) -> T:
    """Run `work` with this context, and with none of the present settings and context variables."""
    variables = Context()
    if whose is not None:
        variables.run(_ambient.set, Ambient(None, whose))
    return variables.run(work)


async def import_for_call(rt: Runtime, *modules: str) -> None:
    """Import modules that only a process's first call can choose, and add that time to the ambient deadlines."""
    now = ambient_clock.get()
    began = now()
    for name in modules:
        await rt.import_module(name)
    ambient = current_ambient()
    if ambient is not None and ambient.extension is not None:
        ambient.extension.add(began, now())


def forget_ambient() -> None:
    """Remove all settings from the current task, which was started by one call but works for many."""
    _ambient.set(None)


def _forget_in_worker() -> None:
    """Let a process of `multiprocessing` start without settings: it never leaves the blocks around its fork.

    The child of a plain fork continues in those blocks, so it keeps their settings. Only the former runs this hook.
    """
    util = sys.modules.get("multiprocessing.util")
    if util is not None and _ambient.get() is not None:
        util.register_after_fork(forget_ambient, lambda forget: forget())


in_every_child(_forget_in_worker)
