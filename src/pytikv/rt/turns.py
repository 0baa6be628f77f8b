"""Lets the calls of one process that write the same keys run one after another, so that they do not conflict."""

from __future__ import annotations

from collections.abc import Collection

from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

__all__ = ["Turn", "Turns"]


class Turn:
    """A call's place in the queues of its keys. `come` is set when it is first in every queue."""

    __slots__ = ("ahead", "come", "keys")

    def __init__(self, keys: Collection[bytes]) -> None:
        self.keys = keys if len(keys) == 1 else frozenset(keys)
        self.ahead = 0  # in how many queues another call is first
        self.come: SharedFuture[None] | None = None  # None if the call did not have to wait


class Turns:
    """The queues of all keys that are in use. Any number of threads and tasks may share them.

    A call joins all of its queues at once, so no two can wait for each other.
    """

    def __init__(self) -> None:
        self._mutex = mutex()
        self._queues: dict[bytes, list[Turn]] = {}

    def join(self, keys: Collection[bytes]) -> Turn:
        """Enter the queues of `keys`. The caller waits for `Turn.come`, if it wants to, and must `leave`."""
        turn = Turn(keys)
        with self._mutex:
            for key in turn.keys:
                queue = self._queues.get(key)
                if queue is None:
                    self._queues[key] = [turn]
                else:
                    queue.append(turn)
                    turn.ahead += 1
            if turn.ahead:
                turn.come = SharedFuture()
        return turn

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

    def leave(self, turn: Turn) -> int:
        """End a turn, even one that has not come. Return how many calls wait for one of its keys."""
        waiting = 0
        following: list[Turn] = []
        with self._mutex:
            for key in turn.keys:
                queue = self._queues[key]
                was_first = queue[0] is turn
                queue.remove(turn)
                if not queue:
                    del self._queues[key]
                elif was_first:
                    queue[0].ahead -= 1
                    following.append(queue[0])
                waiting = max(waiting, len(queue))
        for other in following:
            if not other.ahead and other.come is not None:
                other.come.set_result(None)
        return waiting
