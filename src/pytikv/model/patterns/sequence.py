# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Unique ids. A process reserves a block of ids in the database, and hands them out without further requests.

No id is returned twice, in any process, thread or task, and the ids that a `Sequence` object returns for one client
ascend. There may be gaps, because a process that ends loses the rest of its block. There is no order between processes
or clients. Callers that find the block empty at the same time wait for one reservation and share it. If they need
several blocks, these are reserved together.

Blocks are reserved in separate transactions, so an id stays used even if the transaction that uses it fails.
"""

from collections.abc import Coroutine
from typing import Any, Final, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model.patterns.names import name_key
from pytikv.model.rows.id_blocks import IdBlocks
from pytikv.model.storage.dispatch import in_client

_MAX_BLOCK: Final = 1 << 31
_MAX_FIRST: Final = 1 << 62


class Sequence:
    """A named sequence of unique ids. Any number of threads and tasks may share it.

    Args:
        name: Name of the sequence.
        first: The lowest id. Raising it later skips the ids below it. Lowering it has no effect.
        block: Number of ids that are reserved at once. Unused ids of a block are lost when the program ends.
        prefix: Bytes before its key.
    """

    def __init__(self, name: str, *, first: int = 1, block: int = 100, prefix: bytes = b"") -> None:
        check_count("block", block, low=1, high=_MAX_BLOCK)
        check_count("first", first, low=0, high=_MAX_FIRST)
        self.name = name
        self.blocks = IdBlocks(name, name_key("sequence", name, prefix), first, block)

    @overload  # generated
    def next(self, db: TransactionClient) -> int: ...
    @overload
    def next(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, int]: ...
    def next(self, db: Any) -> Any:
        """Return an id that was never returned before."""
        return in_client(db, self._next)

    @overload  # generated
    def next_many(self, db: TransactionClient, count: int) -> list[int]: ...
    @overload
    def next_many(self, db: AsyncTransactionClient, count: int) -> Coroutine[Any, Any, list[int]]: ...
    def next_many(self, db: Any, count: int) -> Any:
        """Return a list of `count` new ids, ascending."""
        check_count("count", count, low=1, high=_MAX_BLOCK)
        return in_client(db, lambda core: self.blocks.take(backend_of(core), count))

    @overload  # generated
    def advance(self, db: TransactionClient, past: int) -> None: ...
    @overload
    def advance(self, db: AsyncTransactionClient, past: int) -> Coroutine[Any, Any, None]: ...
    def advance(self, db: Any, past: int) -> Any:
        """Skip all ids up to `past`, for example after rows were stored with their own ids. It never moves back.

        Other clients and `Sequence` objects first use up the block that they hold.
        """
        check_count("past", past, low=0, high=_MAX_FIRST)
        return in_client(db, lambda core: self.blocks.skip(backend_of(core), past))

    async def _next(self, db: AsyncTransactionClient) -> int:
        (id,) = await self.blocks.take(backend_of(db), 1)
        return id
