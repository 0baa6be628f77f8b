"""The interface below the raw client. `client.raw.remote` sends requests to stores, `pytikv.embedded.raw` calls a store
in the process. Argument checks, paging and error reports are written once on top of this interface.

Keys are users' keys, except in scans. A *span* is a range of wire keys, because the rest of a scan may
begin at a region border that is not a user key; `b""` means no limit. Backends use the ambient deadline
(`pytikv.deadline`) and raise only `TikvError`s, whose `outcome` tells whether a write was applied.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from pytikv.client.lifetime import Backend
from pytikv.client.pages import Page
from pytikv.client.pages import Span as Span
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.types import Checksum, CompareAndSwap, KeyRange

if TYPE_CHECKING:
    from pytikv.client.txn.backend.interface import TxnBackend
    from pytikv.codec.api import KeyCodec
    from pytikv.settings.url import Target

Ttl = int | Callable[[], int]
"""Seconds, or a function that returns them whenever the write is about to be sent."""
Write = tuple[bytes, bytes, int]
"""A key, its value and its TTL in seconds (0: no expiry)."""


def cut_writes(writes: Sequence[Write], most_bytes: int, most_keys: int) -> Iterator[Sequence[Write]]:
    """Divide writes in order. A part ends after the pair that reaches a limit."""
    if len(writes) < most_keys and sum([len(key) + len(value) for key, value, _ in writes]) < most_bytes:
        yield writes
        return
    start = size = 0
    for position, (key, value, _) in enumerate(writes):
        size += len(key) + len(value)
        if size >= most_bytes or position + 1 - start >= most_keys:
            yield writes[start : position + 1]
            start, size = position + 1, 0
    if start < len(writes):
        yield writes[start:]


class RawBackend(Backend, Protocol):
    """The operations that the raw client needs from a cluster or an embedded store."""

    is_remote: bool
    """Whether the stores are other processes."""

    codec: KeyCodec
    """Converts users' keys to wire keys, and their ranges to spans."""

    prefix_size: int
    """The bytes before the user's key in a wire key."""

    longest_key: int
    """Size of the longest user's key that may be written: the option `max_key_size` less `prefix_size`."""

    @property
    def txn_backend(self) -> TxnBackend:
        """A transactional backend on the same connections, for garbage collection. Both backends end together."""
        ...

    def with_config(self, config: ClientConfig) -> RawBackend:
        """Return a view with other options that shares the connections."""
        ...

    def get(self, key: bytes) -> Coroutine[Any, Any, bytes | None]:
        """Return the value, or None if the key does not exist."""
        ...

    def put(self, key: bytes, value: bytes, ttl: int) -> Coroutine[Any, Any, None]:
        """Write one pair."""
        ...

    def delete(self, key: bytes) -> Coroutine[Any, Any, None]:
        """Delete a key. The key need not exist."""
        ...

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the pairs that exist, in any order. There is at least one key; keys are distinct."""
        ...

    async def batch_put(self, writes: Sequence[Write]) -> dict[bytes, TikvError]:
        """Write pairs, and return the errors by key. There is at least one pair; keys are distinct."""
        ...

    async def batch_delete(self, keys: Sequence[bytes]) -> dict[bytes, TikvError]:
        """Delete keys, and return the errors by key. There is at least one key; keys are distinct."""
        ...

    async def scan_page(
        self, span: Span, limit: int, *, reverse: bool, keys_only: bool, max_bytes: int | None = None
    ) -> Page:
        """Return up to `limit` pairs (at least 1) from one end of the span. Values are `b""` with `keys_only`."""
        ...

    async def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete all keys of a non-empty range."""

    async def get_ttl(self, key: bytes) -> int | None:
        """Return the seconds until a key expires, or None. Raises UnsupportedByServer if the store has no TTL."""
        ...

    async def batch_get_ttl(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        """Return the seconds until each existing key expires (0: never). Raises like `get_ttl`."""
        ...

    async def split(self, keys: Sequence[bytes]) -> list[int]:
        """Split regions at distinct keys. Return the ids of the new regions."""
        ...

    async def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes | None, ttl: Ttl
    ) -> CompareAndSwap:
        """Write `value` (None: delete) if the key has the value `expected` (None: does not exist)."""
        ...

    async def checksum(self, start: bytes, end: bytes) -> Checksum:
        """Return the checksum of a non-empty range."""
        ...

    async def coprocessor(
        self, name: str, version: str, ranges: Sequence[KeyRange], data: bytes
    ) -> list[tuple[list[KeyRange], bytes]]:
        """Call a plugin once in each region. Return the ranges and the response of each call."""
        ...


async def open_backend(rt: Runtime, target: Target, config: ClientConfig) -> RawBackend:
    """Connect to the raw data at `target`. Raises like `connect`."""
    # The client half must not import the server half, and a program must not load the backend that it does not use.
    module = "pytikv.embedded.raw" if target.scheme == "embedded" else "pytikv.client.raw.remote"
    backend: RawBackend = await importlib.import_module(module).open_raw(rt, target, config)
    return backend
