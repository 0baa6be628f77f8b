"""Garbage collection: find and remove the versions that no read at or above the safe point needs.

Records above the safe point stay. Below the safe point, LOCK and ROLLBACK records are removed. The newest PUT stays,
because it is visible at the safe point, and everything older is removed. If the newest change is a DELETE, it is
removed last, because it must hide the older versions until they are gone. A PUT is removed together with its long
value.

Clients must first resolve all locks of transactions at or below the safe point. Then nothing at or below the safe point
is written any more, except rollbacks noted in old records, which the record's gc_fence makes harmless. So a step can
read a snapshot and write later, without latches.

If a record cannot be decoded, the rest of its key is not collected. `mvcc.consistency` reports such damage.

Source: TiKV src/storage/txn/actions/gc.rs, src/server/gc_worker/gc_worker.rs.
"""

import itertools
from collections.abc import Iterable

from pytikv.errors import StorageError
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, Reader, WriteBatch
from pytikv.server.mvcc.keys import TS_BYTES, data_key, split_data_key
from pytikv.server.mvcc.records import WriteType, decode_write


def gc_step(
    reader: Reader, start: bytes, limit: int, safe_point: int, end: bytes = b""
) -> tuple[WriteBatch, bytes | None]:
    """Check up to `limit` (at least 2) write records in `[start, end)`. Return the removals and the next start.

    `start` and `end` are encoded keys. The next start is None at the end, and can be inside a key.
    The batch has at most two removals for each record. Apply the batch before the next step. A key with more records
    than `limit` takes several steps, which start with its oldest records.
    """
    if limit < 2:
        raise ValueError("the limit must be at least 2, or a step might make no progress")
    records = reader.scan(CF_WRITE, start, end)
    checked = list(itertools.islice(records, limit))
    following, _ = next(records, (b"", b""))
    batch = WriteBatch()
    for key, versions in itertools.groupby(checked, lambda pair: pair[0][:-TS_BYTES]):
        is_whole = not key or key != following[:-TS_BYTES]
        try:
            _collect(versions, safe_point, batch, is_whole=is_whole)
            # The next step must start at the safe point again, to find the key's newest change.
            resume_at = min(following, data_key(key, safe_point))
        except StorageError:
            resume_at = data_key(key, 0) + b"\x00"
        if not is_whole:
            return batch, resume_at
    return batch, following or None


def _collect(versions: Iterable[tuple[bytes, bytes]], safe_point: int, batch: WriteBatch, *, is_whole: bool) -> None:
    """Add the garbage of one key to `batch`. `is_whole`: the oldest record is among `versions`. Raises StorageError."""
    newest: WriteType | None = None  # of the changes at or below the safe point
    newest_at = b""
    for stored, record in versions:
        key, commit_ts = split_data_key(stored)
        write = decode_write(record)
        if commit_ts > safe_point:
            continue
        if newest is None and write.write_type in (WriteType.PUT, WriteType.DELETE):
            newest, newest_at = write.write_type, stored
            continue
        batch.delete(CF_WRITE, stored)
        if write.write_type is WriteType.PUT and write.short_value is None:
            batch.delete(CF_DEFAULT, data_key(key, write.start_ts))
    if newest is WriteType.DELETE and is_whole:
        batch.delete(CF_WRITE, newest_at)
