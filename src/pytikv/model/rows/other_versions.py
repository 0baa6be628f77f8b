"""Remember which rows of another version a transaction has read. No I/O.

A row's version says which conversions its values have had. A record that was read has had the same conversions,
whatever the version of its class. If `put` stored the record with the writer's version, a newer row would be converted
twice, and an older row never. So a transaction that has read such a row writes it back as `update` does.
"""

from __future__ import annotations

import logging
import weakref
from typing import Any, Final

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import RowError
from pytikv.model.records.codecs import RowCodec

logger: Final = logging.getLogger("pytikv")

_MAX_KEYS: Final = 1_000_000
"""A transaction that has read more rows of other versions is treated as if it had read all."""


class OtherVersions:
    """The rows of one table that open transactions have read. Threads and tasks may share it."""

    def __init__(self, table: str, codec: RowCodec[Any], upgrades_to: int) -> None:
        self._table = table
        self._codec = codec
        self._upgrades_to = upgrades_to
        self._read: weakref.WeakKeyDictionary[AsyncTransaction, set[bytes]] = weakref.WeakKeyDictionary()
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
        if not self._has_warned and self._version(value) > self._codec.version:
            self._has_warned = True
            logger.warning(
                "table %r has rows of version %d, and this program has version %d. If it reads such a row and puts it "
                "in another transaction or a batch, the row is converted again: use one transaction, or update",
                *(self._table, self._version(value), self._codec.version),
            )
        if isinstance(txn, AsyncTransaction):
            self.is_used = True
            keys = self._read.setdefault(txn, set())
            if len(keys) < _MAX_KEYS:
                keys.add(row_key)

    def was_read(self, txn: AsyncTransaction, row_key: bytes) -> bool:
        """Tell whether a transaction has read a row while it had another version."""
        keys = self._read.get(txn, ())
        return row_key in keys or len(keys) >= _MAX_KEYS
