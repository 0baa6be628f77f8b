# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""A counter that many writers can change at once. Its value is the sum of its shards, and an addition changes one.

An addition counts exactly once if its transaction commits, and not at all otherwise. A snapshot sees the sum of all
additions that committed before it. Additions to the same shard conflict and are retried like any transaction; with s
shards and n concurrent writers, about n/s share a shard. All additions of a transaction go to one shard, because
transactions that lock several could deadlock. A retry keeps its shard, where it has already waited in the wait queue. A
slow transaction that chose a new shard each time would always conflict with faster ones.

Reading scans all stored shards, so processes that declare different numbers of shards see the same value.
"""

import weakref
import zlib
from collections.abc import Coroutine
from typing import Any, Final, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import (
    Reader,
    backend_of,
    call_of,
    core_of,
    has_written,
    is_serializable,
    snapshot_at,
)
from pytikv.client.txn.state.nesting import check_read, check_write
from pytikv.client.txn.state.sharing.tracker import ADDS
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import decode, encode
from pytikv.errors import WrongType
from pytikv.model.patterns.names import name_key
from pytikv.model.storage.dispatch import (
    AsyncReadable,
    AsyncWritable,
    Readable,
    Writable,
    in_client,
    in_transaction,
    refuse_snapshot,
)

_CLIENTS: Final = (TransactionClient, AsyncTransactionClient)
_MAX_SHARDS: Final = 1024
_shard_seeds: Final[weakref.WeakKeyDictionary[object, int]] = weakref.WeakKeyDictionary()
"""The number that selects the shard for each running call, so that its retries use the same shard."""


class Counter:
    """A named counter that many writers can change at once. Any number of threads may share it.

    Args:
        name: Name of the counter.
        shards: Number of keys that the value is spread over, 1 to 1024. More mean fewer conflicts and slower reads.
        prefix: Bytes before its keys.
    """

    def __init__(self, name: str, *, shards: int = 16, prefix: bytes = b"") -> None:
        check_count("shards", shards, low=1, high=_MAX_SHARDS)
        self._head = name_key("counter", name, prefix)
        self._keys = [self._key_of(shard) for shard in range(shards)]
        self.name = name

    @overload  # generated
    def add(self, txn: Writable, amount: int = 1) -> None: ...
    @overload  # the asynchronous form first: type checkers then accept `db.run(counter.add, 3)` for both clients
    def add(self, txn: AsyncWritable, amount: int = 1) -> Coroutine[Any, Any, None]: ...
    def add(self, txn: Any, amount: int = 1) -> Any:
        """Add `amount`, which may be negative, in the transaction `txn`. Given a client, this calls `add_now`."""
        if isinstance(amount, bool) or not isinstance(amount, int):
            raise WrongType(f"amount must be an int, not {type(amount).__name__}")
        if isinstance(txn, _CLIENTS):
            return self.add_now(txn, amount)
        refuse_snapshot("add", txn)
        return in_transaction(txn, self._add, amount, intent=ADDS)

    @overload  # generated
    def add_now(self, db: TransactionClient, amount: int = 1) -> None: ...
    @overload
    def add_now(self, db: AsyncTransactionClient, amount: int = 1) -> Coroutine[Any, Any, None]: ...
    def add_now(self, db: Any, amount: int = 1) -> Any:
        """Add `amount` in a transaction of its own. Conflicts are retried.

        Raises InvalidArgument inside the block of another transaction, where each attempt would count.
        """
        if isinstance(amount, bool) or not isinstance(amount, int):
            raise WrongType(f"amount must be an int, not {type(amount).__name__}")
        if isinstance(db, _CLIENTS):
            check_write(backend_of(core_of(db)), "add", self.name, "counter")
        return in_client(db, lambda core: core.run(self._add, amount))

    @overload  # generated
    def value(self, txn: Readable) -> int: ...
    @overload
    def value(self, txn: AsyncReadable) -> Coroutine[Any, Any, int]: ...
    def value(self, txn: Any) -> Any:
        """Return the value that a transaction or snapshot sees. With a client, return the newest value.

        A pessimistic transaction that has added sees the newest value plus its own additions, as with `get_for_update`.
        """
        if isinstance(txn, _CLIENTS):
            check_read(backend_of(core_of(txn)), "counter")
        return in_transaction(txn, self._value)

    async def _add(self, txn: AsyncTransaction, amount: int) -> None:
        # Hash the timestamp, because the lowest bits of most timestamps are the same.
        seed = _shard_seeds.setdefault(call_of(txn), zlib.crc32(b"%d" % txn.start_ts))
        key = self._keys[seed % len(self._keys)]
        stored = await txn.get_for_update(key) if txn.is_pessimistic else await txn.get(key)
        before = 0 if stored is None else decode(stored)[0]
        await txn.put(key, encode((before + amount,)))

    async def _value(self, txn: Reader) -> int:
        parts = await self._shards(txn)
        # A serializable transaction commits only if the shards that it has read are still the newest.
        if isinstance(txn, AsyncTransaction) and txn.is_pessimistic and not is_serializable(txn):
            own = {key: value for key, value in parts.items() if has_written(txn, key)}
            if own:  # it was made from the newest value of its part, so it fits only the newest values of the others
                parts = await self._shards(snapshot_at(backend_of(txn), None)) | own
        return sum(decode(value)[0] for value in parts.values())

    async def _shards(self, txn: Reader) -> dict[bytes, bytes]:
        if isinstance(txn, AsyncTransaction) and txn.is_pipelined:  # it cannot scan once it has sent writes
            return await txn.batch_get(map(self._key_of, range(_MAX_SHARDS)))
        parts = txn.scan(self._key_of(0), self._key_of(_MAX_SHARDS), batch_size=_MAX_SHARDS)
        return {key: value async for key, value in parts}

    def _key_of(self, shard: int) -> bytes:
        return self._head + encode((shard,))
