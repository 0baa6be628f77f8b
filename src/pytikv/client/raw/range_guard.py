"""Keeps a raw range delete away from transactional data.

In API v1 both kinds share the column family `default`, where transactions keep their long values. Deleting these leaves
keys that can be neither read nor recognized as deleted. Transactions also keep a record of each version in the family
`write` and of each lock in `lock`, under the memcomparable form of the key. Source: TiKV components/txn_types.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.pages import Span
from pytikv.client.raw.backend import RawBackend
from pytikv.codec import memcomparable
from pytikv.errors import InvalidArgument, format_key

_SUFFIX_BYTES: Final = {"write": 8, "lock": 0}
"""What follows the encoded key in each family: a timestamp, or nothing."""
_KEYS_EXAMINED: Final = 64


async def refuse_transactional_data(backend: RawBackend, start: bytes, end: bytes) -> None:
    """Raise InvalidArgument if a store with API v1 has versions or locks of transactional keys in `[start, end)`.

    A client that names its column family is not checked.
    """
    if backend.prefix_size or backend.config.cf:
        return
    # The first range is the one that would be damaged, and the second the one that the caller may mean.
    encoded = (memcomparable.encode_border(start), memcomparable.encode_border(end))
    for cf, suffix_bytes in _SUFFIX_BYTES.items():
        family = backend.with_config(backend.config.replace(cf=cf))
        for bounds in dict.fromkeys([(start, end), encoded]):
            for stored in await _first_keys(family, family.codec.encode_range(*bounds)):
                if (key := _transactional_key(stored, suffix_bytes)) is not None:
                    raise InvalidArgument(
                        f"the range has transactional data, such as {format_key(key)}, which a raw delete would damage "
                        "in a store with API v1: delete that with `pytikv txn delete-range START END` or a "
                        "transactional client, and raw keys beside it one by one"
                    )


async def _first_keys(family: RawBackend, span: Span | None) -> list[bytes]:
    while span is not None:
        try:
            page = await family.scan_page(span, _KEYS_EXAMINED, reverse=False, keys_only=True)
        except InvalidArgument:
            # A store with API v1ttl has no such family, and no transactions.
            break
        if page.found.keys:
            return list(page.found.keys)
        span = page.rest
    return []


def _transactional_key(stored: bytes, suffix_bytes: int) -> bytes | None:
    """Return the user's key, or None for a raw key that a program keeps in this family."""
    try:
        key, suffix = memcomparable.decode(stored)
    except ValueError:
        return None
    return key if len(suffix) == suffix_bytes else None
