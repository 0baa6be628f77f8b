"""Delete all rows of a table with their entries, as ordinary writes do. No step leaves a row without its parent."""

import contextlib
from collections.abc import Sequence

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.errors import ReferenceViolation, RowError, UniqueViolation
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.schema.catalog import link_refusals
from pytikv.model.schema.catalog.links import CASCADE, Link
from pytikv.model.storage.job_ledgers import emptying
from pytikv.model.storage.walk import Found, Progress
from pytikv.model.upkeep.links_in_use import links_in_use
from pytikv.model.upkeep.table_job import TableJob


class Truncation(TableJob):
    """A job that deletes all rows of a table, with their index entries."""

    async def run(self) -> Progress:
        """Delete all rows. Raises SchemaError, before any change, if child rows need them or the key has changed."""
        declared = self._declaration
        await self._follow_schema()
        if not self._declaration.digest and self._declaration.moved(await self._db.run(self._catalog.read)):
            # With other shards, the walk may find no row, and so reach no write that would refuse the declaration.
            await self._catalog.require_table(await self._db.snapshot())
        links = await links_in_use(await self._db.snapshot(), declared)
        if declared is not self._declaration:
            # A migration may have renamed the fields of a link.
            own = self._catalog.write_plan_of(await self._catalog.load(self._backend)).links
            links = {link.among(own) or link: is_declared for link, is_declared in links.items()}
        for link, is_declared in links.items():
            if link.child != self._schema.place or not (self._nullable(link) or _cascades(link, is_declared)):
                raise link_refusals.parent_in_use(link, "truncated")
        for link in filter(self._nullable, links):
            await self._clear(link)

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            rows = await self._rows_to_delete(txn)
            return await rows.writer.delete_at(txn, [row_key for row_key, _ in found])

        async with emptying(self._db, self._schema.place):
            return await self._walker(self._on_progress).run(self._layout.ranges(None), step)

    def _nullable(self, link: Link) -> list[str]:
        has_fields = self._rows.records.fields.keys() >= set(link.fields)
        return nullable_fields(self._rows, link.fields) if has_fields else []

    async def _clear(self, link: Link) -> None:
        """Set the self-referencing foreign key `link` to None in all rows, so they can be deleted in any order."""
        pick = self._rows.records.key_picker(link.fields)

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            keys = []
            for row in await self._stored.whole(txn.batch_get, self._stored.all_at(dict(found))):
                # A row that does not fit its class cannot be updated, but it can be deleted.
                with contextlib.suppress(RowError):
                    if None not in pick(self._stored.record_of(row)):
                        keys.append(row.encoded_key)
            return await self._detach(txn, link, keys)

        await self._walker().run(self._layout.ranges(None), step)

    async def _detach(self, txn: AsyncTransaction, link: Link, keys: Sequence[bytes]) -> int:
        """Set `link` to None in the rows with `keys`, or else to each row's own key. Return how many changed.

        If constraints forbid both, nothing changes.
        """
        writer, records, key_fields = self._rows.writer, self._rows.records, self._schema.key_fields
        with contextlib.suppress(RowError, UniqueViolation):
            return len(await writer.update_rows(txn, keys, dict.fromkeys(self._nullable(link))))

        def own_key(record: object) -> dict[str, object]:
            pairs = zip(link.fields, key_fields, strict=True)
            return {field: records.get(record, part) for field, part in pairs if field not in key_fields}

        # A check may allow None only for the roots of a tree.
        with contextlib.suppress(RowError, UniqueViolation, ReferenceViolation):
            return len(await writer.update_rows(txn, keys, {}, compute=own_key))
        return 0


def _cascades(link: Link, is_declared: bool) -> bool:
    return is_declared and link.on_delete == CASCADE
