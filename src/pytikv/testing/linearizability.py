"""Check whether a history is linearizable. Operations are put, delete, get, compare-and-swap and put_if_absent.

A history is linearizable if each operation can be assigned one moment between its invocation and its response, such
that executing the operations in this order gives the recorded responses. This holds for a history exactly if it holds
for each key (Herlihy and Wing, 1990), so each key is checked separately.

The search is that of Wing and Gong (1993) with Lowe's cache (2017), as in porcupine. Any operation invoked before the
first open response can be next. The search applies that operation to a model, continues, and backtracks if nothing
fits. A combination of executed operations and current value is never tried twice. Three rules keep the search small:

* an operation that changes nothing and whose response fits the current value is taken immediately, without
  backtracking;
* an undetermined operation is never *required*: the search ends when all operations with a response are placed;
* an undetermined write whose value nobody read or compared with is ignored.

The problem is NP-complete, so the number of steps is limited. If they are used up, the result is `Verdict.UNKNOWN`. The
limit counts steps and not seconds, so that the result is the same on every machine.
"""

import dataclasses
import enum
from collections.abc import Iterable

from pytikv.testing.history import History, Kind, Operation, Status

DEFAULT_STEPS = 1_000_000
"""Maximum number of steps for one key. A step takes one or two microseconds."""

_SHOWN = 12


class Verdict(enum.Enum):
    """The result of a check."""

    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNKNOWN = "unknown"


class NotLinearizable(AssertionError):
    """Raised by `Report.raise_for_violation`. The message describes the problem for each key."""


@dataclasses.dataclass(frozen=True, slots=True)
class KeyReport:
    """The result for one key.

    `order` is a linearization, or the longest partial order that was found. In that case `stuck` contains the
    operations that could not come next, and `value` the register's value at that point.
    """

    key: bytes
    verdict: Verdict
    operations: int
    steps: int
    order: tuple[Operation, ...] = ()
    stuck: tuple[Operation, ...] = ()
    value: bytes | None = None

    def describe(self) -> str:
        """Return a summary of a few lines."""
        head = f"key {self.key!r}: {self.verdict.value} ({self.operations} operations, {self.steps} steps)"
        if self.verdict is not Verdict.VIOLATION:
            return head
        lines = [head, f"{len(self.order)} operations can be ordered like this, with the final value {self.value!r}:"]
        if len(self.order) > _SHOWN:
            lines.append("  ...")
        lines += [f"  {op.describe()}" for op in self.order[-_SHOWN:]]
        lines.append("none of these can come next:")
        lines += [f"  {op.describe()}" for op in self.stuck[:_SHOWN]]
        return "\n".join(lines)


@dataclasses.dataclass(frozen=True, slots=True)
class Report:
    """The result for a whole history. `verdict` is the worst one of all keys."""

    verdict: Verdict
    keys: tuple[KeyReport, ...]

    def describe(self) -> str:
        """Describe the keys with a problem, or return one line if there are none."""
        bad = [key.describe() for key in self.keys if key.verdict is not Verdict.LINEARIZABLE]
        total = sum(key.operations for key in self.keys)
        return "\n".join(bad) or f"linearizable: {total} operations on {len(self.keys)} keys"

    def raise_for_violation(self) -> None:
        """Raise NotLinearizable unless the verdict is LINEARIZABLE."""
        if self.verdict is not Verdict.LINEARIZABLE:
            raise NotLinearizable(self.describe())


def check(history: History, *, initial: bytes | None = None, steps: int = DEFAULT_STEPS) -> Report:
    """Check all keys of a history. `initial` is the value of each key at the start, `steps` the limit per key."""
    keys = tuple(check_key(ops, initial=initial, steps=steps) for ops in history.by_key().values())
    found = {key.verdict for key in keys}
    for verdict in (Verdict.VIOLATION, Verdict.UNKNOWN):
        if verdict in found:
            return Report(verdict, keys)
    return Report(Verdict.LINEARIZABLE, keys)


def check_key(
    operations: Iterable[Operation], *, initial: bytes | None = None, steps: int = DEFAULT_STEPS
) -> KeyReport:
    """Check the operations of one key."""
    everything = list(operations)
    search = _Search(_relevant(everything), initial, steps)
    verdict = search.run()
    key = everything[0].key if everything else b""
    if verdict is Verdict.VIOLATION:
        order, stuck, value = search.best
        return KeyReport(key, verdict, len(everything), search.steps, order, stuck, value)
    order = tuple(entry.operation for entry in search.done)
    return KeyReport(key, verdict, len(everything), search.steps, order if verdict is Verdict.LINEARIZABLE else ())


def _relevant(operations: list[Operation]) -> list[Operation]:
    """Omit what cannot affect the result: failed operations, reads without a response, writes that nobody saw."""
    seen = {op.expected for op in operations if op.kind in (Kind.CAS, Kind.PUT_IF_ABSENT)}
    seen |= {op.read for op in operations if op.status is Status.OK and op.kind not in (Kind.PUT, Kind.DELETE)}
    may_see_any = any(map(_saw_some_value, operations))

    def matters(op: Operation) -> bool:
        if op.status is Status.UNDETERMINED:
            return op.kind is not Kind.GET and (may_see_any or _writes(op) in seen)
        return op.status is Status.OK

    return [op for op in operations if matters(op)]


def _saw_some_value(op: Operation) -> bool:
    """Return True for a refused `add`, which shows that the key existed but not its value."""
    return op.kind is Kind.PUT_IF_ABSENT and op.status is Status.OK and not op.swapped and op.read is None


def _writes(op: Operation) -> bytes | None:
    return None if op.kind is Kind.DELETE else op.value


def _step(op: Operation, value: bytes | None) -> tuple[bool, bytes | None]:
    """Apply an operation to a register. Return whether its recorded response fits, and the new value."""
    known = op.status is Status.OK
    if op.kind is Kind.GET:
        return op.read == value, value
    if op.kind is Kind.PUT or op.kind is Kind.DELETE:
        return True, _writes(op)
    swaps = value == op.expected if op.kind is Kind.CAS else value is None
    fits = not known or (op.swapped == swaps and (op.read == value or _saw_some_value(op)))
    return fits, op.value if swaps else value


def _harmless(op: Operation, unchanged: bool) -> bool:
    """Tell whether an operation that fits now needs no alternative. (A put does: it may be needed later.)"""
    return unchanged and op.status is Status.OK and op.kind not in (Kind.PUT, Kind.DELETE)


class _Entry:
    """An event in a doubly linked ring. Only an invocation has a `bit`; a response and the head have 0."""

    __slots__ = ("answer", "bit", "next", "operation", "previous")

    def __init__(self, operation: Operation, bit: int = 0) -> None:
        self.operation = operation
        self.bit = bit
        self.answer: _Entry | None = None  # for an invocation; None if it is undetermined
        self.previous: _Entry = self
        self.next: _Entry = self

    def unlink(self) -> None:
        self.previous.next = self.next
        self.next.previous = self.previous

    def relink(self) -> None:
        self.previous.next = self
        self.next.previous = self


class _Search:
    """The state of the search: remaining events, executed operations, and combinations already tried."""

    def __init__(self, operations: list[Operation], initial: bytes | None, limit: int) -> None:
        self._head = _event_list(operations)
        self._required = sum(op.status is Status.OK for op in operations)
        self._limit = limit
        self._value = initial
        self._mask = 0
        self._seen: set[tuple[int, bytes | None]] = set()
        self._undo: list[tuple[bytes | None, bool]] = []
        """The value before each step, and whether there are alternatives."""
        self.done: list[_Entry] = []
        self.steps = 0
        self.best: tuple[tuple[Operation, ...], tuple[Operation, ...], bytes | None] = ((), (), initial)
        self._deepest = -1

    def run(self) -> Verdict:
        entry = self._head.next
        while self._required:
            self.steps += 1
            if self.steps > self._limit:
                return Verdict.UNKNOWN
            if entry.bit:
                entry = self._head.next if self._take(entry) else entry.next
                continue
            # At the first open response or the end of the list: no operation fits, so backtrack.
            self._note_stuck()
            undone = self._step_back()
            if undone is None:
                return Verdict.VIOLATION
            entry = undone.next
        return Verdict.LINEARIZABLE

    def _take(self, entry: _Entry) -> bool:
        """Execute the operation if its response fits and the result was not tried before."""
        fits, value = _step(entry.operation, self._value)
        if not fits:
            return False
        mask = self._mask | entry.bit
        if (mask, value) in self._seen:
            return False
        self._seen.add((mask, value))
        self._undo.append((self._value, not _harmless(entry.operation, value == self._value)))
        self.done.append(entry)
        self._mask, self._value = mask, value
        entry.unlink()
        if entry.answer is not None:
            entry.answer.unlink()
            self._required -= 1
        return True

    def _step_back(self) -> _Entry | None:
        """Undo the last steps, up to the first step with an alternative. Return None if there is none."""
        while self.done:
            entry = self.done.pop()
            self._value, choice = self._undo.pop()
            self._mask &= ~entry.bit
            if entry.answer is not None:
                entry.answer.relink()
                self._required += 1
            entry.relink()
            if choice:
                return entry
        return None

    def _note_stuck(self) -> None:
        if len(self.done) <= self._deepest:
            return
        self._deepest = len(self.done)
        stuck = []
        entry = self._head.next
        while entry.bit:
            stuck.append(entry.operation)
            entry = entry.next
        self.best = (tuple(e.operation for e in self.done), tuple(stuck), self._value)


def _event_list(operations: list[Operation]) -> _Entry:
    """Return the head of the linked list of all events, ordered by time."""
    events: list[tuple[int, _Entry]] = []
    for number, op in enumerate(operations):
        invocation = _Entry(op, 1 << number)
        events.append((op.invoked, invocation))
        if op.status is Status.OK:
            assert op.returned is not None
            invocation.answer = _Entry(op)
            events.append((op.returned, invocation.answer))
    events.sort(key=lambda event: event[0])
    head = _Entry(Operation(-1, Kind.GET, b"", -1))
    for _, entry in events:
        entry.previous, entry.next = head.previous, head
        entry.relink()
    return head
