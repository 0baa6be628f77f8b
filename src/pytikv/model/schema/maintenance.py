"""Maintenance of tables in use: build and drop indexes, and rewrite or delete rows. `checks` compares and repairs.

All of these walk over the table in batches (`walk`) and can be interrupted and continued.

* **build** first waits until all writers maintain the index (`transitions`), and deletes stale entries: those of an
  earlier declaration, and those of rows that were changed while the index was missing. Then it writes the entries of a
  batch of rows and locks the rows, so a concurrent change conflicts with the batch, which is retried with the new row.
  If two rows have the same value in a unique index, the build stops with UniqueViolation. Correct the rows and build
  again; it continues where it stopped. An expired row that shares a unique value is deleted instead.
* **migrate** rewrites each row that was written with an older schema version.
* **truncate** deletes all rows with their entries.
* **drop** deletes the entries of an index that is no longer declared.

Each step of a build or a drop also writes or locks the catalog row, so it conflicts with any change of state.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Final, Generic, TypeVar

from pytikv.client.arguments import check_count
from pytikv.client.txn.access import backend_of
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.model.catalog.row import BUILDING, READY, CatalogRow, version_mark
from pytikv.model.catalog.transitions import Transitions
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.writes import read_to_write, violation
from pytikv.model.schema.checks import CheckReport, Claims, Problem
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import BATCH, Found, OnProgress, Progress, batches, repeatable, walk

__all__ = ["CheckReport", "Maintenance", "Problem"]

R = TypeVar("R")

_ATTEMPTS: Final = 20


class Maintenance(Generic[R]):
    """Maintenance of one table."""

    def __init__(self, rows: Rows[R]) -> None:
        self._rows = rows
        self._layout = rows.layout
        self._stored = rows.stored
        self._catalog = rows.catalog
        self._declaration = rows.catalog.declaration

    def _note(self, row: CatalogRow, work: str, position: bytes | None) -> None:
        """Note the progress of a walk. `position` is None after the last step, when the caller removes the record."""
        if position is not None:
            row.work[work] = max(position, row.work.get(work, b""))  # a concurrent walk may be further

    def _note_upgraded(self, row: CatalogRow, names: Iterable[str]) -> None:
        row.upgraded |= dict.fromkeys(sorted(names), self._declaration.upgrades_to)

    async def _position(self, db: AsyncTransactionClient, work: str) -> bytes | None:
        return (await db.run(self._catalog.read)).work.get(work)

    # --- build --------------------------------------------------------------------------------------------------------

    async def build_index(
        self, db: AsyncTransactionClient, name: str, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress:
        """Build an index, or continue to build it. An index that is ready stays as it is.

        Raises InvalidArgument for an unknown index, UniqueViolation, SchemaError.
        """
        if name not in self._rows.schema.indexes:
            raise InvalidArgument(f"table {self._rows.schema.name!r} has no index {name!r}: declare it first")
        check_count("batch", batch, low=1, high=10_240)
        await self._catalog.load(backend_of(db))  # raises SchemaError if the table cannot find its rows
        transitions, progress = Transitions(self._declaration, backend_of(db)), Progress(0, 0, None)
        if began := await transitions.begin([name]):
            progress = await self._build(db, name, began[name], batch, on_progress)
            if not await transitions.finish(began):
                raise self._interrupted(await db.run(self._catalog.read), name)
        if self._declaration.upgrades_to and (await self._catalog.report(backend_of(db)))[name].state == "unmigrated":
            migrated = await self.migrate(
                db, keeps_unknown=True, batch=batch, on_progress=None if began else on_progress
            )
            progress = progress if began else migrated
        return progress

    async def _build(
        self, db: AsyncTransactionClient, name: str, began: int, batch: int, on_progress: OnProgress | None
    ) -> Progress:
        work = f"build {name}"

        async def still_building(txn: AsyncTransaction) -> CatalogRow:
            row = await self._catalog.read(txn)
            # A concurrent build may have finished. The remaining steps then change nothing.
            if not row.is_in(name, BUILDING, began) and self._declaration.state(row, name) != READY:
                raise self._interrupted(row, name)
            return row

        async def delete_stale(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            stale = await Claims(self._rows, txn, name).dangling(found, trusts_unknown=False)
            for key in stale:
                await txn.delete(key)
            if stale:
                await self._catalog.write(txn, await still_building(txn))
            return len(stale)

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            rows, has_upgraded = await self._stable(txn, name, found)
            count = await self._put_entries(txn, name, rows)
            # Last, because a writer that has locked a row may have to change the catalog row before it commits.
            row = await still_building(txn)
            self._note_upgraded(row, [name] if has_upgraded else [])
            self._note(row, work, position if row.indexes[name] == BUILDING else None)
            await self._catalog.write(txn, row)
            return count

        after = await self._position(db, work)
        if after is None:
            await walk(db, [self._layout.index_range(name)], delete_stale, batch=batch)
        return await walk(db, self._layout.ranges(None), step, after=after, batch=batch, on_progress=on_progress)

    def _interrupted(self, row: CatalogRow, name: str) -> SchemaError:
        reason = self._declaration.status(row, name).reason if name in row.outdated else "another program changed it"
        return SchemaError(
            f"index {name!r} of table {self._rows.schema.name!r} was not built, because {reason}: build it again when "
            "all programs that write the table declare it alike"
        )

    async def _stable(
        self, txn: AsyncTransaction, name: str, found: Sequence[Found]
    ) -> tuple[Sequence[StoredRow], bool]:
        """Store the upgrades and defaults that an index needs. Return the rows, and whether some were upgraded."""
        stored, index = self._stored, self._rows.schema.indexes[name]
        rows: Sequence[StoredRow] = [stored.at(*pair) for pair in found]
        if stored.upgrades is not None or not stored.is_in_main(index):
            rows = await stored.whole(functools.partial(read_to_write, txn), rows)
        upgraded = {row.row_key for row in rows if stored.changed_by_upgrade(row, [name])}
        due = [row.encoded_key for row in rows if row.row_key in upgraded or stored.lacks_fields(row, index)]
        written = {
            row.row_key: [row.puts[place] for place in stored.places(row.encoded_key)]
            for row in (await self._rows.update_rows(txn, due, {}) if due else ())
        }
        if due and self._rows.schema.expires is not None:
            # The update has deleted the expired rows that were in its way.
            left = await read_to_write(txn, [row.row_key for row in rows])
            rows = [row for row in rows if row.row_key in left]
        return [row._replace(values=written.get(row.row_key, row.values)) for row in rows], bool(upgraded)

    async def _put_entries(self, txn: AsyncTransaction, name: str, rows: Sequence[StoredRow]) -> int:
        """Write the index entries of some rows, and lock the rows."""
        read = functools.partial(read_to_write, txn)
        wanted: dict[bytes, dict[bytes, Entry]] = {}  # by the key of the entry, then by that of the row
        for row, held in zip(rows, await self._stored.held(read, self._layout, rows, [name]), strict=True):
            for entry in await self._entries_of_record(txn, row, name) if held.is_guess else held.entries:
                wanted.setdefault(entry.key, {})[row.row_key] = entry
        if rows:
            await txn.lock_keys([row.row_key for row in rows])
        there = await read(list(wanted)) if wanted else {}
        deleted = await self._end_duplicates(txn, name, wanted, there)
        entries = [entry for of_rows in wanted.values() for row_key, entry in of_rows.items() if row_key not in deleted]
        missing = [entry for entry in entries if there.get(entry.key) != entry.value]
        for entry in missing:
            await txn.put(entry.key, entry.value)
        return len(missing)

    async def _end_duplicates(
        self, txn: AsyncTransaction, name: str, wanted: dict[bytes, dict[bytes, Entry]], there: dict[bytes, bytes]
    ) -> set[bytes]:
        """Delete the expired rows that share a unique value, and return them. Raises UniqueViolation for live ones."""
        claims = Claims(self._rows, txn, name)
        shared: list[tuple[Entry, set[bytes]]] = []
        for key, of_rows in wanted.items() if self._rows.schema.indexes[name].is_unique else ():
            entry, row_keys = next(iter(of_rows.values())), set(of_rows)
            if there.get(key, entry.value) != entry.value and await claims.is_taken(entry, there[key]):
                row_keys.add(claims.owner(key, there[key]) or b"")
            if len(row_keys) > 1:
                shared.append((entry, row_keys))
        deleted = await self._rows.delete_expired(txn, {key for _, row_keys in shared for key in row_keys})
        for entry, row_keys in shared:
            if len(row_keys - deleted) > 1:
                raise violation(self._rows.schema.name, entry)
        return deleted

    async def _entries_of_record(self, txn: AsyncTransaction, row: StoredRow, name: str) -> list[Entry]:
        """Return the entries of a row that fits its class only after an upgrade. Raises RowError for other rows."""
        (row,) = await self._stored.whole(functools.partial(read_to_write, txn), [row])
        try:
            return self._layout.entries(self._stored.record(row.row_key, row.values), row.encoded_key, row.key, [name])
        except RowError as error:
            raise self._stored.named(error, row.row_key) from error.__cause__

    # --- migrate ------------------------------------------------------------------------------------------------------

    async def migrate(
        self,
        db: AsyncTransactionClient,
        *,
        convert: Callable[[R], R] | None = None,
        keeps_unknown: bool = False,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
    ) -> Progress:
        """Rewrite all rows of older schema versions, converted by `convert` if given.

        With `keeps_unknown`, which excludes `convert`, stored fields that the class lacks are not deleted.
        """
        version, upgrades_to = self._declaration.version, self._declaration.upgrades_to
        if convert is not None and upgrades_to == version != 0:
            raise InvalidArgument(
                f"table {self._rows.schema.name!r} has an upgrade to version {version}, so convert would miss the rows "
                "that were upgraded already: move the conversion into an upgrade"
            )
        check_count("batch", batch, low=1, high=10_240)
        transitions, mark = Transitions(self._declaration, backend_of(db)), version_mark(upgrades_to)
        await self._catalog.load(backend_of(db))
        began = await transitions.begin([mark]) if upgrades_to else {}
        work = f"build {mark}" if began else f"migrate {version}"

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            old = [self._stored.at(*pair) for pair in found if self._is_older(*pair)]
            changed = await self._rewrite(txn, old, convert, keeps_unknown)
            if position is not None or changed:
                row = await self._catalog.read(txn)
                self._note_upgraded(row, changed)
                if not began or row.is_in(mark, BUILDING, began[mark]):
                    self._note(row, work, position)
                await self._catalog.write(txn, row)
            return len(old)

        after = await self._position(db, work)
        progress = await walk(db, self._layout.ranges(None), step, after=after, batch=batch, on_progress=on_progress)
        if began:
            await transitions.finish(began)  # does nothing if an older release has written meanwhile
        else:
            await repeatable(db, self._forget_work, work, attempts=_ATTEMPTS)
        if upgrades_to:
            await transitions.end_notes()
            await self._delete_notes(db, batch)
        return progress

    async def _delete_notes(self, db: AsyncTransactionClient, batch: int) -> None:
        """Delete the notes of older releases, unless a reader still relies on them."""

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            if not found or (await self._catalog.read(txn)).noted:
                return 0
            for key, _ in found:
                await txn.delete(key)
            await txn.lock_keys([self._catalog.key])
            return len(found)

        await walk(db, [self._layout.note_range()], step, batch=batch)

    def _is_older(self, row_key: bytes, value: bytes) -> bool:
        """Tell whether `migrate` rewrites a row. Rows of a newer release stay, or it would convert them again."""
        if self._rows.schema.is_text:
            return self._declaration.version != 0
        try:
            return self._rows.codec.version_of(value) < self._declaration.version
        except RowError as error:
            raise self._stored.named(error, row_key) from None

    async def _rewrite(
        self, txn: AsyncTransaction, old: Sequence[StoredRow], convert: Callable[[R], R] | None, keeps_unknown: bool
    ) -> set[str]:
        """Write rows again with the present version. Return the indexes whose entries an upgrade changed."""
        changed: set[str] = set()
        records = []
        for row in await self._stored.whole(functools.partial(read_to_write, txn), old):
            record = self._stored.record(row.row_key, row.values)
            changed |= self._stored.changed_by_upgrade(row, self._rows.schema.indexes.keys() - changed)
            record = record if convert is None else convert(record)
            self._rows.records.check(record)
            if self._rows.encoded_of(record) != row.encoded_key:
                fields = ", ".join(self._rows.schema.key_fields)
                raise self._rows.records.error(f"cannot be migrated: convert changed a key ({fields}): {shown(record)}")
            records.append(record)
        if keeps_unknown:
            await self._rows.update_rows(txn, [row.encoded_key for row in old], {}, self._declaration.version)
        else:
            await self._rows.replace(txn, records, are_changed=convert is not None)
        return changed

    async def _forget_work(self, txn: AsyncTransaction, work: str) -> None:
        row = await self._catalog.read(txn)
        if row.work.pop(work, None) is not None:
            await self._catalog.write(txn, row)

    async def needs_migration(self, db: AsyncTransactionClient) -> bool:
        """Tell whether a row has an older version than the class."""
        if self._rows.schema.is_text or not self._declaration.version:
            return False
        async for _, found in batches(db, self._layout.ranges(None), 1024):
            if any(self._is_older(*pair) for pair in found):
                return True
        return False

    # --- delete -------------------------------------------------------------------------------------------------------

    async def truncate(
        self, db: AsyncTransactionClient, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress:
        """Delete all rows with their entries."""

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            return await self._rows.delete_at(txn, [row_key for row_key, _ in found])

        return await walk(db, self._layout.ranges(None), step, batch=batch, on_progress=on_progress)

    async def drop_index(
        self, db: AsyncTransactionClient, name: str, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress:
        """Delete the entries of an index that is no longer declared. Raises InvalidArgument if it still is."""
        table = self._rows.schema.name
        if name in self._rows.schema.indexes:
            raise InvalidArgument(
                f"table {table!r} still declares index {name!r}: remove it from the declaration in every program, "
                "then drop it"
            )
        check_count("batch", batch, low=1, high=10_240)
        entries = self._layout.index_range(name)

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            if name in (await self._catalog.read(txn)).live():
                raise SchemaError(f"index {name!r} of table {table!r} was not dropped: another program builds it")
            for key, _ in found:
                await txn.delete(key)
            if found:
                await txn.lock_keys([self._catalog.key])
            return len(found)

        await Transitions(self._declaration, backend_of(db)).remove(name)
        position = self._layout.sweep_key(name)
        await walk(db, [(position, position + b"\0"), *self._layout.late_ranges(name, 0)], step, batch=batch)
        return await walk(db, [entries], step, batch=batch, on_progress=on_progress)
