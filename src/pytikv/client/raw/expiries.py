"""Keeps the expiry of a key across a compare-and-swap.

A swap always replaces the expiry, and stores speak of it only in whole seconds from now (TiKV
src/storage/txn/commands/compare_and_swap.rs, components/engine_traits/src/raw_ttl.rs). So the expiry is read as a TTL,
turned into a time by our clock, and turned back for each attempt of the swap.

Each conversion can be wrong by a second. On a busy counter these errors would add up, and the key might never expire.
So a client remembers the expiries that it wrote, and writes the same one again if it reads one next to it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from pytikv.client.lifetime import Connection
from pytikv.client.raw.backend import RawBackend, Ttl
from pytikv.errors import UnsupportedByServer

_SLOW_S: Final = 1.0
"""After a slower read, it is unknown to which second the TTL refers."""
_REMEMBERED: Final = 4096


async def ttl_to_keep(connection: Connection, backend: RawBackend, key: bytes) -> Ttl | None:
    """Return the TTL with which a swap keeps the key's expiry: 0 for none, None if the key is gone."""
    rt = connection.rt
    try:
        left, took_s = await _read(rt.now, backend, key)
        if left and took_s > _SLOW_S:
            left, took_s = await _read(rt.now, backend, key)
    except UnsupportedByServer:
        # The store has no TTL.
        return 0
    if not left:
        return left
    one_way_s = min(took_s, _SLOW_S) / 2
    # From here on, only the monotonic clock counts.
    offset_s = rt.time() - rt.now()
    expiry = _steady(connection.expiries, key, int(rt.now() + offset_s - one_way_s) + left)
    return lambda: max(1, expiry - int(rt.now() + offset_s + one_way_s))


async def _read(now: Callable[[], float], backend: RawBackend, key: bytes) -> tuple[int | None, float]:
    """Return a key's TTL, and how long the read took."""
    began = now()
    return (await backend.batch_get_ttl([key])).get(key), now() - began


def _steady(remembered: dict[bytes, int], key: bytes, expiry: int) -> int:
    """Return the remembered expiry of a key if `expiry` is at most a second away. Otherwise remember `expiry`."""
    known = remembered.get(key)
    if known is not None and abs(known - expiry) <= 1:
        return known
    if len(remembered) >= _REMEMBERED:
        remembered.clear()
    remembered[key] = expiry
    return expiry
