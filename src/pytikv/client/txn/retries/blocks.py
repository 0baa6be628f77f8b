"""The loop over `attempts`, whose `with` block commits at its end.

If that commit fails, the block can only suppress the error, and Python continues after the block. This is right if the
loop's next iteration follows, and wrong if a `return` or `break` follows: the program would continue as if the commit
had succeeded. So unless the next iteration follows directly (`introspection.loops`), the error is raised, with a note.
Code that cannot be read (another Python, a block entered through an ExitStack) is treated like a `return`.

An error of the block's body is suppressed whatever follows, because pessimistic transactions rely on this retry. If the
program then leaves the loop, the lost transaction is logged. A strict client treats the error like a commit's.
"""

from __future__ import annotations

import logging
import weakref
from functools import partial
from typing import Final

from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.introspection.loops import Position, falls_through, resumes_loop
from pytikv.observe.redaction import redacted_error
from pytikv.observe.telemetry import gave_up
from pytikv.settings.strictness import Hazard, report

logger: Final = logging.getLogger("pytikv")

_LEFT: Final = (
    "the transaction was not retried, because the loop over `attempts` does not continue directly after the `with` "
    "block: put everything inside the block, or use `run`"
)
_LOST: Final = (
    "a transaction was rolled back and not retried, because the program left the loop over `attempts`: put nothing "
    "after the `with` block, or use `run`. Its error: %s"
)
_UNUSED: Final = "a transaction from `attempts` was not used: the body of the loop must be only `with txn:`"


class BlockLoop:
    """What the iterator of one loop and its transactions share."""

    __slots__ = ("_alarm", "_error", "_is_open", "_is_over", "_iterator", "_position", "attempts")
    _position: Position

    def __init__(self, attempts: Attempts, iterator: object) -> None:
        self.attempts = attempts
        # Python drops the iterator when the program leaves the loop.
        self._iterator = weakref.ref(iterator)
        self._alarm: weakref.ref[object] | None = None
        self._error: BaseException | None = None
        self._is_open = False
        self._is_over = False

    def wants_more(self) -> bool:
        """Return whether to make another attempt. Raises InvalidArgument if the last one was not used."""
        if self._is_open:
            self.attempts.end()
            raise InvalidArgument(_UNUSED)
        self._alarm = None
        return not self._is_over

    async def begin(self, txn: AsyncTransaction) -> bool:
        """Wait if the attempt before has failed, and begin a transaction. Return False to try another one."""
        error, self._error = self._error, None
        self._is_over = True
        try:
            if error is not None and not await self.attempts.wait(error):
                raise error
            return await self._begin(txn)
        except BaseException:
            self.attempts.end()
            raise
        finally:
            # The traceback of the error references this frame.
            del error

    async def _begin(self, txn: AsyncTransaction) -> bool:
        self.attempts.begin(txn)
        self.attempts.can_repeat = None
        try:
            await txn._begin()
        except Exception as error:
            if not self.attempts.failed(error, txn):
                raise
            self._retry(error)
            return False
        self._is_open = True
        return True

    def before_exit(self, position: Position) -> None:
        """Note where the block ends, because a commit must not stop for a turn if it cannot be retried."""
        self._position = position
        self.attempts.can_repeat = partial(falls_through, *position)

    def after_exit(self, txn: AsyncTransaction, error: BaseException | None, *, is_of_commit: bool) -> bool:
        """Note how a block has ended. Return whether it suppresses its error, because another attempt follows."""
        self._is_open = False
        try:
            if error is not None and self.attempts.failed(error, txn):
                self._judge(error, self._position, txn._backend.config.strict, is_of_commit)
        finally:
            if self._is_over:
                self.attempts.end()
        return not self._is_over

    def _judge(self, error: BaseException, position: Position, is_strict: bool, is_of_commit: bool) -> None:
        """Retry after an error, unless the program would go on as if the transaction had succeeded."""
        if is_of_commit and not falls_through(*position):
            _refuse(error)
            return
        if not is_of_commit and is_strict and not resumes_loop(*position):
            _refuse(error)
            report(Hazard.SWALLOWED_FAILURE, error, strict=is_strict)
        iterator, text = self._iterator(), redacted_error(error)
        if iterator is not None and not is_of_commit:
            self._alarm = weakref.ref(iterator, lambda _: logger.error(_LOST, text))
        self._retry(error)

    def _retry(self, error: BaseException) -> None:
        # The frames of the traceback would keep the iterator alive after the program has left the loop.
        self._error = error.with_traceback(None)
        self._is_over = False


def _refuse(error: BaseException) -> None:
    error.add_note(_LEFT)
    gave_up(error)
