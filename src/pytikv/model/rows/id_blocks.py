"""The ids of a `Sequence`: reserve blocks of them in the database, and hand them out. See `patterns.sequence`."""

import functools
import weakref
from typing import Any

from pytikv.calls.current import end_of_call
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import now_ts, run_alone, shared_service
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import decode, encode
from pytikv.errors import StorageError
from pytikv.model.storage.walk import until_determined
from pytikv.rt.forks import notice_fork
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex


class _Block:
    """The reserved ids that were not returned yet."""

    __slots__ = ("end", "floor", "next", "reservations")

    def __init__(self, rt: Runtime) -> None:
        self.next = self.end = 0
        self.floor = 0
        """Lower ids are skipped, including those of a reservation that is still in flight."""
        self.reservations = SharedLoads(rt, "reserving ids")

    def take(self, most: int) -> range:
        begin = max(self.next, self.floor)
        self.next = max(begin, min(begin + most, self.end))
        return range(begin, self.next)


class _Blocks(weakref.WeakKeyDictionary["IdBlocks", _Block]):
    """The blocks of one connection. Connections do not share blocks, because they may use different databases."""


class IdBlocks:
    """Allocates the ids of one sequence. `key` stores the lowest id that nobody has reserved. Thread-safe."""

    def __init__(self, name: str, key: bytes, first: int, size: int) -> None:
        self.name = name
        self._key = key
        self.first = first
        self._size = size
        self._lock = mutex()

    def __reduce__(self) -> tuple[Any, ...]:
        return IdBlocks, (self.name, self._key, self.first, self._size)

    def _block_of(self, backend: TxnBackend) -> _Block:
        # In a forked child, the runtime of the parent's connection raises ClientClosed here.
        notice_fork()
        backend.rt.now()
        blocks = shared_service(backend, _Blocks, lambda _: _Blocks())
        with self._lock:
            return blocks.get(self) or blocks.setdefault(self, _Block(backend.rt))

    async def take(self, backend: TxnBackend, count: int) -> list[int]:
        """Return `count` new ids, ascending."""
        block = self._block_of(backend)
        ids: list[int] = []
        while True:
            with self._lock:
                ids.extend(block.take(count - len(ids)))
            if len(ids) == count:
                return ids
            now, config = backend.rt.now(), backend.config
            # A reservation normally ends by itself, with a better error: its last attempt may begin at the end of the
            # time for a call, and then take as long again.
            more_s = 2 * (end_of_call(now, config) - now)
            refill = functools.partial(self._refill, backend, block, ids, count)
            await block.reservations.run(self._key, refill, end_of_call(now, config, more_s))

    async def _refill(self, backend: TxnBackend, block: _Block, ids: list[int], count: int) -> None:
        """Reserve the next block, and extend `ids` from it to a length of `count`."""
        with self._lock:
            # Another thread's reservation may have ended since this one found the block empty.
            if block.next < block.end:
                return
        # Each reservation wakes all waiters, so reserving one block at a time would cost many waiters quadratic time.
        blocks = max(1, block.reservations.waiting // self._size)
        begin, end = await self._reserve(backend, self.first, max(blocks * self._size, count - len(ids)))
        # A later write commits above this new timestamp. So no snapshot can contain a row without the reservation of
        # its id.
        await now_ts(backend)
        with self._lock:
            block.next, block.end = begin, end
            ids.extend(block.take(count - len(ids)))

    async def skip(self, backend: TxnBackend, past: int) -> None:
        """Skip all ids up to `past`, in this connection's block and in all blocks that are reserved from now on."""
        await self._reserve(backend, max(self.first, past + 1), 0)
        block = self._block_of(backend)
        with self._lock:
            block.floor = max(block.floor, past + 1)

    async def _reserve(self, backend: TxnBackend, lowest: int, size: int) -> tuple[int, int]:
        """Reserve `size` ids in the database, none of them below `lowest`. Return (first, end)."""

        async def take(txn: AsyncTransaction) -> tuple[int, int]:
            value = await txn.get(self._key)
            stored = 0 if value is None else decode(value)[0]
            if not isinstance(stored, int):
                raise StorageError(f"sequence {self.name!r} has a stored value that is not a number")
            begin = max(stored, lowest)
            if begin + size != stored:
                await txn.put(self._key, encode((begin + size,)))
            return begin, begin + size

        # After a commit with an unknown outcome the block may have been reserved, so it is skipped.
        return await until_determined(lambda: run_alone(backend, take, causal=True))
