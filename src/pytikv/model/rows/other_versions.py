"""Remember which rows of another version a transaction has read.

A row's version says which conversions its values have had. A record that was read has had the same conversions,
whatever the version of its class. If `put` stored the record with the writer's version, a newer row would be converted
twice, and an older row never. So a transaction that has read such a row writes it back as `update` does.
"""

from __future__ import annotations

import logging
import weakref
from typing import Any, Final

from pytikv.client.txn.for_tables.access import is_strict
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError
from pytikv.model.records.codecs import RowCodec
from pytikv.model.rows.changes import PROGRAM, PUT, Write
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.pending import Pending

logger: Final = logging.getLogger("pytikv")

_MAX_KEYS: Final = 1_000_000
"""A transaction that has read more rows of other versions is treated as if it had read all."""


class OtherVersions(Participant):
    """The rows of one table that open transactions have read. Threads and tasks may share it."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(self, table: str, codec: RowCodec[Any], upgrades_to: int, *, has_revisions: bool) -> None:
        self._has_revisions = has_revisions
        self._table = table
        self._codec = codec
        self._upgrades_to = upgrades_to
        self._read: weakref.WeakKeyDictionary[object, set[bytes]] = weakref.WeakKeyDictionary()
        self._has_warned = False
        self.is_used = False
        """Whether any transaction has read such a row. It spares other programs the look-up."""

    def _version(self, value: bytes) -> int:
        """Return the version that a row has after its upgrades."""
        try:
            return max(self._codec.version_of(value), self._upgrades_to)
        except RowError:
            return self._codec.version  # decoding the value reports the damage

    def is_other(self, value: bytes) -> bool:
        """Tell whether the record of a main value has another version than the class."""
        codec = self._codec
        return not value.startswith(codec.frame_head) and not codec.is_plain and self._version(value) != codec.version

    def note(self, txn: object, row_key: bytes, value: bytes) -> None:
        """Note that a transaction or snapshot has read the row with this main value."""
        if not self.is_other(value):
            return
        # The put of a strict client never lowers the version of a row.
        if not self._has_warned and self._version(value) > self._codec.version and not is_strict(txn):
            self._has_warned = True
            logger.warning(
                "table %r has rows of version %d, and this program has version %d. If it reads such a row and puts it "
                "in another transaction or a batch, the row is converted again: use one transaction, or update",
                self._table,
                self._version(value),
                self._codec.version,
            )
        if isinstance(txn, AsyncTransaction):
            self.is_used = True
            keys = self._read.setdefault(txn, set())
            if len(keys) < _MAX_KEYS:
                keys.add(row_key)

    def takes_part(self, duty: Duty) -> bool:
        return self.is_used or self._has_revisions

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        if write.kind != PUT:
            return
        # The put succeeds only if the revisions match, so the record was made from the row.
        for row in write.rows if self._has_revisions and write.source == PROGRAM else ():
            if row.old is not None and not row.is_expired:
                self.note(pending.txn, row.row_key, row.old.values[0])
        if self.is_used and (keys := self._read.get(pending.txn)):
            places = []
            for row in write.rows:
                row.was_read = row.row_key in keys or len(keys) >= _MAX_KEYS
                if row.was_read:
                    places += write.encoder.stored.places(row.encoded_key)
            await pending.fetch(write, places)
            write.find_old_rows()

    def revise(self, write: Write[Any]) -> None:
        for row in write.rows:
            # A record cannot have been made from an expired row, so it must not inherit that row's version.
            if row.was_read and row.old and row.new and not row.is_expired and self.is_other(row.old.values[0]):
                row.new = write.encoder.like_update(row.old, row.new, write.seen, write.duty)
