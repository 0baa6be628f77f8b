"""Find the rows whose parent is missing, and make a link ready if there are none. Nothing here changes a row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from pytikv.client.txn.for_tables.access import now_ts
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.linking import Linking
from pytikv.model.catalog.links import Link
from pytikv.model.errors import SchemaError, shown
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired, time_of
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, Progress, Walk
from pytikv.model.upkeep.table_job import TableJob


class Orphan(NamedTuple):
    """A row that refers to the missing row with the key values `parent`."""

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
    """Return the orphans among some rows of a snapshot, given with their records. Expired rows need no parent."""
    if links and (field := rows.schema.expires) is not None:
        now = await time_of(snapshot)
        records = [(row, record) for row, record in records if not is_expired(rows.records.get(record, field), now)]
    wanted: list[tuple[bytes, Orphan]] = []
    for link in links:
        pick, target = rows.records.key_picker(link.fields), link.target
        for row, record in records:
            if None not in (values := pick(record)):
                wanted.append((target.row_key(target.encoded(values)), Orphan(row, link, values)))
    parents = await snapshot.batch_get({key for key, _ in wanted}) if wanted else {}
    return [orphan for key, orphan in wanted if key not in parents]


class LinkCheck(TableJob):
    """Stores the declared links of a table, and checks those that are not ready."""

    async def run(self) -> Progress:
        """Raises SchemaError if a row has no parent, and RowError. The links then stay unchecked."""
        linking = Linking(self._declaration, self._backend)
        stored = await linking.announce(list(self._declaration.parents))
        if not stored:
            return Progress(0, 0, None)
        await linking.outwait(stored)
        # A delete that began before the links were known may have missed a child. It can commit for another lease.
        await linking.outwait(stored, "deletes")

        since = await now_ts(self._backend)
        seen = await self._search(stored)
        if not await linking.finish(stored, since):
            raise SchemaError(
                f"the references of table {self._schema.name!r} are not checked, because a restore or another program "
                "changed them or their indexes meanwhile: apply again"
            )
        return Progress(seen, 0, None)

    async def _search(self, links: Sequence[Link]) -> int:
        """Return the number of rows. Each batch has a snapshot of its own, since no writer makes orphans any more."""
        seen = count = 0
        examples: list[Orphan] = []

        async def look(snapshot: AsyncSnapshot, found: list[Found]) -> None:
            nonlocal seen, count
            whole = await self._stored.whole(snapshot.batch_get, self._stored.all_at(dict(found)))
            records = [(row, self._stored.record_of(row)) for row in whole]
            orphans = await orphans_among(snapshot, self._rows, links, records)
            seen, count = seen + len(found), count + len(orphans)
            examples[:] = examples or orphans[:1]

        def tell(position: bytes | None) -> None:
            if self._on_progress is not None:
                self._on_progress(Progress(seen, 0, position or b""))

        await Walk(self._db, self._pace).look(self._layout.ranges(None), look, tell)
        if count:
            raise SchemaError(
                f"table {self._schema.name!r} lacks the parents of {count:,} of its references, for example: "
                f"{examples[0]}. Correct or delete the rows that table.check(db) lists, and apply again"
            )
        return seen
