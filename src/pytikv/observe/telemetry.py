"""Records of calls: the request path reports each call and its steps, and sinks receive them.

    a public call  ->  CallRecord  ->  steps: rpc, backoff, tso, region_load, queue, lock_wait, turn, phase, ...
                                   ->  sinks: metrics, tracing, logs, profile

Without sinks this costs almost nothing: installing the first one wraps the backends and pools of all clients (see
`client.observed` and `client.connections.middleware`), and removing the last one unwraps them. Code off the hot path
(waits, look-ups at PD, phases of a commit) checks `current_record()`, which is None without sinks.

Sinks belong to the process: `install` and `remove` apply to all clients, including existing clients. Sinks are called
from any thread and loop, must be quick, and must not raise; the first exception of a sink is logged. `on_step` is
called when a step has ended. That may be after its call, for example for the secondary keys of a commit; `record.ended`
is then set.

If the only sink has a method `is_idle` that returns True, calls run without a record.

A call inside another one, such as a read inside an operation of a table, has its own record, with a `parent`.

`run` and each of its attempts have a `RunRecord`. They are not calls, because they contain the application's code. So
they are never a `parent`, and they reach only the sinks that override `on_run_begin` or `on_run_end`.

A record keeps up to `MAX_STEPS` steps; `steps_dropped` counts the others, which sinks still receive. Times are values
of the runtime's `now()`; `Telemetry.wall_time` converts them to Unix seconds.
"""

import logging
from collections.abc import Callable, Coroutine, Sequence
from contextvars import ContextVar
from types import CoroutineType
from typing import Any, Final, NamedTuple

from pytikv._support.context_vars import reset_variable
from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.context import CallContext
from pytikv.calls.current import current_context, stored_ambient
from pytikv.errors import TikvError, TransactionError
from pytikv.rt.locks import OuterMutex

MAX_STEPS: Final = 256
logger: Final = logging.getLogger("pytikv")


class CallStep(NamedTuple):
    """One timed part of a call.

    `kind` is one of: ``rpc`` (name: the RPC, such as RawGet), ``backoff`` (name: the kind in the back-off table),
    ``tso`` (name: wait, until the call has its timestamp; request, to PD, for all calls that wait),
    ``region_load`` (name: miss; reload, of a region that was known), ``connect``, ``queue`` (name: bulkhead, for a slot
    at a store; connection, for a connection from the pool), ``lock_wait`` (name: read, write, pessimistic: from the
    first encounter of the lock until it was released or the wait ended), ``phase`` (of a transaction: prewrite, check
    of its reads, commit of the primary key, rollback; after the call: secondaries, cleanup), ``hedge`` (a second
    request for a read was sent; name: won or lost), ``forward`` (a request went through another store; name: that
    store's address), ``divert`` (a read avoided the store that its `replica_read` prefers; name: slow or unreachable),
    ``turn`` (a transaction waited behind others before its retry; name: the key or range as text, with its table. It
    follows `redact_keys`, and unlike the other names it has any number of values).
    """

    kind: str
    name: str
    began: float
    ended: float
    status: str = "ok"
    """``ok`` or a short code: a gRPC status, or an error's `code`."""
    store: str = ""
    """``host:port`` of the store or PD, or empty."""
    detail: Any = None
    """Depends on the kind of step. For ``rpc``: a pair (request, response) of bytes, or None. For ``tso``: the number
    of timestamps in the request. For ``turn``: a pair (table, index or None), or None for keys of no table. For others:
    a short text or None."""


_new_tuple = tuple.__new__


class Sink:
    """Base class of sinks. Methods are called in the thread of the call and must not raise.

    Methods that a sink does not override cost nothing.
    """

    def on_begin(self, record: CallRecord) -> None:
        """A call starts. The sink may store data in `record.extra`."""

    def on_step(self, record: CallRecord, step: CallStep) -> None:
        """A step has ended."""

    def on_end(self, record: CallRecord) -> None:
        """The call has ended. `status`, `error`, `ended` and the steps are set."""

    def on_run_begin(self, record: RunRecord) -> None:
        """`run` or one of its attempts starts."""

    def on_run_end(self, record: RunRecord) -> None:
        """`run` or one of its attempts has ended. `status`, `error` and `ended` are set."""

    def on_give_up(self, error: BaseException) -> None:
        """`run` raises an error that it would have retried if it could."""

    def on_frame(self, size: int) -> None:
        """A message with `size` commands, perhaps of several calls, is sent to a store."""


_current: ContextVar[CallRecord | None] = ContextVar("pytikv_record", default=None)
current_record = _current.get
"""Return the record of the current call, or None without sinks."""

_sinks: tuple[Sink, ...] = ()
_on_begin: tuple[Callable[[CallRecord], None], ...] = ()
_on_step: tuple[Callable[[CallRecord, CallStep], None], ...] = ()
_on_end: tuple[Callable[[CallRecord], None], ...] = ()
_on_run_begin: tuple[Callable[[RunRecord], None], ...] = ()
_on_run_end: tuple[Callable[[RunRecord], None], ...] = ()
_on_frame: tuple[Callable[[int], None], ...] = ()
_is_idle: Callable[[], bool] | None = None
_listeners: list[Callable[[bool], None]] = []
_faulty: set[int] = set()
_lock = OuterMutex()
_notifying = OuterMutex()


class CallRecord:
    """One call of a client. The request path writes the record, and sinks read it.

    Class attributes hold the defaults, so that creating a record sets only five attributes.
    """

    telemetry: Telemetry
    method: str
    """API (raw, txn, snapshot, client) and method: ``raw_get``, ``txn_get``, ``txn_commit``, ..."""
    began: float
    parent: CallRecord | None
    context: CallContext | None
    """The ambient context (trace id, tenant, ...) at the start, or None."""
    ended: float | None = None
    status: str = "ok"
    """``ok``, the `code` of a TikvError, ``cancelled``, or ``error`` for other exceptions."""
    error: BaseException | None = None
    """The exception, until all sinks have seen the end. Then it is removed, to release the caller's frames."""
    attributes: dict[str, Any] | None = None
    """Facts about the call, such as start_ts, keys (their number) and mode, or None."""
    steps: Sequence[CallStep] = ()
    """The steps so far, ordered by their end."""
    steps_dropped: int = 0
    extra: dict[str, Any] | None = None
    """Data of sinks, by their name."""

    def __init__(
        self, telemetry: Telemetry, method: str, began: float, parent: CallRecord | None, context: CallContext | None
    ) -> None:
        self.telemetry = telemetry
        self.method = method
        self.began = began
        self.parent = parent
        self.context = context

    def step(
        self, kind: str, name: str, began: float, ended: float, status: str = "ok", store: str = "", detail: Any = None
    ) -> None:
        """Add a finished step and pass it to the sinks."""
        # This takes half the time of Step(...).
        step = _new_tuple(CallStep, (kind, name, began, ended, status, store, detail))
        steps = self.steps
        if not steps:
            self.steps = [step]
        elif len(steps) < MAX_STEPS:
            steps.append(step)  # type: ignore[attr-defined]  # a list, once there is one
        else:
            self.steps_dropped += 1
        for on_step in _on_step:
            try:
                on_step(self, step)
            except Exception as error:
                pass_interrupt()
                _on_fault(on_step, error)

    def note(self, **facts: Any) -> None:
        """Add facts about the call: `start_ts`, `keys`, `mode`, `region`."""
        if self.attributes is None:
            self.attributes = facts
        else:
            self.attributes.update(facts)


class SharedRecord(CallRecord):
    """Collects the steps of a task that works for several calls. Sinks see them only in the records of these calls."""

    def step(
        self, kind: str, name: str, began: float, ended: float, status: str = "ok", store: str = "", detail: Any = None
    ) -> None:
        if len(self.steps) < MAX_STEPS:
            self.steps = [*self.steps, CallStep(kind, name, began, ended, status, store, detail)]


def share_record() -> SharedRecord | None:
    """Replace the current task's record by a shared one, and return that. Return None if calls are not recorded."""
    record = _current.get()
    if record is None:
        return None
    shared = SharedRecord(record.telemetry, record.method, record.began, record.parent, record.context)
    _current.set(shared)
    return shared


RUN: Final = "txn_run"
ATTEMPT: Final = "txn_attempt"


class RunRecord(CallRecord):
    """A whole `run` (the method is `RUN`), or one of its attempts (`ATTEMPT`). It has no steps.

    An attempt has the fact `attempt`, its number from 1. A run has `attempts`, their count.
    """

    def begin(self) -> None:
        """Tell the sinks that the run or attempt starts."""
        _tell(_on_run_begin, self)

    def end(self, error: BaseException | None) -> None:
        """Tell the sinks that the run or attempt has ended, in the thread or task that began it."""
        if error is not None:
            _fail(self, error)
        self.ended = self.telemetry._now()
        _tell(_on_run_end, self)
        self.error = None


def _tell(hooks: Sequence[Callable[[RunRecord], None]], record: RunRecord) -> None:
    for hook in hooks:
        try:
            hook(record)
        except Exception as error:
            pass_interrupt()
            _on_fault(hook, error)


class Telemetry:
    """Creates the records of one client."""

    __slots__ = ("_now", "_time", "slow_s", "target")

    def __init__(
        self, now: Callable[[], float], time: Callable[[], float], target: str = "", slow_s: float | None = None
    ) -> None:
        self._now = now
        self._time = time
        self.target = target
        """The target of the connection, without secrets."""
        self.slow_s = slow_s
        """The duration in seconds from which calls are written to the slow-call log, or None."""

    def wall_time(self, at: float) -> float:
        """Convert a value of `now()` to Unix seconds, by the current wall clock."""
        return at + (self._time() - self._now())

    def run_record(self, method: str) -> RunRecord:
        """Return the record of a `run` or an attempt that starts now."""
        context = None if stored_ambient() is None else current_context()
        return RunRecord(self, method, self._now(), _current.get(), context)

    def run[T](
        self,
        method: str,
        coroutine: Coroutine[Any, Any, T],
        facts: dict[str, Any] | None = None,
        failure_of: Callable[[T], BaseException | None] | None = None,
    ) -> CoroutineType[Any, Any, T]:
        """Wrap `coroutine` as the call `method` with its own record. Await the result.

        `facts`: the initial `CallRecord.attributes` (not copied). `failure_of`: returns the error that a result
        contains, for calls that do not raise every failure.
        """
        if _is_idle is not None and _is_idle():
            return coroutine  # type: ignore[return-value]  # a native coroutine
        return self._observe(method, coroutine, facts, failure_of)  # type: ignore[return-value]  # a native coroutine

    def call[T](
        self, method: str, facts: dict[str, Any] | None, operation: Callable[..., Coroutine[Any, Any, T]], *args: Any
    ) -> CoroutineType[Any, Any, T]:
        """Like `run`, but `operation(*args)` creates the coroutine when the call starts.

        For coroutines returned to user code, which may drop them: Python would warn that an inner coroutine was never
        awaited.
        """
        if _is_idle is not None and _is_idle():
            return operation(*args)  # type: ignore[return-value]  # a native coroutine
        return self._begin(method, facts, operation, args)  # type: ignore[return-value]  # a native coroutine

    async def _begin[T](
        self,
        method: str,
        facts: dict[str, Any] | None,
        operation: Callable[..., Coroutine[Any, Any, T]],
        args: tuple[Any, ...],
    ) -> T:
        return await self._observe(method, operation(*args), facts, None)

    async def _observe[T](
        self,
        method: str,
        coroutine: Coroutine[Any, Any, T],
        facts: dict[str, Any] | None,
        failure_of: Callable[[T], BaseException | None] | None,
    ) -> T:
        context = None if stored_ambient() is None else current_context()
        record = CallRecord(self, method, self._now(), _current.get(), context)
        if facts is not None:
            record.attributes = facts
        token = _current.set(record)
        for on_begin in _on_begin:
            try:
                on_begin(record)
            except Exception as error:
                pass_interrupt()
                _on_fault(on_begin, error)
        try:
            answer = await coroutine
            if failure_of is not None and (failure := failure_of(answer)) is not None:
                _fail(record, failure)
            return answer
        except BaseException as error:
            _fail(record, error)
            raise
        finally:
            reset_variable(token)
            record.ended = self._now()
            for on_end in _on_end:
                try:
                    on_end(record)
                except Exception as error:
                    pass_interrupt()
                    _on_fault(on_end, error)
            record.error = None


def _fail(record: CallRecord, error: BaseException) -> None:
    record.error = error
    record.status = status_of(error)


def status_of(error: BaseException) -> str:
    """Return the `status` for an exception: the `code` of a TikvError, ``error`` or ``cancelled``."""
    if isinstance(error, TikvError):
        return error.code
    # The `code` of other exceptions may be anything, so it is not used.
    return "error" if isinstance(error, Exception) else "cancelled"


def is_conflict(error: BaseException | None) -> bool:
    """Return True if another transaction has caused an error, and a retry may succeed."""
    return isinstance(error, TransactionError) and error.retryable


def is_retried(record: CallRecord) -> bool:
    """Return True if the library answers the error of a call with another transaction, as long as it has time."""
    facts = record.attributes or ()
    return "is_retried" in facts or (is_conflict(record.error) and "retries_conflicts" in facts)


def _on_fault(hook: Callable[..., None], error: Exception) -> None:
    sink = getattr(hook, "__self__", hook)
    if id(sink) not in _faulty:
        _faulty.add(id(sink))
        logger.error("%s failed; further failures are not logged: %s", type(sink).__name__, error, exc_info=error)


def as_step[T](
    now: Callable[[], float],
    kind: str,
    name: str,
    coroutine: Coroutine[Any, Any, T],
    store: str = "",
    detail: Any = None,
) -> CoroutineType[Any, Any, T]:
    """Wrap `coroutine` as a step of the current call. Without sinks, the argument is returned unchanged."""
    record = current_record()
    if record is None:
        return coroutine  # type: ignore[return-value]  # a native coroutine
    return _timed(record, now, kind, name, coroutine, store, detail)  # type: ignore[return-value]  # a native coroutine


async def _timed[T](
    record: CallRecord,
    now: Callable[[], float],
    kind: str,
    name: str,
    coroutine: Coroutine[Any, Any, T],
    store: str,
    detail: Any,
) -> T:
    began, status = now(), "ok"
    try:
        return await coroutine
    except BaseException as error:
        status = status_of(error)
        raise
    finally:
        record.step(kind, name, began, now(), status, store, detail)


def behind[T](now: Callable[[], float], name: str, work: Callable[[], Coroutine[Any, Any, T]]) -> Callable[..., Any]:
    """Wrap `work`, which will outlive the current call, as a phase of that call.

    Without sinks, the argument is returned unchanged.
    """
    record = _current.get()
    if record is None:
        return work

    async def observed() -> T:
        token = _current.set(record)
        try:
            return await as_step(now, "phase", name, work())
        finally:
            reset_variable(token)

    return observed


def frame(size: int) -> None:
    """Tell the sinks that a message with `size` commands is sent."""
    for on_frame in _on_frame:
        try:
            on_frame(size)
        except Exception as error:
            pass_interrupt()
            _on_fault(on_frame, error)


def gave_up(error: BaseException) -> None:
    """Tell the sinks that a transaction is not retried again."""
    for sink in _sinks:
        try:
            sink.on_give_up(error)
        except Exception as fault:
            pass_interrupt()
            _on_fault(sink.on_give_up, fault)


def forget_record() -> None:
    """Detach the current task from the call that started it, because the task now works for several calls."""
    if _current.get() is not None:
        _current.set(None)


# --- the process's sinks ----------------------------------------------------------------------------------------------


def sinks() -> tuple[Sink, ...]:
    """Return the installed sinks in order."""
    return _sinks


def records_runs() -> bool:
    """Return True if a sink wants the records of `run`."""
    return bool(_on_run_end)


def install(sink: Sink) -> None:
    """Send all calls of all clients to `sink` from now on. Idempotent."""
    with _lock:
        is_first = not _sinks
        if sink not in _sinks:
            _set_sinks((*_sinks, sink))
    if is_first:
        _notify()


def remove(sink: Sink) -> None:
    """Remove `sink`. No effect if it is not installed."""
    with _lock:
        was_there = sink in _sinks
        if was_there:
            _set_sinks(tuple(other for other in _sinks if other is not sink))
            _faulty.discard(id(sink))
    if was_there and not _sinks:
        _notify()


def on_change(listener: Callable[[bool], None]) -> None:
    """Call `listener` with True after the first sink is installed, and with False after the last sink is removed.

    If both happen at the same time in two threads, the last call has the correct value.
    """
    _listeners.append(listener)


def _set_sinks(sinks: tuple[Sink, ...]) -> None:
    global _sinks, _on_begin, _on_step, _on_end, _on_run_begin, _on_run_end, _on_frame, _is_idle

    def overridden(name: str) -> tuple[Any, ...]:
        methods = (getattr(sink, name, None) for sink in sinks)
        return tuple(one for one in methods if one and getattr(one, "__func__", None) is not getattr(Sink, name))

    _sinks = sinks
    _on_begin = overridden("on_begin")
    _on_step = overridden("on_step")
    _on_end = overridden("on_end")
    _on_run_begin = overridden("on_run_begin")
    _on_run_end = overridden("on_run_end")
    _on_frame = overridden("on_frame")
    _is_idle = getattr(sinks[0], "is_idle", None) if len(sinks) == 1 else None


def _notify() -> None:
    # The lock ensures that the last call of a listener has the current value.
    with _notifying:
        for listener in _listeners:
            listener(bool(_sinks))


# --- trace ids of calls -----------------------------------------------------------------------------------------------


def ids_of(record: CallRecord) -> tuple[str, str]:
    """Return a call's hexadecimal trace id and span id: those of its span or of the ambient context, or ""."""
    ids: tuple[str, str] | None = record.extra.get("trace") if record.extra is not None else None
    if ids is not None:  # set by `observe.tracing`
        return ids
    context = record.context
    return (context.trace_id or "", context.span_id or "") if context is not None else ("", "")
