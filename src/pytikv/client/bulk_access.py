"""What backups and copies may use of the blocking clients beyond their public methods. For the library itself.

Code in `backup/` touches no private attribute of a client. It calls these functions instead, so the type checkers see
every use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from pytikv.client.pages import BatchSize, Pair
from pytikv.client.raw.blocking import RawClient
from pytikv.client.txn import portions, restores
from pytikv.client.txn.blocking import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.watching import new_watch
from pytikv.client.watch.blocking import Watch
from pytikv.client.watch.changes import Change
from pytikv.types import KeyRange


def confirm_version(client: RawClient | TransactionClient) -> None:
    """Ask the stores for their API version, if the client has only assumed it."""
    client._rt.run(client._core._backend.confirm_version())


def scan_pages(
    view: RawClient | Snapshot, start: bytes, end: bytes, limit: int | None, batch_size: BatchSize
) -> Callable[[], list[Pair]]:
    """Return a function that returns the next page of a scan. The function may be called again after an error."""
    pages = view._core._scan(start, end, limit, False, False, batch_size)
    return lambda: list(view._rt.run(pages.next_page()))


def last_restore(snapshot: Snapshot, ranges: Sequence[tuple[bytes, bytes]]) -> int:
    """Return the timestamp of the last restore or copy into any of some ranges, or 0."""
    return snapshot._rt.run(restores.last_restore(snapshot._core, ranges))


def flush_portion(txn: Transaction, writes: Mapping[bytes, bytes | None]) -> None:
    """Send writes of a pipelined transaction now. None deletes. Raises UnsupportedByServer before TiKV 8.0."""
    txn._rt.run(portions.flush_portion(txn._core, writes))


def watch_log(
    db: TransactionClient, keys: KeyRange, start_ts: int | None, *, buffer_bytes: int, api_v1: bool, any_version: bool
) -> Watch[Change]:
    """Begin a watch that delivers in commit order, large transactions in portions, and restores like other writes."""
    start, end = keys
    core = new_watch(
        db._core._connection,
        db._core._backend,
        None,
        start,
        end,
        api_v1=api_v1,
        any_version=any_version,
        start_ts=start_ts,
        buffer_bytes=buffer_bytes,
        ordered=False,
        is_log=True,
    )
    return Watch(db._rt.run(core.__aenter__()), db._rt)


def next_changes(watch: Watch[Change], timeout: float) -> list[Change]:
    """Return the changes of the next batch, or none if none comes within `timeout` seconds."""
    return watch._next_changes(timeout)
