"""Latches: commands that change the same key run one after the other.

A command takes the latches of all its keys at once and releases them when its change is visible. If other commands hold
some of the latches, the command gets a place in the queue of each of these keys, where nobody overtakes it. As a
command gets all places at once, commands never wait for each other in a circle.

`take` blocks the thread until it is the command's turn, for at most 10 s, and not beyond the deadline of a command that
runs through `run_until`. With `blocks` set to False, `take` raises `KeysBusy` instead. The caller then passes the rest
of its work to `KeysBusy.hold`, which runs the work in the thread that released the latches, even if nobody waits for
the result any more. So a latch always has an owner that releases it.

Ctrl-C can arrive after any call. So no call lies between the steps that change a queue, and no queue is ever empty.

Raw compare-and-swap and transactional commands have separate latches: in API v1 their data is separate, and in API v2
their keys differ in the first byte.

Source: TiKV src/storage/txn/latch.rs (which shares latches between keys with the same hash).
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from itertools import repeat
from typing import Any, Final

from pytikv.errors import DeadlineExceeded
from pytikv.rt.locks import mutex

_LONGEST_WAIT_S: Final = 10.0
_LOOKS: Final = 100
_deadline: Final[ContextVar[tuple[Callable[[], float], float] | None]] = ContextVar("latch_deadline", default=None)
"""The clock and the deadline of the running command."""


def run_until[T](now: Callable[[], float], deadline: float, command: Callable[..., T], *args: Any) -> T:
    """Run `command`, whose waits for latches raise DeadlineExceeded when `now()` reaches `deadline`."""
    before = _deadline.get()
    try:
        _deadline.set((now, deadline))
        return command(*args)
    finally:
        _deadline.set(before)


class KeysBusy(Exception):
    """Other commands have some of the latches. `hold` waits for them."""

    def __init__(self, hold: Hold) -> None:
        super().__init__("other commands change the same keys")
        self.hold = hold


class Hold:
    """The latches of one command, or its places in the queues."""

    callback: Callable[[], object] | None = None
    missing = 0
    """The number of keys whose latches others have."""

    def __init__(self, latches: Latches, keys: Sequence[bytes]) -> None:
        self._latches = latches
        self.keys = keys

    def on_turn(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the latches are taken: at once, or in the thread that releases the last latch."""
        with self._latches.mutex:
            if self.missing:
                self.callback = callback
                return
        callback()

    def use[T](self, command: Callable[[], T]) -> T:
        """Run `command`, whose first `take` in this thread gets these latches if it asks for the same keys."""
        given, thread = self._latches.given, threading.get_ident()
        given[thread] = self
        try:
            return command()
        finally:
            if given.pop(thread, None) is self:
                self.release()

    def release(self) -> None:
        """Release the latches, or leave the queues. Idempotent."""
        self._latches.release(self)


class Latches:
    """The latches for one kind of data. Thread-safe."""

    def __init__(self) -> None:
        self.blocks = True
        self.follow_ups = FollowUps()
        self.mutex = mutex()
        self.given: dict[int, Hold] = {}
        """Latches for the next `take` of a thread."""
        self._owners: dict[bytes, Hold] = {}
        self._queues: dict[bytes, deque[Hold]] = {}

    def take(self, keys: Sequence[bytes]) -> Hold:
        """Return the latches of `keys`. The caller must release them.

        If other commands hold some of them, this waits, and raises DeadlineExceeded after 10 s or at the deadline of
        `run_until`. If `blocks` is False, it raises KeysBusy instead of waiting.
        """
        if self.given and (given := self.given.pop(threading.get_ident(), None)) is not None:
            if given.keys == keys:
                return given
            given.release()
        hold = Hold(self, keys)
        try:
            if len(keys) == 1 and self._owners.setdefault(keys[0], hold) is hold:
                return hold
            with self.mutex:
                self._queue(hold)
            if not hold.missing:
                return hold
            if self.blocks:
                self._wait(hold)
                return hold
        except BaseException:
            hold.release()
            raise
        raise KeysBusy(hold)

    def _wait(self, hold: Hold) -> None:
        """Block until `hold` has all its latches. Raises DeadlineExceeded."""
        wait_s, text = _LONGEST_WAIT_S, f"another write of the same keys did not end within {_LONGEST_WAIT_S:g} s"
        # A follow-up resumes the request of another caller, so the deadline of this thread's command does not apply.
        if not self.follow_ups.are_running() and (limit := _deadline.get()) is not None:
            now, deadline = limit
            if (left_s := deadline - now()) < wait_s:
                wait_s, text = left_s, "the call timed out while it waited for another write of the same keys"
        turn = threading.Lock()
        turn.acquire()
        hold.on_turn(turn.release)
        # An interrupt can stop the other thread after it has passed the latches on, and before it wakes us.
        while hold.missing and wait_s > 0:
            step_s = min(wait_s, _LONGEST_WAIT_S / _LOOKS)
            turn.acquire(timeout=step_s)
            wait_s -= step_s
        if hold.missing:
            raise DeadlineExceeded(f"{text}; nothing was written")

    def _queue(self, hold: Hold) -> None:
        # Usually all latches are free, and this takes them without a loop in Python.
        if list(map(self._owners.setdefault, hold.keys, repeat(hold))).count(hold) == len(hold.keys):
            return
        for key in dict.fromkeys(hold.keys):
            if self._owners.setdefault(key, hold) is not hold:
                hold.missing += 1
                if key in self._queues:
                    self._queues[key].append(hold)
                else:
                    self._queues[key] = deque([hold])

    def release(self, hold: Hold) -> None:
        callbacks: list[Callable[[], object]] = []
        with self.mutex:
            for key in hold.keys:
                if self._owners.get(key) is hold:
                    if key in self._queues:
                        self._pass_on(key, callbacks)
                    else:
                        del self._owners[key]
                elif hold.missing:
                    self._leave(key, hold)
            hold.keys = ()
        if self.blocks:
            # The others are woken at once, because this thread may soon wait for them.
            for wake in callbacks:
                wake()
        elif callbacks:
            self.follow_ups.run(callbacks)

    def _pass_on(self, key: bytes, callbacks: list[Callable[[], object]]) -> None:
        """Give a latch to the next command.

        If this was the last latch that the waiter needs, add the waiter's callback.
        """
        hold = self._owners[key] = self._queues[key][0]
        del self._queues[key][0]
        if not self._queues[key]:
            del self._queues[key]
        hold.missing -= 1
        # If there is no callback yet, `on_turn` will follow.
        if not hold.missing and hold.callback is not None:
            callbacks.append(hold.callback)

    def _leave(self, key: bytes, hold: Hold) -> None:
        queue = self._queues.get(key)
        if queue is not None and hold in queue:
            del queue[queue.index(hold)]
            if not queue:
                del self._queues[key]


class FollowUps:
    """Runs what follows a command, one thing after the other.

    What a follow-up adds runs after that follow-up, in the same thread. So a chain of any length needs no deep stack.
    """

    def __init__(self) -> None:
        self._pending: dict[int, deque[Callable[[], object]]] = {}

    def are_running(self) -> bool:
        """Return True if this thread is running one of the callbacks that commands have queued here."""
        return threading.get_ident() in self._pending

    def run(self, actions: Iterable[Callable[[], object]]) -> None:
        """Run `actions`, or add them to those that this thread is running."""
        thread = threading.get_ident()
        pending = self._pending.get(thread)
        if pending is not None:
            pending.extend(actions)
            return
        pending = self._pending[thread] = deque(actions)
        try:
            while pending:
                pending.popleft()()
        finally:
            del self._pending[thread]
            # An action that has failed must not affect the others.
            if pending:
                self.run(pending)
