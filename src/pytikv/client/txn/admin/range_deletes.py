"""The two ways in which a client deletes a range of any size. After a failure, either can be repeated.

`delete_range` works in *steps*. Each is an ordinary transaction that deletes the next keys of one region. The steps
end at the key that was the region's last when they began, or they would follow a writer that appends for ever.

`unsafe_destroy_range` removes the files on each store, with all versions and locks. A record in the range may be the
only proof that a transaction has committed its keys outside the range, so such locks are resolved first. The call
leaves notes for the readers of the range (`deletion_notes`), and stops its followers (`followers`).

Sources: client-go tikv/gc.go; TiDB pkg/meta/meta.go and pkg/tablecodec (its keys).
"""

import contextlib
from collections.abc import AsyncIterable, AsyncIterator
from functools import partial
from typing import Any, Final

from pytikv.calls.current import effective
from pytikv.client.connections.rpcs import UNSAFE_DESTROY_RANGE
from pytikv.client.pages import Pair, Span, outside
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.call import Call
from pytikv.client.txn.admin.deletion_notes import leave_note, remove_old_notes
from pytikv.client.txn.admin.followers import stop_followers
from pytikv.client.txn.admin.locks import release_range
from pytikv.client.txn.admin.range_task import OnProgress, RangeTask
from pytikv.client.txn.backend.background import Background
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import ReadOptions, TxnOptions, txn_options
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.retries.loop import run_retried
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import DELETION_NOTE_PREFIX, JOB_PREFIX, RECEIPT_PREFIX, RESERVED_PREFIX
from pytikv.codec import memcomparable
from pytikv.codec.api import prefix_end
from pytikv.errors import ClientClosed, InvalidArgument, Outcome, ServerError, TikvError, format_key
from pytikv.observe.key_owners import note_deleted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

_MOST_PAIRS: Final = 1024
_MOST_BYTES: Final = 1 << 20
"""A watch holds the old values of a whole transaction in memory, so they must stay far below `step_size.STEP_BYTES`."""
DESTROY_TIMEOUT_S: Final = 300.0
"""The call waits while the stores remove files."""

_FIRST_KEY: Final = b"\x00"
_RESERVED: Final = (RESERVED_PREFIX, prefix_end(RESERVED_PREFIX))
_NOTES: Final = (DELETION_NOTE_PREFIX, prefix_end(DELETION_NOTE_PREFIX))
_TIDB_BOOTSTRAP_KEY: Final = b"m" + memcomparable.encode(b"BootstrapKey") + b"s".rjust(8, b"\0")
"""TiDB writes this key at its first start, and never deletes it."""
_TIDB_RANGES: Final = ((b"mA", b"m["), (b"mmetadata\xff", b"mmetadatb"), (b"t\x80", b"t\x81"))
"""TiDB's metadata, whose names begin with a capital except for `metadataLock`, and its rows and indexes."""


async def refuse_tidb_keys(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Raise InvalidArgument if TiDB uses a cluster with API v1, and `[start, end)` overlaps the ranges of its keys."""
    if backend.codec.prefix or not any(start < high and (not end or low < end) for low, high in _TIDB_RANGES):
        return
    if await AsyncSnapshot(backend, None, ReadOptions()).get(_TIDB_BOOTSTRAP_KEY) is not None:
        raise InvalidArgument(
            r"TiDB uses this cluster, and the range overlaps its keys, which begin with b'm' or b't\x80'. Nothing was "
            "deleted: give a range or a prefix that has only your own keys"
        )


# --- in transactions --------------------------------------------------------------------------------------------------


async def delete_range(
    backend: TxnBackend,
    start: bytes,
    end: bytes,
    *,
    on_progress: OnProgress | None = None,
    attempts: int | None = None,
    **given: Any,
) -> None:
    """Delete a range of user keys in steps. `attempts` and the `given` options are those of `run`."""
    if end and start >= end:
        return
    await refuse_tidb_keys(backend, start, end)
    # A step writes every key that it reads, so snapshot isolation is enough.
    options = txn_options({"isolation": "SI", "disk_full": "almost_full", **given})
    codec = backend.codec
    spared = codec.encode_range(*(_RESERVED if start < RESERVED_PREFIX else _NOTES))

    parts: dict[bytes, _Part] = {}

    async def step(piece: Piece, _: Call) -> tuple[int, bytes | None]:
        for low, high in outside((piece.start_key, piece.end_key), spared):
            first = codec.decode_key(low)
            if high not in parts:
                # Without the keyspace's prefix, nothing is left of the end of a whole keyspace.
                parts[high] = _Part(backend, await _after_last_key(backend, first, high[len(codec.prefix) :]))
            if keys := await parts[high].step(first, Attempts(backend, attempts, is_own=True), options):
                return len(keys), codec.encode_key(keys[-1]) + b"\0"
        return 0, None

    try:
        await RangeTask(backend, *codec.encode_range(start, end), step, on_progress=on_progress).run()
    finally:
        note_deleted(start, end)
    if start <= _FIRST_KEY and (not end or end > JOB_PREFIX):
        # All rows are gone. A job that kept its progress would skip the rows that are loaded next.
        await delete_range(backend, JOB_PREFIX, RECEIPT_PREFIX, attempts=attempts, **given)


class _Part:
    """The steps that delete the keys of one region, up to `end`.

    Any write to a step's keys makes the step conflict. So each retry takes fewer keys, and each success allows more.
    """

    def __init__(self, backend: TxnBackend, end: bytes) -> None:
        self._backend = backend
        self._end = end
        self._size = self._next_size = _MOST_PAIRS

    async def step(self, start: bytes, tries: Attempts, options: TxnOptions) -> list[bytes]:
        """Delete the next keys from `start` on, and return them in order."""
        if start >= self._end:
            return []
        keys = await run_retried(AsyncTransaction, self._backend, self._attempt, (start,), tries, lambda: options)
        self._next_size = min(2 * self._size, _MOST_PAIRS)
        if 0 < len(keys) < self._size and (rest := keys[-1] + b"\0") < self._end:
            # If another client has deleted the last key, there is room to append below it.
            self._end = await _after_last_key(self._backend, rest, self._end)
        return keys

    async def _attempt(self, txn: AsyncTransaction, start: bytes) -> list[bytes]:
        self._size = self._next_size
        self._next_size = max(self._size // 4, 1)
        return await delete_first(txn, start, self._end, self._size)


async def _after_last_key(backend: TxnBackend, start: bytes, end: bytes) -> bytes:
    """Return the successor of the last key in `[start, end)`, or `start` if the range is empty."""
    pairs = AsyncSnapshot(backend, None, ReadOptions()).scan(start, end, limit=1, keys_only=True, reverse=True)
    keys = [key async for key, _ in pairs]
    return keys[0] + b"\0" if keys else start


async def delete_first(txn: AsyncTransaction, start: bytes, end: bytes, most: int | None = None) -> list[bytes]:
    """Delete the first keys of `[start, end)`, up to `most` or the limits of one step. Return them in order."""
    keys: list[bytes] = []
    # The size of one pair shows how many to ask for. A whole page of large values would be read again by each call.
    size, wanted = 0, 1
    while wanted and size < _MOST_BYTES:
        found = await _sizes(txn.scan(start, end, limit=wanted), _MOST_BYTES - size)
        keys += found
        if len(found) < wanted or (start := keys[-1] + b"\0") == end:
            break
        added = sum(found.values())
        size += added
        wanted = min((most or _MOST_PAIRS) - len(keys), (_MOST_BYTES - size) * len(found) // max(added, 1) + 1)
    await txn.batch_delete(keys)
    return keys


async def _sizes(pairs: AsyncIterable[Pair], most_bytes: int) -> dict[bytes, int]:
    """Return the size of each pair by its key, up to the pair that reaches `most_bytes`."""
    sizes: dict[bytes, int] = {}
    async for key, value in pairs:
        sizes[key] = size = len(key) + len(value)
        most_bytes -= size
        if most_bytes <= 0:
            break
    return sizes


# --- without transactions ---------------------------------------------------------------------------------------------


async def unsafe_destroy_range(backend: TxnBackend, start: bytes, end: bytes) -> None:
    """Remove a range of user keys from the disks of all stores. Raises ServerError with the stores that failed."""
    low, high = backend.codec.encode_range(start, end)
    if not high:
        raise InvalidArgument("destroying a range needs an end in API v1: give a key above all keys in it")
    if not low:
        raise InvalidArgument("destroying a range needs a start in API v1: give the smallest key in it")
    if low >= high:
        return
    await refuse_tidb_keys(backend, start, end)
    if not backend.codec.prefix:
        await _refuse_raw_keys(backend, (start, end))
    # A busy client may never become idle. That is safe, because the locks of its commits are resolved like all others.
    await Background.of(backend).wait_until_idle(backend.call().backoffer.deadline)
    await release_range(backend, low, high)
    # Reserved keys sort last, but describe restores, followers and jobs anywhere, also before `start`.
    spared = backend.codec.encode_range(*(_RESERVED if _FIRST_KEY < start < RESERVED_PREFIX else _NOTES))
    call = backend.call(effective(backend.rt.now(), max(DESTROY_TIMEOUT_S, backend.config.timeout)))
    async with _announced(backend, start, end):
        for start_key, end_key in outside((low, high), spared):
            await destroy_in_stores(
                backend, kvrpcpb.UnsafeDestroyRangeRequest(start_key=start_key, end_key=end_key), call
            )
    note_deleted(start, end)


async def _refuse_raw_keys(backend: TxnBackend, span: Span) -> None:
    """Raise InvalidArgument if a store with API v1 has a raw key in `span`, among the long values of transactions."""
    # The stores remove all keys between the encoded bounds, but the caller may mean those between the given ones.
    encoded = memcomparable.encode(span[0]), memcomparable.encode(span[1])
    for start, end in (encoded, *outside(span, encoded)):
        while start < end and (keys := await backend.first_raw_keys(start, end, _MOST_PAIRS)):
            for key in keys:
                if not memcomparable.is_version(key):
                    raise InvalidArgument(
                        f"the range has raw keys such as {format_key(key)}, which a store with API v1 would destroy "
                        "too. Nothing was deleted: use delete_range, which deletes only transactional keys"
                    )
            start = keys[-1] + b"\0"


async def _announce(backend: TxnBackend, start: bytes, end: bytes) -> None:
    await leave_note(backend, start, end)
    await stop_followers(backend, start, end)


@contextlib.asynccontextmanager
async def _announced(backend: TxnBackend, start: bytes, end: bytes) -> AsyncIterator[None]:
    """Notify the backups, followers and watches of a range before and after the block that removes the range."""
    announce = partial(_announce, backend, start, end)
    try:
        await announce()
    except TikvError as error:
        error.outcome = Outcome.NOT_APPLIED
        raise
    is_announced = False
    try:
        yield
        # The range is already removed, so an error from here on would misreport the outcome.
        with contextlib.suppress(TikvError):
            await announce()
            is_announced = True
            state = await backend.gc_state(backend.call().backoffer.deadline)
            await remove_old_notes(backend, state.gc_safe_point)
    finally:
        # Keys may be gone although the call was cancelled or has run out of time. A background job outlives both.
        if not is_announced:
            with contextlib.suppress(ClientClosed):
                await Background.of(backend).submit(announce, "note of a destroyed range")


async def destroy_in_stores(backend: TxnBackend, request: kvrpcpb.UnsafeDestroyRangeRequest, call: Call) -> None:
    """Send the request to all stores. Raises ServerError with those that failed."""
    answers = await backend.send_to_all_stores(UNSAFE_DESTROY_RANGE, request, call)
    failed = [f"{address}: {reason}" for address, answer in answers if (reason := _failure(answer))]
    if failed:
        raise ServerError(
            f"{len(failed)} of {len(answers)} stores failed to remove the range; a part may be removed: try again "
            f"({'; '.join(failed)})",
            outcome=Outcome.UNDETERMINED,
            retryable=True,
        )


def _failure(answer: kvrpcpb.UnsafeDestroyRangeResponse | TikvError) -> str:
    if isinstance(answer, TikvError):
        return str(answer)
    return answer.error
