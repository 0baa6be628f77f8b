"""Lets the calls of one process that write the same key run one after another, so that they do not conflict."""

from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture

_MAX_STALL_S: Final = 1.0  # as long as TiKV lets a transaction wait for a lock


class Turn:
    """A call's entry in the wait queue of its key. `come` is set when it is first in the queue."""

    __slots__ = ("come", "key")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.come: SharedFuture[None] | None = None  # None if the call did not have to wait


class Turns:
    """The wait queues of all keys that are in use. Any number of threads and tasks may share them."""

    def __init__(self) -> None:
        self._mutex = mutex()
        self._queues: dict[bytes, list[Turn]] = {}

    def enter(self, turn: Turn) -> None:
        """Enter the queue of the turn's key. The caller may `wait`, and must `leave`."""
        with self._mutex:
            queue = self._queues.setdefault(turn.key, [])
            if queue:
                turn.come = SharedFuture()
            queue.append(turn)

    async def wait(self, turn: Turn, rt: Runtime, until: float) -> bool:
        """Wait until a turn has come or its queue stands still. Return False if neither happens before `until`."""
        # Behind a call that is stuck, half of the time must remain for the own work.
        patience_s = min(_MAX_STALL_S, (until - rt.now()) / 2)
        before = None
        while turn.come is not None and (first := self._first(turn.key)) is not before:
            before, end = first, min(rt.now() + patience_s, until)
            with ignore_timeout():
                await rt.wait(turn.come, end)
                return True
            if end == until:
                return False
        return True

    def _first(self, key: bytes) -> Turn:
        with self._mutex:
            return self._queues[key][0]

    def leave(self, turn: Turn) -> None:
        """End a turn, even one that has not come. May be called again, and after an interrupted `enter`."""
        with self._mutex:
            queue = self._queues.get(turn.key, [])
            if turn in queue:
                queue.remove(turn)
            if not queue:
                self._queues.pop(turn.key, None)
                return
            first = queue[0]
        if first.come is not None:
            first.come.set_result(None)
