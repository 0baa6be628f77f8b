"""Divide a period among everything that happened in it. The parts add up to the whole.

Calls overlap (tasks, threads), and so do the steps of a call (one request for each region). Rules for each moment:

1. No call is running: the time belongs to the application.
2. Several calls are running: each gets an equal share. A nested call (`run` and its calls) replaces the outer call.
3. No step of a call is running: the time belongs to the client, which is this library (and an embedded store).
4. Several steps of a call are running: only those of the first rank count, each with an equal share. First come waits
   for turns, then waits for locks, then region look-ups, then queues and new connections, then RPCs, back-off and
   timestamps, because the former consist of the latter.
5. The time of an RPC is divided by what the store reported (`rpc_facts`): its own work, its queues, and waits for
   locks. The rest is the network's; so is everything if the store reported nothing.

6. This thread uses CPU time, which also belongs to the client, while requests are running. Only its sum is known. What
   exceeds the time of rule 3 is moved to the client from waits for the network (RPCs without the store's time,
   timestamps, look-ups, new connections), in proportion. With asyncio, this excess may be the CPU time of other tasks.

Phases of a transaction and hedges only mark progress and get no time.

This module uses no clock and no I/O. It takes n log n steps for n calls, and n^2 for the n steps of a call.
"""

import bisect
import enum
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.observe.rpc_facts import server_time_of_step
from pytikv.observe.telemetry import CallRecord, CallStep


class Part(enum.Enum):
    """What time was spent on. The value is the name in reports."""

    APPLICATION = "your code"
    CLIENT = "client"
    NETWORK = "network"
    SERVER = "server"
    SERVER_QUEUE = "server queue"
    LOCK_WAIT = "lock wait"
    BACKOFF = "back-off"
    TSO = "timestamps"
    REGION_LOAD = "region look-up"
    CONNECT = "connect"
    QUEUE = "client queue"
    PROFILE = "this profile"
    TURN = "turn wait"


class Slot(NamedTuple):
    """A destination of time.

    `name`: the RPC, the kind of back-off or lock, or the key or range of a turn. `store`: `host:port`, or empty.
    """

    method: str
    part: Part
    name: str = ""
    store: str = ""


Shares = Mapping[Slot, float]
"""Seconds by slot."""


class Call(NamedTuple):
    """The data kept of a record: its times and steps, with the store's times instead of the bytes of RPCs."""

    number: int
    parent: int | None
    """The number of the surrounding call."""
    method: str
    began: float
    ended: float | None
    steps: Sequence[CallStep] = ()

    @classmethod
    def of(cls, record: CallRecord, number: int = 0, parent: int | None = None) -> Call:
        """Copy the relevant data of a record."""
        steps = [step._replace(detail=server_time_of_step(step)) for step in record.steps if step.kind in _RANKS]
        return cls(number, parent, record.method, record.began, record.ended, steps)


Span = tuple[float, float]
Reading = Callable[[float], float]
"""Returns a clock's value at a given time. Only differences matter."""

_RANKS: Final = {
    "turn": (0, Part.TURN),
    "lock_wait": (1, Part.LOCK_WAIT),
    "region_load": (2, Part.REGION_LOAD),
    "queue": (3, Part.QUEUE),
    "connect": (3, Part.CONNECT),
    "rpc": (4, Part.NETWORK),
    "backoff": (4, Part.BACKOFF),
    "tso": (4, Part.TSO),
}


_CPU_BOUND: Final = frozenset({Part.NETWORK, Part.TSO, Part.REGION_LOAD, Part.CONNECT})


def attribute(calls: Sequence[Call], began: float, ended: float) -> dict[Slot, float]:
    """Divide the time from `began` to `ended` (values of the runtime's `now()`) among `calls`. The sum is the whole.

    A call without an end counts as running until `ended`.
    """
    found: defaultdict[Slot, float] = defaultdict(float)
    own = _own_times(calls, began, ended)
    clock = _SharedClock([span for spans in own for span in spans], began)
    for call, spans in zip(calls, own, strict=True):
        for span in spans:
            _divide(call, span, clock.at, found)
    idle = (ended - began) - clock.busy_s
    if idle > 0:
        found[Slot("", Part.APPLICATION)] += idle
    return dict(found)


def attribute_call(call: Call) -> dict[Slot, float]:
    """Divide the time of a single call. The sum is its duration."""
    found: defaultdict[Slot, float] = defaultdict(float)
    ended = call.ended if call.ended is not None else call.began
    _divide(call, (call.began, ended), float, found)
    return dict(found)


def move_cpu(shares: Shares, cpu_s: float) -> dict[Slot, float]:
    """Apply rule 6. `cpu_s`: CPU time of the thread while calls were running. The sum does not change."""
    found = dict(shares)
    excess_s = cpu_s - sum(seconds for slot, seconds in shares.items() if slot.part is Part.CLIENT)
    waits = {slot: seconds for slot, seconds in shares.items() if slot.part in _CPU_BOUND}
    total_s = sum(waits.values())
    if excess_s <= 0 or total_s <= 0:
        return found
    fraction = min(excess_s / total_s, 1.0)
    for slot, seconds in waits.items():
        own = Slot(slot.method, Part.CLIENT, "in requests")
        found[slot] = seconds - seconds * fraction
        found[own] = found.get(own, 0.0) + seconds * fraction
    return found


# --- among calls ------------------------------------------------------------------------------------------------------


class _SharedClock:
    """A clock that slows down with the number of running calls: it adds up each call's share of every moment."""

    def __init__(self, spans: Sequence[Span], began: float) -> None:
        changes: defaultdict[float, int] = defaultdict(int)
        for begin, end in spans:
            changes[begin] += 1
            changes[end] -= 1
        self._times: list[float] = [began]
        self._shared: list[float] = [0.0]
        self.busy_s = 0.0
        under_way = 0
        for time in sorted(changes):
            passed = time - self._times[-1]
            self._shared.append(self._shared[-1] + (passed / under_way if under_way else 0.0))
            self._times.append(time)
            self.busy_s += passed if under_way else 0.0
            under_way += changes[time]

    def at(self, time: float) -> float:
        index = bisect.bisect_right(self._times, time) - 1
        if index + 1 == len(self._times):
            return self._shared[index]
        low, high = self._times[index], self._times[index + 1]
        return self._shared[index] + (self._shared[index + 1] - self._shared[index]) * (time - low) / (high - low)


def _own_times(calls: Sequence[Call], began: float, ended: float) -> list[list[Span]]:
    """Return when each call is running without a nested call."""
    whole = [(max(call.began, began), ended if call.ended is None else min(call.ended, ended)) for call in calls]
    within: defaultdict[int | None, list[Span]] = defaultdict(list)
    for call, span in zip(calls, whole, strict=True):
        within[call.parent].append(span)
    return [list(_without(span, within[call.number])) for call, span in zip(calls, whole, strict=True)]


def _without(span: Span, taken: Iterable[Span]) -> Iterator[Span]:
    """Yield the parts of a span that are not in `taken`. A span that ends before it begins has none."""
    at, end = span
    for low, high in sorted(taken):
        if at < min(low, end):
            yield at, min(low, end)
        at = max(at, high)
    if at < end:
        yield at, end


# --- within a call ----------------------------------------------------------------------------------------------------


def _divide(call: Call, span: Span, at: Reading, found: defaultdict[Slot, float]) -> None:
    """Divide a span among the steps of a call."""
    begin, end = span
    steps = [step for step in call.steps if step.began < end and step.ended > begin and step.kind in _RANKS]
    if len(steps) > 1:
        _divide_among(call.method, steps, span, at, found)
        return
    own = at(end) - at(begin)
    if steps:  # one step, the most common case
        step = steps[0]
        seconds = at(min(step.ended, end)) - at(max(step.began, begin))
        own -= seconds
        for slot, weight in _slots(call.method, step):
            found[slot] += seconds * weight
    if own > 0:
        found[Slot(call.method, Part.CLIENT)] += own


def _divide_among(
    method: str, steps: Sequence[CallStep], span: Span, at: Reading, found: defaultdict[Slot, float]
) -> None:
    begin, end = span
    slots = [(_RANKS[step.kind][0], step, _slots(method, step)) for step in steps]
    edges = {begin, end}
    for step in steps:
        edges.add(max(step.began, begin))
        edges.add(min(step.ended, end))
    for low, high in itertools.pairwise(sorted(edges)):
        seconds = at(high) - at(low)
        under_way = [one for one in slots if one[1].began <= low and one[1].ended >= high]
        if not under_way:
            found[Slot(method, Part.CLIENT)] += seconds
            continue
        rank = min(one[0] for one in under_way)
        first = [one for one in under_way if one[0] == rank]
        for _, _, weights in first:
            for slot, weight in weights:
                found[slot] += seconds / len(first) * weight


def _slots(method: str, step: CallStep) -> list[tuple[Slot, float]]:
    """Return what a step's time was spent on, with weights that add up to 1."""
    part = _RANKS[step.kind][1]
    slot = Slot(method, part, step.name, step.store)
    server = server_time_of_step(step) if step.kind == "rpc" else None
    took = step.ended - step.began
    if server is None or took <= 0:
        return [(slot, 1.0)]
    total = min(server.total / took, 1.0) if server.total else min((server.waited + server.lock_waited) / took, 1.0)
    locked = min(server.lock_waited / took, total)
    waited = min(server.waited / took, total - locked)
    weights = [
        (slot._replace(part=Part.LOCK_WAIT), locked),
        (slot._replace(part=Part.SERVER_QUEUE), waited),
        (slot._replace(part=Part.SERVER), total - locked - waited),
        (slot, 1.0 - total),
    ]
    return [(one, weight) for one, weight in weights if weight > 0]
