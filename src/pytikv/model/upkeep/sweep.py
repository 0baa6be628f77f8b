"""Delete the expired rows of a table, through the index on their time.

Deleted entries slow down every scan across them until a compaction removes them. So a sweep stores its
*position*, and the next one scans only the times since then. Three things bring the entries behind the position back
into view:

* A writer leaves a *late note* for entries whose time has passed or is near (`rows.expiry.late_notes`). A sweep deletes
  a note only when each of its entries is settled, or is not due yet and so is ahead of every sweep.
* The first sweep of each hour goes back two hours. It finds what slow transactions and releases without expiry have
  written with a recent time.
* The first sweep after a build of the index starts at the beginning, and so does a sweep 1, 2, 4, 8... hours later.
  These find the older times of releases without expiry, which mostly run soon after the build.

So the number of deleted entries that all sweeps cross together stays in proportion to the number of deletions.

The index only says where to look. Each row is judged again in the transaction that deletes it, so a concurrent
extension conflicts with the deletion. Any number of sweeps may run at once.

The position is a JSON object with two timestamps. `swept` is the start of the last finished sweep, and `first` that of
the first sweep since the index was built, from which the hours count. A sweep starts at the beginning if there is no
position, or if `first` is not between the index's `since` and the present.

A late note lists the entries whose times are at most 10 s after the writer's start timestamp, so a sweep from time t
reads the notes from t minus 10 s. Its value is a tuple of up to 256 keys, each as bytes, and also gives its shard. In
its key, `timestamp` is the writer's start, and `hash` the first 8 bytes of the value's SHA-256, as an integer.

`pytikv maintain` stores the sweep position only after a sweep that has deleted rows.
"""

import dataclasses
import datetime
import functools
import json
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, for_deleting, write_all
from pytikv.client.txn.reads.restores import last_restore
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.jobs.table_notes import change_note, read_note
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import LATE_S, late_notes, noted_entries, time_at
from pytikv.model.rows.hooks import read_to_write
from pytikv.model.schema.catalog.row import READY
from pytikv.model.storage.job_ledgers import table_label
from pytikv.model.storage.layout import Span
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.walk import OnProgress, Pace, Progress, Steps, batches, repeatable
from pytikv.model.upkeep.entry_owners import EntryOwners
from pytikv.model.upkeep.sweep_guard import SweepGuard
from pytikv.model.upkeep.table_job import TableJob
from pytikv.types import Timestamp

# --- sweep positions --------------------------------------------------------------------------------------------------
# Where the sweeps of a table continue. The module's docstring explains the rules.
#
# A position is stored among the keys of its table. But an unattended sweep that deletes nothing must leave these keys
# as they are, so that a store and its copy stay equal. It keeps its position in the table's note, which copies leave
# out.

_HOUR: Final = Timestamp.compose(3_600_000)


class Position(NamedTuple):
    """The start timestamps of two finished sweeps: the last one, and the first since the index was built."""

    swept: int = 0
    first: int = 0

    def advanced(self, now: int, built: int) -> tuple[int, Position]:
        """Return the timestamp from which a sweep at `now` scans (0: the beginning), and the position after it.

        `built` is the timestamp since which the index is complete.
        """
        if not built < self.first <= self.swept <= now:
            return 0, Position(now, now)
        was, hours = (self.swept - self.first) // _HOUR, (now - self.first) // _HOUR
        if hours.bit_length() > was.bit_length():
            return 0, Position(now, self.first)
        return max(0, self.swept - 2 * _HOUR) if hours > was else self.swept, Position(now, self.first)


class Positions(NamedTuple):
    """Reads and saves the sweep position of one expiry index. `stored` is the value of its position key."""

    place: TableLocation
    index_name: str
    stored: bytes | None

    async def last(self, reader: Reader) -> Position:
        """Return the latest saved position, from the table's note or else from its position key."""
        noted = list((await read_note(reader, table_label(self.place))).swept)
        if noted[:2] == self._subject() and not await self.is_outdated(reader, Position(*noted[2:])):
            return Position(*noted[2:])
        held = json.loads(self.stored or b"{}")
        return Position(held.get("swept", 0), held.get("first", 0))

    async def note(self, db: AsyncTransactionClient, position: Position) -> None:
        """Save `position` in the table's note, outside its keys. It is valid until the position key changes."""
        noted = [*self._subject(), *position]
        await change_note(db, table_label(self.place), lambda note, _: note._replace(swept=noted))

    async def is_outdated(self, reader: Reader, position: Position) -> bool:
        """Return True if a restore may have brought back entries that a position has already passed."""
        return position.swept <= await last_restore(reader, self.place.ranges([self.index_name]))

    def _subject(self) -> list[str]:
        return [self.index_name, (self.stored or b"").hex()]


# --- sweep ------------------------------------------------------------------------------------------------------------

logger: Final = logging.getLogger("pytikv")


_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_NOTES: Final = 64
_ATTEMPTS: Final = 20


@dataclasses.dataclass(slots=True)
class Unattended:
    """The state of periodic sweeps that run outside the application, as in `pytikv maintain`.

    A sweep that deletes nothing keeps its `position` here, and once an hour in the table's note. That position is valid
    as long as the position key in the database has the value `stored`.
    """

    stored: bytes | None = None
    position: Position = dataclasses.field(default_factory=Position)


def expiry_index(rows: Rows[Any]) -> str:
    """Return the name of the table's expiry index. Raises InvalidArgument if the table has no `expires`."""
    if rows.schema.expiry_index is None:
        raise InvalidArgument(f"table {rows.schema.name!r} has no rows that expire: declare it with expires='field'")
    return rows.schema.expiry_index


def _within(spans: Sequence[Span], entries: Iterable[bytes]) -> list[bytes]:
    """Return the entries that lie in one of the spans. The spans must cover the same range in each shard."""
    heads, first = {one.head for one in spans}, spans[0]
    cut = len(first.head)
    return [entry for entry in entries if entry[:cut] in heads and first.start <= entry[cut:] < first.end]


async def _delete_first(keys: list[bytes], txn: AsyncTransaction, size: int) -> list[bytes]:
    """Delete the first `size` keys, and return the others."""
    await write_all(txn, dict.fromkeys(keys[:size]))
    return keys[size:]


class Sweep(TableJob):
    """A job that deletes the expired rows of one table."""

    pause: Callable[[], Awaitable[None]] | None = None
    """If set, it is awaited after each transaction."""

    def __init__(
        self,
        db: AsyncTransactionClient,
        rows: Rows[Any],
        pace: Pace,
        on_progress: OnProgress | None,
        unattended: Unattended | None = None,
    ) -> None:
        super().__init__(for_deleting(db), rows, pace, on_progress)
        self._name = expiry_index(rows)
        self._steps = Steps(self._db, pace.batch)
        self._guard = SweepGuard(rows)
        self._unattended = unattended
        self._seen = self._deleted = 0

    async def run(self, full: bool = False) -> Progress:
        """Delete the rows that are expired now. Raises SchemaError if the index is not built, and SweepRefused."""
        # Loading the catalog may write, so this comes first.
        await self._guard.check(await self._db.snapshot())
        await self._follow_schema()
        if self._schema.expiry_index is None:
            # The class declares an expiry that takes effect only with `finish`.
            return self._report(None)
        self._name = self._schema.expiry_index
        catalog, key = self._catalog, self._layout.sweep_key(self._name)
        built = (await catalog.load(self._backend)).row.since.get(self._name, 0)
        now = int(await self._db.current_timestamp())
        snapshot = self._db.snapshot(now)
        await catalog.require(snapshot, self._name)
        positions = Positions(self._schema.place, self._name, await snapshot.get(key))
        last = await self._last_position(snapshot, positions)
        after, position = last.advanced(now, built)
        after = 0 if full else after
        ranges = [(one.head + one.start, one.head + one.end) for one in self._spans(after, now)]
        async for _, found in batches(self._db, ranges, self._pace.batch):
            await self._settle([entry for entry, _ in found])
        await self._follow_notes(after, now)
        await self._keep(positions, position, went_back=after < last.swept or not after)
        return self._report(None)

    async def _keep(self, positions: Positions, position: Position, *, went_back: bool) -> None:
        if self._unattended is None or self._deleted:
            await repeatable(self._db, self._guard.run, self._store, positions, position, attempts=_ATTEMPTS)
            return
        self._unattended.stored, self._unattended.position = positions.stored, position
        # Only the first sweep of an hour goes back. A new process then passes at most one hour's entries again.
        if went_back:
            await positions.note(self._db, position)

    async def _run_step[T](self, steps: Steps, work: Callable[[AsyncTransaction, int], Awaitable[T]], most: int) -> T:
        return await steps.run(lambda txn, size: self._guard.run(txn, work, size), most)

    async def _last_position(self, snapshot: AsyncSnapshot, positions: Positions) -> Position:
        kept = self._unattended
        if kept and kept.stored == positions.stored and not await positions.is_outdated(snapshot, kept.position):
            return kept.position
        return await positions.last(snapshot)

    async def _store(self, txn: AsyncTransaction, positions: Positions, position: Position) -> None:
        if not await positions.is_outdated(txn, position):
            await write_all(txn, {self._layout.sweep_key(self._name): json.dumps(position._asdict()).encode()})

    def _spans(self, after: int, upto: int) -> list[Span]:
        """Return the spans of the entries that expire after the timestamp `after` (0: any), up to `upto`."""
        index = self._schema.indexes[self._name]
        low, high = time_at(after) + _MICROSECOND if after else None, time_at(upto) + _MICROSECOND
        return self._layout.spans(self._name, *self._layout.encoding.between(index, (), low, high))

    async def _follow_notes(self, after: int, upto: int) -> None:
        """Delete the expired rows that the late notes from timestamp `after` to `upto` list, and then these notes."""
        recent = self._layout.late_ranges(self._name, max(0, after - Timestamp.compose(LATE_S * 1000)))
        later = self._layout.late_ranges(self._name, upto + 1)
        ranges = [(start, end) for (start, _), (end, _) in zip(recent, later, strict=True)]
        note_steps = Steps(self._db, _NOTES)
        async for snapshot, notes in batches(self._db, ranges, _NOTES):
            noted = {entry for _, value in notes for entry in self._entries_of(value)}
            if due := _within(self._spans(0, snapshot.ts or upto), noted):
                await self._settle(sorted(await snapshot.batch_get(due)), are_noted=True)
            keys = [key for key, _ in notes]
            while keys:
                keys = await self._run_step(note_steps, functools.partial(_delete_first, keys), len(keys))
                await self._paused()

    def _entries_of(self, note: bytes) -> tuple[bytes, ...]:
        try:
            return noted_entries(note)
        except InvalidArgument:
            logger.warning("table %r has a damaged list of expired rows: run a sweep with full=True", self._schema.name)
            return ()

    async def _settle(self, entries: Sequence[bytes], *, are_noted: bool = False) -> None:
        """Delete the expired rows that `entries` point to, in as many transactions as necessary."""
        done = 0
        while done < len(entries):
            some = entries[done : done + self._pace.batch]
            taken, deleted = await self._run_step(self._steps, functools.partial(self._step, some), len(some))
            done += taken
            # The scan may already have counted a noted entry that stays, such as that of an unreadable row.
            self._seen += deleted if are_noted else taken
            self._deleted += deleted
            self._report(entries[done - 1])
            await self._paused()

    async def _step(self, entries: Sequence[bytes], txn: AsyncTransaction, size: int) -> tuple[int, int]:
        """Delete the expired rows of the first `size` entries. Return the number of entries and of deleted rows."""
        index = self._schema.indexes[self._name]
        owners = {entry: self._layout.row_of_timed_entry(index, entry) for entry in entries[:size]}
        rows = await self._rows_to_delete(txn)
        if rows.schema.expiry_index != self._name:
            # A migration has changed the expiry since the sweep began.
            return size, 0
        deleted = await rows.writer.delete_expired(txn, sorted(set(owners.values())))
        if left := await txn.batch_get(list(owners)):
            await self._correct(txn, rows, {entry: owners[entry] for entry in left})
        return size, len(deleted)

    async def _correct(self, txn: AsyncTransaction, rows: Rows[Any], owners: dict[bytes, bytes]) -> None:
        """Replace the outdated expiry entries in `owners` by the entries that their rows should have now.

        A release that does not maintain the index leaves the old entry when it extends or deletes a row.
        """
        held = await EntryOwners(rows, txn, self._name).of_rows(owners.values())
        known = {entry: owner for entry, owner in owners.items() if owner not in held or not held[owner].unknown}
        right = [entry for owner in set(known.values()) if owner in held for entry in held[owner].entries]
        there = await read_to_write(txn, [entry.key for entry in right])
        writes: dict[bytes, bytes | None] = dict.fromkeys(known.keys() - {entry.key for entry in right})
        missing = [entry for entry in right if entry.key not in there]
        writes.update({entry.key: entry.value for entry in missing} | late_notes(self._layout, txn.start_ts, missing))
        # Another release may have dropped the index, or built it in another form, since the sweep began.
        if writes and self._declaration.state(await self._catalog.read(txn), self._name) == READY:
            await txn.lock_keys([self._catalog.key, *sorted(set(known.values()))])
            await write_all(txn, writes)

    def _report(self, position: bytes | None) -> Progress:
        progress = Progress(self._seen, self._deleted, position)
        if self._on_progress is not None:
            self._on_progress(progress)
        return progress

    async def _paused(self) -> None:
        if self.pause is not None:
            await self.pause()
