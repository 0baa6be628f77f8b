"""The state of a transaction, and a guard against concurrent use.

    NEW -> OPEN -> COMMITTED | ROLLED_BACK | FAILED

FAILED means that the commit raised; the transaction's `outcome` says whether the writes were applied. If an operation
starts while another operation runs, two tasks or threads use the transaction at once and the order of their operations
would be random, so the second operation is refused. Taking the token from the list is atomic for threads too.
"""

from __future__ import annotations

import enum
from types import TracebackType
from typing import Final

from pytikv.errors import InvalidArgument


class State(enum.Enum):
    """State of a transaction. The value is its text in error messages."""

    NEW = "has not begun: await it, or use it in an async with statement"
    OPEN = "is open"
    COMMITTED = "has been committed: begin a new one"
    ROLLED_BACK = "has been rolled back: begin a new one"
    FAILED = "ended with a failed commit: begin a new one"


# Looking up a member of an enum takes as long as two calls, and each transaction does it ten times.
NEW: Final = State.NEW
OPEN: Final = State.OPEN
COMMITTED: Final = State.COMMITTED
ROLLED_BACK: Final = State.ROLLED_BACK
FAILED: Final = State.FAILED

_BUSY: Final = (
    "another operation of this transaction is still running: await it first, or begin a transaction for each task "
    "or thread"
)


class Lifecycle:
    """Holds the state. Every operation of an open transaction runs inside `with lifecycle:`.

    `enter_open` and `leave` do the same in a third of the time, for `put`.
    """

    __slots__ = ("_token", "state")

    def __init__(self) -> None:
        self._token: list[None] = [None]
        self.state = NEW

    def enter(self) -> None:
        """Start an operation in any state. Raises InvalidArgument while another operation runs."""
        try:
            self._token.pop()
        except IndexError:
            raise InvalidArgument(_BUSY) from None

    def leave(self) -> None:
        """End the operation."""
        self._token.append(None)

    def enter_open(self) -> None:
        """Start an operation of an open transaction. Raises InvalidArgument in other states, and like `enter`."""
        if self.state is not OPEN:
            raise InvalidArgument(f"the transaction {self.state.value}")
        # The code of `enter` is repeated here to save a call in each operation.
        try:
            self._token.pop()
        except IndexError:
            raise InvalidArgument(_BUSY) from None
        except BaseException:
            # Ctrl-C came after `pop` had taken the token.
            self._token.append(None)
            raise

    __enter__ = enter_open

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._token.append(None)
