"""Savepoints: parts of a transaction that can be undone.

An exception that leaves the block undoes its writes; otherwise they stay. Values that were read stay cached, and keys
that were locked stay locked until the transaction ends. Savepoints nest, and must end in reverse order. Nothing is
sent, so one class serves `with` and `async with`.
"""

from __future__ import annotations

from types import TracebackType

from pytikv.client.txn.buffer import WriteBuffer
from pytikv.errors import InvalidArgument


class Savepoint:
    """One block, for `with` or `async with`. A savepoint can be used once."""

    __slots__ = ("_buffer", "_stage")

    def __init__(self, buffer: WriteBuffer) -> None:
        self._buffer = buffer
        self._stage: int | None = None

    def __enter__(self) -> Savepoint:
        if self._stage is not None:
            raise InvalidArgument("a savepoint can be used for one block only: make a new one")
        self._stage = self._buffer.stage()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        stage, self._stage = self._stage, 0
        if not stage or stage > self._buffer.stages:
            # The stage is already undone, or the transaction has ended.
            return
        if kind is None:
            self._buffer.release(stage)
        else:
            self._buffer.undo(stage)

    async def __aenter__(self) -> Savepoint:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, traceback)

    def rollback(self) -> None:
        """Undo the writes of the block so far. The block continues and may write again."""
        # The buffer refuses a stage that is not open.
        self._buffer.undo(self._stage or 0)
        self._stage = self._buffer.stage()
