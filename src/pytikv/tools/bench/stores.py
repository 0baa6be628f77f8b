"""The operations of workloads on the data, for the raw and the transactional API, in blocking and asyncio programs.

An operation is a generator that yields the result of each client call: `value = yield client.get(key)`. With a blocking
client the result is there, and `drive` sends it back. With an asyncio client the result is awaitable, and `drive_async`
awaits it first. Errors are raised at the `yield`. An operation returns the error codes of its failed attempts, which
are conflicts of transactions.

To measure another API, extend `Store`.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Any, Final

from pytikv.client.arguments import prefix_to_delete
from pytikv.client.handover import put_all
from pytikv.client.txn.for_tables.access import write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import ServerError, TikvError

type Steps[T] = Generator[Any, Any, T]
Codes = tuple[str, ...]
Change = Callable[[bytes | None], bytes]

NOT_FOUND: Final = "NotFound"
_TRIES: Final = 100
_LOAD_KEYS: Final = 256


class Missing(Exception):
    """An expected record does not exist. Counted as the error `NOT_FOUND`."""


def drive[T](steps: Steps[T]) -> T:
    try:
        answer = next(steps)
        while True:
            answer = steps.send(answer)
    except StopIteration as stop:
        result: T = stop.value
        return result


async def drive_async[T](steps: Steps[T]) -> T:
    try:
        question: Awaitable[Any] = next(steps)
        while True:
            try:
                answer = await question
            except BaseException as error:
                question = steps.throw(error)
            else:
                question = steps.send(answer)
    except StopIteration as stop:
        result: T = stop.value
        return result


class Store(ABC):
    """Operations on the data. They return the codes of failed attempts and raise TikvError or Missing."""

    def __init__(self, client: Any, collect: Callable[[Any], Any]) -> None:
        self._client = client
        self.collect = collect
        """Turns a scan into a list, or into an awaitable of a list."""

    @abstractmethod
    def snapshot(self) -> Any:
        """Return what reads the current data."""

    @abstractmethod
    def write(self, key: bytes, value: bytes) -> Steps[Codes]: ...

    @abstractmethod
    def change(self, changes: Mapping[bytes, Change], writes: Mapping[bytes, bytes]) -> Steps[Codes]:
        """Apply each function in `changes` to its record, and write `writes`. Atomic if the API supports it."""

    @abstractmethod
    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> Steps[None]:
        """Write many records."""

    def clear(self, prefix: bytes) -> Steps[None]:
        """Delete all records whose key begins with `prefix`."""
        yield self._client.delete_range(*prefix_to_delete(prefix))

    def read(self, key: bytes) -> Steps[Codes]:
        if (yield self.snapshot().get(key)) is None:
            raise Missing
        return ()

    def scan(self, key: bytes, end: bytes, limit: int) -> Steps[Codes]:
        """Read up to `limit` records, beginning at `key`."""
        yield self.collect(self.snapshot().scan(key, end, limit=limit))
        return ()

    def read_all(self, start: bytes, end: bytes) -> Steps[list[tuple[bytes, bytes]]]:
        found: list[tuple[bytes, bytes]] = yield self.collect(self.snapshot().scan(start, end))
        return found


class RawStore(Store):
    """Uses `RawClient` or `AsyncRawClient`. `change` is atomic for each record, by compare-and-swap."""

    def snapshot(self) -> Any:
        return self._client

    def write(self, key: bytes, value: bytes) -> Steps[Codes]:
        yield self._client.put(key, value)
        return ()

    def change(self, changes: Mapping[bytes, Change], writes: Mapping[bytes, bytes]) -> Steps[Codes]:
        failed: list[str] = []
        for key, make in changes.items():
            value = yield self._client.get(key)
            while True:
                answer = yield self._client.compare_and_swap(key, value, make(value))
                if answer.swapped:
                    break
                failed.append("CompareAndSwap")
                if len(failed) >= _TRIES:
                    raise ServerError(f"compare_and_swap failed {_TRIES} times because of concurrent changes")
                value = answer.previous
        for key, value in writes.items():
            yield self._client.put(key, value)
        return tuple(failed)

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> Steps[None]:
        for batch in _batches(pairs):
            yield self._client.batch_put(batch)


class TxnStore(Store):
    """Uses `TransactionClient` or `AsyncTransactionClient`. Each operation is a transaction, retried on conflict."""

    def __init__(self, client: Any, collect: Callable[[Any], Any], *, pessimistic: bool = False) -> None:
        super().__init__(client, collect)
        self.pessimistic = pessimistic

    def snapshot(self) -> Any:
        return self._client.snapshot()

    def write(self, key: bytes, value: bytes) -> Steps[Codes]:
        return (yield from self.change({}, {key: value}))

    def change(self, changes: Mapping[bytes, Change], writes: Mapping[bytes, bytes]) -> Steps[Codes]:
        def body(txn: Any) -> Steps[None]:
            for key, make in changes.items():
                value = yield (txn.get_for_update(key) if self.pessimistic else txn.get(key))
                yield txn.put(key, make(value))
            for key, value in writes.items():
                yield txn.put(key, value)

        return (yield from self.transact(body))

    def transact(self, body: Callable[[Any], Steps[None]]) -> Steps[Codes]:
        """Run `body(txn)` in a transaction, and retry it on conflict."""
        failed: list[str] = []
        while True:
            txn = yield self._client.begin(pessimistic=self.pessimistic)
            try:
                yield from body(txn)
                yield txn.commit()
            except GeneratorExit:
                raise
            except BaseException as error:
                if txn.is_open:
                    yield txn.rollback()
                if not isinstance(error, TikvError) or not error.retryable or len(failed) >= _TRIES:
                    raise
                failed.append(error.code)
            else:
                return tuple(failed)

    def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> Steps[None]:
        for batch in _batches(pairs):
            yield from self.transact(partial(_write_unchecked, batch))


def _write_unchecked(pairs: Mapping[bytes, bytes], txn: Any) -> Steps[None]:
    """Write pairs that may include the catalog row of a table, which `put` refuses."""
    if isinstance(txn, AsyncTransaction):
        yield write_all(txn, pairs)
    else:
        put_all(txn, pairs)


def _batches(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[dict[bytes, bytes]]:
    left = iter(pairs)
    while batch := dict(islice(left, _LOAD_KEYS)):
        yield batch
