# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Compare declared tables with the store before a deployment (`plan`), and do what is due (`apply`)."""

from __future__ import annotations

import dataclasses
import functools
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.access import backend_of, now_ts, snapshot_at
from pytikv.client.txn.blocking import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import WrongType
from pytikv.model.catalog.descriptions import read_description, save_description
from pytikv.model.catalog.transitions import Transitions
from pytikv.model.description.changes import Change, Difference
from pytikv.model.description.differences import GROUP_MOVE, differences
from pytikv.model.description.misreads import misreads
from pytikv.model.description.value import Description
from pytikv.model.dispatch import in_client
from pytikv.model.errors import SchemaError, read_only, shown
from pytikv.model.rows.expiry import time_at
from pytikv.model.samples import sample_pages
from pytikv.model.schema.maintenance import Maintenance
from pytikv.model.storage.jobs import Pace
from pytikv.model.storage.walk import BATCH, OnProgress, Progress
from pytikv.model.table import ReflectedTable, Table
from pytikv.model.trial import History, Trial

__all__ = ["SAMPLE", "Step", "apply", "checked_tables", "plan"]

SAMPLE: Final = 10_000

logger: Final = logging.getLogger("pytikv")


@dataclasses.dataclass(frozen=True, slots=True)
class Step:
    """Something that is due or unsafe in a table."""

    table: str
    action: str
    """`apply` does "migrate", "build" and "repair". "drop" is left to `drop_index`. "unsafe" and "note" need you."""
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

    Due are a migration, the build or repair of an index, and the drop of an index that the table does not declare.
    Unsafe are stored rows that do not fit the declaration, and each difference from the stored description that is not
    known to be safe while two releases run. A note points to what may be a mistake.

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
    jobs: int = 1,
    rate: float | None = None,
) -> list[Step]: ...
@overload
def apply(
    db: AsyncTransactionClient,
    tables: Tables,
    *,
    sample: int | None = SAMPLE,
    batch: int = BATCH,
    on_progress: OnStep | None = None,
    jobs: int = 1,
    rate: float | None = None,
) -> Coroutine[Any, Any, list[Step]]: ...
def apply(
    db: Any,
    tables: Tables,
    *,
    sample: int | None = SAMPLE,
    batch: int = BATCH,
    on_progress: OnStep | None = None,
    jobs: int = 1,
    rate: float | None = None,
) -> Any:
    """Do the migrations, builds and repairs that `plan` lists, and store the descriptions. Return the steps done.

    The tables may be in use. After an interruption, call it again. Nothing is dropped: undeclared indexes stay, and so
    do stored fields that the class no longer has. `on_progress` is called after each transaction of `batch` rows.
    `jobs` ranges of a table are worked on at once, with at most `rate` rows per second in all.

    Raises SchemaError if the stored rows do not fit a declaration. That table is left as it is, and the others are done
    first. A change that is unsafe only for the release before is logged and applied, so stop that release first.
    """
    return in_client(db, _apply, _checked(tables, sample), sample, Pace(batch, jobs, rate), on_progress)


def _checked(tables: Any, sample: int | None) -> list[Table[Any]]:
    if sample is not None:
        check_count("sample", sample, low=1, high=1 << 40)
    return checked_tables(tables)


def checked_tables(tables: Any) -> list[Table[Any]]:
    """Return the argument `tables` as a list without repetitions. Raises WrongType."""
    listed: list[Any] = list(tables) if isinstance(tables, Iterable) else [None]
    if not all(isinstance(table, Table) for table in listed):
        raise WrongType(f"tables must be a list of tables, such as [users, orders], not {shown(tables)}")
    for table in listed:
        if isinstance(table, ReflectedTable):
            raise read_only(table.name)
    return list(dict.fromkeys(listed))


@dataclasses.dataclass(slots=True)
class _Plan:
    """The steps of one table."""

    misfits: list[Step]
    """The unsafe steps that `apply` refuses, because the stored rows do not fit."""
    warnings: list[Step] = dataclasses.field(default_factory=list)
    """The other unsafe steps, and the notes."""
    due: list[Step] = dataclasses.field(default_factory=list)
    """In the order in which they must be done."""


async def _plan(db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None) -> list[Step]:
    plans = [await _plan_of(db, table, sample, Pace()) for table in tables]
    return [step for one in plans for step in (*one.misfits, *one.warnings, *one.due)]


async def _plan_of(db: AsyncTransactionClient, table: Table[Any], sample: int | None, pace: Pace) -> _Plan:
    step, backend = functools.partial(Step, table.name), backend_of(db)
    before = await _release_before(db, table)
    try:
        report = await table.rows.catalog.report(backend, tries_upgrades=False)
        await _refuse_misread(db, table, before)
    except SchemaError as error:
        return _Plan([step("unsafe", "", str(error))])
    ready = {name for name, status in report.items() if status.state == "ready"}
    trial = Trial(table, ready, time_at(await now_ts(backend)))
    history = History(table, before, trial.misfits)
    async for snapshot, rows in sample_pages(db, table, sample):
        history.look(await trial.look(snapshot, rows))
        if sample is None and pace.rate is not None:
            await backend.rt.sleep(len(rows) / pace.rate)
    misfits = [step("unsafe", name, reason) for name, reason in trial.misfits.found(trial.seen)]
    for name, group in (await history.lost_fields(await db.snapshot())).items():
        misfits.append(step("unsafe", name, f"is stored in the group {group!r}, which is not declared"))
    named = {one.name for one in misfits}
    found = [*(differences(before, table.description) if before else ()), *_found_in_sample(table, trial, history)]
    reported = [one for one in found if one.change.verdict != "safe" and one.name not in named]
    warnings = [step(one.change.verdict, one.name, one.reason) for one in reported]
    return _Plan(misfits, warnings, await _due(db, table, report, trial, pace))


async def _release_before(db: AsyncTransactionClient, table: Table[Any]) -> Description | None:
    """Return the stored description of a table, or else that of its namesake with the other style of keys."""
    own, snapshot = table.description, snapshot_at(backend_of(db), None)
    try:
        found = await read_description(snapshot, own.name, own.prefix, own.keys)
        other_style = "text" if own.keys == "tuple" else "tuple"
        return found or await read_description(snapshot, own.name, own.prefix, other_style)
    except SchemaError as error:
        logger.warning("the declaration is compared only with the rows: %s", error)
        return None


async def _refuse_misread(db: AsyncTransactionClient, table: Table[Any], before: Description | None) -> None:
    found = misreads(before, table.description) if before and before.keys == table.description.keys else []
    rows, snapshot = table.rows.catalog.comparisons.rows, await db.snapshot()
    if misread := await rows.confirmed(snapshot, found, reads_all=True):
        raise SchemaError(misread.text(table.name))


def _found_in_sample(table: Table[Any], trial: Trial, history: History) -> Iterable[Difference]:
    """Yield the changes that only the rows show."""
    for name, reason in history.converted.found(trial.seen):
        yield Difference(Change.CONVERTED_IN_PLACE, name, reason)
    for name, group in history.moved_fields():
        yield Difference(Change.FIELD_MOVED, name, f"moves into the group {group!r}: {GROUP_MOVE}")
    wrong = {name for name, _ in trial.wrong_entries.found(trial.seen)}
    for name, index in table.schema.indexes.items():
        is_plain = index.where is None and table.rows.records.fields.keys() >= set(index.fields)
        runs_code = not is_plain or table.rows.records.runs_code
        if (name in wrong and runs_code) or not trial.changed_fields.isdisjoint((*index.fields, *index.covering)):
            reason = "a validator, property or condition has changed, so queries miss rows of the other release"
            duplicates = ", and duplicates can get in" if index.is_unique else ""
            yield Difference(Change.VALIDATOR_CHANGED, name, reason + duplicates)


async def _due(
    db: AsyncTransactionClient, table: Table[Any], report: dict[str, Any], trial: Trial, pace: Pace
) -> list[Step]:
    step, steps = functools.partial(Step, table.name), []
    if not trial.has_damage and await _is_migration_due(db, table, report, pace):
        how = "" if table.rows.stored.upgrades else "; without an upgrade function their values stay as they are"
        steps.append(step("migrate", "", f"rows may be older than version {table.version}{how}"))
    for name, status in report.items():
        if status.state not in ("ready", "undeclared", "unmigrated"):
            steps.append(step("build", name, status.reason))
    steps += [step("repair", name, reason) for name, reason in trial.wrong_entries.found(trial.seen)]
    for name, status in report.items():
        if status.state == "undeclared":
            steps.append(step("drop", name, "the store has this index, and the table does not declare it"))
    return steps


async def _is_migration_due(db: AsyncTransactionClient, table: Table[Any], report: dict[str, Any], pace: Pace) -> bool:
    if any(status.state == "unmigrated" for status in report.values()):
        return True
    if await table.rows.catalog.unproven(backend_of(db)):
        return True
    return await Maintenance(table.rows).needs_migration(db, pace.jobs, pace.rate)


async def _apply(
    db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None, pace: Pace, on_progress: OnStep | None
) -> list[Step]:
    done: list[Step] = []
    unsafe: list[Step] = []
    for table in tables:
        planned = await _plan_of(db, table, sample, pace)
        unsafe += planned.misfits
        if not planned.misfits:
            done += await _carry_out(db, table, planned, pace, on_progress)
    if unsafe:
        raise SchemaError(f"a table with an unsafe change is left as it is: {'; '.join(map(str, unsafe))}")
    return done


async def _carry_out(
    db: AsyncTransactionClient, table: Table[Any], planned: _Plan, pace: Pace, on_progress: OnStep | None
) -> list[Step]:
    for step in planned.warnings:
        logger.warning("applying a change that plan reports: %s", step)
    # This makes the indexes of an empty table ready, before an older release writes the first row.
    await Transitions(table.rows.catalog.declaration, backend_of(db)).introduce()
    await save_description(backend_of(db), table.description)
    steps = [step for step in planned.due if step.action != "drop"]
    repaired: Progress | None = None
    for step in steps:
        report = None if on_progress is None else functools.partial(on_progress, step)
        if step.action == "migrate":
            await Maintenance(table.rows).migrate(
                db, keeps_unknown=True, on_progress=report, **dataclasses.asdict(pace)
            )
        elif step.action == "build":
            await table.build_index(db, step.name, on_progress=report, **dataclasses.asdict(pace))
        else:
            # One check repairs all indexes.
            repaired = repaired or await _repair(db, table, pace, report)
            if report is not None:
                report(repaired)
    return steps


async def _repair(
    db: AsyncTransactionClient, table: Table[Any], pace: Pace, on_progress: OnProgress | None
) -> Progress:
    report = await table.check(db, repair=True, on_progress=on_progress, **dataclasses.asdict(pace))
    if not report.is_sound:
        raise SchemaError(
            f"table {table.name!r}: {report.found - report.repaired:,} rows cannot be repaired, because they repeat a "
            "unique value or do not fit the class. Correct those that table.check(db) lists, and apply again"
        )
    return Progress(report.rows, report.repaired, None)
