"""Checksums of the rows that a stopped run has converted. They show whether a process has written these rows since.

Unlike old versions of the rows, they survive garbage collection and a restore, and writers need not cooperate.

A data migration stores one value for each batch of rows, with 8 bytes for each row. Its key is `checksums/`, the step's
timestamp from `StoppedRun.steps` in 16 hex digits, and the key of the batch's last row, among the table's job keys.
"""

import hashlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, for_deleting, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import BATCH, batches, read_batch, repeatable

_SIZE: Final = 8


class Checksums(NamedTuple):
    """The stored row checksums of one data migration, which began at the timestamp `since`."""

    place: TableLocation
    since: int

    @property
    def head(self) -> bytes:
        """The key prefix of these checksums."""
        return all_checksums(self.place) + b"%016x" % self.since

    def _key(self, row: StoredRow) -> bytes:
        return self.head + row.row_key.removeprefix(self.place.rows_head)

    async def write(self, txn: AsyncTransaction, rows: Sequence[StoredRow]) -> None:
        """Store the checksums of one batch of consecutive `rows`, which must include all their field groups."""
        if rows:
            last = max(rows, key=lambda row: row.row_key)
            await write_all(txn, {self._key(last): b"".join(map(checksum_of, rows))})

    async def read(self, reader: Reader, rows: Sequence[StoredRow]) -> set[bytes]:
        """Return the stored checksums of all batches that overlap `rows`, which must be sorted by key."""
        first, last = self._key(rows[0]), self._key(rows[-1])
        values = [value async for _, value in reader.scan(first, last)] if first < last else []
        values += [value for _, value in await read_batch(reader, [(last, prefix_range(self.head)[1])], None, 1)]
        return {value[at : at + _SIZE] for value in values for at in range(0, len(value), _SIZE)}

    async def count_rows(self, db: AsyncTransactionClient) -> int:
        """Return how many rows have a checksum."""
        size = 0
        async for _, found in batches(db, [prefix_range(self.head)], BATCH):
            size += sum(len(value) for _, value in found)
        return size // _SIZE


def checksum_of(row: StoredRow) -> bytes:
    """Return the checksum of a row's key and stored values."""
    digest = hashlib.blake2b(digest_size=_SIZE)
    for part in (row.encoded_key, *row.values):
        digest.update(b"%d:" % len(part) + part)
    return digest.digest()


def all_checksums(place: TableLocation) -> bytes:
    """Return the prefix of the checksums of all steps on a table."""
    return place.jobs_head + b"checksums/"


async def delete_checksums(db: AsyncTransactionClient, head: bytes) -> None:
    """Delete all checksums whose keys begin with `head`."""
    async for _, found in batches(db, [prefix_range(head)], BATCH):
        if found:
            await repeatable(for_deleting(db), _delete, [key for key, _ in found])


async def _delete(txn: AsyncTransaction, keys: Sequence[bytes]) -> None:
    await txn.batch_delete(keys)
