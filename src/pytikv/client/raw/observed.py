"""A raw backend that records its calls, used while calls are observed (`client.observed`)."""

# ruff: noqa: D102 (see `RawBackend`)

from __future__ import annotations

from collections.abc import Sequence
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from pytikv.client.pages import Page, Span
from pytikv.client.raw.backend import RawBackend, Ttl, Write
from pytikv.errors import TikvError
from pytikv.observe.state import ClusterStats
from pytikv.observe.telemetry import Telemetry
from pytikv.settings.client_config import ClientConfig
from pytikv.types import Checksum, CompareAndSwap, KeyRange

if TYPE_CHECKING:
    from pytikv.client.txn.backend import TxnBackend


class ObservedRaw:
    """Records each call of the backend `inner`."""

    __slots__ = ("_run", "inner")

    def __init__(self, inner: RawBackend, telemetry: Telemetry) -> None:
        self.inner = inner
        self._run = telemetry.run

    @property
    def config(self) -> ClientConfig:
        return self.inner.config

    @property
    def is_remote(self) -> bool:
        return self.inner.is_remote

    @property
    def prefix_size(self) -> int:
        return self.inner.prefix_size

    @property
    def cluster_id(self) -> int:
        return self.inner.cluster_id

    async def confirm_version(self) -> None:
        await self.inner.confirm_version()

    async def region_borders(self, start: bytes, end: bytes) -> list[bytes]:
        return await self.inner.region_borders(start, end)

    @property
    def txn_backend(self) -> TxnBackend:
        return self.inner.txn_backend

    def with_config(self, config: ClientConfig) -> RawBackend:
        """See `RawBackend`. The result records nothing, because its client wraps the result again."""
        return self.inner.with_config(config)

    def get(self, key: bytes) -> CoroutineType[Any, Any, bytes | None]:
        return self._run("raw_get", self.inner.get(key))

    def put(self, key: bytes, value: bytes, ttl: int) -> CoroutineType[Any, Any, None]:
        return self._run("raw_put", self.inner.put(key, value, ttl))

    def delete(self, key: bytes) -> CoroutineType[Any, Any, None]:
        return self._run("raw_delete", self.inner.delete(key))

    def batch_get(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, bytes]]:
        return self._run("raw_batch_get", self.inner.batch_get(keys), {"keys": len(keys)})

    def batch_put(self, writes: Sequence[Write]) -> CoroutineType[Any, Any, dict[bytes, TikvError]]:
        return self._run("raw_batch_put", self.inner.batch_put(writes), {"keys": len(writes)}, _failure_of_batch)

    def batch_delete(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, TikvError]]:
        return self._run("raw_batch_delete", self.inner.batch_delete(keys), {"keys": len(keys)}, _failure_of_batch)

    def span(self, start: bytes, end: bytes) -> Span:
        return self.inner.span(start, end)

    def scan_page(
        self, span: Span, limit: int, *, reverse: bool, keys_only: bool, max_bytes: int | None = None
    ) -> CoroutineType[Any, Any, Page]:
        return self._run(
            "raw_scan", self.inner.scan_page(span, limit, reverse=reverse, keys_only=keys_only, max_bytes=max_bytes)
        )

    def delete_range(self, start: bytes, end: bytes) -> CoroutineType[Any, Any, None]:
        return self._run("raw_delete_range", self.inner.delete_range(start, end))

    def get_ttl(self, key: bytes) -> CoroutineType[Any, Any, int | None]:
        return self._run("raw_get_ttl", self.inner.get_ttl(key))

    def batch_get_ttl(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, dict[bytes, int]]:
        return self._run("raw_batch_get_ttl", self.inner.batch_get_ttl(keys), {"keys": len(keys)})

    def split(self, keys: Sequence[bytes]) -> CoroutineType[Any, Any, list[int]]:
        return self._run("raw_split", self.inner.split(keys))

    def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes | None, ttl: Ttl
    ) -> CoroutineType[Any, Any, CompareAndSwap]:
        return self._run("raw_compare_and_swap", self.inner.compare_and_swap(key, expected, value, ttl))

    def checksum(self, start: bytes, end: bytes) -> CoroutineType[Any, Any, Checksum]:
        return self._run("raw_checksum", self.inner.checksum(start, end))

    def coprocessor(
        self, name: str, version: str, ranges: Sequence[KeyRange], data: bytes
    ) -> CoroutineType[Any, Any, list[tuple[list[KeyRange], bytes]]]:
        return self._run("raw_coprocessor", self.inner.coprocessor(name, version, ranges, data))

    def observe(self, is_observed: bool) -> None:
        self.inner.observe(is_observed)

    def stats(self, target: str) -> ClusterStats:
        return self.inner.stats(target)

    async def close(self) -> None:
        await self.inner.close()

    def abandon(self, *, forked: bool) -> None:
        self.inner.abandon(forked=forked)


def _failure_of_batch(failed: dict[bytes, TikvError]) -> TikvError | None:
    """Return the error that is recorded for a batch."""
    return next(iter(failed.values()), None)
