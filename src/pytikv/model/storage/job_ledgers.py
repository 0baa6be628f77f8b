"""Create the labels, fences and ledgers for the jobs of a table. `pytikv.jobs` defines these terms."""

import contextlib
from collections.abc import AsyncIterator, Iterable
from concurrent.futures import Executor
from typing import Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec.tuples import prefix_range
from pytikv.jobs.checkpoints import RESERVED, Directory
from pytikv.jobs.fence import Fence, Scope, begin_new_generation, read_fence
from pytikv.jobs.ledgers import Ledger, MemoryLedger, UnrepeatableLedger
from pytikv.jobs.parts import Label
from pytikv.jobs.pools import shares_memory
from pytikv.jobs.resuming import Restart
from pytikv.jobs.stored import StoreLedger, cancel_jobs, forget_jobs
from pytikv.jobs.stored_kinds import UNNAMED, CallLedger, OnceLedger
from pytikv.jobs.table_notes import note_directory
from pytikv.model.storage.location import TableLocation

_ALWAYS: Final = Restart()


def label_of(place: TableLocation, kind: str, detail: str, subject: str) -> Label:
    """Return the label of a table's job, such as `build:user.age`."""
    return Label(f"{kind}:{table_label(place)}{detail}", kind, subject, table=table_label(place))


def table_label(place: TableLocation) -> str:
    """Return the name by which jobs identify a table: its name, after the hex of its prefix if it has one."""
    return f"{place.prefix.hex()}/{place.name}" if place.prefix else place.name


def scope_of(place: TableLocation, *, has_files: bool = False) -> Scope:
    """Return the table's label and key range, from which `pytikv.jobs` builds a fence."""
    return Scope(table_label(place), prefix_range(place.head), has_files)


def directory_of(place: TableLocation) -> Directory:
    """Return the directory, within the table's own keys, for the records of its jobs with `once=True`."""
    return Directory(place.jobs_head, place.head, table_label(place))


def place_of(directory: Directory) -> TableLocation | None:
    """Return the location of the table that owns `directory`, or None if no table does."""
    prefix, _, name = directory.table.rpartition("/")
    places = [TableLocation(name, bytes.fromhex(prefix), is_text) for is_text in (False, True)]
    return next((place for place in places if directory_of(place) == directory), None)


async def fence_of(
    db: AsyncTransactionClient, place: TableLocation, ts: int | None = None, related: Iterable[TableLocation] = ()
) -> Fence:
    """Return a fence for the table's generation at `ts` (None: now). Raises RestoreUnfinished."""
    return await read_fence(db, scope_of(place)._replace(related=tuple(map(scope_of, related))), ts)


@contextlib.asynccontextmanager
async def emptying(db: AsyncTransactionClient, place: TableLocation) -> AsyncIterator[None]:
    """Cancel the table's jobs and begin a new generation, around a block that deletes all its rows."""
    table, reason = table_label(place), "its table was truncated or dropped"
    await begin_new_generation(db, table)
    await cancel_jobs(db, directory_of(place), lambda _: True, reason)
    await cancel_jobs(db, RESERVED, lambda label: label.kind == "load" and label.table == table, reason)
    yield
    # A load may have begun meanwhile.
    await begin_new_generation(db, table)
    # A forgotten job counts as finished, and its name is free. That is right only when all its rows are gone.
    await forget_jobs(db, lambda label: label.kind in ("backfill", "delete", "check") and label.table == table)


async def stored_ledger(
    db: AsyncTransactionClient, place: TableLocation, label: Label, identity: object, restart: Restart | None = _ALWAYS
) -> StoreLedger:
    """Return a ledger that stores a job's progress in the database.

    `identity` has the job's inputs. `restart` decides whether a job with other inputs starts again; with None it never
    does.
    """
    fence = await read_fence(db, scope_of(place, has_files=label.kind == "load"))
    assert fence.generation is not None
    # The records of pytikv 0.4 have no generation. They have the last restore in their identity.
    return StoreLedger(
        db, label, repr((place.is_text, fence.generation.restored, identity)), fence=fence, restart=restart
    )


async def named_ledger(
    db: AsyncTransactionClient, place: TableLocation, label: Label, identity: object, portable: object, *, once: bool
) -> StoreLedger:
    """Return the ledger of a job that the user has named. `portable` is `identity` without the table's name.

    A job that was ever run with `once` keeps that option. A job that gains `once` keeps its progress, or stays
    cancelled.
    """
    plain = await stored_ledger(db, place, label, identity, None)
    directory, snapshot = directory_of(place), await db.snapshot()
    lasting = OnceLedger(db, label, repr(portable), plain.fence, directory)
    if await directory.read_record(snapshot, label.name) is not None:
        return lasting
    if not once:
        return plain
    earlier = await RESERVED.read_record(snapshot, label.name)
    if earlier is not None and earlier.label.table == label.table:
        await note_directory(db, directory)
        await lasting.adopt(plain)
    return lasting


async def call_ledger(
    db: AsyncTransactionClient,
    place: TableLocation,
    operation: str,
    fence: Fence,
    executor: Executor | None,
    *,
    is_repeatable: bool,
) -> Ledger:
    """Return the ledger of an unnamed job that writes. `is_repeatable` means that a step may safely commit twice.

    The job stores its progress if it uses other processes, because their tasks can run twice or outlive the call.
    """
    if executor is None and not is_repeatable:
        return UnrepeatableLedger(Label("", operation), fence=fence)
    if shares_memory(executor) and is_repeatable:
        return MemoryLedger(Label("", operation), fence=fence)
    ts = await db.current_timestamp()
    label = label_of(place, operation, f".{int(ts):x}", f"table {place.name}")._replace(kind=UNNAMED)
    return CallLedger(db, label, fence, is_repeatable=is_repeatable)
