"""Measure how long responses took, for the metrics and for the responses themselves (`exec_details`).

Commands of one message whose responses leave together took the same time: from the message's arrival until now. So the
clock is read twice for each message, not for each command. Used by one event loop.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Mapping
from typing import Final

from pytikv.codec import envelope
from pytikv.server.metrics.model import Histogram
from pytikv.server.metrics.store import StoreMetrics, type_of
from pytikv.server.services import exec_details
from pytikv.server.services.clock import ServiceClock
from pytikv.server.services.exec_details import TICKS_PER_S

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
            slot: exec_details.LONE_GET_TAILS if slot == self._get_slot else exec_details.TAILS
            for slot, rpc in slots.items()
            if rpc in details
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
        return body + (exec_details.get_tail(elapsed, 1) if rpc == _GET else exec_details.tail(elapsed))

    def count_failure(self, rpc: str) -> None:
        """Count a call that ended without a response."""
        self.metrics.failures[type_of(rpc)] += 1

    def count_failed_command(self, slot: int) -> None:
        """Count a command that ended a BatchCommands stream."""
        self.count_failure(self._slots.get(slot, "invalid"))

    def _tail(self, slot: int, elapsed: float, commands: int) -> bytes:
        return exec_details.get_tail(elapsed, commands) if slot == self._get_slot else exec_details.tail(elapsed)
