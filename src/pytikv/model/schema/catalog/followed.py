"""Protect the catalog of a replica, that is, of a database that `pytikv copy --follow` keeps up to date.

Applications write to the source database, and would never see a change to the replica's catalog row. So only the
copying process, the *follower*, may change that row. `docs/reference/backup-format.md` describes the markers that
identify the replicated key ranges.
"""

import base64
import json

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.client.unfinished import RECORD_PREFIX, RESERVED_PREFIX
from pytikv.model.errors import SchemaError


class Followed(SchemaError):
    """The catalog of a table was not changed, because the table is being replicated from another database."""


async def is_followed(backend: TxnBackend, key: bytes, moment: int) -> bool:
    """Return True if `key` is in a range that is being replicated into this database at the timestamp `moment`."""
    markers = snapshot_at(backend, moment).scan(RESERVED_PREFIX, RECORD_PREFIX)
    return any([_follows_into(value, key) async for _, value in markers])


def _follows_into(value: bytes, key: bytes) -> bool:
    try:
        marker = json.loads(value)
        spans = marker["spans"] if marker["follows"] else []
        ranges = [(base64.b64decode(span["start"]), base64.b64decode(span["end"])) for span in spans]
    except ValueError, TypeError, KeyError:
        return False
    return any(start <= key and (not end or key < end) for start, end in ranges)


async def refuse_followed(txn: AsyncTransaction, table: str, catalog_key: bytes) -> None:
    """Raise Followed if the table is being replicated from another database, so its catalog must not change."""
    if await is_followed(backend_of(txn), catalog_key, txn.start_ts):
        raise Followed(
            f"table {table!r} is in a copy that follows another database, whose writers would not see this change: "
            "make the change in that database"
        )
