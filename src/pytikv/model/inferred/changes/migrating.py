"""`Table.migrate`: rewrite the rows of older versions, and build the marks which say that none is left.

If an older release has written during an interruption, the marks begin anew, and so does the migration.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, note_scanned, write_all
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument
from pytikv.jobs.engine import Job
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.stored import forget_jobs
from pytikv.model.catalog.row import CatalogRow, version_mark
from pytikv.model.errors import RowError, shown
from pytikv.model.inferred.changes.settled_fields import SettledFields
from pytikv.model.records.renames import resolved
from pytikv.model.rows.participants import read_to_write
from pytikv.model.rows.plain_updates import PlainUpdates
from pytikv.model.storage.job_ledgers import call_ledger, fence_of, label_of, stored_ledger
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import plain_fields
from pytikv.model.storage.walk import Found, Pace, Progress, repeatable
from pytikv.model.upkeep.claims import Claims
from pytikv.model.upkeep.table_job import TableJob, delete_pairs, revise
from pytikv.settings.strictness import Hazard, report

_Convert = Callable[[Any], Any]

_Fields = dict[str, Any]
_ATTEMPTS: Final = 20
_UPGRADE: Final = "upgrade"
"""The kind of a migration that keeps the fields and groups that the class lacks."""


class _Migration(NamedTuple):
    """What the steps of a migration do besides rewriting older rows."""

    convert: _Convert | None
    fields: SettledFields | None


def _is_covered(own: Label, other: Label) -> bool:
    """Tell whether a finished migration has done all the work of another job."""
    if other.table != own.table or other.kind not in (own.kind, _UPGRADE) or other == own:
        return False
    return int(other.name.rpartition("@")[2]) <= int(own.name.rpartition("@")[2])


class _OlderRow(Exception):
    """Ends the search for a row of an older version."""


def _report_conversion(table: str, *, strict: bool) -> None:
    fault = "convert can miss rows or convert them twice while programs write"
    advice = "Add a field, and fill it with table.select().allow_scan().backfill(db, function)"
    error = InvalidArgument(
        f"table {table!r} was not migrated, because {fault}. {advice}. To finish a conversion that has begun, call "
        "migrate once more with db.with_options(strict=False)"
    )
    report(Hazard.CONVERTING_MIGRATION, error, strict=strict, text=f"table {table!r}: {fault}. {advice}")


class RowMigration(TableJob):
    """One call of `migrate`."""

    _migration: _Migration

    async def migrate(
        self, convert: _Convert | None = None, *, keeps_unknown: bool = False, drop: Collection[str] = ()
    ) -> Progress:
        """Rewrite all rows of older schema versions, converted by `convert` if given.

        With `keeps_unknown` or `convert`, no stored field or group is deleted. Otherwise `SettledFields` chooses them.
        """
        version, upgrades_to = self._declaration.version, self._declaration.upgrades_to
        if convert is not None and drop:
            raise InvalidArgument("migrate takes either convert or drop: call it once for each")
        if convert is not None:
            _report_conversion(self._schema.name, strict=self._backend.config.strict)
        if convert is not None and upgrades_to == version != 0:
            raise InvalidArgument(
                f"table {self._schema.name!r} has an upgrade to version {version}, so convert would miss the rows "
                "that were upgraded already: move the conversion into an upgrade"
            )
        if self._schema.is_text and convert is not None and (self._pace.jobs > 1 or self._pace.executor is not None):
            raise InvalidArgument(
                f"table {self._schema.name!r} has text keys, so its rows store no version, and several jobs would "
                "convert some of them twice after an interruption: use convert with jobs=1 and no executor"
            )
        await self._check_workers(convert)
        marks = self._declaration.marks
        await self._catalog.load(self._backend)
        fields = None
        if not keeps_unknown and convert is None:
            fields = SettledFields(self._db, self._rows, self._pace, drop)
            await fields.prepare()
        self._migration = _Migration(convert, fields)
        began = await self._transitions.begin(marks) if marks else {}
        progress = await self._walk(began)
        if upgrades_to:
            await self._transitions.end_notes()
            await self._delete_notes()
        return progress

    async def _walk(self, began: dict[str, int]) -> Progress:
        place, version, rows = self._schema.place, self._declaration.version, self._layout.ranges(None)
        fields = self._migration.fields
        kind = _UPGRADE if self._migration.convert is None and fields is None else "migrate"
        label = label_of(place, kind, f"@{version}", f"table {place.name} to version {version}")
        # Versions up to 0.3.0 keep their position in the catalog.
        mark = version_mark(self._declaration.upgrades_to)
        work = f"build {mark}" if mark in began else f"migrate {version}"
        after = (await self._db.run(self._catalog.read)).work.get(work)

        async def finish(job: Job, parts: Sequence[JobPart]) -> None:
            if fields is not None:
                await fields.finish()
            if began:
                # This does nothing if an older release has written meanwhile.
                await self._transitions.finish(began, check=job.ledger.fence.check)
            if mark not in began:
                forget = functools.partial(revise, self._catalog)
                await repeatable(self._db, forget, lambda row: row.work.pop(work, None), attempts=_ATTEMPTS)
            await forget_jobs(self._db, functools.partial(_is_covered, label))

        walk = self._walker(self._on_progress)
        if self._schema.is_text and self._migration.convert is not None:
            assert fields is None  # convert excludes it
            converting = Pass(rows, functools.partial(self._converting_step, work))
            ts = await self._db.current_timestamp()
            own = call_ledger(self._db, place, kind, await fence_of(self._db, place, ts), ts)
            return await walk.run_passes(own, [converting], after=after, finish=finish)
        passes = [Pass(rows, self._step, calls_program=self._migration.convert is not None)]
        # A stored job may have parts of the second pass, whichever release has begun it.
        is_planned = not self._schema.is_text and (after is not None or not version)
        passes.append(passes[0]._replace(is_counted=False, repeats=0, is_planned=is_planned))
        # An interrupted job is continued only if it deleted the same fields as this call does.
        retired = None if fields is None else await fields.retired_names()
        ledger = await stored_ledger(self._db, place, label, (sorted(began.items()), retired))
        if fields is not None:
            await fields.begin(is_continued=after is not None or await ledger.load() is not None)
        return await walk.run_passes(ledger, passes, after=after, finish=finish)

    async def _step(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        convert, fields = self._migration
        values = dict(found)
        await note_scanned(txn, values)
        older = self._older(values)
        plain = await self._rewrite_plainly(txn, older) if convert is None else {}
        others = self._stored.all_at({key: value for key, value in older.items() if key not in plain})
        changed = await self._rewrite(txn, others, convert)
        tidied = await self._tidy(txn, found)
        if fields is not None:
            # The rows that an upgrade has changed above are read again, from the transaction's buffer.
            rewritten = [row.row_key for row in others if self._stored.is_old(row.values[0])]
            tidied |= await fields.step(txn, values | plain | await txn.batch_get(rewritten))
        if changed:
            upgraded = dict.fromkeys(sorted(changed), self._declaration.upgrades_to)
            await revise(self._catalog, txn, lambda row: row.upgraded.update(upgraded))
        return len(tidied.union(older))

    async def _converting_step(
        self, work: str, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None
    ) -> int:
        """Like `_step`, for rows that store no version.

        Only the position keeps these rows from being converted twice. So it is stored in the catalog row, and a restore
        brings it back together with the rows.
        """
        count = await self._step(txn, found, position)

        def note(row: CatalogRow) -> None:
            row.work[work] = max(found[-1][0], row.work.get(work, b""))  # a concurrent walk may be further

        if found:
            await revise(self._catalog, txn, note)
        return count

    async def _delete_notes(self) -> None:
        """Delete the notes of older releases, unless a reader still relies on them."""

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            if not found or (await self._catalog.read(txn)).noted:
                return 0
            return await delete_pairs(self._catalog, txn, found)

        await Walk(self._db, Pace(self._pace.batch), place=self._schema.place).run([self._layout.note_range()], step)

    def _older(self, values: dict[bytes, bytes]) -> dict[bytes, bytes]:
        """Return the rows that `migrate` rewrites."""
        first = next(iter(values.items()), None)
        head = first and self._rows.codec.head_like(first[1])
        # Usually all rows of a step have one version.
        if first and head and all(value.startswith(head) for value in values.values()):
            return values if self._is_older(*first) else {}
        return {key: value for key, value in values.items() if self._is_older(key, value)}

    def _is_older(self, row_key: bytes, value: bytes) -> bool:
        """Tell whether `migrate` rewrites a row. Rows of a newer release stay, or it would convert them again."""
        if self._schema.is_text:
            return self._declaration.version != 0
        try:
            return self._rows.codec.version_of(value) < self._declaration.version
        except RowError as error:
            raise self._stored.named(error, row_key) from None

    async def _rewrite_plainly(self, txn: AsyncTransaction, older: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Like `_rewrite`, for those rows whose entries stay. Return their new values."""
        updates = PlainUpdates(self._rows, txn)
        if not older or not updates.are_possible(await self._catalog.duty(txn, is_upkeep=True)):
            return {}
        return await updates.migrate(older)

    async def _rewrite(self, txn: AsyncTransaction, old: Sequence[StoredRow], convert: _Convert | None) -> set[str]:
        """Write rows again with the present version. Return the indexes whose entries an upgrade changed."""
        changed: set[str] = set()
        if not old:
            return changed
        await self._catalog.duty(txn, is_upkeep=True)
        records = []
        for row in await self._stored.whole(functools.partial(read_to_write, txn), old):
            record = self._stored.record_of(row)
            self._rows.check_record(backend_of(txn), row.row_key, row.values, record)
            if self._stored.upgrades is not None:
                changed |= self._stored.changed_by_upgrade(row, self._schema.indexes.keys() - changed)
            if convert is not None:
                try:
                    record = convert(record)
                except Exception as error:
                    self._stored.note_row(error, row.row_key)
                    raise
                self._rows.records.check(record)
            if self._rows.encoded_of(record) != row.encoded_key:
                fields = ", ".join(self._schema.key_fields)
                raise self._rows.records.error(f"cannot be migrated: convert changed a key ({fields}): {shown(record)}")
            records.append(record)
        if convert is None:
            await self._rows.writer.update_rows(txn, [row.encoded_key for row in old], {}, self._declaration.version)
        else:
            await self._rows.writer.put_converted(txn, records)
        return changed

    async def _tidy(self, txn: AsyncTransaction, found: Sequence[Found]) -> set[bytes]:
        """Store the present names, also in rows of the present version. Return the keys of the changed rows."""
        changed: set[bytes] = set()
        # A release from before a rename leaves the present names stale.
        if self._declaration.renamed and not self._schema.is_text:
            changed = await self._rewrite_stale_names(txn, found)
        await self._rename_in_entries(txn, [row_key for row_key, _ in found])
        return changed

    async def _rewrite_stale_names(self, txn: AsyncTransaction, found: Sequence[Found]) -> set[bytes]:
        """Write those rows of the present version again that have a stale name. Return their keys."""
        codec, due = self._rows.codec, []
        own = {key: value for key, value in found if codec.version_of(value) == self._declaration.version}
        for row in await self._stored.whole(txn.batch_get, self._stored.all_at(own)):
            with contextlib.suppress(RowError):  # `check` reports such a row
                if self._has_stale_name(plain_fields(codec, self._rows.records, row.values)):
                    due.append(row)
        await self._rewrite(txn, due, None)
        return {row.row_key for row in due}

    def _has_stale_name(self, fields: _Fields) -> bool:
        current = resolved(dict(fields), self._declaration.renamed)
        return any(repr(fields.get(name)) != repr(current.get(name)) for name in self._declaration.renamed.values())

    async def _rename_in_entries(self, txn: AsyncTransaction, row_keys: Sequence[bytes]) -> None:
        """Store the present names of covered fields. A write does that only if it changes one of them."""
        renamed, indexes = set(self._rows.codec.renamed.values()), self._schema.indexes
        names = [name for name, index in indexes.items() if renamed.intersection(index.covering)]
        if not names or not row_keys:
            return
        usable = (await self._catalog.duty(txn, is_upkeep=True)).usable
        for name in usable.keys() & names:
            claims = Claims(self._rows, txn, name)
            held = await claims.of_rows(row_keys)
            entries = [(key, one) for key, of_row in held.items() if not of_row.is_guess for one in of_row.entries]
            there = await read_to_write(txn, [entry.key for _, entry in entries])
            outdated = {
                entry.key: entry.value
                for row_key, entry in entries
                if there.get(entry.key, entry.value) != entry.value
                and claims.owner(entry.key, there[entry.key]) == row_key
            }
            await write_all(txn, outdated)

    async def needs_migration(self) -> bool:
        """Tell whether a row has an older version than the class. If none has, this reads all rows."""
        if self._schema.is_text or not self._declaration.version:
            return False

        try:
            pace = dataclasses.replace(self._pace, batch=1024)
            await Walk(self._db, pace).look(self._layout.ranges(None), self._refuse_older)
        except _OlderRow:
            return True
        return False

    async def _refuse_older(self, db: AsyncTransactionClient, snapshot: AsyncSnapshot, found: list[Found]) -> None:
        if any(self._is_older(*pair) for pair in found):
            raise _OlderRow
