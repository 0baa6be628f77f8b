"""Logs as lines of JSON: a handler for the library's logger, and optional lines about calls.

The library logs only background problems, all under the logger ``pytikv``. `install` adds a handler there that writes
`observe.log_lines`, and stops propagation to the root logger, which would print the records twice. With `root=True`,
the handler is added to the root logger and handles all records of the program.

``calls="errors"`` logs each failed call (WARNING), at most `MAX_ERRORS_PER_SECOND` per second; the next line's
`suppressed` counts the others. ``calls="all"`` logs every call (INFO if it succeeds), without a limit. For slow calls
and their phases, see `observe.slow_log`.

A conflict within `run` is no failure, because the transaction is repeated. Only the conflict at which
they give up is a warning.

Each line has the trace id and the tenant of its call, or of the surrounding `pytikv.context` or OpenTelemetry span.
"""

import contextlib
import logging
import sys
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Literal, TextIO

from pytikv.calls.current import current_context
from pytikv.errors import ConfigError, WrongType
from pytikv.observe import telemetry
from pytikv.observe.log_lines import FACTS, call_facts, call_ids, error_facts, error_text, line
from pytikv.observe.slow_log import RateLimit
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import CallRecord, Sink, current_record, is_conflict, is_retried
from pytikv.rt.clock import ambient_clock

MAX_ERRORS_PER_SECOND: Final = 10
_ERRORS_KEPT: Final = 16
Calls = Literal["none", "errors", "all"]
logger: Final = logging.getLogger("pytikv")


class JsonFormatter(logging.Formatter):
    """Formats a record as a line of JSON, for your own handler. `install` creates a formatter for most uses."""

    def __init__(self, service: str = "") -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        """Format a record, without a line break."""
        return line(record, self._service, _around())


def _around() -> dict[str, Any]:
    """Return the ids of the current call, `pytikv.context` or span."""
    record = current_record()
    if record is not None:
        return call_ids(record)
    # If the module is not loaded, tracing is off and the module is not needed.
    tracing = sys.modules.get("pytikv.observe.tracing")
    span = tracing.current_ids() if tracing is not None else None
    context = current_context()
    if context is None:
        return {} if span is None else {"trace_id": span[0], "span_id": span[1]}
    trace_id, span_id = span or (context.trace_id, context.span_id)
    return {"trace_id": trace_id, "span_id": span_id, "tenant": context.tenant_id}


class CallLog(Sink):
    """The sink that logs calls when they end."""

    def __init__(self, calls: Calls) -> None:
        self._every = calls == "all"
        self._limit = RateLimit(MAX_ERRORS_PER_SECOND)
        self._key = f"logged by {id(self)}"
        """Where the `extra` of a running table operation has the last errors that were logged within it."""

    def on_end(self, record: CallRecord) -> None:
        """Log a call. An operation of a table gets a line only for an error that none of its calls has logged."""
        error = record.error
        if table_of(record) is not None:
            logged = (record.extra or {}).pop(self._key, ())
            if isinstance(error, Exception) and not is_conflict(error) and not any(error is one for one in logged):
                self._log_failure(record, error)
        elif error is not None and not is_retried(record):
            self._log_failure(record, error)
        elif self._every and logger.isEnabledFor(logging.INFO):
            text = record.method if error is None else f"{record.method} met a conflict: {error_text(error)}"
            logger.info("%s", text, extra={FACTS: call_facts(record)})

    def on_give_up(self, error: BaseException) -> None:
        """Log the conflict that ends a transaction. Other errors were logged with their calls."""
        if is_conflict(error):
            self._warn("transaction", error, lambda: error_facts(error), ambient_clock.get()())

    def _log_failure(self, record: CallRecord, error: BaseException) -> None:
        self._warn(record.method, error, lambda: call_facts(record), record.ended or record.began)
        # One error cancels all parallel calls, whose cancellations must not push it out.
        if not isinstance(error, Exception):
            return
        outer = record.parent
        while outer is not None:
            if outer.ended is None and table_of(outer) is not None:
                outer.extra = outer.extra or {}
                outer.extra.setdefault(self._key, deque(maxlen=_ERRORS_KEPT)).append(error)
            outer = outer.parent

    def _warn(self, what: str, error: BaseException, facts: Callable[[], dict[str, Any]], now: float) -> None:
        suppressed = 0 if self._every else self._limit.take(now)
        if suppressed is not None:
            extra = {FACTS: facts(), "suppressed": suppressed} if suppressed else {FACTS: facts()}
            logger.warning("%s failed: %s", what, error_text(error), extra=extra)


class JsonLogging:
    """The result of `install`. `close`, or leaving a `with` block, restores the previous logging."""

    def __init__(self, target: logging.Logger, handler: logging.Handler, level: int, sink: CallLog | None) -> None:
        self._undo = undo = contextlib.ExitStack()
        undo.callback(handler.close)
        undo.callback(target.setLevel, target.level)
        undo.callback(setattr, target, "propagate", target.propagate)
        undo.callback(target.removeHandler, handler)
        target.addHandler(handler)
        target.setLevel(level)
        if target.parent is not None:
            target.propagate = False
        if sink is not None:
            undo.callback(telemetry.remove, sink)
            telemetry.install(sink)

    def close(self) -> None:
        """Remove the handler and restore the logger's level. Idempotent. Does not close the stream."""
        self._undo.close()

    def __enter__(self) -> JsonLogging:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def install(stream: TextIO | None, level: int | str, service: str, *, root: bool, calls: Calls) -> JsonLogging:
    """See `pytikv.logging.json`."""
    if calls not in ("none", "errors", "all"):
        raise ConfigError(f"calls must be 'none', 'errors' or 'all', not {calls!r}")
    number = logging.getLevelNamesMapping().get(level.upper()) if isinstance(level, str) else level
    if not isinstance(number, int) or isinstance(number, bool):
        raise ConfigError(f"level must be DEBUG, INFO, WARNING, ERROR, CRITICAL or a number, not {level!r}")
    if stream is not None and not callable(getattr(stream, "write", None)):
        raise WrongType(f"stream must be a text file to write to, not {type(stream).__name__}")
    if not isinstance(service, str):
        raise WrongType(f"service must be a string, not {type(service).__name__}")
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonFormatter(service))
    target = logging.getLogger() if root else logger
    return JsonLogging(target, handler, number, None if calls == "none" else CallLog(calls))
