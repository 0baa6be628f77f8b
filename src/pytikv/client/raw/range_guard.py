"""Keeps raw scans and range deletes away from transactional data.

In API v1 both kinds share the column family `default`, where transactions keep their long values. Deleting these leaves
keys that can be neither read nor recognized as deleted. Transactions also keep a record of each version in the family
`write` and of each lock in `lock`, under the memcomparable form of the key. Source: TiKV components/txn_types.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from pytikv.client.pages import Span, outside
from pytikv.client.raw.backend import RawBackend
from pytikv.client.unfinished import DELETION_NOTE_PREFIX
from pytikv.codec import memcomparable
from pytikv.codec.api import prefix_end
from pytikv.errors import InvalidArgument, format_key

_TS_BYTES: Final = 8
_GROUP_BYTES: Final = 9
"""The memcomparable form has groups of this size."""
_LOWEST_MARKER: Final = 0xF7
"""The last byte of a group is at least this."""
_SUFFIX_BYTES: Final = {"lock": 0, "write": _TS_BYTES}
"""What follows the encoded key in each family. A commit turns a lock into a version, so locks are searched first."""
_KEYS_EXAMINED: Final = 64
STORED_NOTES: Final = (
    memcomparable.encode_border(DELETION_NOTE_PREFIX),
    memcomparable.encode_border(prefix_end(DELETION_NOTE_PREFIX)),
)
"""Where both families have the notes of range deletes. These are no data, and have no value in the family `default`."""


def is_guarded(backend: RawBackend) -> bool:
    """Return True for a client with API v1 that does not name its column family."""
    return not backend.prefix_size and not backend.config.cf


async def refuse_versions(backend: RawBackend, keys: Sequence[bytes]) -> None:
    """Raise InvalidArgument if a scanned key holds the value of a transaction.

    This sends requests only if a key has the form of a version.
    """
    suspects = sorted({key[:-_TS_BYTES] for key in _versions(keys)})
    if not suspects:
        return
    for cf, suffix_bytes in _SUFFIX_BYTES.items():
        family = backend.with_config(backend.config.replace(cf=cf))
        if (key := await _first_recorded(family, suspects, suffix_bytes)) is not None:
            raise InvalidArgument(
                f"the range has transactional data, such as {format_key(key)}, which a store with API v1 shows to a "
                "raw scan under internal keys. Deleting or changing these would destroy commits: scan a range that "
                "has only raw keys, or pass cf='default' to see all stored keys"
            )


def _versions(keys: Sequence[bytes]) -> list[bytes]:
    """Return the keys that consist of an encoded key and a timestamp."""
    sizes = {size for size in set(map(len, keys)) if size > _TS_BYTES and (size - _TS_BYTES) % _GROUP_BYTES == 0}
    if not sizes:
        return []
    likely = [key for key in keys if len(key) in sizes and key[-_TS_BYTES - 1] >= _LOWEST_MARKER]
    return [key for key in likely if memcomparable.is_version(key)]


async def _first_recorded(family: RawBackend, encoded: Sequence[bytes], suffix_bytes: int) -> bytes | None:
    """Return a user's key that has a record in the family, among the sorted `encoded` keys, or None."""
    wanted, end = set(encoded), prefix_end(encoded[-1])
    position = 0
    while position < len(encoded) and (found := await _first_keys(family, (encoded[position], end))):
        for stored in found:
            if stored[: len(stored) - suffix_bytes] in wanted:
                return _transactional_key(stored, suffix_bytes)
        position = bisect_right(encoded, found[-1])
    return None


async def refuse_transactional_data(backend: RawBackend, start: bytes, end: bytes) -> None:
    """Raise InvalidArgument if a store with API v1 has versions or locks of transactional keys in `[start, end)`.

    A client that names its column family is not checked.
    """
    if not is_guarded(backend):
        return
    # The first range is the one that would be damaged, and the second the one that the caller may mean.
    encoded = (memcomparable.encode_border(start), memcomparable.encode_border(end))
    for cf, suffix_bytes in _SUFFIX_BYTES.items():
        family = backend.with_config(backend.config.replace(cf=cf))
        for bounds in dict.fromkeys([*outside((start, end), STORED_NOTES), *outside(encoded, STORED_NOTES)]):
            for stored in await _first_keys(family, family.codec.encode_range(*bounds)):
                if (key := _transactional_key(stored, suffix_bytes)) is not None:
                    raise InvalidArgument(
                        f"the range has transactional data, such as {format_key(key)}, which a raw delete would damage "
                        "in a store with API v1: delete the transactional data with `pytikv txn delete-range START "
                        "END` or a "
                        "transactional client, and the raw keys of this range one by one"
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
