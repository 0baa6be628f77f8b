"""The jobs of migrations that work on stored values: check all rows against a schema, and purge dropped fields."""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

import msgspec

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import Reader, write_all
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.engine import Job
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.splitting import Within
from pytikv.model.binding.binding import shared_rows
from pytikv.model.binding.message_merging import Purger
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.migrations.runner.undeclared_keys import nested_records, undeclared_keys_in
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.codecs import RowCodec
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.storage.job_ledgers import label_of, stored_ledger
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, OnProgress, Pace, Progress, Spans
from pytikv.model.upkeep.table_job import TableJob

_ROWS_SHOWN: Final = 10

RowTest = Callable[[StoredRow], None]
"""A function that gets a row with all its field groups, and raises RowError if the row is invalid."""


def scan_label(place: TableLocation) -> Label:
    """Return the label of the job that checks the rows of a table."""
    return label_of(place, "scan", "", f"the rows of table {place.name}")


class Scan(TableJob):
    """A job that tests all rows of a table.

    `make_test` returns a function that raises RowError for an invalid row. It must be picklable, because each worker
    calls it.
    """

    _OF_CALLER = ("_test",)

    def __init__(
        self,
        db: AsyncTransactionClient,
        schema: StoredSchema,
        make_test: Callable[[], RowTest],
        pace: Pace,
        on_progress: OnProgress | None,
    ) -> None:
        super().__init__(db, shared_rows(schema), pace, on_progress)
        self._make_test = make_test

    @cached_property
    def _test(self) -> RowTest:
        return self._make_test()

    async def run(self, since: int) -> Progress:
        """Start or resume the scan. Raises SchemaError if rows fail the test.

        `since` is the timestamp from which the rule was enforced for writes. A scan with another one starts over.
        """
        place, rows = self._schema.place, self._layout.ranges(None)
        faults: list[str] = []

        async def finish(job: Job, parts: list[JobPart]) -> None:
            # The rows may have been corrected during an interruption.
            doubted = [part for part in parts if part.counts.get("changed")]
            spans = sorted(span for part in doubted for span in Within(rows, part.start, part.end))
            faults.append(await self.faults_in(spans) if spans else "")

        ledger = await stored_ledger(self._db, place, scan_label(place), since)
        progress = await self._walker(self._on_progress).run_passes(ledger, [Pass(rows, self._step)], finish=finish)
        # If another process has ended the job, this one does not know the result, and must read the rows again.
        if text := faults[0] if faults else await self.faults_in(rows):
            raise SchemaError(text)
        return Progress(progress.rows, 0, None)

    async def _step(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        faults = await self._faults(txn, found)
        # Nobody could correct an expired row, because no read returns it.
        return len(faults) - len(await self._rows.writer.delete_expired(txn, faults.keys()))

    async def _faults(self, reader: Reader, found: Sequence[Found]) -> dict[bytes, str]:
        faults = {}
        for row in await self._stored.whole(reader.batch_get, [self._stored.at(*pair) for pair in found]):
            try:
                self._test(row)
            except RowError as error:
                faults[row.row_key] = str(error)
        return faults

    async def _look(self, db: AsyncTransactionClient, snapshot: AsyncSnapshot, found: list[Found]) -> dict[bytes, str]:
        return await self._faults(snapshot, found)

    async def faults_in(self, spans: Spans) -> str:
        """Describe the rows in the key ranges `spans` that fail the test, or return an empty string. Writes nothing."""
        count, first = 0, list[tuple[bytes, str]]()

        def add(faults: Mapping[bytes, str]) -> None:
            nonlocal count, first
            count, first = count + len(faults), sorted([*first, *faults.items()])[:_ROWS_SHOWN]

        await self._walker().look(spans, self._look, add)
        keys = ", ".join(shown(self._stored.key_to_show(key)) for key, _ in first)
        if count > len(first):
            return f"{count:,} rows do not fit, such as those with the keys {keys}. For the first: {first[0][1]}"
        if count > 1:
            return f"the rows with the keys {keys} do not fit. For the first: {first[0][1]}"
        return f"the row with the key {keys} does not fit: {first[0][1]}" if count else ""


class Purge(TableJob):
    """A job that removes the values of dropped fields from all rows. Revisions and `updated` stay as they are."""

    def __init__(
        self, db: AsyncTransactionClient, schema: StoredSchema, pace: Pace, on_progress: OnProgress | None
    ) -> None:
        super().__init__(db, shared_rows(schema), pace, on_progress)
        self._dropped = {one.stored_name for one in schema.dropped}
        self._purger = Purger(schema.record, {}) if schema.codec == "protobuf" else None
        self._nested = {
            name: field.type
            for field in schema.fields.values()
            if any(record.dropped for record in nested_records(field))
            for name in field.stored_names
        }

    async def run(self) -> Progress:
        """Start or continue the job."""
        place = self._schema.place
        passes = [Pass(self._layout.ranges(None), self._step)]
        if not place.is_text:
            passes.append(Pass([place.group_range], self._step, is_counted=False))
        label = label_of(place, "purge", "", f"the dropped fields of table {place.name}")
        ledger = await stored_ledger(self._db, place, label, self._declaration.digest)
        return await self._walker(self._on_progress).run_passes(ledger, passes)

    async def _step(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        changes = {key: purged for key, value in found if (purged := self._purged(value)) != value}
        if changes:
            # A restore may have brought the fields back.
            await self._require_schema(txn)
            await write_all(txn, changes)
        return len(changes)

    def _purged(self, value: bytes) -> bytes:
        codec = self._rows.codec
        if self._purger is not None:
            return _purged_message(codec, self._purger, value)
        library: Any = getattr(msgspec, codec.name)
        try:
            members = library.decode(codec.unframed(value), type=dict[str, msgspec.Raw])
        except (RowError, *REFUSALS):
            return value  # a check of the table reports such a row
        kept = {name: raw for name, raw in members.items() if name not in self._dropped}
        for name in kept.keys() & self._nested.keys():
            nested = library.decode(kept[name])
            for one in [one for one in undeclared_keys_in(self._nested[name], nested, {}) if one.is_dropped]:
                del one.members[one.name]
                kept[name] = nested
        return value if kept == members else codec.framed(library.encode(kept), codec.version_of(value))


def _purged_message(codec: RowCodec[Any], purger: Purger, value: bytes) -> bytes:
    try:
        body = codec.unframed(value)
        purged = purger(body)
    except (RowError, *REFUSALS):
        return value  # a check of the table reports such a row
    return value if purged == body else codec.framed(purged, codec.version_of(value))
