"""Measure how long responses took, for the metrics and for their own field `exec_details_v2`.

Commands of one message whose responses leave together took the same time: from the message's arrival until now. So the
clock is read twice for each message, not for each command. Used by one event loop.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Mapping
from typing import Final

from google.protobuf.message import Message

from pytikv.codec import envelope
from pytikv.codec.envelope import varint
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.metrics.counters import StoreMetrics, type_of
from pytikv.server.metrics.model import Histogram
from pytikv.server.storage.request_cost import RequestCost

Answer = tuple[int, bytes, int]
"""One response in a BatchCommands message: slot, body, id."""

_GET: Final = "KvGet"


class AnswerMetrics:
    """Completes and counts a store's responses. `slots`: RPCs by slot; `details`: RPCs whose responses are open."""

    def __init__(
        self, clock: ServiceClock, metrics: StoreMetrics, slots: Mapping[int, str], details: Collection[str]
    ) -> None:
        self._clock = clock
        self.metrics = metrics
        self._details = details
        self._slots = slots
        self._get_slot = next((slot for slot, rpc in slots.items() if rpc == _GET), -1)
        self._tails = {
            slot: LONE_GET_TAILS if slot == self._get_slot else TAILS for slot, rpc in slots.items() if rpc in details
        }
        self._histograms: dict[int, Histogram] = {slot: metrics.messages[type_of(rpc)] for slot, rpc in slots.items()}
        self._invalid = metrics.messages["invalid"]

    def finish_together(self, answers: list[Answer], arrived: float) -> bytes:
        """Complete and count responses that leave together, and return their message."""
        now = self._clock.now
        elapsed = now() - arrived
        count = len(answers)
        slot, body, ident = answers[0]
        if count == 1:
            times = self._histograms.get(slot, self._invalid)
            # `observe` is inlined here, because single gets are so frequent.
            bounds = times.bounds
            times.counts[bisect_left(bounds, elapsed) if elapsed > bounds[0] else 0] += 1
            times.sum += elapsed
            tails = self._tails.get(slot)
            if tails is not None:
                return envelope.encode_one(slot, body, ident, tails[int(elapsed * TICKS_PER_S)])
            return envelope.encode_one(slot, body, ident) if slot else envelope.encode(answers)
        self.metrics.answers_in_batch.observe(count)
        slots = [answer[0] for answer in answers]
        # In most messages, all commands have the same type.
        if slots.count(slot) == count:
            self._histograms.get(slot, self._invalid).observe(elapsed, count)
            if slot in self._tails:
                return envelope.encode(answers, self._tail(slot, elapsed, count))
            return envelope.encode(answers)
        return envelope.encode(self._close_mixed(answers, slots, elapsed))

    def _close_mixed(self, answers: list[Answer], slots: list[int], elapsed: float) -> list[Answer]:
        kinds = set(slots)
        for slot in kinds:
            self._histograms.get(slot, self._invalid).observe(elapsed, slots.count(slot))
        tails = {slot: self._tail(slot, elapsed, len(answers)) for slot in kinds & self._tails.keys()}
        return [(slot, body + tails[slot] if slot in tails else body, ident) for slot, body, ident in answers]

    def finish(self, rpc: str, body: bytes, arrived: float) -> bytes:
        """Complete and count a response that leaves alone."""
        elapsed = self._clock.now() - arrived
        self.metrics.messages[type_of(rpc)].observe(elapsed)
        if rpc not in self._details:
            return body
        return body + (get_tail(elapsed, 1) if rpc == _GET else tail(elapsed))

    def count_failure(self, rpc: str) -> None:
        """Count a call that ended without a response."""
        self.metrics.failures[type_of(rpc)] += 1

    def count_failed_command(self, slot: int) -> None:
        """Count a command that ended a BatchCommands stream."""
        self.count_failure(self._slots.get(slot, "invalid"))

    def _tail(self, slot: int, elapsed: float, commands: int) -> bytes:
        return get_tail(elapsed, commands) if slot == self._get_slot else tail(elapsed)


# --- exec details -----------------------------------------------------------------------------------------------------
# Execution details in responses: the field `exec_details_v2`, encoded by hand.
#
# The duration of a request is known only when its response leaves, after most of the response has been encoded. So a
# response is first *open*: its body ends with the header of `exec_details_v2`, whose length includes a missing *tail*
# with the times. The sender appends the tail. Its numbers have a fixed width, so that the length is known in advance.
# All responses of the RPCs in `DETAILS` are open until they are sent, including errors, as in TiKV. An open body is not
# a valid message.
#
# KvGet, the most frequent RPC, has its own tail, computed once for all gets of a message: `process_wall_time` is the
# message's time divided by its commands, and `wait_wall_time` is the rest of the time until they leave together. Other
# RPCs are measured one by one (`storage.request_cost`): their processing time, waits for latches and locks, and write
# time precede the tail. Protobuf decoders merge the two parts of a sub-message.
#
# Times have a resolution of 256 ns, so that most are already encoded: a get takes less time than encoding four numbers.
# They are limited to 34 s.
#
# Sources: kvproto ExecDetailsV2; TiKV src/server/service/kv.rs (set_time_detail, handle_measures_for_batch_commands),
# components/tikv_kv/src/stats.rs, components/tracker.

TICKS_PER_S: Final = 1e9 / 256
_MOST_TICKS: Final = 1 << 27
_REMEMBERED: Final = 8192
_FIELD: Final = "exec_details_v2"


class _Memo(dict[int, bytes]):
    """A cache for a function of a number. Cleared when it is full. Thread-safe."""

    def __init__(self, make: Callable[[int], bytes]) -> None:
        super().__init__()
        self._make = make

    def __missing__(self, number: int) -> bytes:
        if len(self) >= _REMEMBERED:
            self.clear()
        made = self[number] = self._make(number)
        return made


def _wide(ticks: int) -> bytes:
    """Encode a time in nanoseconds as a varint of five bytes."""
    ns = 0 if ticks < 0 else ticks << 8 if ticks < _MOST_TICKS else (1 << 35) - 1
    return bytes((ns & 127 | 128, ns >> 7 & 127 | 128, ns >> 14 & 127 | 128, ns >> 21 & 127 | 128, ns >> 28))


_WIDE: Final = _Memo(_wide)


def _tail(ticks: int) -> bytes:
    return b"\x0a\x06\x20%b\x22\x06\x28%b" % (_wide(ticks), _wide(ticks))  # time_detail, time_detail_v2


def _get_tail(ticks: int, process_ticks: int) -> bytes:
    total, process, wait = _wide(ticks), _wide(process_ticks), _wide(ticks - process_ticks)
    return b"\x0a\x06\x20%b\x22\x18\x08%b\x10%b\x20%b\x28%b" % (total, wait, process, total, total)


TAILS: Final = _Memo(_tail)
"""The tail of all responses except KvGet's, by the RPC's time in ticks."""

LONE_GET_TAILS: Final = _Memo(lambda ticks: _get_tail(ticks, ticks))
"""The tail of a KvGet's response that leaves alone, by its time in ticks."""


def tail(total_s: float) -> bytes:
    """Return the tail of all responses except KvGet's, with the RPC's time."""
    return TAILS[int(total_s * TICKS_PER_S)]


def get_tail(total_s: float, commands: int) -> bytes:
    """Return the tail of a KvGet's response. `commands`: how many took `total_s` together."""
    ticks = min(int(total_s * TICKS_PER_S), _MOST_TICKS)
    return LONE_GET_TAILS[ticks] if commands == 1 else _get_tail(ticks, ticks // commands)


_TAIL_BYTES: Final = len(tail(0))
_GET_TAIL_BYTES: Final = len(get_tail(0, 1))


def details_field(response: type[Message]) -> int:
    """Return the number of the field `exec_details_v2` in a type of response, or 0."""
    field = response.DESCRIPTOR.fields_by_name.get(_FIELD)
    return 0 if field is None else int(field.number)


def opened(body: bytes, field: int, parts: bytes, *, is_get: bool = False) -> bytes:
    """Append the open field to a body. `parts`: the encoded details known so far."""
    size = len(parts) + (_GET_TAIL_BYTES if is_get else _TAIL_BYTES)
    return b"".join((body, varint(field << 3 | 2), varint(size), parts))


def _scan(total: int, processed: int, size_bytes: int) -> bytes:
    """Encode scan_detail_v2 (processed_versions, total_versions, processed_versions_size)."""
    scan = b"\x08%b\x10%b\x40%b" % (varint(processed), varint(total), varint(size_bytes))
    return b"\x12%b%b" % (varint(len(scan)), scan)


# --- KvGet ------------------------------------------------------------------------------------------------------------

_GET_FIELD: Final = details_field(kvrpcpb.GetResponse)

NOT_FOUND_DETAILS: Final = opened(b"", _GET_FIELD, _scan(1, 0, 0), is_get=True)
"""The end of a KvGet's response for a missing key, open."""

FOUND_DETAILS: Final = _Memo(lambda size_bytes: opened(b"", _GET_FIELD, _scan(1, 1, size_bytes), is_get=True))
"""The end of a KvGet's response with a value, open, by the size of the key's memcomparable form and the value."""

VALUE_HEADS: Final = _Memo(lambda value_bytes: b"\x1a" + varint(value_bytes) if value_bytes else b"")
"""The bytes before the value, by its size."""


# --- other commands ---------------------------------------------------------------------------------------------------


def write_header(field: int) -> bytes:
    """Return the header of the field for a command that changes data. `write_parts` and the tail follow."""
    return opened(b"", field, write_parts(RequestCost(float, 0.0)))[: -len(write_parts(RequestCost(float, 0.0)))]


def write_parts(cost: RequestCost) -> bytes:
    """Encode the details of a command that changes data: write_detail, and the known part of time_detail_v2."""
    process, write = int(cost.process_s * TICKS_PER_S), int(cost.write_s * TICKS_PER_S)
    return (
        _APPLIES[write]
        + _LATCH_WAITS[int(cost.latch_wait_s * TICKS_PER_S)]
        + _PROCESSES[process - write]
        + (_LOCK_WAITS[int(cost.lock_wait_s * TICKS_PER_S)] if cost.lock_wait_s else _NO_LOCK_WAIT)
        + _WAITS[int((cost.began - cost.arrived) * TICKS_PER_S)]
        + _WIDE[process]
    )


# The fields of write_detail and time_detail_v2: tags and the encoded time.
_APPLIES: Final = _Memo(lambda ticks: b"\x1a\x19\x48" + _wide(ticks))
_LATCH_WAITS: Final = _Memo(lambda ticks: b"\x70" + _wide(ticks))
_PROCESSES: Final = _Memo(lambda ticks: b"\x78" + _wide(ticks))
_LOCK_WAITS: Final = _Memo(lambda ticks: b"\x88\x01" + _wide(ticks))
_NO_LOCK_WAIT: Final = _LOCK_WAITS[0]
_WAITS: Final = _Memo(lambda ticks: b"\x22\x0c\x08" + _wide(ticks) + b"\x10")


def read_parts(cost: RequestCost) -> bytes:
    """Encode the details of a read: the known part of time_detail_v2, and scan_detail_v2 if it was counted."""
    wait, process = int((cost.began - cost.arrived) * TICKS_PER_S), int(cost.process_s * TICKS_PER_S)
    times = b"\x22\x12\x08%b\x10%b\x20%b" % (_WIDE[wait], _WIDE[process], _WIDE[wait + process])  # incl. kv_read
    scanned = cost.scanned
    return times if scanned is None else times + _scan(*scanned)


# --- clock ------------------------------------------------------------------------------------------------------------
# The clock of a store's service, and the arrival time of the current message.
#
# `arrived` is set when a message arrives, just before its commands run in the same turn of the loop, so the time is
# correct for each of them at no extra cost. Commands that run later keep a copy (`storage.request_cost`).


class ServiceClock:
    """`now()` returns monotonic seconds. Used by one event loop."""

    __slots__ = ("arrived", "now")

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.arrived = 0.0

    def arrive(self) -> float:
        """Record that a message has arrived, and return the time."""
        self.arrived = now = self.now()
        return now
