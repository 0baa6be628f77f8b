"""The unfinished loads that the store keeps for a table. They are void once their rows are deleted."""

from __future__ import annotations

import hashlib

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.jobs.parts import Label
from pytikv.jobs.stored import forget_job, list_jobs
from pytikv.model.storage.place import Place


def load_label(place: Place, source: str) -> Label:
    """Return what the load of a file or a folder is called."""
    digest = hashlib.sha256(ascii(source).encode()).hexdigest()[:8]
    return Label(f"load:{_table(place)}.{digest}", "load", f"{source} into table {place.name}", table=_table(place))


def _table(place: Place) -> str:
    return f"{place.prefix.hex()}/{place.name}" if place.prefix else place.name


async def forget_loads(db: AsyncTransactionClient, place: Place) -> None:
    """Let the next load into a table start again."""
    for job in await list_jobs(db):
        if (job.label.kind, job.label.table) == ("load", _table(place)):
            await forget_job(db, job.label.name)
