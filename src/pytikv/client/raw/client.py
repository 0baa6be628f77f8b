"""The asyncio raw client: checks arguments, pages scans and reports on batches. A backend does the rest. The blocking
client runs these coroutines in the calling thread.

Any number of tasks of one event loop may share a client. Besides the errors in their docstrings, methods raise
`WrongType` and `InvalidArgument` before anything is sent, `ClientClosed`, and `ConnectionFailed`, `DeadlineExceeded`,
`Overloaded`, `RegionUnavailable`, `ServerError` and `ConfigError`. Their `outcome` tells whether a write was applied.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Self, cast

from pytikv.calls.current import deadline, end_of_call, seconds_of_call
from pytikv.calls.iterators import note_committed
from pytikv.calls.outcome import settle
from pytikv.client.arguments import (
    check_bytes,
    check_count,
    check_key,
    check_keys,
    check_pairs,
    check_range,
    check_ttl,
    check_value,
    prefix_to_delete,
    range_to_delete,
)
from pytikv.client.base import PING_KEY, AsyncBase
from pytikv.client.batch_result import MAX_BYTES
from pytikv.client.missing_methods import HasNoPutIfAbsent
from pytikv.client.observed import ObservedPages, record_raw_page, recorded
from pytikv.client.pages import Page, Pages, Paging, Pair, ScanSpec, Span
from pytikv.client.raw import updates
from pytikv.client.raw.backend import RawBackend, Ttl, open_backend
from pytikv.client.raw.batch_writer import AsyncRawBatchWriter
from pytikv.client.raw.long_keys import key_too_long
from pytikv.client.raw.range_guard import is_guarded, refuse_transactional_data, refuse_versions
from pytikv.client.raw.updates import ttl_to_keep
from pytikv.client.scanning import Scan
from pytikv.client.scans import AsyncScans, drain_all, listed_ranges
from pytikv.errors import BatchError, InvalidArgument, TikvError, WrongType, format_key
from pytikv.observe.redaction import containing, quote_error
from pytikv.observe.telemetry import Telemetry
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import view_options
from pytikv.types import KEEP, Checksum, CompareAndSwap, Keep, KeyRange, TimeToLive

if TYPE_CHECKING:
    from typing import Unpack

    from pytikv.client.option_types import RawViewOptions
    from pytikv.client.txn.admin.gc import GcReport
    from pytikv.client.txn.admin.range_task import OnProgress

PairsArgument = (
    Mapping[bytes, bytes]
    | Iterable[tuple[bytes, bytes]]
    | Iterable[tuple[bytes, bytes] | tuple[bytes, bytes, TimeToLive]]
)
"""Pairs of a batch_put: a mapping, or an iterable of (key, value) and (key, value, ttl)."""


class AsyncRawClient(AsyncBase[RawBackend], AsyncScans, HasNoPutIfAbsent):
    """Reads and writes raw keys. Open it with `connect`, close it with `close` or an `async with` statement.

    Keys and values are bytes. A range `[start, end)` excludes its end; None or `b""` means no limit. Reads see every
    write that was acknowledged before.
    """

    __slots__ = ()
    _VIEW_OPTIONS = view_options("all", "raw")
    _IS_RAW = True
    _PAGING = Paging(growth=1)
    _open_backend = staticmethod(open_backend)

    @property
    def _unobserved(self) -> RawBackend:
        """The backend that records nothing, for operations that are recorded as a whole."""
        return getattr(self._backend, "inner", self._backend)

    def _observe(self, telemetry: Telemetry | None) -> None:
        if telemetry is None:
            self._backend = self._unobserved
        else:
            from pytikv.client.raw.observed import ObservedRaw

            self._backend = cast("RawBackend", ObservedRaw(self._backend, telemetry))

    def _begin_work(self, backend: RawBackend) -> None:
        if backend.config.gc_interval is not None and backend.config.api_version == 2:
            from pytikv.client.txn.admin.gc import start_collections

            self._connection.collector = start_collections(backend.txn_backend, backend.config.gc_interval)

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
        named = {"cf": cf, "timeout": timeout, "replica_read": replica_read, "atomic": atomic, "priority": priority}
        return self._view({**named, **options})

    def _check_key_size(self, size: int) -> None:
        if size > self._backend.longest_key:
            raise key_too_long(size, self._backend)

    # --- single keys --------------------------------------------------------------------------------------------------

    async def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist. An empty value is `b""`."""
        if not isinstance(key, bytes):
            check_key(key)
        return await self._backend.get(key)

    async def put(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> None:
        """Write a pair that expires after `ttl` seconds (None: never). This replaces an earlier expiry.

        With API v2, the space of replaced and expired values is freed only by `gc`.

        Raises InvalidArgument if `ttl` is 0 or the key is longer than `max_key_size`, and UnsupportedByServer if the
        store has no TTL. If the response is lost, the error's outcome is UNDETERMINED; see the option
        `retry_lost_writes`.
        """
        if not isinstance(key, bytes):
            check_key(key)
        if not isinstance(value, bytes):
            check_value(value)
        backend = self._backend
        if len(key) > backend.longest_key:
            raise key_too_long(len(key), backend)
        seconds = 0 if ttl is None else check_ttl(ttl)
        if counters := self._connection.lasting_counters:
            counters.pop(key, None)
        await backend.put(key, value, seconds)

    async def delete(self, key: bytes) -> None:
        """Delete `key`. The key need not exist. Lost responses are treated as in `put`."""
        if not isinstance(key, bytes):
            check_key(key)
        await self._backend.delete(key)

    async def exists(self, key: bytes) -> bool:
        """Return whether `key` exists, without reading its value."""
        check_key(key)
        span = self._backend.codec.encode_range(key, key + b"\x00")
        page = await self._backend.scan_page(span, 1, reverse=False, keys_only=True)
        return bool(page.found.keys)

    async def get_ttl(self, key: bytes) -> int | None:
        """Return the seconds until `key` expires, or None if it does not exist or never expires.

        Raises UnsupportedByServer if the stores have no TTL, and ConfigError if they do not say. A store is asked
        first, because this request would crash a TiKV without TTL.
        """
        check_key(key)
        return await self._backend.get_ttl(key)

    async def compare_and_swap(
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
        check_key(key)
        if expected is not None:
            check_bytes("expected", expected)
        if value is not None:
            check_value(value)
            self._check_key_size(len(key))
        elif expected is None:
            raise InvalidArgument("expected and value are both None: there is nothing to delete")
        elif ttl is not None and ttl is not KEEP:
            raise InvalidArgument("a deletion (value=None) has no ttl")
        seconds = await self._present_ttl(key, value) if ttl is KEEP else check_ttl(ttl)
        if ttl is None and expected is not None and await self._present_ttl(key, value):
            raise InvalidArgument(
                f"{format_key(key)} has an expiry time, which compare_and_swap without a ttl would remove. Nothing "
                "was written: pass "
                "ttl=pytikv.KEEP, a new ttl, or ttl=pytikv.NO_EXPIRY"
            )
        return await self._swap(key, expected, value, seconds)

    async def _swap(self, key: bytes, expected: bytes | None, value: bytes | None, ttl: Ttl) -> CompareAndSwap:
        done = await self._backend.compare_and_swap(key, expected, value, ttl)
        if done.swapped:
            self._connection.lasting_counters.pop(key, None)
        return done

    async def _present_ttl(self, key: bytes, value: bytes | None) -> Ttl:
        return 0 if value is None else await ttl_to_keep(self._connection, self._backend, key) or 0

    async def add(self, key: bytes, value: bytes, ttl: TimeToLive = None) -> bool:
        """Write a pair if `key` does not exist. Return True if this call has written it.

        To get the existing value too, call `compare_and_swap(key, None, value)`. Concurrent writes with `atomic=False`
        and lost responses are treated as in that method.
        """
        check_key(key)
        check_value(value)
        self._check_key_size(len(key))
        done = await self._swap(key, None, value, check_ttl(ttl))
        return done.swapped

    async def increment(self, key: bytes, by: int = 1, *, ttl: TimeToLive = None) -> int:
        """Add `by` to the integer at `key`, and return the sum. A missing key counts as 0.

        The value is decimal text, such as `b"-12"`, within the signed 64-bit range; otherwise InvalidArgument is
        raised. The key keeps its expiry, but each call can shift the expiry time by up to a second. If the key has no
        expiry, it expires after `ttl` seconds.

        The call repeats a compare-and-swap until no other client interferes, or raises DeadlineExceeded. It can undo a
        concurrent write of a client with `atomic=False`. After a lost response the outcome is UNDETERMINED: the sum was
        written once or not at all.
        """
        check_key(key)
        self._check_key_size(len(key))
        check_count("by", by, low=updates.MIN_INTEGER, high=updates.MAX_INTEGER)
        return await self._update("raw_increment", updates.increment, key, by, check_ttl(ttl))

    async def expire(self, key: bytes, ttl: TimeToLive) -> bool:
        """Let `key` expire after `ttl` seconds (at least 1; None: never). Return whether the key exists.

        The value is read and written again by compare-and-swap, with the retries and outcomes of `increment`. Another
        client's `increment` at the same time can restore the earlier expiry, or none. So with `strict`, this raises
        InvalidArgument if this client's last write of the key was an `increment` and the key has no expiry. Give a
        counter its expiry with `ttl=` in every `increment`.
        """
        check_key(key)
        return await self._update("raw_expire", updates.expire, key, check_ttl(ttl))

    def _update[T](self, method: str, update: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        """Run an update, which is recorded as one call however many requests it takes."""
        telemetry = self._connection.telemetry
        work = update(self._connection, self._unobserved, *args)
        return work if telemetry is None else telemetry.run(method, work)

    def batch(
        self, *, max_items: int | None = None, max_bytes: int = MAX_BYTES, concurrency: int | None = None
    ) -> AsyncRawBatchWriter:
        """Return a batch writer for a `with` statement. The writer sends puts and deletes in batches.

        If some keys fail, the others are still written, and the end of the block raises IncompleteWrite. Its `result`
        lists the errors.

        `max_items` and `max_bytes` limit a batch. `concurrency` is the number of requests at once; None: the option
        batch_concurrency.
        """
        client = self if concurrency is None else self.with_options(batch_concurrency=concurrency)
        return AsyncRawBatchWriter(
            self._connection.rt,
            lambda: client._backend,
            max_items=max_items,
            max_bytes=max_bytes,
            unsent=self._connection.unsent_batches,
            on_puts=partial(updates.forget_counters, self._connection),
        )

    # --- batches ------------------------------------------------------------------------------------------------------

    async def batch_get(self, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the pairs of those keys that exist, in the order of `keys` and without duplicates."""
        wanted = check_keys(keys)
        if not wanted:
            return {}
        found = await self._backend.batch_get(wanted)
        # Stores usually respond in the order of the request.
        if list(found) == wanted:
            return found
        return {key: found[key] for key in wanted if key in found}

    async def batch_get_ttl(self, keys: Iterable[bytes]) -> dict[bytes, int | None]:
        """Return the seconds until each key expires (None: never), in the order of `keys`. Raises like `get_ttl`.

        Keys that do not exist are left out. In API v2, stores report a deleted key as never expiring, until garbage
        collection removes the key.
        """
        wanted = check_keys(keys)
        found = await self._backend.batch_get_ttl(wanted) if wanted else {}
        return {key: found[key] or None for key in wanted if key in found}

    async def batch_put(self, pairs: PairsArgument, ttl: TimeToLive = None) -> None:
        """Write pairs, given as a mapping or as an iterable of (key, value[, ttl]). This is not a transaction.

        `ttl` applies to all pairs; use either this or a TTL per pair. If a key occurs twice, the last pair counts.
        Raises BatchError if some keys fail: `failed` maps these keys to their errors, and all other keys are written. A
        key that is longer than `max_key_size` raises InvalidArgument, and nothing is written.
        """
        writes = check_pairs(pairs, ttl)
        if writes:
            self._check_key_size(max([len(key) for key, _, _ in writes]))
            updates.forget_counters(self._connection, writes)
            _report("batch_put", len(writes), await self._backend.batch_put(writes))
            note_committed(pairs)

    async def batch_delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys. They need not exist. Raises BatchError like `batch_put`."""
        wanted = check_keys(keys)
        if wanted:
            _report("batch_delete", len(wanted), await self._backend.batch_delete(wanted))
            note_committed(keys)

    # --- ranges -------------------------------------------------------------------------------------------------------

    def _is_strict(self) -> bool:
        return self._backend.config.strict

    def _pages(self, spec: ScanSpec) -> Pages:
        telemetry = self._connection.telemetry
        pages = raw_scan(self._connection.rt, self._unobserved, spec)
        return pages if telemetry is None else ObservedPages(pages, partial(record_raw_page, pages, telemetry))

    async def _scan_all(self, specs: Sequence[ScanSpec]) -> list[list[Pair]]:
        return await drain_all(self._connection.rt, [self._pages(spec) for spec in specs])

    async def delete_range(self, start: bytes | None, end: bytes | None) -> None:
        """Delete all keys of `[start, end)`. This is not atomic: after an error, some keys may be deleted.

        None is no limit. Raises InvalidArgument if `end` is empty or below `start`, and in API v1 if the range has
        transactional data, unless the client has the option `cf`.
        """
        low, high = range_to_delete(start, end)
        if not high or low < high:
            await refuse_transactional_data(self._backend, low, high)
            await self._backend.delete_range(low, high)

    async def delete_prefix(self, prefix: bytes) -> None:
        """Delete all keys that begin with `prefix`, which must not be empty. Otherwise like `delete_range`."""
        await self.delete_range(*prefix_to_delete(prefix))

    async def checksum(self, start: bytes | None = None, end: bytes | None = None) -> Checksum:
        """Return the checksum of `[start, end)`, as the stores compute it: CRC-64 of all pairs, their number and size.

        In API v2, the stores include the prefix of the keyspace in the keys.
        """
        low, high = check_range(start, end)
        return Checksum(0, 0, 0) if high and low >= high else await self._backend.checksum(low, high)

    async def split(self, keys: Iterable[bytes]) -> list[int]:
        """Split regions so that a region begins at each of `keys`. Return the ids of the new regions.

        Keys where a region already begins are skipped. An embedded store has no regions and returns none.
        """
        return await self._backend.split(sorted(key for key in check_keys(keys) if key))

    async def coprocessor(
        self, name: str, version: str, ranges: Iterable[tuple[bytes | None, bytes | None]], data: bytes
    ) -> list[tuple[list[KeyRange], bytes]]:
        """Call a coprocessor plugin in every region of `ranges`. Return the ranges and the response of each call.

        `version` is the required version of the plugin, such as `^1.0`. Raises UnsupportedByServer if there are no
        plugins. A plugin may write, so a lost response is UNDETERMINED.
        """
        check_bytes("data", data)
        if not isinstance(name, str) or not isinstance(version, str):
            raise WrongType("name and version of a coprocessor must be strings")
        spans = [KeyRange(*check_range(start, end)) for start, end in listed_ranges(ranges)]
        return await self._backend.coprocessor(name, version, spans, data)

    # --- upkeep -------------------------------------------------------------------------------------------------------

    @recorded
    async def ping(self) -> None:
        """Check that PD and the store of one region respond, for a readiness probe. Nothing is written.

        Raises the error that an ordinary read would get, after `timeout` or at the deadline. Other stores may be down
        although this call succeeds.
        """
        with deadline(seconds_of_call(self.config)):
            backend = self._unobserved
            pd = backend.txn_backend.with_config(self.config)
            await pd.timestamp(end_of_call(pd.rt.now(), self.config))
            await backend.get(PING_KEY)

    @recorded
    async def gc(
        self, life_time: float = 600.0, *, timeout: float | None = None, on_progress: OnProgress | None = None
    ) -> GcReport:
        """Collect garbage: free the space of values that were replaced or deleted, or have expired.

        With API v2, TiKV frees this space only below the cluster's safe point. This call moves that point to
        `life_time` seconds ago, exactly like `gc` of a transactional client: the call takes at least 100 seconds, and
        older transactions of all keyspaces get SnapshotTooOld. With API v1, raw data needs no collection, and the call
        does nothing.
        """
        from pytikv.client.txn.admin.gc import collect_raw_garbage

        config, shared = self.config, cast("RawBackend", self._connection.backend)
        return await collect_raw_garbage(
            shared.txn_backend.with_config(config), life_time, timeout=timeout, on_progress=on_progress
        )


def _report(name: str, count: int, failed: dict[bytes, TikvError]) -> None:
    if failed:
        raise _batch_error(name, count, failed) from next(iter(failed.values()))


def _batch_error(name: str, count: int, failed: dict[bytes, TikvError]) -> BatchError:
    first = next(iter(failed.values()))
    error = BatchError(f"{name}: {len(failed)} of {count} keys failed, the first with: {first}", failed=failed)
    containing(error, quote_error(first))
    settle(error, count - len(failed))
    return error


# --- scan -------------------------------------------------------------------------------------------------------------
# A scan of raw data, page by page (`client.scanning`).
#
# A scan has no snapshot, so it does not show a single moment: changes are seen only in pages that are requested later.


def raw_scan(rt: Runtime, backend: RawBackend, spec: ScanSpec) -> Scan:
    """Return a scan of raw data."""
    span = None if spec.is_empty else backend.codec.encode_range(spec.start, spec.end)
    return Scan(_RawPages(rt, backend, spec), span, spec.limit, spec.paging)


class _RawPages:
    """The `PageSource` of a raw scan."""

    __slots__ = ("_backend", "_spec", "is_remote", "options", "prefix_size", "rt")

    def __init__(self, rt: Runtime, backend: RawBackend, spec: ScanSpec) -> None:
        self.rt = rt
        self.options = backend.config
        self.prefix_size = backend.prefix_size
        self.is_remote = backend.is_remote
        self._backend = backend
        self._spec = spec

    async def read(self, span: Span, limit: int, max_bytes: int | None, is_ahead: bool) -> Page:
        page = await self._backend.scan_page(
            span, limit, reverse=self._spec.reverse, keys_only=self._spec.keys_only, max_bytes=max_bytes
        )
        if is_guarded(self._backend):
            await refuse_versions(self._backend, page.found.keys)
        return page
