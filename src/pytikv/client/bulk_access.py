"""What backups and copies may use of the blocking clients beyond their public methods. For the library itself.

Code in `backup/` touches no private attribute of a client. It calls these functions instead, so the type checkers see
every use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Required, TypedDict, Unpack

from pytikv.client.pages import BatchSize, Pair
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn.blocking.client import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.for_tables import portions
from pytikv.client.txn.reads import restores
from pytikv.client.txn.reads.unchanged import Seen, is_unchanged
from pytikv.client.txn.watching import new_watch
from pytikv.client.txn.writes.plan import BULK_PREWRITE_BYTES
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.types import KeyRange


def confirm_version(client: RawClient | TransactionClient) -> None:
    """Ask the stores for their API version, if the client has only assumed it."""
    client._rt.run(client._core._backend.confirm_version())


def use_large_requests(db: TransactionClient) -> None:
    """Let a client that writes only large batches send them in fewer requests."""
    backend = db._core._backend
    backend.prewrite_bytes = max(backend.prewrite_bytes, BULK_PREWRITE_BYTES)


def scan_pages(
    view: RawClient | Snapshot, start: bytes, end: bytes, limit: int | None, batch_size: BatchSize
) -> Callable[[], Sequence[Pair]]:
    """Return a function that returns the next page of a scan. The function may be called again after an error."""
    pages = view._core._scan(start, end, limit, False, False, batch_size)
    return lambda: view._rt.run(pages.next_page())


def put_all(txn: Transaction, pairs: Mapping[bytes, bytes]) -> None:
    """Like `batch_put`, for keys and values that are known to be bytes, so the check of each pair is skipped."""
    if not txn._core._write_at_once(pairs):
        txn.batch_put(pairs)


def last_restore(snapshot: Snapshot, ranges: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the timestamp of the last restore or copy into any of some ranges, or 0."""
    return snapshot._rt.run(restores.last_restore(snapshot._core, ranges))


def are_unchanged(db: TransactionClient, seen: Sequence[Seen]) -> list[bool]:
    """Ask about all ranges at once; see `unchanged.is_unchanged`."""
    backend = db._core._backend

    async def ask() -> list[bool]:
        return await backend.rt.gather(*(is_unchanged(backend, each) for each in seen))

    return db._rt.run(ask())


def flush_portion(txn: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Send writes of a pipelined transaction now. None deletes. Raises UnsupportedByServer before TiKV 8.0."""
    txn._rt.run(portions.flush_portion(txn._core, writes))


class LogOptions(TypedDict, total=False):
    """The options of `TransactionClient.watch` that `watch_log` takes."""

    buffer_bytes: Required[int]
    api_v1: bool
    any_version: bool


def watch_log(db: TransactionClient, keys: KeyRange, ts: int | None, **options: Unpack[LogOptions]) -> Watch[Change]:
    """Watch from `ts` in commit order, with large transactions in portions, and restores like other writes."""
    start, end = keys
    connection, backend = db._core._connection, db._core._backend
    core = new_watch(connection, backend, None, start, end, start_ts=ts, ordered=False, is_log=True, **options)
    return Watch(db._rt.run(core.__aenter__()), db._rt)


def next_changes(watch: Watch[Change], timeout: float) -> list[Change]:
    """Return the changes of the next batch, or none if none comes within `timeout` seconds."""
    return watch._next_changes(timeout)
