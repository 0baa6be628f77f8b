"""The slow-call log: a WARNING for each call over a given duration, with the times of its parts and its problems.

Enabled by the connect option ``slow_log=0.1`` (seconds; off by default) for the calls of that client. The message is
for people. The JSON form (`pytikv.logging.json`) has the fields of a call and these:

    phases       milliseconds by what they were spent on: "client", "network s1:20160", "server s1:20160",
                 "lock wait read", "turn wait key ?", "back-off regionMiss", "timestamps", ...; the sum is
                 `duration_ms` (`observe.attribution`)
    txn_phases   milliseconds of prewrite, check, commit and rollback, whose details are in `phases`
    rpcs         number of requests; `retries`: number of waits before a retry
    causes       the distinct problems: failed RPCs as "KvGet s1:20160 UNAVAILABLE", back-offs by kind
    suppressed   number of slow calls since the last line that were not logged

An operation of a table in a transaction or snapshot has one line, for all its calls together. It names the table, and
for a query the index and the rows that were read and returned. If the pages of a `query` are slow only in sum, it has a
line at its end, with `pages` instead of the phases. An operation on a whole table has a line without phases,
besides those of its slow calls.

Limits: `MAX_PER_SECOND` lines per second and process, `MAX_CAUSES` causes and `MAX_PHASES` phases per line (the
longest, with the rest as "other").
"""

import copy
import logging
from collections import Counter, defaultdict
from typing import Any, Final

from pytikv.observe import telemetry
from pytikv.observe.attribution import Call, Part, attribute_call
from pytikv.observe.log_lines import FACTS, call_facts
from pytikv.observe.redaction import without_keys
from pytikv.observe.tables import table_of
from pytikv.observe.telemetry import MAX_STEPS, CallRecord, Sink
from pytikv.rt.locks import mutex

# --- rate limit -------------------------------------------------------------------------------------------------------


class RateLimit:
    """Allows `per_second` events per second. Thread-safe."""

    def __init__(self, per_second: int) -> None:
        self._per_second = per_second
        self._lock = mutex()
        self._began = float("-inf")
        self._passed = 0
        self._suppressed = 0

    def take(self, now: float) -> int | None:
        """Return None to suppress an event.

        Otherwise, return the number of lines that were suppressed since the last allowed line.
        `now`: monotonic seconds. If the clock goes back, a new second starts.
        """
        with self._lock:
            if not 0 <= now - self._began < 1.0:
                self._began, self._passed = now, 0
            if self._passed >= self._per_second:
                self._suppressed += 1
                return None
            self._passed += 1
            suppressed, self._suppressed = self._suppressed, 0
            return suppressed


# --- slow log ---------------------------------------------------------------------------------------------------------

MAX_PER_SECOND: Final = 10
MAX_CAUSES: Final = 8
MAX_PHASES: Final = 12
_NAMED_PARTS: Final = (Part.TURN, Part.LOCK_WAIT, Part.BACKOFF, Part.QUEUE)
_STEPS: Final = "slow_log"
"""The name in `CallRecord.extra` of the steps of an operation's calls."""
logger: Final = logging.getLogger("pytikv.slow")


class SlowLog(Sink):
    """The sink. It ignores clients whose `Telemetry.slow_s` is None."""

    def __init__(self) -> None:
        self._limit = RateLimit(MAX_PER_SECOND)

    def on_end(self, record: CallRecord) -> None:
        """Log a slow call."""
        limit_s, ended = record.telemetry.slow_s, record.ended
        if limit_s is None or ended is None or _joins_operation(record):
            return
        is_slow = ended - record.began >= limit_s
        total = _query_total(record, ended - record.began)
        if not is_slow and (total is None or total["duration_ms"] < limit_s * 1e3):
            return
        suppressed = self._limit.take(ended)
        if suppressed is None or not logger.isEnabledFor(logging.WARNING):
            return
        facts = slow_facts(record) if is_slow else call_facts(record) | (total or {})
        state = "" if record.status == "ok" else f" and failed ({record.status})"
        more = f"; {suppressed} more were not logged" if suppressed else ""
        logger.warning(
            "%s took %g ms%s%s%s",
            f"{record.method} of table {facts['table']!r}" if "table" in facts else record.method,
            facts["duration_ms"],
            state,
            _details(facts),
            more,
            extra={FACTS: {**facts, "suppressed": suppressed or None}},
        )


def _details(facts: dict[str, Any]) -> str:
    """Return the part of a message that follows the duration."""
    parts = []
    if "rows_read" in facts:
        way = f"index {facts['index']!r}" if "index" in facts else "the key"
        pages = f" in {facts['pages']} pages" if "pages" in facts else ""
        parts.append(f"read {facts['rows_read']} rows by {way}{pages} and returned {facts['rows_returned']}")
    if "phases" in facts:
        parts.append(", ".join(f"{name} {ms:g}" for name, ms in facts["phases"].items()))
    return f": {'; '.join(parts)}" if parts else ""


def _joins_operation(record: CallRecord) -> bool:
    """Give the steps of a call to the table operation that will be logged in its place. False: there is none."""
    around = record.parent
    if around is None or around.ended is not None or table_of(record) is not None or not _is_in_transaction(around):
        return False
    around.extra = {} if around.extra is None else around.extra
    steps = around.extra.setdefault(_STEPS, [])
    steps += record.steps[: MAX_STEPS - len(steps)]
    return True


def _is_in_transaction(record: CallRecord) -> bool:
    """Tell whether a record is that of a table operation in a transaction or snapshot."""
    return table_of(record) is not None and "start_ts" in (record.attributes or ())


def _query_total(record: CallRecord, seconds: float) -> dict[str, Any] | None:
    """Add a page of a query to the earlier ones. After the last page, return their sums if there were several."""
    noted = record.attributes or {}
    if "query" not in noted:
        return None
    total = noted["query"].setdefault(_STEPS, {"duration_ms": 0.0, "rows_read": 0, "rows_returned": 0, "pages": 0})
    total["duration_ms"] = round(total["duration_ms"] + seconds * 1e3, 3)
    total["rows_read"] += noted["rows_read"]
    total["rows_returned"] += noted["rows_returned"]
    total["pages"] += noted["rows_read"] > 0
    return total if noted["is_end"] and total["pages"] > 1 else None


# --- enabled while a client needs it ----------------------------------------------------------------------------------

_sink: Final = SlowLog()
_holders: Final[set[int]] = set()


def hold(holder: object) -> None:
    """Enable the log until `release` for the same holder. Uses no lock, which a fork could leave locked."""
    _holders.add(id(holder))
    telemetry.install(_sink)


def release(holder: object) -> None:
    """Disable the log unless other holders still need it. Does nothing for an object that is not a holder."""
    if id(holder) in _holders:
        _holders.discard(id(holder))
        if not _holders:
            telemetry.remove(_sink)
            # Another holder may have arrived meanwhile.
            if _holders:
                telemetry.install(_sink)


# --- fields of a line -------------------------------------------------------------------------------------------------


def slow_facts(record: CallRecord) -> dict[str, Any]:
    """Return the fields of a line."""
    if table_of(record) is not None:
        if not _is_in_transaction(record):
            return call_facts(record)
        whole = copy.copy(record)
        whole.steps = [*record.steps, *(record.extra or {}).get(_STEPS, ())]
        record = whole
    kinds = Counter(step.kind for step in record.steps)
    causes: dict[str, None] = {}
    txn_phases: defaultdict[str, float] = defaultdict(float)
    for step in record.steps:
        if step.kind == "rpc" and step.status != "ok":
            causes[f"{step.name} {step.store} {step.status}"] = None
        elif step.kind == "backoff":
            causes[step.name] = None
        elif step.kind == "phase":
            txn_phases[step.name] += (step.ended - step.began) * 1e3
    found = call_facts(record)
    found["phases"] = phases(record)
    found["txn_phases"] = {name: round(ms, 3) for name, ms in txn_phases.items()} or None
    found["rpcs"] = kinds["rpc"]
    found["retries"] = kinds["backoff"] or None
    found["causes"] = list(causes)[:MAX_CAUSES] or None
    return {name: value for name, value in found.items() if value is not None}


def phases(record: CallRecord) -> dict[str, float]:
    """Return the milliseconds of a call by what they were spent on, longest first. The sum is its duration."""
    sums: defaultdict[str, float] = defaultdict(float)
    for slot, seconds in attribute_call(Call.of(record)).items():
        about = slot.store or (slot.name if slot.part in _NAMED_PARTS else "")
        if slot.part is Part.TURN:
            about = without_keys(about)
        sums[f"{slot.part.value} {about}".rstrip()] += seconds * 1e3
    longest = sorted(sums.items(), key=lambda item: -item[1])
    found = {name: round(ms, 3) for name, ms in longest[:MAX_PHASES]}
    rest = sum(ms for _, ms in longest[MAX_PHASES:])
    return {**found, "other": round(rest, 3)} if rest else found
