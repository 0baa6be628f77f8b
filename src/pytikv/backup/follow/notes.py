"""The GC barrier and the note that a follower keeps in its source.

A GC barrier at the position keeps the history. A note (`client/txn/admin/followers.py`) names the one process that
may follow, and the newest commit that was passed on. A range delete removes the note, and a source that is put back to
an earlier state has an older one. The follower confirms the note after it has received changes, and before it passes
them on.
"""

from __future__ import annotations

import contextlib
import enum
import math
import uuid
from typing import Final

from pytikv.backup.store.stores import Store, patiently
from pytikv.client.txn.admin.followers import BARRIER_PREFIX, NOTE_PREFIX, Note, decode_note
from pytikv.client.txn.blocking.client import Snapshot, Transaction
from pytikv.errors import InvalidArgument, TikvError
from pytikv.types import KeyRange

_HIDDEN_SOURCE: Final = 256
"""Stores hide transactions with this `txn_source` from watches, which would otherwise see each step of a follower."""


class Standing(enum.Enum):
    """What the stored note says about a follower."""

    SOUND = enum.auto()
    GONE = enum.auto()
    TAKEN_OVER = enum.auto()
    PUT_BACK = enum.auto()


def standing(stored: Note | None, own: Note) -> Standing:
    """Compare the stored note with the one that a running follower has left."""
    if stored is None:
        return Standing.GONE
    # A successor keeps `reached`, unless it is of an earlier release or has started over.
    is_successor = stored.run != own.run and (not stored.reached or stored.since != own.since)
    if stored.reached < own.reached and not is_successor:
        return Standing.PUT_BACK
    return Standing.SOUND if stored.run == own.run else Standing.TAKEN_OVER


class FollowerNote:
    """The note and the barrier of one run of a follower, which holds garbage collection for `hold_gc` seconds."""

    def __init__(self, source: Store, keys: KeyRange, hold_gc: float) -> None:
        self.held = 0
        """The timestamp of the barrier."""
        self._source = source
        self._ttl = math.ceil(hold_gc)
        self._id = ""
        self._note = Note(*keys, 0, run=uuid.uuid4().hex)

    def register(self, follower_id: str, since: int, *, is_new: bool) -> bool:
        """Write the note before the snapshot at `since` is read. Return False if that of an earlier run is gone."""
        if not is_new:
            return self.take_over(follower_id, since, 0) is Standing.SOUND
        self._id, self._note = follower_id, self._note._replace(since=int(since))
        self._source.transact(lambda txn: txn.put(_key(self._id), self._note.encode()))
        return True

    def take_over(self, follower_id: str, since: int, last_commit: int, series: str = "", name: str = "") -> Standing:
        """Put this run's name into the note, if the source still has the target's `last_commit`."""
        self._id, self._note = follower_id, self._note._replace(since=int(since), series=series, name=name)

        def write(txn: Transaction) -> Standing:
            stored = self._read(txn)
            if stored is None or stored.since != since:
                return Standing.GONE
            if stored.reached < last_commit:
                return Standing.PUT_BACK
            self._note = self._note._replace(reached=stored.reached)
            txn.put(_key(self._id), self._note.encode())
            return Standing.SOUND

        return self._source.transact(write)

    def confirm(self, commit_ts: int) -> Standing:
        """Check the note, and store in it that the commits up to `commit_ts` are about to be passed on."""
        if commit_ts <= self._note.reached:
            return standing(self._read(self._source.txn.snapshot()), self._note)
        note = self._note._replace(reached=commit_ts)

        def write(txn: Transaction) -> Standing:
            found = standing(self._read(txn), self._note)
            if found is Standing.SOUND:
                txn.put(_key(self._id), note.encode())
            return found

        # In one phase, a follower that is killed leaves no lock in the way of the source's readers.
        found = self._source.txn.run(write, one_pc=True, txn_source=_HIDDEN_SOURCE)
        if found is Standing.SOUND:
            self._note = note
        return found

    def _read(self, view: Transaction | Snapshot) -> Note | None:
        value = view.get(_key(self._id))
        return None if value is None else decode_note(_key(self._id), value)

    def hold(self, ts: int) -> None:
        """Keep the history after `ts`.

        Call this only after the target has stored progress. Then a follower that is stuck, or that could not even
        begin, does not keep garbage collection waiting.
        """
        # PD refuses a barrier below the safe point. The watch notices if it lacks changes because of that.
        with contextlib.suppress(InvalidArgument):
            patiently(lambda: self._source.txn.set_gc_barrier(_barrier(self._id), ts, self._ttl))
        self.held = ts

    def release(self, follower_id: str | None = None) -> None:
        """Remove the note and the barrier of this or another follower. If that fails, they do little harm."""
        name = follower_id or self._id
        with contextlib.suppress(TikvError):
            self._source.txn.delete_gc_barrier(_barrier(name))
            self._source.txn.run(lambda txn: txn.delete(_key(name)))

    def successors(self) -> list[str]:
        """Return the names of the later followers of the same series. They may be long gone."""
        pairs = patiently(lambda: list(self._source.txn.snapshot().scan_prefix(NOTE_PREFIX)))
        notes = [decode_note(*pair) for pair in pairs]
        return [note.name for note in notes if note.series == self._note.series and note.since > self._note.since]


def _key(follower_id: str) -> bytes:
    return NOTE_PREFIX + follower_id.encode()


def _barrier(follower_id: str) -> str:
    return BARRIER_PREFIX + follower_id
