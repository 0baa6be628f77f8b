"""Savepoints: parts of a transaction that can be undone.

An exception that leaves the block undoes its writes; otherwise they stay. Values that were read stay cached, and keys
that were locked stay locked until the transaction ends. Nothing is sent, so one class serves `with` and `async with`.

Each block has a stage of the buffer. Stages form a stack, but the blocks of several tasks end in any order. So:

* The stage of a block that has succeeded stays until the stages above it are gone.
* A rollback undoes all writes since its block began. If one came from outside the block, the commit is refused.
* A task that is started inside a block belongs to it, and its writes after the block has failed are refused.
"""

import dataclasses
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from types import TracebackType
from typing import Final

from pytikv.client.txn.state.buffer import WriteBuffer
from pytikv.client.txn.state.sharing.access_log import Change
from pytikv.errors import InvalidArgument


@dataclasses.dataclass(slots=True, eq=False)
class _Block:
    """The identity of one `with` block. Contexts may keep it for long, so it does not refer to its transaction."""

    has_ended: bool = False


_Scope = tuple[_Block, ...]
"""The savepoint blocks that enclose a piece of code, outermost first. They may belong to any transaction."""

_scope: Final[ContextVar[_Scope]] = ContextVar("pytikv_savepoints", default=())


@dataclasses.dataclass(slots=True)
class _Stage:
    """A stage of the buffer, with its block, the enclosing blocks, and the scopes and changes of its writes."""

    number: int
    block: _Block
    outer: _Scope
    writers: set[_Scope] = dataclasses.field(default_factory=set)
    changes: list[Change] = dataclasses.field(default_factory=list)


class Savepoints:
    """The savepoints of one transaction. `on_undo` gets the changes of `wrote` when they are rolled back."""

    __slots__ = ("_buffer", "_failed", "_on_undo", "_stages", "_undone_by_others")

    def __init__(self, buffer: WriteBuffer, on_undo: Callable[[Sequence[Change]], None] | None) -> None:
        self._buffer = buffer
        self._on_undo = on_undo
        self._stages: list[_Stage] = []
        self._failed: set[_Block] = set()
        self._undone_by_others: set[_Scope] = set()
        """The scopes whose writes were undone by the rollback of a block that does not enclose them."""

    def check_write(self) -> None:
        """Raise InvalidArgument if the running task was started inside a block that has since failed."""
        if not self._failed.isdisjoint(_scope.get()):
            raise InvalidArgument(
                "this task was started in a savepoint that has failed, so it cannot write any more: if it must outlive "
                "the block, start it before the block"
            )

    def wrote(self, changes: Sequence[Change]) -> None:
        """Record `changes` and the scope of the running code in the innermost stage."""
        if self._stages:
            self._stages[-1].writers.add(_scope.get())
            self._stages[-1].changes += changes

    def check_commit(self) -> None:
        """Raise InvalidArgument if a rollback has undone a write that was made outside all failed blocks."""
        if any(self._failed.isdisjoint(writer) for writer in self._undone_by_others):
            raise InvalidArgument(
                "the rollback of a savepoint also undid writes of another task, so nothing was committed: let no other "
                "task write while a savepoint is open"
            )

    def enter(self, block: _Block) -> None:
        """Begin a block around the running code."""
        outer = _scope.get()
        self._push(block, outer)
        _scope.set((*outer, block))

    def leave(self, block: _Block, *, has_failed: bool) -> None:
        """End `block`, and undo its writes if it `has_failed`."""
        scope = _scope.get()
        _scope.set(tuple(other for other in scope if other is not block))
        block.has_ended = True
        if has_failed:
            self.undo(block)
            # If a different task entered the block, that task still has it in its scope, and must be able to write.
            if block in scope:
                self._failed.add(block)
        while self._stages and self._stages[-1].block.has_ended:
            self._release_top()

    def refuse_inner_blocks(self, block: _Block) -> None:
        """Raise InvalidArgument if a block has open blocks inside it, because its rollback would close them."""
        if any(block in stage.outer and not stage.block.has_ended for stage in self._stages):
            raise InvalidArgument(
                "another savepoint is open inside this one, and could not undo its later writes after this rollback. "
                "Nothing was undone: let the inner block end first"
            )

    def undo(self, block: _Block) -> bool:
        """Undo the writes since `block` began, and close its inner blocks. Return False if `block` is closed."""
        blocks = [stage.block for stage in self._stages]
        if block not in blocks:
            return False
        depth = blocks.index(block)
        undone = self._stages[depth:]
        del self._stages[depth:]
        self._buffer.undo(undone[0].number)
        for stage in undone:
            self._undone_by_others.update(writer for writer in stage.writers if block not in writer)
            if self._on_undo is not None:
                self._on_undo(stage.changes)
            if block not in stage.outer:
                self._push(stage.block, stage.outer)
        return True

    def _push(self, block: _Block, outer: _Scope) -> None:
        self._stages.append(_Stage(self._buffer.stage(), block, outer))

    def _release_top(self) -> None:
        top = self._stages.pop()
        self._buffer.release(top.number)
        if self._stages:
            self._stages[-1].writers |= top.writers
            self._stages[-1].changes += top.changes


class Savepoint:
    """A savepoint, for one `with` or `async with` block. It cannot be used twice."""

    __slots__ = ("_all", "_block")

    def __init__(self, savepoints: Savepoints) -> None:
        self._all = savepoints
        self._block: _Block | None = None

    def __enter__(self) -> Savepoint:
        if self._block is not None:
            raise InvalidArgument("a savepoint can be used for one block only: make a new one")
        block = self._block = _Block()
        try:
            self._all.enter(block)
        except BaseException:
            # Python does not call `__exit__` if an interrupt arrives here.
            self._all.leave(block, has_failed=False)
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._block is not None and not self._block.has_ended:
            self._all.leave(self._block, has_failed=kind is not None)

    async def __aenter__(self) -> Savepoint:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, traceback)

    def rollback(self) -> None:
        """Undo the writes of the block so far. The block continues and may write again."""
        block = self._block
        if block is not None and not block.has_ended:
            self._all.refuse_inner_blocks(block)
        if block is None or block.has_ended or not self._all.undo(block):
            raise InvalidArgument("this savepoint is closed")


class AllOrNone:
    """Undoes the writes of one call if it fails. The call must not wait inside the `with` block."""

    __slots__ = ("_buffer", "_stage")

    def __init__(self, buffer: WriteBuffer) -> None:
        self._buffer = buffer

    def __enter__(self) -> None:
        self._stage = self._buffer.stage()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is None:
            self._buffer.release(self._stage)
        else:
            self._buffer.undo(self._stage)
