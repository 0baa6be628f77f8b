"""Keep a sweep from writing to a range that is being restored, or with a class that no longer fits the schema.

A restore or a copy fails if another process writes to its range. It can begin while a sweep runs, so each transaction
of the sweep checks for it.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from pytikv.client.txn.for_tables.access import Reader, backend_of, snapshot_at
from pytikv.client.txn.reads.restores import unfinished_run
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import StorageError
from pytikv.model.errors import SchemaError
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.storage.key_encoding import Range


class SweepRefused(SchemaError):
    """A sweep did not start or was stopped, because of `reason`. The rows that it has already deleted stay deleted."""

    reason = ""
    _quotes_values = False


class SweepGuard:
    """Checks that a table may be swept: it is not being restored, and the class fits its schema."""

    def __init__(self, rows: Rows[Any]) -> None:
        self._rows = rows
        self._place = rows.schema.place

    async def ranges(self, reader: Reader) -> list[Range]:
        """Return the ranges that a sweep may write to. They include the indexes of other releases."""
        row = CatalogRow.decode(await reader.get(self._place.catalog_key))
        return self._place.ranges({*self._rows.schema.indexes, *row.index_states})

    async def check(self, reader: Reader) -> None:
        """Raise SweepRefused unless the table may be swept."""
        try:
            run = await unfinished_run(reader, await self.ranges(reader))
            await self._rows.on(reader)
        except (SchemaError, StorageError) as error:
            raise self._refusal(str(error), "run pytikv doctor") from None
        if run:
            raise self._refusal(f"the database has {run}", "finish that first")

    async def run[*Ts, T](
        self, txn: AsyncTransaction, work: Callable[[AsyncTransaction, *Ts], Awaitable[T]], *args: *Ts
    ) -> T:
        """Run `work(txn, *args)`, and check before and after it that the table may be swept."""
        # On a half-restored table, the work itself could fail or store a schema.
        await self.check(txn)
        result = await work(txn, *args)
        # The restore of a table writes this key, so it conflicts with a commit after the second check.
        await txn.lock_keys([self._place.description_key])
        await self.check(snapshot_at(backend_of(txn), None))
        return result

    def _refusal(self, reason: str, advice: str) -> SweepRefused:
        error = SweepRefused(f"table {self._place.name!r} should not be swept, because {reason}: {advice}")
        error.reason = reason
        return error
