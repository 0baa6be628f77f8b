# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   RawBatchWriter from client/raw/batch_writer.py:AsyncRawBatchWriter
"""A batch writer for raw pairs: collects puts and deletes, sends them in batches, and reports the result.

    async with kv.batch() as batch:
        await batch.put(b"k", b"v")
        await batch.delete(b"old")
    batch.result          # BatchResult(written=2, unprocessed=[], errors={})

A batch is sent when it has `max_bytes` of keys and values or `max_items`, and at the end of the block, to all regions
at once (`client.requests.by_region`). The call that fills the batch waits until the batch is written, which limits
memory to one batch.

If a batch has several operations on one key, the last operation counts. Batches are sent in order; the keys within a
batch have no order. Retryable failures are repeated, `_MAX_ATTEMPTS` times in all with growing waits and within the
time of one call. Then they are noted in `result`, and the writer continues. An item that may have been applied is
repeated only with `retry_lost_writes`, and its outcome stays UNDETERMINED unless the retry succeeds. If a flush is
interrupted (KeyboardInterrupt, cancellation), items without a response are reported as unprocessed with an UNDETERMINED
outcome. The end of the block raises IncompleteWrite if any item has failed. If the block itself ends with an exception,
the collected items are not sent.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from pytikv.calls.current import deadline, end_of_call
from pytikv.client.arguments import check_key, check_ttl, check_value
from pytikv.client.batch_result import BatchResult, unanswered
from pytikv.client.batch_writers import AsyncWriter, Writer
from pytikv.client.raw.backend import RawBackend, Write
from pytikv.client.raw.long_keys import key_too_long
from pytikv.client.resilience.admission import gather_parts
from pytikv.errors import InvalidArgument, Outcome, TikvError
from pytikv.rt.interface import Runtime
from pytikv.types import TimeToLive

_MAX_ATTEMPTS: Final = 4
_WAIT_S: Final = 0.05


class AsyncRawBatchWriter(AsyncWriter[bytes]):
    """Collects puts and deletes and sends them in batches. Made by `AsyncRawClient.batch`; for one task at a time."""

    def __init__(
        self,
        rt: Runtime,
        backend: Callable[[], RawBackend],
        *,
        max_items: int | None,
        max_bytes: int,
        unsent: set[object],
        on_puts: Callable[[list[Write]], None] = lambda _: None,
    ) -> None:
        super().__init__(max_items, max_bytes, unsent)
        self._rt = rt
        self._on_puts = on_puts
        self._backend = backend
        self._config = backend().config
        self._longest_key = backend().longest_key
        self._waiting: dict[bytes, Write | None] = {}  # None: a deletion
        self._bytes = 0

    async def put(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> None:
        """Add a pair that expires after `ttl` seconds (None: never). Sends the batch if it is full."""
        if self.add_put(key, value, ttl):
            await self.flush()

    async def delete(self, key: bytes) -> None:
        """Add a deletion. Sends the batch if it is full."""
        if self.add_delete(key):
            await self.flush()

    def add_put(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> bool:
        """Like `put`, but send nothing, and return whether the batch is full."""
        check_key(key)
        check_value(value)
        if len(key) > self._longest_key and not self._is_closed:
            self.result.note(key, key_too_long(len(key), self._backend()))
            return False
        return self._add(key, (key, value, 0 if ttl is None else check_ttl(ttl)), len(key) + len(value))

    def add_delete(self, key: bytes) -> bool:
        """Like `delete`, but send nothing, and return whether the batch is full."""
        check_key(key)
        return self._add(key, None, len(key))

    def _add(self, key: bytes, write: Write | None, size: int) -> bool:
        if self._is_closed:
            raise InvalidArgument("the batch has ended: begin a new one")
        waiting = self._waiting
        if not waiting:
            self._note_waiting()
        waiting[key] = write
        self._bytes += size
        return self._bytes >= self._max_bytes or len(waiting) >= self._max_items

    async def flush(self) -> BatchResult[bytes]:
        """Send the collected items, and return the result so far."""
        waiting, self._waiting, self._bytes = self._waiting, {}, 0
        self._note_sent()
        try:
            await self._send_all(waiting)
        except BaseException:
            for key in waiting:
                self.result.note(key, unanswered())
            raise
        return self._flushed()

    async def _send_all(self, waiting: dict[bytes, Write | None]) -> None:
        """Send items and repeat failures. Each item is removed from `waiting` once the result has the item."""
        lost: Counter[bytes] = Counter()
        began = self._rt.now()
        failed = await self._send(waiting) if waiting else {}
        for attempt in range(1, _MAX_ATTEMPTS + 1):
            self.result.written += len(waiting) - len(failed)
            wait_s = _WAIT_S * 2**attempt * (0.5 + self._rt.rng.random()) if failed else 0.0
            again = {}
            for key, error in failed.items():
                lost[key] += error.outcome is not Outcome.NOT_APPLIED
                if attempt < _MAX_ATTEMPTS and self._may_repeat(error) and wait_s < self._left_s(began):
                    again[key] = waiting[key]
                else:
                    self.result.note(key, error, lost[key])
            waiting.clear()
            waiting.update(again)
            if not waiting:
                return
            with deadline(self._left_s(began)):
                await self._rt.sleep(wait_s)
                failed = await self._send(waiting)

    def _left_s(self, began: float) -> float:
        return max(0.0, end_of_call(began, self._config) - self._rt.now())

    def _may_repeat(self, error: TikvError) -> bool:
        return error.retryable and (error.outcome is Outcome.NOT_APPLIED or self._config.retry_lost_writes)

    async def _send(self, waiting: dict[bytes, Write | None]) -> dict[bytes, TikvError]:
        """Send operations on distinct keys, and return the errors by key."""
        puts = [write for write in waiting.values() if write is not None]
        if len(puts) == len(waiting):
            # A direct call is faster than a task.
            return await self._put(puts)
        deletes = [key for key, write in waiting.items() if write is None]
        if not puts:
            return await self._delete(deletes)
        put, deleted = await gather_parts(self._rt, self._put(puts), self._delete(deletes))
        return {**put, **deleted}

    async def _put(self, writes: list[Write]) -> dict[bytes, TikvError]:
        self._on_puts(writes)
        try:
            return await self._backend().batch_put(writes)
        except TikvError as error:
            return {key: error for key, _, _ in writes}

    async def _delete(self, keys: list[bytes]) -> dict[bytes, TikvError]:
        try:
            return await self._backend().batch_delete(keys)
        except TikvError as error:
            return dict.fromkeys(keys, error)


class RawBatchWriter(Writer[AsyncRawBatchWriter, bytes]):
    """Collects puts and deletes and sends them in batches. Made by `RawClient.batch`; for one thread at a time."""

    def put(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> None:
        """Add a pair that expires after `ttl` seconds (None: never). Sends the batch if it is full."""
        # By hand: only a full batch needs the runtime.
        if self._core.add_put(key, value, ttl) or self._rt.is_closed:
            self.flush()

    def delete(self, key: bytes) -> None:
        """Add a deletion. Sends the batch if it is full."""
        # By hand: only a full batch needs the runtime.
        if self._core.add_delete(key) or self._rt.is_closed:
            self.flush()

    def flush(self) -> BatchResult[bytes]:
        """Send the collected items, and return the result so far."""
        return self._rt.run(self._core.flush())
