"""A raw backend that records its calls, used while calls are observed (`client.observed`)."""

# ruff: noqa: D102 (see `RawBackend`)

from __future__ import annotations

from collections.abc import Sequence
from types import CoroutineType
from typing import Any

from pytikv.client.pages import Page, Span
from pytikv.client.raw.backend import RawBackend, Ttl, Write
from pytikv.errors import TikvError
from pytikv.observe.telemetry import Telemetry
from pytikv.types import Checksum, CompareAndSwap, KeyRange


class ObservedRaw:
    """Records the operations of the backend `inner`. All its other members are passed on as they are.

    So the result of `with_config` records nothing, because its client wraps the result again.
    """

    __slots__ = ("_run", "inner")

    def __init__(self, inner: RawBackend, telemetry: Telemetry) -> None:
        self.inner = inner
        self._run = telemetry.run

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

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


def _failure_of_batch(failed: dict[bytes, TikvError]) -> TikvError | None:
    """Return the error that is recorded for a batch."""
    return next(iter(failed.values()), None)
