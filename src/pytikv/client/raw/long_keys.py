"""Raw keys that are longer than the stores' limit, `storage.max-key-size`.

The limit counts the key as it is sent, so in API v2 it includes the four bytes of the keyspace prefix. TiKV checks it
in plain puts and deletes and in the bounds of a range deletion. It does not check it in reads, in compare-and-swap, or
in atomic writes (`for_cas`). So the client refuses to write such a key, and deletes existing ones with atomic requests.

Source: TiKV src/storage/mod.rs (check_key_size).
"""

from typing import Final, NamedTuple

from pytikv.calls.outcome import count_writes
from pytikv.client.pages import Span
from pytikv.client.raw.backend import RawBackend
from pytikv.codec.api import MAX_KEY_SIZE, prefix_end
from pytikv.errors import InvalidArgument
from pytikv.rt.tracebacks import to_raise
from pytikv.settings.client_config import ClientConfig

_PAGE_KEYS: Final = 128


def key_too_long(size: int, backend: RawBackend) -> InvalidArgument:
    """Return the error for a write of a key with `size` bytes, which is more than `backend.longest_key`."""
    prefix = f" (max_key_size less {backend.prefix_size} bytes for the keyspace)" if backend.prefix_size else ""
    return InvalidArgument(
        f"the key has {size} bytes, more than the limit of {backend.longest_key} bytes{prefix}, so the call wrote "
        "nothing: use a shorter key, or raise the option max_key_size if the stores allow longer keys"
    )


def checked_size(config: ClientConfig) -> int:
    """Return the size of the longest wire key that a plain delete or a range deletion may name.

    A client may have raised `max_key_size` above the stores' limit, to restore long keys.
    """
    return min(config.max_key_size, MAX_KEY_SIZE)


class RangeDeletion(NamedTuple):
    """How to delete a range of wire keys without sending a bound that is too long."""

    whole: Span | None
    """The part for a range deletion. Its end is never open."""
    edges: list[Span]
    """The rest, whose keys must be scanned and deleted by name."""


def plan_range_deletion(start: bytes, end: bytes, limit: int) -> RangeDeletion:
    """Divide the non-empty range `[start, end)` so that the bounds of its main part have at most `limit` bytes.

    >>> plan_range_deletion(b"abc", b"xyz", 2)
    RangeDeletion(whole=(b'ac', b'xy'), edges=[(b'abc', b'ac'), (b'xy', b'xyz')])
    """
    low = start if len(start) <= limit else prefix_end(start[:limit])
    high = end[:limit] or b"\xff" * limit
    # An empty `low` after a long start means that no short key follows the start.
    if low >= high or (start and not low):
        return RangeDeletion(None, [(start, end)])
    edges = [(first, last) for first, last in ((start, low), (high, end)) if first != last]
    return RangeDeletion((low, high), edges)


async def delete_by_name(backend: RawBackend, span: Span) -> None:
    """Scan a range of wire keys, and delete the keys that it has. The caller's `WriteCount` counts them."""
    rest: Span | None = span
    while rest is not None:
        page = await backend.scan_page(rest, _PAGE_KEYS, reverse=False, keys_only=True)
        keys = [key[backend.prefix_size :] for key in page.found.keys]
        if keys and (failed := await backend.batch_delete(keys)):
            raise to_raise(next(iter(failed.values())))
        count_writes(len(keys))
        rest = page.rest
