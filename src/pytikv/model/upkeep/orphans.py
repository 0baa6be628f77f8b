"""Find the rows whose parent is missing, and make a link ready if there are none. Nothing here changes a row."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.engine import Job
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.splitting import Within
from pytikv.jobs.stored import forget_job
from pytikv.model.errors import SchemaError, shown
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired, time_of
from pytikv.model.schema.catalog.linking import LinkTransitions
from pytikv.model.schema.catalog.links import Link
from pytikv.model.storage.job_ledgers import label_of, stored_ledger
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.passes import Pass
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, Progress
from pytikv.model.upkeep.table_job import TableJob

_ORPHANS_SHOWN: Final = 5


class Orphan(NamedTuple):
    """A row whose foreign key `link` refers to a missing parent with the primary key `parent`."""

    row: StoredRow
    link: Link
    parent: tuple[Any, ...]

    def __str__(self) -> str:
        return (
            f"the row {shown(given_key(self.row.key))} has {shown(given_key(self.parent))} in {self.link.name!r}, and "
            f"table {self.link.target.place.name!r} has no such row"
        )


async def orphans_among(
    snapshot: AsyncSnapshot, rows: Rows[Any], links: Sequence[Link], records: Sequence[tuple[StoredRow, Any]]
) -> list[Orphan]:
    """Return those of `records`, pairs of a row and its record, whose parent is missing. Expired rows are skipped."""
    if links and (field := rows.schema.expires) is not None:
        now = await time_of(snapshot)
        records = [(row, record) for row, record in records if not is_expired(rows.records.get(record, field), now)]
    wanted: list[tuple[bytes, Orphan]] = []
    for link in links:
        pick, target = rows.records.key_picker(link.fields), link.target
        for row, record in records:
            if None not in (values := pick(record)):
                wanted.append((target.row_key(target.encoded(values)), Orphan(row, link, values)))
    parents = await snapshot.batch_get([key for key, _ in wanted]) if wanted else {}
    return [orphan for key, orphan in wanted if key not in parents]


def link_label(place: TableLocation) -> Label:
    """Return the label of the job that checks the links of a table."""
    return label_of(place, "link", "", f"the references of table {place.name}")


class LinkCheck(TableJob):
    """A job that stores a table's foreign keys, scans for orphans, and marks the links as ready.

    Each batch has its own snapshot. That is enough, because writers already enforce the links.
    """

    _links: Sequence[Link] = ()

    async def run(self, links: Sequence[Link] | None = None) -> Progress:
        """Check `links` (default: the declared ones), and mark them as ready.

        Raises SchemaError if a row has no parent, and RowError for an unreadable row. The links then stay unchecked.
        """
        await self._check_workers()
        place, linking = self._schema.place, LinkTransitions(self._declaration, self._backend)
        label = link_label(place)
        stored = self._links = await linking.announce(links or list(self._declaration.parents))
        if not stored:
            await forget_job(self._db, label.name)
            return Progress(0, 0, None)
        await linking.wait_for_expiry(stored)
        # A delete that began before the links were known may have missed a child. It can commit for another lease.
        await linking.wait_for_expiry(stored, "deletes")

        refusals: list[SchemaError] = []

        async def finish(job: Job, parts: list[JobPart]) -> None:
            if refusal := await self._refusal([part for part in parts if part.counts.get("changed")]):
                refusals.append(refusal)
            else:
                await linking.finish(stored, job.record.run)

        identity = [(link.fields, link.began, link.known) for link in stored]
        ledger = await stored_ledger(self._db, place, label, identity)
        walk = Walk(self._db, self._pace, self._tell, related=[link.target.place for link in stored])
        progress = await walk.run_passes(ledger, [Pass(self._layout.ranges(None), self._step)], finish=finish)
        if refusals:
            raise refusals.pop()
        row = await self._db.run(self._catalog.read)
        if not all((one := link.among(row.links)) is not None and row.trusts(one) for link in stored):
            raise SchemaError(
                f"the references of table {self._schema.name!r} are not checked, because a restore or another process "
                "changed them or their indexes meanwhile: apply again"
            )
        return Progress(progress.rows, 0, None)

    def _tell(self, progress: Progress) -> None:
        # The caller reports the end, when the links are ready.
        if self._on_progress is not None:
            self._on_progress(Progress(progress.rows, 0, progress.position or b""))

    async def _step(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        """Return the number of orphans among the rows `found`, which the job records as its count "changed"."""
        return len(await self._orphans(snapshot_at(backend_of(txn), txn.start_ts), found))

    async def _orphans(self, snapshot: AsyncSnapshot, found: Sequence[Found]) -> list[Orphan]:
        whole = await self._stored.whole(snapshot.batch_get, self._stored.all_at(dict(found)))
        records = [(row, self._stored.record_of(row)) for row in whole]
        return await orphans_among(snapshot, self._rows, self._links, records)

    async def _look(
        self, db: AsyncTransactionClient, snapshot: AsyncSnapshot, found: list[Found]
    ) -> tuple[int, list[str]]:
        orphans = await self._orphans(snapshot, found)
        return len(orphans), list(map(str, orphans[:_ORPHANS_SHOWN]))

    async def _refusal(self, parts: Sequence[JobPart]) -> SchemaError | None:
        """Scan the job `parts` that had orphans again, and return an error with examples, or None if none remain.

        The orphans may have been corrected while the job was interrupted.
        """
        count, examples = 0, list[str]()

        def add(result: tuple[int, list[str]]) -> None:
            nonlocal count, examples
            count, examples = count + result[0], [*examples, *result[1]][:_ORPHANS_SHOWN]

        rows = self._layout.ranges(None)
        if spans := sorted(span for part in parts for span in Within(rows, part.start, part.end)):
            await self._walker().look(spans, self._look, add)
        if not count:
            return None
        text = f"table {self._schema.name!r} has {count:,} references to missing parent rows, for example: "
        if self._declaration.digest:
            # A failed migration removes its link, so no later check would list the rows.
            return SchemaError(text + "; ".join(examples))
        return SchemaError(
            f"{text}{examples[0]}. Correct or delete the rows that table.check(db) lists, and apply again"
        )
