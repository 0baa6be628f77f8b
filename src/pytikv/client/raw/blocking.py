# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   RawClient from client/raw/client.py:AsyncRawClient
"""The blocking raw client. Each method runs the coroutine of its asyncio twin in the calling thread (`rt.caller`).

Any number of threads may share a client; a scan belongs to the thread that iterates.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Self

from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.blocking_base import BlockingBase, listed
from pytikv.client.inherited import connect_again
from pytikv.client.missing_methods import HasNoPutIfAbsent
from pytikv.client.raw.batch_writer import RawBatchWriter
from pytikv.client.raw.client import AsyncRawClient, PairsArgument
from pytikv.client.scans import Scans
from pytikv.errors import ClientClosed
from pytikv.rt.forks import is_same_process
from pytikv.types import Checksum, CompareAndSwap, Keep, KeyRange, TimeToLive

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import RawViewOptions
    from pytikv.client.txn.admin.gc import GcReport
    from pytikv.client.txn.admin.range_task import OnProgress


class RawClient(BlockingBase[AsyncRawClient], Scans[AsyncRawClient], HasNoPutIfAbsent):  # type: ignore[override]  # `Scans` only reads `_core` and `_rt`
    """Reads and writes raw keys. Open it with `connect`, close it with `close` or a `with` statement.

    Keys and values are bytes. A range `[start, end)` excludes its end; None or `b""` means no limit. Reads see every
    write that was acknowledged before. Any number of threads may share a client.
    """

    __slots__ = ()
    _CORE = AsyncRawClient

    def with_options(
        self,
        *,
        cf: str | None = None,
        timeout: float | None = None,
        replica_read: str | None = None,
        atomic: bool | None = None,
        priority: str | None = None,
        **options: Unpack[RawViewOptions],
    ) -> Self:
        """Return a client with other options that shares the connections. None keeps an option.

        Further options: service_class, rpc_timeout, match_labels, retry_lost_writes, max_key_size, request_source,
        resource_group, resource_group_tag, batch_put_bytes, batch_keys, batch_concurrency, share_requests, sync,
        isolation, causal, max_entry_bytes, max_txn_bytes, strict, disk_full.

        `service_class` is an alternative to `timeout`. Raises ConfigError.
        """
        return type(self)(
            self._core.with_options(
                cf=cf, timeout=timeout, replica_read=replica_read, atomic=atomic, priority=priority, **options
            ),
            self._rt,
        )

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist. An empty value is `b""`."""
        # By hand: this saves a coroutine, and leaves the test for a fork to the runtime.
        if type(key) is bytes:
            try:
                return self._last_rt.run(self._last_core._backend.get(key))
            except ClientClosed:
                # The usual way connects again after a fork, or raises the error again.
                pass
        return self._rt.run(self._core.get(key))

    def put(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> None:
        """Write a pair that expires after `ttl` seconds (None: never). This replaces an earlier expiry.

        With API v2, the space of replaced and expired values is freed only by `gc`.

        Raises InvalidArgument if `ttl` is 0 or the key is longer than `max_key_size`, and UnsupportedByServer if the
        store has no TTL. If the response is lost, the error's outcome is UNDETERMINED; see the option
        `retry_lost_writes`.
        """
        # By hand: one test for a fork is much cheaper than the two properties.
        if self._is_inherited or not is_same_process[0]:
            connect_again(self)
        self._last_rt.run(self._last_core.put(key, value, ttl))

    def delete(self, key: bytes) -> None:
        """Delete `key`. The key need not exist. Lost responses are treated as in `put`."""
        self._rt.run(self._core.delete(key))

    def exists(self, key: bytes) -> bool:
        """Return whether `key` exists, without reading its value."""
        return self._rt.run(self._core.exists(key))

    def get_ttl(self, key: bytes) -> int | None:
        """Return the seconds until `key` expires, or None if it does not exist or never expires.

        Raises UnsupportedByServer if the stores have no TTL, and ConfigError if they do not say. A store is asked
        first, because this request would crash a TiKV without TTL.
        """
        return self._rt.run(self._core.get_ttl(key))

    def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes | None, ttl: TimeToLive | Keep = None
    ) -> CompareAndSwap:
        """Write `value` if the current value of `key` is `expected`. Return whether it was written, and the old value.

        `expected=None` requires that the key does not exist. `value=None` deletes the key; stores that cannot do this
        (TiKV up to 9.0.0-beta.2) raise UnsupportedByServer and keep the pair. A swap replaces the key's expiry. So
        without `ttl`, the call reads the expiry first, and raises InvalidArgument if there is one. Pass a new `ttl`,
        `pytikv.NO_EXPIRY`, or `pytikv.KEEP`, which reads the expiry and sets it again (not atomically).

        A swap can undo a concurrent write of a client with `atomic=False`. A swap is never repeated after a lost
        response: the outcome is then UNDETERMINED.
        """
        return self._rt.run(self._core.compare_and_swap(key, expected, value, ttl))

    def add(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> bool:
        """Write a pair if `key` does not exist. Return True if this call has written it.

        To get the existing value too, call `compare_and_swap(key, None, value)`. Concurrent writes with `atomic=False`
        and lost responses are treated as in that method.
        """
        return self._rt.run(self._core.add(key, value, ttl))

    def increment(self, key: bytes, by: int = 1, *, ttl: TimeToLive = None) -> int:
        """Add `by` to the integer at `key`, and return the sum. A missing key counts as 0.

        The value is decimal text, such as `b"-12"`, within the signed 64-bit range; otherwise InvalidArgument is
        raised. The key keeps its expiry, but each call can shift the expiry time by up to a second. If the key has no
        expiry, it expires after `ttl` seconds.

        The call repeats a compare-and-swap until no other client interferes, or raises DeadlineExceeded. It can undo a
        concurrent write of a client with `atomic=False`. After a lost response the outcome is UNDETERMINED: the sum was
        written once or not at all.
        """
        return self._rt.run(self._core.increment(key, by, ttl=ttl))

    def expire(self, key: bytes, ttl: TimeToLive) -> bool:
        """Let `key` expire after `ttl` seconds (at least 1; None: never). Return whether the key exists.

        The value is read and written again by compare-and-swap, with the retries and outcomes of `increment`. Another
        client's `increment` at the same time can restore the earlier expiry, or none. So with `strict`, this raises
        InvalidArgument if this client's last write of the key was an `increment` and the key has no expiry. Give a
        counter its expiry with `ttl=` in every `increment`.
        """
        return self._rt.run(self._core.expire(key, ttl))

    def batch(
        self, *, max_items: int | None = None, max_bytes: int = MAX_BYTES, concurrency: int | None = None
    ) -> RawBatchWriter:
        """Return a batch writer for a `with` statement. The writer sends puts and deletes in batches.

        If some keys fail, the others are still written, and the end of the block raises IncompleteWrite. Its `result`
        lists the errors.

        `max_items` and `max_bytes` limit a batch. `concurrency` is the number of requests at once; None: the option
        batch_concurrency.
        """
        return RawBatchWriter(
            self._core.batch(max_items=max_items, max_bytes=max_bytes, concurrency=concurrency), self._rt
        )

    def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys` and without duplicates."""
        return self._rt.run(self._core.batch_get(listed(keys)))

    def batch_get_ttl(self, keys: Iterable[bytes]) -> dict[bytes, int | None]:
        """Return the seconds until each key expires (None: never), in the order of `keys`. Raises like `get_ttl`.

        Keys that do not exist are left out. In API v2, stores report a deleted key as never expiring, until garbage
        collection removes the key.
        """
        return self._rt.run(self._core.batch_get_ttl(listed(keys)))

    def batch_put(self, pairs: PairsArgument, ttl: TimeToLive = None) -> None:
        """Write pairs, given as a mapping or as an iterable of (key, value[, ttl]). This is not a transaction.

        `ttl` applies to all pairs; use either this or a TTL per pair. If a key occurs twice, the last pair counts.
        Raises BatchError if some keys fail: `failed` maps these keys to their errors, and all other keys are written. A
        key that is longer than `max_key_size` raises InvalidArgument, and nothing is written.
        """
        self._rt.run(self._core.batch_put(listed(pairs), ttl))

    def batch_delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys. They need not exist. Raises BatchError like `batch_put`."""
        self._rt.run(self._core.batch_delete(listed(keys)))

    def delete_range(self, start: bytes | None, end: bytes | None) -> None:
        """Delete all keys of `[start, end)`. This is not atomic: after an error, some keys may be deleted.

        None is no limit. Raises InvalidArgument if `end` is empty or below `start`, and in API v1 if the range has
        transactional data, unless the client has the option `cf`.
        """
        self._rt.run(self._core.delete_range(start, end))

    def delete_prefix(self, prefix: bytes) -> None:
        """Delete all keys that begin with `prefix`, which must not be empty. Otherwise like `delete_range`."""
        self._rt.run(self._core.delete_prefix(prefix))

    def checksum(self, start: bytes | None = None, end: bytes | None = None) -> Checksum:
        """Return the checksum of `[start, end)`, as the stores compute it: CRC-64 of all pairs, their number and size.

        In API v2, the stores include the prefix of the keyspace in the keys.
        """
        return self._rt.run(self._core.checksum(start, end))

    def split(self, keys: Iterable[bytes]) -> list[int]:
        """Split regions so that a region begins at each of `keys`. Return the ids of the new regions.

        Keys where a region already begins are skipped. An embedded store has no regions and returns none.
        """
        return self._rt.run(self._core.split(listed(keys)))

    def coprocessor(
        self, name: str, version: str, ranges: Iterable[tuple[bytes | None, bytes | None]], data: bytes
    ) -> list[tuple[list[KeyRange], bytes]]:
        """Call a coprocessor plugin in every region of `ranges`. Return the ranges and the response of each call.

        `version` is the required version of the plugin, such as `^1.0`. Raises UnsupportedByServer if there are no
        plugins. A plugin may write, so a lost response is UNDETERMINED.
        """
        return self._rt.run(self._core.coprocessor(name, version, listed(ranges), data))

    def ping(self) -> None:
        """Check that PD and the store of one region respond, for a readiness probe. Nothing is written.

        Raises the error that an ordinary read would get, after `timeout` or at the deadline. Other stores may be down
        although this call succeeds.
        """
        self._rt.run(self._core.ping())

    def gc(
        self, life_time: float = 600.0, *, timeout: float | None = None, on_progress: OnProgress | None = None
    ) -> GcReport:
        """Collect garbage: free the space of values that were replaced or deleted, or have expired.

        With API v2, TiKV frees this space only below the cluster's safe point. This call moves that point to
        `life_time` seconds ago, exactly like `gc` of a transactional client: the call takes at least 100 seconds, and
        older transactions of all keyspaces get SnapshotTooOld. With API v1, raw data needs no collection, and the call
        does nothing.
        """
        return self._rt.run(self._core.gc(life_time, timeout=timeout, on_progress=on_progress))
