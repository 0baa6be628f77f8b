"""The state of a transaction, and the order of its operations.

    NEW -> OPEN -> COMMITTED | ROLLED_BACK | FAILED

FAILED means that the commit raised; the transaction's `outcome` says whether the writes were applied. The loan that a
function gets from a group commit ends as RETURNED (`for_tables.lending`).

One operation runs at a time, and holds the *token* meanwhile. Tasks that start another operation, as `asyncio.gather`
does, wait in the order of their calls. But a task keeps the token between calls that follow each other directly
(`task_order`). The order of threads would be random, so a second thread is refused. The token is the only item of a
list, because `pop` is atomic for threads too.
"""

import collections
import enum
from types import TracebackType
from typing import Any, Final, Protocol

from pytikv.errors import InvalidArgument


class State(enum.Enum):
    """State of a transaction. The value is its text in error messages."""

    NEW = "has not begun: await it, or use it in an async with statement"
    OPEN = "is open"
    COMMITTED = "has been committed: begin a new one"
    ROLLED_BACK = "has been rolled back: begin a new one"
    FAILED = "ended with a failed commit: begin a new one"
    RETURNED = "belongs to a function that has ended: begin a new one"


# Looking up a member of an enum takes as long as two calls, and each transaction does it ten times.
NEW: Final = State.NEW
OPEN: Final = State.OPEN
COMMITTED: Final = State.COMMITTED
ROLLED_BACK: Final = State.ROLLED_BACK
FAILED: Final = State.FAILED

BUSY: Final = (
    "another operation of this transaction is still running: await it first, or begin a transaction for each thread"
)


Waiter = Any
"""A future of the runtime. This module does no I/O, so it cannot import that type."""


class TokenKeeper(Protocol):
    """Keeps the token between two operations of one task while others wait."""

    def keep(self, lifecycle: Lifecycle) -> bool:
        """Reserve the token for the task whose operation has just ended, and call `pass_on` later.

        Return False if no task is running.
        """
        ...

    def give_back(self) -> bool:
        """End the reservation and return True if the token is reserved for the running task."""
        ...


class Lifecycle:
    """Holds the state and the token. Every operation of an open transaction runs inside `with lifecycle:`.

    If `token` is empty, a coroutine must first call `task_order.wait_for_token`. `enter_open` and `leave` do the same
    as `with` in a third of the time, for `put`.
    """

    __slots__ = ("_waiting", "keeper", "state", "token")

    def __init__(self, state: State = NEW) -> None:
        self.token: list[None] = [None]
        """Empty while an operation runs or waits."""
        self._waiting: collections.deque[Waiter] | None = None
        self.keeper: TokenKeeper | None = None
        self.state = state

    def join(self, waiter: Waiter) -> None:
        """Queue a future, which gets its result when the token is passed to it."""
        if self._waiting is None:
            self._waiting = collections.deque()
        self._waiting.append(waiter)

    def give_up(self, waiter: Waiter) -> None:
        """Remove a cancelled `waiter` from the queue. If it has just been given the token, pass the token on."""
        assert self._waiting is not None
        if waiter.done() and not waiter.cancelled():
            self.pass_on()
        elif waiter in self._waiting:
            self._waiting.remove(waiter)

    def enter(self) -> None:
        """Start an operation in any state. Raises InvalidArgument while another operation runs."""
        try:
            self.token.pop()
        except IndexError:
            raise InvalidArgument(BUSY) from None

    def leave(self) -> None:
        """End the operation."""
        if not self._waiting:
            self.token.append(None)
        elif self.keeper is None or not self.keeper.keep(self):
            self.pass_on()

    def resume(self) -> bool:
        """If the token is reserved for the running task, make it available and return True. Take it at once."""
        if self.keeper is None or self.state is not OPEN or not self.keeper.give_back():
            return False
        self.token.append(None)
        return True

    def pass_on(self) -> None:
        """Give the token straight to the first waiter, so that no later call can overtake it."""
        while self._waiting:
            waiter = self._waiting.popleft()
            if not waiter.done():
                waiter.set_result(None)
                return
        self.token.append(None)

    def enter_open(self) -> None:
        """Start an operation of an open transaction. Raises InvalidArgument in other states, and like `enter`."""
        if self.state is not OPEN:
            raise InvalidArgument(f"the transaction {self.state.value}")
        # The code of `enter` is repeated here to save a call in each operation.
        try:
            self.token.pop()
        except IndexError:
            raise InvalidArgument(BUSY) from None
        except BaseException:
            # Ctrl-C came after `pop` had taken the token.
            self.token.append(None)
            raise

    __enter__ = enter_open

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._waiting:
            self.leave()
        else:
            self.token.append(None)
