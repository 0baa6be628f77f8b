"""Lets the calls of one process that write the same keys run one after another, so that they do not conflict."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

_MAX_STALL_S: Final = 1.0  # as long as TiKV lets a transaction wait for a lock


class Turn:
    """A call's place in the queues of its keys. `come` is set when it is first in every queue."""

    __slots__ = ("come", "keys")

    def __init__(self, keys: Collection[bytes]) -> None:
        self.keys = keys if len(keys) == 1 else frozenset(keys)
        self.come: SharedFuture[None] | None = None  # None if the call did not have to wait


class Turns:
    """The queues of all keys that are in use. Any number of threads and tasks may share them.

    A call joins all of its queues at once, so no two can wait for each other.
    """

    def __init__(self) -> None:
        self._mutex = mutex()
        self._queues: dict[bytes, list[Turn]] = {}

    def join(self, keys: Collection[bytes]) -> Turn:
        """Make a turn and `enter` with it."""
        turn = Turn(keys)
        self.enter(turn)
        return turn

    async def wait(self, turn: Turn, rt: Runtime, until: float) -> bool:
        """Wait until a turn has come or its queues stand still. Return False if neither happens before `until`."""
        # Behind a call that is stuck, half of the time must remain for the own work.
        patience_s = min(_MAX_STALL_S, (until - rt.now()) / 2)
        before: set[Turn] = set()
        while turn.come is not None and (running := self.running_before(turn)) != before:
            before, end = running, min(rt.now() + patience_s, until)
            with ignore_timeout():
                await rt.wait(turn.come, end)
                return True
            if end == until:
                return False
        return True

    def running_before(self, turn: Turn) -> set[Turn]:
        """Return the turns at the heads of the queues that a turn waits in, directly or through other waiting turns.

        While the result keeps changing, the queues move.
        """
        heads: set[Turn] = set()
        waiting = [turn]
        with self._mutex:
            while waiting:
                found = {self._queues[key][0] for key in waiting.pop().keys} - heads
                heads |= found
                waiting += found
        return heads

    def enter(self, turn: Turn) -> None:
        """Enter the queues of the turn's keys. The caller may `wait`, and must `leave`."""
        with self._mutex:
            is_first = self._queues.keys().isdisjoint(turn.keys)
            if not is_first:
                turn.come = SharedFuture()
            for key in turn.keys:
                self._queues.setdefault(key, []).append(turn)

    def leave(self, turn: Turn) -> int:
        """End a turn, even one that has not come. Return how many calls wait for one of its keys.

        May be called again, and after an interrupted `enter`.
        """
        waiting = 0
        following: dict[Turn, None] = {}
        with self._mutex:
            for key in turn.keys:
                queue = self._queues.get(key, [])
                if turn in queue:
                    queue.remove(turn)
                if queue:
                    following[queue[0]] = None
                    waiting = max(waiting, len(queue))
                else:
                    self._queues.pop(key, None)
            due = [other for other in following if self._is_first(other)] if following else []
        for other in due:
            if other.come is not None:
                other.come.set_result(None)
        return waiting

    def _is_first(self, turn: Turn) -> bool:
        return all(self._queues.get(key, [])[:1] == [turn] for key in turn.keys)
