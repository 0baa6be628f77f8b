"""Traces: a span for each call, through the API of OpenTelemetry (extra ``tracing``). You bring SDK and exporter.

    pytikv.tracing.enable()              # or the connect option tracing=True, or PYTIKV_TRACING=1
    pytikv.tracing.enable(provider)      # another provider than the global one

Each call has a span of kind CLIENT. RPCs and waits for timestamps, locks and turns are child spans. Other steps (waits
before a retry, region look-ups, new connections, phases of a transaction, hedges) are events with a start time and
`tikv.duration_ms`. Names and attributes: `observe.semconv`.

`run` has a span too, with a child for each attempt. A conflict inside it is an event and sets no error status, because
it is retried. If `run` gives up, its own span has the error.

**Parent**: the span of the surrounding call, otherwise the current span of OpenTelemetry, otherwise the trace
of `pytikv.context` (which `from_headers` reads from an incoming request). During a call, its span is the current span
for OpenTelemetry and `pytikv.context`, so stores receive its ids: in `kvrpcpb.Context` and, for calls with their own
stream, as `traceparent`.

**Cost**: nothing while switched off, and almost nothing until a provider is set. A span that the sampler drops has no
children, events or attributes, but logs and exemplars still show its ids (`telemetry.ids_of`).

A slow or broken exporter does not affect calls: the SDK exports in its own thread, and `telemetry` catches exceptions
of this sink.

`telemetry.MAX_STEPS` limits the children and events of a call; `tikv.steps_dropped` counts the others. Work that goes
on after a call, such as committing secondary keys, has child spans that start after their parent has ended.

`enable` applies to all clients of the process, including existing clients.
"""

from contextvars import ContextVar, Token
from typing import Any, Final

from pytikv._support.context_vars import reset_variable
from pytikv._support.interrupts import pass_interrupt
from pytikv._version import __version__
from pytikv.calls import current as ambient
from pytikv.errors import ConfigError, KeyExists, WrongType
from pytikv.observe import telemetry
from pytikv.observe.log_lines import error_text
from pytikv.observe.semconv import MAX_TEXT, call_attributes, span_name, step_attributes, step_name, target_attributes
from pytikv.observe.telemetry import (
    MAX_STEPS,
    RUN,
    CallRecord,
    CallStep,
    RunRecord,
    Sink,
    is_conflict,
    is_retried,
)
from pytikv.rt.locks import OuterMutex

try:
    from opentelemetry import context as contexts
    from opentelemetry import trace
    from opentelemetry.context import Context
    from opentelemetry.trace import (
        INVALID_SPAN,
        NonRecordingSpan,
        Span,
        SpanContext,
        SpanKind,
        StatusCode,
        TraceFlags,
        TracerProvider,
        TraceState,
    )
except ImportError:
    raise ConfigError('tracing needs opentelemetry-api: pip install "pytikv[tracing]"') from None


_SCHEMA_URL: Final = "https://opentelemetry.io/schemas/1.45.0"
_SPANS: Final = {
    "rpc": SpanKind.CLIENT,
    "tso": SpanKind.CLIENT,
    "lock_wait": SpanKind.INTERNAL,
    "turn": SpanKind.INTERNAL,
}
_NOWHERE: Final = Context()
_CONFLICT: Final = "conflict"
_TRACE: Final = "trace"
_STATE: Final = "tracing"

_current_run: ContextVar[RunRecord | None] = ContextVar("pytikv_run", default=None)
"""The innermost `run` or attempt that has a span."""


class _Open:
    """The span of a running call and its context."""

    __slots__ = ("_ambient", "_token", "children", "context", "offset_s", "span")

    def __init__(self, span: Span, ids: tuple[str, str], offset_s: float) -> None:
        self.span = span
        self.offset_s = offset_s
        self.context = trace.set_span_in_context(span)
        self.children = 0
        self._token: Token[Context] = contexts.attach(self.context)
        self._ambient = ambient.context(trace_id=ids[0], span_id=ids[1])
        self._ambient.__enter__()

    def at(self, moment: float) -> int:
        """Convert a value of the runtime's `now()` to Unix nanoseconds, by the wall clock at the start of the call."""
        return int((moment + self.offset_s) * 1e9)

    def leave(self) -> None:
        """Restore the context from before the call."""
        try:
            self._ambient.__exit__(None, None, None)
        except ValueError:
            # An abandoned call is closed in another context, where there is nothing to restore.
            pass_interrupt()
            return
        _detach(self._token)


class _OpenRun:
    """The span of a running `run` or attempt.

    It is the current span even if the sampler has dropped it, so that the calls inside start no traces of their own.
    """

    __slots__ = ("_run_token", "_token", "offset_s", "span")

    def __init__(self, record: RunRecord, span: Span, offset_s: float) -> None:
        self.span = span
        self.offset_s = offset_s
        self._token: Token[Context] = contexts.attach(trace.set_span_in_context(span))
        self._run_token = _current_run.set(record)

    def leave(self) -> None:
        """Restore the context from before the span."""
        if reset_variable(self._run_token):
            _detach(self._token)


def _detach(token: Token[Context]) -> None:
    # `detach` would drop the exception of a signal handler. Only a plug-in's context has other tokens.
    if type(token) is Token:
        token.var.reset(token)
    else:
        contexts.detach(token)


class Tracing(Sink):
    """The sink that creates spans. Created by `enable`. `close`, or leaving its `with` block, switches tracing off."""

    def __init__(self, tracer_provider: TracerProvider | None = None) -> None:
        self._tracer = trace.get_tracer("pytikv", __version__, tracer_provider, schema_url=_SCHEMA_URL)
        self._is_awake = False

    def close(self) -> None:
        """Switch tracing off for the process. No effect if another `Tracing` has replaced this one."""
        global _on
        with _lock:
            telemetry.remove(self)
            if _on is self:
                _on = None

    def __enter__(self) -> Tracing:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def is_idle(self) -> bool:
        """Return whether no provider has been set yet, so that spans would be lost."""
        if self._is_awake:
            return False
        # Only the API's no-op tracer returns this object for a span without a parent.
        self._is_awake = self._tracer.start_span("", _NOWHERE) is not INVALID_SPAN
        return not self._is_awake

    def _start(self, record: CallRecord, kind: SpanKind) -> tuple[Span, dict[str, Any], float] | None:
        """Start a span, and note its ids in `record.extra`. Return None if there is no provider.

        Otherwise return the span, `record.extra`, and the seconds by which the wall clock is ahead of `now()`.
        """
        if not self._is_awake and self.is_idle():
            return None
        target = record.telemetry.target
        began = record.began
        offset_s = record.telemetry.wall_time(began) - began
        span = self._tracer.start_span(
            span_name(record),
            _parent(record),
            kind,
            target_attributes(target, record.method),
            start_time=int((began + offset_s) * 1e9),
        )
        context = span.get_span_context()
        if not context.is_valid:
            return None
        extra = record.extra = {} if record.extra is None else record.extra
        extra[_TRACE] = f"{context.trace_id:032x}", f"{context.span_id:016x}"
        return span, extra, offset_s

    def on_begin(self, record: CallRecord) -> None:
        """Start the span of a call."""
        started = self._start(record, SpanKind.CLIENT)
        if started is None:
            return
        span, extra, offset_s = started
        if span.is_recording():
            extra[_STATE] = _Open(span, extra[_TRACE], offset_s)

    def on_run_begin(self, record: RunRecord) -> None:
        """Start the span of a `run` or an attempt."""
        started = self._start(record, SpanKind.CLIENT if record.method == RUN else SpanKind.INTERNAL)
        if started is None:
            return
        span, extra, offset_s = started
        extra[_STATE] = _OpenRun(record, span, offset_s)

    def on_run_end(self, record: RunRecord) -> None:
        """End the span of a `run` or an attempt."""
        open_run = None if record.extra is None else record.extra.pop(_STATE, None)
        if open_run is None:
            return
        open_run.leave()
        if open_run.span.is_recording():
            is_lost_attempt = record.method != RUN and is_conflict(record.error)
            _end(open_run.span, record, open_run.offset_s, _CONFLICT if is_lost_attempt else None)

    def on_step(self, record: CallRecord, step: CallStep) -> None:
        """Add a child span or an event."""
        open_span = _state(record)
        if open_span is None:
            return
        open_span.children += 1
        if open_span.children > MAX_STEPS:
            return
        began = open_span.at(step.began)
        if step.kind not in _SPANS:
            if record.ended is None:
                open_span.span.add_event(step_name(step), step_attributes(step), began)
            return
        attributes = step_attributes(step)
        # A wait usually ends with a conflict. The span of the call tells whether an error is retried or raised.
        if step.kind == "lock_wait" and _is_in_retry_loop(record):
            attributes.pop("error.type", None)
        # This is how the client finds out what an older server lacks. Without a fallback, the span of the call fails.
        if step.kind == "rpc" and step.status == "UNIMPLEMENTED":
            del attributes["error.type"]
        child = self._tracer.start_span(
            step_name(step), open_span.context, _SPANS[step.kind], attributes, start_time=began
        )
        if "error.type" in attributes:
            child.set_status(StatusCode.ERROR)
        child.end(open_span.at(step.ended))

    def on_end(self, record: CallRecord) -> None:
        """End the span of a call."""
        open_span = _state(record)
        if open_span is None:
            return
        span = open_span.span
        open_span.leave()
        if open_span.children > MAX_STEPS:
            span.set_attribute("tikv.steps_dropped", open_span.children - MAX_STEPS)
        _end(span, record, open_span.offset_s, _event_of(record))


def _event_of(record: CallRecord) -> str | None:
    """Return the event for an error that a retry may follow, or None. Without a retry, the span of `run` fails."""
    if record.error is None:
        return None
    if is_retried(record) or (is_conflict(record.error) and _is_in_retry_loop(record)):
        return _CONFLICT
    if _running() is None:
        return None
    # A retry follows if an earlier read has missed the key, or if a batch has guessed that the key is new.
    if isinstance(record.error, KeyExists):
        return _CONFLICT
    # A task group cancels its other calls when one has a conflict.
    return "cancelled" if record.status == "cancelled" else None


def _is_in_retry_loop(record: CallRecord) -> bool:
    return "retries_conflicts" in (record.attributes or ()) or _running() is not None


def _end(span: Span, record: CallRecord, offset_s: float, event: str | None) -> None:
    """End a span. With an `event`, the record's error does not make the span fail."""
    ended = int(((record.began if record.ended is None else record.ended) + offset_s) * 1e9)
    attributes = call_attributes(record)
    if record.error is not None:
        text = error_text(record.error, MAX_TEXT)
        if event is None:
            span.set_status(StatusCode.ERROR, text)
        else:
            code = attributes.pop("error.type")
            span.add_event(event, {"tikv.conflict": code, "tikv.detail": text} if event == _CONFLICT else None, ended)
    if attributes:
        span.set_attributes(attributes)
    span.end(ended)


def _running() -> RunRecord | None:
    """Return the `run` or attempt around the caller, or None. A task may outlive the attempt that started it."""
    record = _current_run.get()
    return record if record is not None and record.ended is None else None


def _state(record: CallRecord) -> _Open | None:
    state: Any = record.extra.get(_STATE) if record.extra is not None else None
    return state if isinstance(state, _Open) else None


def _parent(record: CallRecord) -> Context | None:
    """Return the context of the parent span, or None for OpenTelemetry's current span."""
    around = _state(record.parent) if record.parent is not None else None
    if around is not None:
        # A `run` inside the surrounding call is nearer, and its span is the current span.
        run = _running()
        return None if run is not None and run.parent is record.parent else around.context
    whose = record.context
    if whose is None or whose.trace_id is None or whose.span_id is None:
        return None
    if trace.get_current_span() is not INVALID_SPAN:
        return None
    parent = SpanContext(
        int(whose.trace_id, 16),
        int(whose.span_id, 16),
        is_remote=True,
        trace_flags=TraceFlags(whose.trace_flags),
        trace_state=TraceState.from_header([whose.tracestate]),
    )
    return trace.set_span_in_context(NonRecordingSpan(parent))


def current_ids() -> tuple[str, str] | None:
    """Return the hexadecimal trace id and span id of OpenTelemetry's current span, or None."""
    context = trace.get_current_span().get_span_context()
    return (f"{context.trace_id:032x}", f"{context.span_id:016x}") if context.is_valid else None


# --- on and off, for the process --------------------------------------------------------------------------------------

_on: Tracing | None = None
_lock = OuterMutex()


def enable(tracer_provider: TracerProvider | None = None) -> Tracing:
    """Trace all clients of the process. `close`, or leaving a `with` block, switches tracing off.

    `tracer_provider`: None for the global provider, which may be set later. Repeated calls return the same object; a
    new provider replaces the current provider. Thread-safe. Raises WrongType if the argument is not a TracerProvider.
    """
    global _on
    if tracer_provider is not None and not callable(getattr(tracer_provider, "get_tracer", None)):
        raise WrongType(
            f"tracer_provider must be an OpenTelemetry TracerProvider, not {type(tracer_provider).__name__}"
        )
    with _lock:
        previous = _on
        if previous is not None and tracer_provider is None:
            return previous
        _on = Tracing(tracer_provider)
        telemetry.install(_on)
        if previous is not None:
            telemetry.remove(previous)
        return _on


def disable() -> None:
    """Switch tracing off. Does nothing if tracing is already off."""
    if (on := _on) is not None:
        on.close()
