"""Build an index while the table is in use.

A build first waits until all writers maintain the index (`transitions`), and deletes stale entries: those of an earlier
declaration, and those of rows that were changed while the index was missing. Then each step writes the entries of some
rows and locks the rows, so a concurrent change conflicts with the step, which is retried with the new row. Concurrent
steps that find the same unique value conflict too, because both write the key of its entry.

* An interrupted build resumes from its checkpoints, unless the index was taken out of use meanwhile.
* A build *fails* if the index cannot hold a row (RowError), or if two rows have the same unique value
  (UniqueViolation); an expired row that shares one is deleted instead. A failed build takes the index out of use, or
  the index would refuse the writes of releases that do not declare it. The next build begins at the first row.
"""

import functools
from collections.abc import Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, TikvError, TransactionTooLarge
from pytikv.jobs.engine import Job
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.fence import NO_FENCE
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.stored import forget_job
from pytikv.model.errors import RowError, SchemaError, UniqueViolation, shown
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.hooks import read_to_write
from pytikv.model.rows.indexes import violation
from pytikv.model.rows.new_rows import MAX_KEY
from pytikv.model.schema.catalog.row import BUILDING, READY, CatalogRow
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.storage.job_ledgers import label_of, stored_ledger
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.key_columns import entry_pairs
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.stored_rows import Read, StoredRow
from pytikv.model.storage.walk import Found, OnProgress, Pace, Progress
from pytikv.model.upkeep.entry_owners import EntryOwners
from pytikv.model.upkeep.table_job import TableJob, require

_FAILURES: Final = (InvalidArgument, UniqueViolation, TransactionTooLarge)
"""The errors for a row that the index cannot hold (RowError is an InvalidArgument), or that exceeds a size limit."""


def build_label(place: TableLocation, index: str) -> Label:
    """Return the label of the job that builds an index."""
    return label_of(place, "build", f".{index}", f"index {index} of table {place.name}")


class Build(TableJob):
    """A job that builds one index of a stored schema."""

    def __init__(
        self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, on_progress: OnProgress | None, name: str
    ) -> None:
        super().__init__(db, rows, pace, on_progress)
        self._name = name
        self._label = build_label(rows.schema.place, name)
        self._began = 0
        self._fence = NO_FENCE
        self._has_leftovers = False
        """Whether an earlier build has left entries, which the steps then need not write again."""

    async def run(self) -> Progress | None:
        """Build the index. Return None if it was already ready. Raises RowError, UniqueViolation, SchemaError."""
        await self._check_workers()
        row = (await self._catalog.load(self._backend)).row
        if row.indexes.get(self._name) != BUILDING:
            self._has_leftovers = not await is_empty(await self._db.snapshot(), [self._layout.index_range(self._name)])
        began = await self._transitions.begin([self._name])
        if not began:
            # A build may have been killed after it had made the index ready.
            await forget_job(self._db, self._label.name)
            return None
        self._began = began[self._name]
        try:
            progress = await self._walk()
        except _FAILURES as error:
            # After a restore, the catalog row is no longer that of this build.
            await self._fence.check(self._backend)
            await self._withdraw(error)
            raise
        except SchemaError, JobCancelled:
            await self._fence.check(self._backend)
            await self._end_if_unwanted()
            raise
        row = await self._db.run(self._catalog.read)
        if self._declaration.state(row, self._name) != READY:
            raise self._interrupted(row)
        return progress

    async def _walk(self) -> Progress:
        entries, rows = [self._layout.index_range(self._name)], self._layout.ranges(None)
        cleanup = Pass(entries, self._delete_stale, is_counted=False, is_reported=False)
        # Releases up to 0.6 added the last two passes to a continued build. Their stored parts must still finish.
        passes = [
            cleanup,
            Pass(rows, self._step),
            cleanup._replace(is_planned=False),
            Pass(rows, self._step_again, is_counted=False, is_planned=False),
        ]

        async def finish(job: Job, parts: list[JobPart]) -> None:
            await self._transitions.finish({self._name: self._began}, check=job.ledger.fence.check)

        ledger = await stored_ledger(self._db, self._schema.place, self._label, self._began)
        # An earlier version stored a fingerprint here for an index with code. Such a build must start again.
        ledger.options = {"the code of the index": ""}
        self._fence = ledger.fence
        # Versions up to 0.3.0 keep their position in the catalog.
        after = (await self._db.run(self._catalog.read)).work.get(f"build {self._name}")
        is_covering = bool(self._schema.indexes[self._name].covering)
        head = None if is_covering or self._schema.is_text else self._schema.place.index_head(self._name)
        walk = Walk(self._db, self._pace, self._on_progress, small=head)
        return await walk.run_passes(ledger, passes, after=after, finish=finish)

    async def _end_if_unwanted(self) -> None:
        """If the index was taken out of use during the build, delete the obsolete job and raise SchemaError."""
        row = await self._db.run(self._catalog.read)
        if self._is_wanted(row):
            return
        if row.indexes.get(self._name) != BUILDING:
            await forget_job(self._db, self._label.name)
        raise self._interrupted(row) from None

    async def _withdraw(self, cause: Exception) -> None:
        """Take the index out of use after its build has failed."""
        name = self._name
        try:
            await self._transitions.retire(lambda row: [name] if row.is_in(name, BUILDING, self._began) else [])
            await forget_job(self._db, self._label.name)
        except TikvError as error:
            cause.add_note(f"index {name!r} may still make all writers refuse such rows ({error}): build it again")

    def _is_wanted(self, row: CatalogRow) -> bool:
        # A concurrent build may have finished. The remaining steps then change nothing.
        return row.is_in(self._name, BUILDING, self._began) or self._declaration.state(row, self._name) == READY

    def _interrupted(self, row: CatalogRow) -> SchemaError:
        name = self._name
        reason = self._declaration.status(row, name).reason if name in row.outdated else "another process changed it"
        return SchemaError(
            f"index {name!r} of table {self._schema.name!r} was not built, because {reason}: build it again when "
            "all applications that write the table declare it in the same way"
        )

    # --- steps --------------------------------------------------------------------------------------------------------

    async def _delete_stale(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        stale = await EntryOwners(self._rows, txn, self._name).dangling(found, trusts_unknown=False)
        if stale:
            await txn.batch_delete(stale)
            await self._end_step(txn)
        return len(stale)

    async def _step(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        rows: Sequence[StoredRow] = self._stored.all_at(dict(found))
        if not self._stored.is_in_main(self._schema.indexes[self._name]):
            rows = await self._stored.whole(functools.partial(read_to_write, txn), rows)
        count = await self._put_new_entries(txn, rows)
        if count is None:
            count = await self._put_entries(txn, rows)
        await self._end_step(txn)
        return count

    async def _step_again(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        """Index the rows `found` again, skipping those with correct entries. Return the number of new entries."""
        rows = [self._stored.at(*pair) for pair in found]
        held = await self._stored.held(txn.batch_get, self._layout, rows, [self._name])
        keys = [one.key for of_row in held for one in of_row.entries if len(one.key) <= MAX_KEY]
        there = await txn.batch_get(keys)
        changed = [
            pair
            for pair, of_row in zip(found, held, strict=True)
            if of_row.unknown or any(there.get(one.key) != one.value for one in of_row.entries)
        ]
        return await self._step(txn, changed, None) if changed else 0

    async def _end_step(self, txn: AsyncTransaction) -> None:
        """Raise SchemaError if the build was reset, and make the step's commit fail if that happens later."""
        row = await self._catalog.read(txn)
        if not self._is_wanted(row):
            raise self._interrupted(row)
        await require(self._catalog, txn, self._is_wanted)

    async def _entries(self, read: Read, rows: Sequence[StoredRow]) -> list[list[Entry]]:
        """Return the entries of each row. Raises RowError if the index cannot hold one."""
        found = []
        for row, held in zip(rows, await self._stored.held(read, self._layout, rows, [self._name]), strict=True):
            try:
                entries = await self._entries_of_record(read, row) if held.is_guess else held.entries
                if any(len(entry.key) > MAX_KEY for entry in entries):
                    self._rows.writer.encoder.check_lengths(row.key, row.row_key, entries)
            except RowError as error:
                raise self._stored.named(error, row.row_key) from error.__cause__
            found.append(entries)
        return found

    async def _put_new_entries(self, txn: AsyncTransaction, rows: Sequence[StoredRow]) -> int | None:
        """Write the index entries of `rows` and lock the rows, on a fast path. Return the number of entries.

        This works if each row has one entry and no unique value is taken. Otherwise it writes no entry and returns
        None.
        """
        index = self._schema.indexes[self._name]
        if self._has_leftovers or any(row.record is None for row in rows):
            return None
        try:
            pairs = self._single_entries(rows)
        except InvalidArgument, AttributeError:
            return None
        if not pairs or len(pairs) < len(rows) or max(map(len, pairs)) > MAX_KEY:
            return None
        await txn.lock_keys([row.row_key for row in rows])
        # The key of a non-unique entry contains the row's key and cannot be taken, so only unique entries are read.
        if index.is_unique and await read_to_write(txn, list(pairs)):
            return None
        await write_all(txn, pairs)
        return len(pairs)

    def _single_entries(self, rows: Sequence[StoredRow]) -> dict[bytes, bytes]:
        """Return the one entry of each decoded row, or `{}` if the index may have none or several for a row."""
        layout, index = self._layout, self._schema.indexes[self._name]
        if not rows or index.where is not None or index.each is not None or self._schema.is_text:
            return {}
        if index.covering:
            entries = [layout.entries(row.record, row.encoded_key, row.key, [self._name])[0] for row in rows]
            return {entry.key: entry.value for entry in entries}
        pick = layout.pickers[self._name]
        return entry_pairs(layout, index, [pick(row.record) for row in rows], rows)

    async def _put_entries(self, txn: AsyncTransaction, rows: Sequence[StoredRow]) -> int:
        """Write the index entries of some rows, and lock the rows."""
        read = functools.partial(read_to_write, txn)
        wanted: dict[bytes, dict[bytes, Entry]] = {}  # by the key of the entry, then by that of the row
        for row, of_row in zip(rows, await self._entries(read, rows), strict=True):
            for entry in of_row:
                wanted.setdefault(entry.key, {})[row.row_key] = entry
        await txn.lock_keys([row.row_key for row in rows])
        there = await read(list(wanted))
        deleted = await self._end_duplicates(txn, wanted, there)
        entries = [entry for of_rows in wanted.values() for row_key, entry in of_rows.items() if row_key not in deleted]
        missing = [entry for entry in entries if there.get(entry.key) != entry.value]
        await write_all(txn, {entry.key: entry.value for entry in missing})
        return len(missing)

    async def _end_duplicates(
        self, txn: AsyncTransaction, wanted: dict[bytes, dict[bytes, Entry]], there: dict[bytes, bytes]
    ) -> set[bytes]:
        """Delete the expired rows that duplicate a unique value, and return their keys. Raises UniqueViolation."""
        entry_owners = EntryOwners(self._rows, txn, self._name)
        shared: list[tuple[Entry, set[bytes]]] = []
        for key, of_rows in wanted.items() if self._schema.indexes[self._name].is_unique else ():
            entry, row_keys = next(iter(of_rows.values())), set(of_rows)
            if there.get(key, entry.value) != entry.value and await entry_owners.is_taken(entry, there[key]):
                row_keys.add(entry_owners.owner(key, there[key]) or b"")
            if len(row_keys) > 1:
                shared.append((entry, row_keys))
        deleted = await self._rows.writer.delete_expired(txn, {key for _, row_keys in shared for key in row_keys})
        for entry, row_keys in shared:
            if len(row_keys - deleted) > 1:
                first, second = (shown(self._stored.key_to_show(key)) for key in sorted(row_keys - deleted)[:2])
                error = violation(self._schema.name, entry)
                error.add_note(f"The rows with the keys {first} and {second} have this value.")
                raise error
        return deleted

    async def _entries_of_record(self, read: Read, row: StoredRow) -> list[Entry]:
        """Decode the whole record of `row`, and return its entries. Raises RowError if the row is invalid."""
        (row,) = await self._stored.whole(read, [row])
        record = self._stored.record(row.row_key, row.values)
        return self._layout.entries(record, row.encoded_key, row.key, [self._name])
