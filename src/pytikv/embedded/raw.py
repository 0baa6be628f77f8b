"""The raw backend for a store inside the process. It calls the storage directly, without sockets or protobuf.

`embedded.store` explains sharing, durability and forks. This module translates the operations of `RawBackend` to raw
commands, in parts of limited size.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Final

from pytikv.calls.current import end_of_call, stored_ambient
from pytikv.calls.outcome import WriteCount, count_writes
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, Span, after_key
from pytikv.client.raw.backend import Ttl, Write, cut_writes
from pytikv.client.raw.long_keys import checked_size, delete_by_name, plan_range_deletion
from pytikv.codec.columns import Columns
from pytikv.embedded.store import MAX_SCAN_BYTES, EmbeddedView, Opened, open_embedded
from pytikv.errors import DeadlineExceeded, InvalidArgument, TikvError, UnsupportedByServer
from pytikv.rt.interface import Runtime
from pytikv.rt.tracebacks import to_keep
from pytikv.server.engine.interface import ScanTooLarge
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import Checksum, CompareAndSwap, KeyRange

if TYPE_CHECKING:
    from pytikv.client.txn.backend.interface import TxnBackend


_BATCH_BYTES: Final = 1 << 20
_BATCH_KEYS: Final = 8192


class EmbeddedRaw(EmbeddedView):
    """`RawBackend` for a store in the process."""

    is_remote = False

    def __init__(self, rt: Runtime, opened: Opened) -> None:
        super().__init__(rt, opened)
        store, config, codec, _ = opened
        self._raw = store.raw
        self._cleaning = store.cleaning
        self._prefix = codec.prefix
        self.prefix_size = len(codec.prefix)
        self.longest_key = config.max_key_size - self.prefix_size
        self._cf = config.cf
        self._atomic = config.atomic
        # Direct references for the fast path.
        self._get = store.raw.get
        self._put = store.raw.put

    @cached_property
    def txn_backend(self) -> TxnBackend:
        # The import is local, because most raw programs never need transactions.
        from pytikv.embedded.txn import txn_backend

        return txn_backend(self.rt, self._opened._replace(codec=self.codec.for_transactions()))

    def with_config(self, config: ClientConfig) -> EmbeddedRaw:
        return EmbeddedRaw(self.rt, self._opened._replace(config=config))

    # For speed, `get` and `put` do only those steps of `_begin` that their caller needs.

    async def get(self, key: bytes) -> bytes | None:
        if stored_ambient() is not None:
            self._check_call()
        if self._is_async:
            self._check_process()
            self._turn -= 1
            if self._turn < 0:
                await self._end_turn()
        return self._get(self._prefix + key, self._cf)

    async def put(self, key: bytes, value: bytes, ttl: int) -> None:
        if stored_ambient() is not None:
            self._check_call()
        if self._is_async:
            self._check_process()
            self._turn -= 1
            if self._turn < 0:
                await self._end_turn()
        ticket = self._put(self._prefix + key, value, ttl, cf=self._cf, for_cas=self._atomic)
        if self._is_durable:
            await self._wait_durable(ticket)
        if ticket >= self._cleaning.due_at:
            self._clean()

    async def delete(self, key: bytes) -> None:
        await self._begin()
        key = self._prefix + key
        is_atomic = self._atomic or len(key) > checked_size(self.config)
        await self._finish(self._raw.delete(key, cf=self._cf, for_cas=is_atomic))

    async def get_ttl(self, key: bytes) -> int | None:
        await self._begin()
        return self._raw.get_ttl(self._prefix + key, self._cf) or None

    async def batch_get_ttl(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        await self._begin(len(keys))
        get_ttl, prefix, cf = self._raw.get_ttl, self._prefix, self._cf

        def read() -> dict[bytes, int]:
            return {key: ttl for key in keys if (ttl := get_ttl(prefix + key, cf)) is not None}

        return await self._read(len(keys), read)

    async def split(self, keys: Sequence[bytes]) -> list[int]:
        return []

    async def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes | None, ttl: Ttl
    ) -> CompareAndSwap:
        await self._begin()
        if value is None:
            raise UnsupportedByServer("like TiKV 8.5, an embedded store does not support deletion by compare_and_swap")
        seconds = ttl() if callable(ttl) else ttl
        done, ticket = self._raw.compare_and_swap(self._prefix + key, expected, value, seconds, cf=self._cf)
        if done.swapped:
            await self._finish(ticket)
        return done

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        await self._begin(len(keys))
        prefix, size = self._prefix, self.prefix_size
        wire = [prefix + key for key in keys] if size else keys
        pairs = await self._read(len(keys), self._raw.batch_get, wire, self._cf)
        return {key[size:]: value for key, value in pairs} if size else dict(pairs)

    async def batch_put(self, writes: Sequence[Write]) -> dict[bytes, TikvError]:
        """See `RawBackend`. Writes atomic parts of 1 MiB, with one flush for all."""
        prefix, cf, atomic = self._prefix, self._cf, self._atomic

        def apply(part: Sequence[Write]) -> int:
            pairs = [(prefix + key, value) for key, value, _ in part]
            return self._raw.batch_put(pairs, [ttl for _, _, ttl in part], cf=cf, for_cas=atomic)

        return await self._write_all(list(cut_writes(writes, _BATCH_BYTES, _BATCH_KEYS)), apply, lambda write: write[0])

    async def batch_delete(self, keys: Sequence[bytes]) -> dict[bytes, TikvError]:
        prefix, cf = self._prefix, self._cf
        atomic = self._atomic or len(prefix) + max(map(len, keys)) > checked_size(self.config)

        def apply(part: Sequence[bytes]) -> int:
            return self._raw.batch_delete([prefix + key for key in part], cf=cf, for_cas=atomic)

        parts = [keys[start : start + _BATCH_KEYS] for start in range(0, len(keys), _BATCH_KEYS)]
        return await self._write_all(parts, apply, lambda key: key)

    async def _write_all[ItemT](
        self,
        parts: Sequence[Sequence[ItemT]],
        apply: Callable[[Sequence[ItemT]], int],
        key_of: Callable[[ItemT], bytes],
    ) -> dict[bytes, TikvError]:
        """Apply parts, then flush once. A refused part is halved until only the invalid key fails."""
        await self._begin(sum(map(len, parts)))
        failed: dict[bytes, TikvError] = {}
        done: list[Sequence[ItemT]] = []
        ticket = 0
        waiting = list(reversed(parts))
        while waiting:
            part = waiting.pop()
            try:
                ticket = apply(part)
                done.append(part)
            except InvalidArgument as error:
                if len(part) == 1:
                    failed[key_of(part[0])] = to_keep(error)
                else:
                    middle = len(part) // 2
                    waiting += [part[middle:], part[:middle]]
            except TikvError as error:
                failed.update(dict.fromkeys(map(key_of, part), to_keep(error)))
        try:
            if ticket:
                await self._finish(ticket)
        except TikvError as error:
            failed.update(dict.fromkeys((key_of(item) for part in done for item in part), to_keep(error)))
        return failed

    async def scan_page(
        self, span: Span, limit: int, *, reverse: bool, keys_only: bool, max_bytes: int | None = None
    ) -> Page:
        await self._begin(limit)
        low, high = span
        most = MAX_SCAN_BYTES if max_bytes is None else min(max_bytes, MAX_SCAN_BYTES)

        def scan() -> Columns:
            return self._raw.scan_columns(
                low, high, limit, key_only=keys_only, reverse=reverse, cf=self._cf, max_bytes=most
            )

        try:
            found = await self._read(limit, scan)
        except ScanTooLarge:
            if max_bytes is not None:
                raise AnswerTooLarge("the page of a scan is too large") from None
            return await self.scan_page(span, limit // 2, reverse=reverse, keys_only=keys_only)
        if len(found.keys) < limit:
            return Page(found, None, limit)
        return Page(found, after_key(span, found.keys[-1], reverse), limit)

    async def delete_range(self, start: bytes, end: bytes) -> None:
        await self._begin()
        plan = plan_range_deletion(*self.codec.encode_range(start, end), checked_size(self.config))
        with WriteCount():
            if plan.whole is not None:
                low, high = plan.whole
                await self._finish(await self.rt.run_blocking(lambda: self._raw.delete_range(low, high, cf=self._cf)))
                count_writes()
            for edge in plan.edges:
                await delete_by_name(self, edge)  # pyright: ignore[reportArgumentType]  # it misreads cached_property

    async def checksum(self, start: bytes, end: bytes) -> Checksum:
        deadline = end_of_call(self.rt.now(), self.config)

        def check_time() -> None:
            if self.rt.now() >= deadline:
                raise DeadlineExceeded("the call timed out")

        check_time()
        ranges = [self.codec.encode_range(start, end)]
        return await self.rt.run_blocking(lambda: self._raw.checksum(ranges, check_time=check_time))

    async def coprocessor(
        self, name: str, version: str, ranges: Sequence[KeyRange], data: bytes
    ) -> list[tuple[list[KeyRange], bytes]]:
        raise UnsupportedByServer("the embedded store has no coprocessor plugins")

    async def _finish(self, ticket: int) -> None:
        if self._is_durable:
            await self._wait_durable(ticket)
        if ticket >= self._cleaning.due_at:
            self._clean()

    def _clean(self) -> None:
        self._cleaning.postpone()
        self.rt.spawn(self.rt.run_blocking(self._store.clean), name="clean the embedded store")


async def open_raw(rt: Runtime, target: Target, config: ClientConfig) -> EmbeddedRaw:
    """Open the store at `target`. Called by `client.raw.backend.open_backend`."""
    return EmbeddedRaw(rt, await open_embedded(rt, target, config, is_raw=True))
