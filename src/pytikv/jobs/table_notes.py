"""The *note* of a table: one reserved key with the state that all jobs of the table share.

A note outlives its table. Backups and scans leave it out.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.reads.restores import TABLE_NOTE_PREFIX, encode_record
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.checkpoints import Directory, change, decode


class TableNote(NamedTuple):
    """The state that all jobs of one table share.

    Attributes:
        emptied: The timestamp at which a truncation or a drop last began or ended, or 0.
        revoked: The ids of the latest calls that ended while workers still had their tasks.
        directory: `head` and `base` of the table's `Directory` in hex, once a job with `once=True` has used it.
        swept: The position of the last sweep for expired rows, if that sweep deleted nothing.
    """

    emptied: int = 0
    revoked: Sequence[str] = ()
    directory: Sequence[str] = ()
    swept: Sequence[Any] = ()


def _from_json(held: Mapping[str, Any]) -> TableNote:
    return TableNote(**{name: held[name] for name in TableNote._fields if name in held})


def _decode(key: bytes, value: bytes | None) -> TableNote:
    return TableNote() if value is None else decode(key, value, _from_json)


async def read_note(txn: Reader, table: str) -> TableNote:
    """Return the note of a table, given its `Label.table`. A table without a note gets an empty one."""
    key = TABLE_NOTE_PREFIX + table.encode()
    return _decode(key, await txn.get(key))


async def change_note(db: AsyncTransactionClient, table: str, edit: Callable[[TableNote, int], TableNote]) -> None:
    """Replace a table's note by `edit(note, timestamp)`. Retries may call `edit` several times."""
    key = TABLE_NOTE_PREFIX + table.encode()

    async def write(txn: AsyncTransaction) -> None:
        note = edit(_decode(key, await txn.get_for_update(key)), int(txn.start_ts))
        # The value has the form of an empty restore record, which pytikv versions without notes ignore.
        await txn.put(key, json.dumps({**json.loads(encode_record("job", [], 0)), "job": note._asdict()}).encode())

    await change(db, write)


async def note_directory(db: AsyncTransactionClient, directory: Directory) -> None:
    """Register the directory of a table's `once=True` jobs, so that `noted_directories` finds it."""
    place = [directory.head.hex(), directory.base.hex()]
    if (await read_note(await db.snapshot(), directory.table)).directory != place:
        await change_note(db, directory.table, lambda note, _: note._replace(directory=place))


async def noted_directories(txn: Reader) -> list[Directory]:
    """Return all directories that `note_directory` has registered."""
    found = []
    async for key, value in txn.scan_prefix(TABLE_NOTE_PREFIX):
        if place := _decode(key, value).directory:
            head, base = map(bytes.fromhex, place)
            found.append(Directory(head, base, key.removeprefix(TABLE_NOTE_PREFIX).decode()))
    return found
