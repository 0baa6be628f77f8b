"""Where the sweeps of a table continue. `sweep` explains the rules.

A position is stored among the keys of its table. But an unattended sweep that deletes nothing must leave these keys as
they are, so that a store and its copy stay equal. It keeps its position in the table's note, which copies leave out.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader
from pytikv.client.txn.reads.restores import last_restore
from pytikv.jobs.table_notes import change_note, read_note
from pytikv.model.storage.job_ledgers import table_label
from pytikv.model.storage.place import Place
from pytikv.types import Timestamp

_HOUR: Final = Timestamp.compose(3_600_000)


class Position(NamedTuple):
    """The timestamps at which two finished sweeps began: the last one, and the first since the index was built."""

    swept: int = 0
    first: int = 0

    def advanced(self, now: int, built: int) -> tuple[int, Position]:
        """Return the timestamp after which a sweep at `now` reads (0: the beginning), and the position after it.

        `built` is the timestamp from which on the index is complete.
        """
        if not built < self.first <= self.swept <= now:
            return 0, Position(now, now)
        was, hours = (self.swept - self.first) // _HOUR, (now - self.first) // _HOUR
        if hours.bit_length() > was.bit_length():
            return 0, Position(now, self.first)
        return max(0, self.swept - 2 * _HOUR) if hours > was else self.swept, Position(now, self.first)


class Positions(NamedTuple):
    """The positions in one expiry index, while its position key has the value `stored`."""

    place: Place
    index_name: str
    stored: bytes | None

    async def last(self, reader: Reader) -> Position:
        """Return the position of the last finished sweep that has left one in the store."""
        noted = list((await read_note(reader, table_label(self.place))).swept)
        if noted[:2] == self._subject() and not await self.is_outdated(reader, Position(*noted[2:])):
            return Position(*noted[2:])
        held = json.loads(self.stored or b"{}")
        return Position(held.get("swept", 0), held.get("first", 0))

    async def note(self, db: AsyncTransactionClient, position: Position) -> None:
        """Keep a position without a change of the table's keys. It holds until a sweep stores another one."""
        noted = [*self._subject(), *position]
        await change_note(db, table_label(self.place), lambda note, _: note._replace(swept=noted))

    async def is_outdated(self, reader: Reader, position: Position) -> bool:
        """Tell whether a restore may have brought back entries that a position has already passed."""
        return position.swept <= await last_restore(reader, self.place.ranges([self.index_name]))

    def _subject(self) -> list[str]:
        return [self.index_name, (self.stored or b"").hex()]
