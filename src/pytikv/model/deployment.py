# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Compare declared tables with the store before a deployment (`plan`), and do what is due (`apply`)."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.access import backend_of, now_ts
from pytikv.client.txn.blocking import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import WrongType
from pytikv.model.dispatch import in_client
from pytikv.model.errors import SchemaError, shown
from pytikv.model.rows.expiry import time_at
from pytikv.model.samples import Misfits, sample_rows
from pytikv.model.schema.maintenance import Maintenance
from pytikv.model.storage.walk import BATCH, Progress
from pytikv.model.table import Table

__all__ = ["SAMPLE", "Step", "apply", "checked_tables", "plan"]

SAMPLE: Final = 10_000


@dataclasses.dataclass(frozen=True, slots=True)
class Step:
    """Something that is due or unsafe in a table."""

    table: str
    action: str
    """"migrate" and "build" are done by `apply`. "drop" is left to `drop_index`. "unsafe" needs a correction."""
    name: str
    """The index or field, or an empty text if the step concerns the whole table."""
    reason: str

    def __str__(self) -> str:
        return f"{self.action} {self.table}{'.' if self.name else ''}{self.name}: {self.reason}"


OnStep = Callable[[Step, Progress], None]
Tables = Iterable[Table[Any]]


@overload  # generated
def plan(db: TransactionClient, tables: Tables, *, sample: int | None = SAMPLE) -> list[Step]: ...
@overload
def plan(
    db: AsyncTransactionClient, tables: Tables, *, sample: int | None = SAMPLE
) -> Coroutine[Any, Any, list[Step]]: ...
def plan(db: Any, tables: Tables, *, sample: int | None = SAMPLE) -> Any:
    """Return what is due and what is unsafe if these declarations are deployed. Writes nothing.

    Due are a migration, the build of an index, and the drop of an index that the table does not declare. Unsafe are a
    changed key, stored rows that do not fit the class, and equal values in a new unique index.

    About `sample` rows of each table are read, from all its regions. None reads all rows.
    """
    return in_client(db, _plan, _checked(tables, sample), sample)


@overload  # generated
def apply(
    db: TransactionClient,
    tables: Tables,
    *,
    sample: int | None = SAMPLE,
    batch: int = BATCH,
    on_progress: OnStep | None = None,
) -> list[Step]: ...
@overload
def apply(
    db: AsyncTransactionClient,
    tables: Tables,
    *,
    sample: int | None = SAMPLE,
    batch: int = BATCH,
    on_progress: OnStep | None = None,
) -> Coroutine[Any, Any, list[Step]]: ...
def apply(
    db: Any, tables: Tables, *, sample: int | None = SAMPLE, batch: int = BATCH, on_progress: OnStep | None = None
) -> Any:
    """Migrate the rows and build the indexes that `plan` lists. Return the steps that were done.

    The tables may be in use. After an interruption, call it again. Nothing is dropped: undeclared indexes stay, and so
    do stored fields that the class no longer has. `on_progress` is called after each transaction of `batch` rows.

    Raises SchemaError if `plan` finds something unsafe. That table is left as it is, and the others are done first.
    """
    check_count("batch", batch, low=1, high=10_240)
    return in_client(db, _apply, _checked(tables, sample), sample, batch, on_progress)


def _checked(tables: Any, sample: int | None) -> list[Table[Any]]:
    if sample is not None:
        check_count("sample", sample, low=1, high=1 << 40)
    return checked_tables(tables)


def checked_tables(tables: Any) -> list[Table[Any]]:
    """Return the argument `tables` as a list without repetitions. Raises WrongType."""
    listed: list[Any] = list(tables) if isinstance(tables, Iterable) else [None]
    if not all(isinstance(table, Table) for table in listed):
        raise WrongType(f"tables must be a list of tables, such as [users, orders], not {shown(tables)}")
    return list(dict.fromkeys(listed))


async def _plan(db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None) -> list[Step]:
    return [step for table in tables for step in await _steps(db, table, sample)]


async def _steps(db: AsyncTransactionClient, table: Table[Any], sample: int | None) -> list[Step]:
    """Return the steps of one table, in the order in which they must be done."""
    step = functools.partial(Step, table.name)
    try:
        report = await table.rows.catalog.report(backend_of(db), tries_upgrades=False)
    except SchemaError as error:
        return [step("unsafe", "", str(error))]
    unbuilt = [name for name, status in report.items() if status.state not in ("ready", "undeclared")]
    unproven = await table.rows.catalog.unproven(backend_of(db))
    # A build of the index on the time fails if a stored time has no zone.
    indexes, by_time = table.schema.indexes, table.schema.expiry_index
    unsure = [name for name in dict.fromkeys(unbuilt + unproven) if indexes[name].is_unique or name == by_time]
    misfits = Misfits(table.rows, unsure, time_at(await now_ts(backend_of(db))))
    async for row in sample_rows(db, table, sample):
        misfits.look(row)
    steps = [step("unsafe", name, reason) for name, reason in misfits.found()]
    if not misfits.has_damage and (unproven or await _is_migration_due(db, table, report)):
        how = "" if table.rows.stored.upgrades else "; without an upgrade function their values stay as they are"
        steps.append(step("migrate", "", f"rows may be older than version {table.version}{how}"))
    steps += [step("build", name, report[name].reason) for name in unbuilt if report[name].state != "unmigrated"]
    undeclared = [name for name, status in report.items() if status.state == "undeclared"]
    return steps + [
        step("drop", name, "the store has this index, and the table does not declare it") for name in undeclared
    ]


async def _is_migration_due(db: AsyncTransactionClient, table: Table[Any], report: dict[str, Any]) -> bool:
    return any(status.state == "unmigrated" for status in report.values()) or await table.needs_migration(db)


async def _apply(
    db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None, batch: int, on_progress: OnStep | None
) -> list[Step]:
    done: list[Step] = []
    unsafe: list[Step] = []
    for table in tables:
        steps = await _steps(db, table, sample)
        if found := [step for step in steps if step.action == "unsafe"]:
            unsafe += found
            continue
        for step in steps:
            report = None if on_progress is None else functools.partial(on_progress, step)
            if step.action == "migrate":
                await Maintenance(table.rows).migrate(db, keeps_unknown=True, batch=batch, on_progress=report)
            elif step.action == "build":
                await table.build_index(db, step.name, batch=batch, on_progress=report)
            else:
                continue
            done.append(step)
    if unsafe:
        raise SchemaError(f"a table with an unsafe change is left as it is: {'; '.join(map(str, unsafe))}")
    return done
