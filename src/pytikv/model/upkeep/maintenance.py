"""Drop an index while the table is in use. `builds` builds indexes, and `checks` verifies and repairs them.

A drop deletes the entries in batches (`storage.jobs`), and can be interrupted and repeated. Each step also locks the
catalog row, so it conflicts with any change of an index's state.
"""

from collections.abc import Sequence

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.stored import forget_job
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.transitions import overlapping_indexes
from pytikv.model.storage.walk import Found, Progress
from pytikv.model.upkeep.builds import build_label
from pytikv.model.upkeep.checks import CheckReport, Problem
from pytikv.model.upkeep.table_job import TableJob, delete_pairs

__all__ = ["CheckReport", "Maintenance", "Problem"]


class Maintenance(TableJob):
    """A job that drops an index of one table."""

    async def remove_index(self, name: str) -> Progress:
        """Take an index out of use, and delete its entries. Raises SchemaError."""
        table, entries = self._schema.name, self._layout.index_range(name)
        # Text keys of entries do not name their table. A restored copy, for example, has the original's index names.
        if shared := await overlapping_indexes(await self._db.snapshot(), self._schema, [name]):
            raise SchemaError(
                f"index {name!r} of table {table!r} was not dropped: its text keys are those of an index of table "
                f"{shared[name]!r}, which would lose its entries"
            )

        async def step(txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
            if name in (await self._catalog.read(txn)).live():
                raise SchemaError(f"index {name!r} of table {table!r} was not dropped: another process is building it")
            return await delete_pairs(self._catalog, txn, found)

        await self._transitions.remove(name)
        await forget_job(self._db, build_label(self._schema.place, name).name)
        position = self._layout.sweep_key(name)
        await self._walker().run([(position, position + b"\0"), *self._layout.late_ranges(name, 0)], step)
        return await self._walker(self._on_progress).run([entries], step)
