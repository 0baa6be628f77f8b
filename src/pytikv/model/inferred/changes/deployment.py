# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Compare declared tables with the store (`plan`), review them (`accept`) and do what is due (`apply`)."""

from __future__ import annotations

import dataclasses
import functools
import logging
from collections.abc import Callable, Collection, Coroutine, Iterable
from concurrent.futures import Executor
from dataclasses import replace
from typing import Any, Final, overload

from pytikv.calls.iterators import take_all
from pytikv.client.arguments import check_count
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, is_strict
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.crews import check_workers
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.linking import Linking
from pytikv.model.catalog.row import READY
from pytikv.model.catalog.transitions import Transitions, has_automatic_schema, refuse_managed
from pytikv.model.errors import SchemaError, shown
from pytikv.model.inferred.catalog.descriptions import note_repair, save_description
from pytikv.model.inferred.catalog.doubts import Doubt, recoded_by
from pytikv.model.inferred.changes.migrating import RowMigration
from pytikv.model.inferred.changes.planning import Step, TablePlan, plan_of
from pytikv.model.inferred.changes.trial import without_examples
from pytikv.model.inferred.description.changes import Difference
from pytikv.model.inferred.description.verdicts import review_of
from pytikv.model.inferred.rules import rules_of
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.job_ledgers import fence_of
from pytikv.model.storage.walk import BATCH, OnProgress, Pace, Progress
from pytikv.model.table import Table, checked_tables
from pytikv.model.upkeep.checks import Check
from pytikv.model.upkeep.orphans import LinkCheck

__all__ = ["SAMPLE", "Step", "accept", "apply", "checked_tables", "plan"]

SAMPLE: Final = 10_000

logger: Final = logging.getLogger("pytikv")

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

    Due are storing the description, a migration, the build or repair of an index, the drop of an index that the table
    does not declare, and checking or removing a reference. Unsafe are stored rows that do not fit the declaration, and
    each difference from the stored description that is not known to be safe while two releases run. A note points to
    what may be a mistake. `Step.is_refused` tells whether a strict client would refuse the table. If `db` is strict,
    or strict clients use the table, each such step is unsafe.

    About `sample` rows of each table are read, from all its regions, however large it is. None reads all rows.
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
    executor: Executor | None = None,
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
    executor: Executor | None = None,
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
    executor: Executor | None = None,
) -> Any:
    """Store the descriptions and references, and do the migrations, builds and repairs of `plan`. Return these steps.

    The tables may be in use. After an interruption, call it again. No data is dropped: undeclared indexes stay, and so
    do stored fields that the class no longer has. Undeclared references are removed. `on_progress` is called after each
    transaction of `batch` rows. `jobs`, `rate` and `executor` are those of `Table.build_index`.

    Raises SchemaError if the stored rows do not fit a declaration. That table is left as it is, and the others are done
    first. A change that is unsafe only for the release before is logged and applied, so stop that release first. A
    strict client also refuses a table with a change that `accept` has not stored.
    """
    return in_client(db, _apply, _checked(tables, sample), sample, Pace(batch, jobs, rate, executor), on_progress)


@overload  # generated
def accept(
    db: TransactionClient, tables: Tables, names: Iterable[str], *, sample: int | None = SAMPLE
) -> list[Step]: ...
@overload
def accept(
    db: AsyncTransactionClient, tables: Tables, names: Iterable[str], *, sample: int | None = SAMPLE
) -> Coroutine[Any, Any, list[Step]]: ...
def accept(db: Any, tables: Tables, names: Iterable[str], *, sample: int | None = SAMPLE) -> Any:
    """Store that some unsafe steps or notes of `plan` were reviewed, so that strict clients may use these declarations.

    `names` are the subjects of the steps, such as "user.status". The review holds only for exactly these declarations.
    Returns the steps. It does no harm to repeat the call, or to name a field whose change needs no review.

    Raises InvalidArgument and stores nothing for an unknown name, or for that of stored rows that do not fit.
    Raises SchemaError for a table that strict clients refuse in any case, such as one with `upgrade=`.
    """
    listed: list[Any] = take_all(names) if isinstance(names, Iterable) and not isinstance(names, str) else [None]
    if not all(isinstance(name, str) for name in listed):
        raise WrongType(f"names must be a list of subjects, such as ['user.status'], not {shown(names)}")
    return in_client(db, _accept, _checked(tables, sample), listed, sample)


def _checked(tables: Any, sample: int | None) -> list[Table[Any]]:
    if sample is not None:
        check_count("sample", sample, low=1, high=1 << 40)
    return checked_tables(tables)


async def _needs_nothing(db: AsyncTransactionClient, table: Table[Any]) -> bool:
    """Return True if a later version of pytikv has stored a schema that fits the class, with all indexes ready.

    Programs call `plan` or `apply` at their start, also beside a later release or after a rollback from it.
    """
    if not await has_automatic_schema(await db.snapshot(), table.schema.place):
        return False
    states = await table.index_states(db)
    return all(state == READY for state in states.values())


async def _plan(db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None) -> list[Step]:
    tables = [table for table in tables if not await _needs_nothing(db, table)]
    for table in tables:
        await refuse_managed(await db.snapshot(), table.schema.place, "plan")
    plans = [await plan_of(db, table, sample, None) for table in tables]
    return [step for one in plans for step in (*one.misfits, *one.warnings.values(), *one.due)]


async def _accept(
    db: AsyncTransactionClient, tables: list[Table[Any]], names: list[str], sample: int | None
) -> list[Step]:
    complete = [table for table in tables if await _needs_nothing(db, table)]
    tables = [table for table in tables if table not in complete]
    names = [name for name in names if not any(f"{name}.".startswith(f"{table.name}.") for table in complete)]
    for table in tables:
        await fence_of(db, table.schema.place)
        await refuse_managed(await db.snapshot(), table.schema.place, "accept")
    return await accept_steps(db, tables, names, sample)


async def _apply(
    db: AsyncTransactionClient, tables: list[Table[Any]], sample: int | None, pace: Pace, on_progress: OnStep | None
) -> list[Step]:
    tables = [table for table in tables if not await _needs_nothing(db, table)]
    await check_workers(backend_of(db).rt, [db], pace.executor, [table.rows for table in tables])
    for table in tables:
        await fence_of(db, table.schema.place)
        await refuse_managed(await db.snapshot(), table.schema.place, "apply")
    done: list[Step] = []
    unsafe: list[str] = []
    for table in tables:
        planned = await plan_of(db, table, sample, pace)
        faults = list(map(str, planned.misfits)) or _refusals(db, table, planned)
        unsafe += faults
        if not faults:
            done += await _carry_out(db, table, planned, pace, on_progress)
    if unsafe:
        raise SchemaError(f"a table with an unsafe change is left as it is: {'; '.join(unsafe)}")
    return done


def _refusals(db: AsyncTransactionClient, table: Table[Any], planned: TablePlan) -> list[str]:
    admission = rules_of(table.rows.catalog).admission
    if is_strict(db) and (objection := admission.objection()):
        return [objection]
    try:
        admission.refuse(planned.review, strict=is_strict(db))
    except SchemaError as error:
        return [str(error)]
    return []


async def _carry_out(
    db: AsyncTransactionClient, table: Table[Any], planned: TablePlan, pace: Pace, on_progress: OnStep | None
) -> list[Step]:
    # A restore may have begun while earlier tables were changed.
    await fence_of(db, table.schema.place)
    for step in planned.warnings.values():
        if not step.is_accepted:
            redacted = dataclasses.replace(step, reason=without_examples(step.reason))
            logger.warning("applying a change that plan reports: %s", redacted)
    if planned.ambiguity:
        logger.warning("applying table %r as its next release. %s", table.name, planned.ambiguity)
    # This makes the indexes of an empty table ready, before an older release writes the first row.
    await Transitions(table.rows.catalog.declaration, backend_of(db)).introduce()
    await _settle_code(db, table, planned)
    await save_description(backend_of(db), table.description)
    await rules_of(table.rows.catalog).admission.note_writer(backend_of(db))
    steps = [step for step in planned.due if step.action != "drop"]
    shared: dict[str, Progress] = {}
    for step in steps:
        report = None if on_progress is None else functools.partial(on_progress, step)
        if step.action == "migrate":
            await RowMigration(db, table.rows, pace, report).migrate(keeps_unknown=True)
        elif step.action == "build":
            options: dict[str, Any] = {"batch": pace.batch, "jobs": pace.jobs, "rate": pace.rate}
            await table.build_index(db, step.name, on_progress=report, executor=pace.executor, **options)
        elif step.action in _FOR_ALL:
            if step.action not in shared:
                shared[step.action] = await _FOR_ALL[step.action](db, table, pace, report)
            if report is not None:
                report(shared[step.action])
    if table.references.has_outgoing:
        await Linking(table.rows.catalog.declaration, backend_of(db)).introduce()
    if planned.lacks_mark:
        await RowMigration(db, table.rows, pace, None).migrate(keeps_unknown=True)
    if planned.recoded:
        await note_repair(backend_of(db), table.description, planned.recoded)
    return steps


async def _settle_code(db: AsyncTransactionClient, table: Table[Any], planned: TablePlan) -> None:
    """Store whether code in doubt changes any row. If strict clients are in use, `plan_of` has tried all rows."""
    admission = rules_of(table.rows.catalog).admission
    if admission.code and planned.review.doubt and (is_strict(db) or planned.review.releases.known):
        mark = admission.code.doubted if planned.changed_rows else admission.code.original
        await admission.accept(backend_of(db), [mark])


async def _repair(
    db: AsyncTransactionClient, table: Table[Any], pace: Pace, on_progress: OnProgress | None
) -> Progress:
    # A program with other code notes its writes in the catalog only once it has seen the new description.
    await Leases.of(backend_of(db), table.rows.catalog.key).outwait(backend_of(db))
    report = await Check(db, table.rows, pace, on_progress, repair=True).run(None, finds_orphans=False)
    if not report.is_sound:
        raise SchemaError(
            f"table {table.name!r}: {report.found - report.repaired:,} rows cannot be repaired, because they repeat a "
            "unique value or do not fit the class. Correct those that table.check(db) lists, and apply again"
        )
    return Progress(report.rows, report.repaired, None)


async def _link(db: AsyncTransactionClient, table: Table[Any], pace: Pace, on_progress: OnProgress | None) -> Progress:
    return await LinkCheck(db, table.rows, pace, on_progress).run()


async def _unlink(
    db: AsyncTransactionClient, table: Table[Any], pace: Pace, on_progress: OnProgress | None
) -> Progress:
    await Linking(table.rows.catalog.declaration, backend_of(db)).remove_undeclared()
    return Progress(0, 0, None)


_FOR_ALL: Final = {"repair": _repair, "link": _link, "unlink": _unlink}
"""The work that does all steps with one action at once."""


# --- accepting --------------------------------------------------------------------------------------------------------


async def accept_steps(
    db: AsyncTransactionClient, tables: list[Table[Any]], subjects: list[str], sample: int | None
) -> list[Step]:
    """Store that the steps with some subjects were reviewed, and return them. All names are checked first."""
    # A strict client's plan has all the steps that one would refuse.
    strict = db.with_options(strict=True)
    named = [table for table in tables if any(f"{one}.".startswith(f"{table.name}.") for one in subjects)]
    plans = {table: await plan_of(strict, table, sample, None) for table in named}
    for subject in subjects:
        _check(subject, plans)

    accepted: list[Step] = []
    for table, planned in plans.items():
        shown = {one: step for one, step in planned.warnings.items() if step.subject in subjects}
        if shown:
            await _store(backend_of(db), table, planned.review.doubt, shown)
        accepted += [replace(step, is_refused=False, is_accepted=True, stops_clients=False) for step in shown.values()]
    return accepted


async def _store(backend: TxnBackend, table: Table[Any], doubt: Doubt | None, shown: Collection[Difference]) -> None:
    rules, names = rules_of(table.rows.catalog), review_of(shown)
    if doubt is not None and rules.admission.code is not None and review_of(doubt.steps) <= names:
        names.add(rules.admission.code.accepted)
    recoded = recoded_by(shown, rules.admission.code, rules.comparisons.declared)
    if not await rules.admission.accept(backend, names, recoded):
        raise SchemaError(f"table {table.name!r} has no description to store a review in: run pytikv table apply")
    if doubt is not None:
        # Programs with code in doubt check for a review only once in each lease, so wait until all have noticed it.
        await Leases.of(backend, table.rows.catalog.key).outwait(backend)


def _check(subject: str, plans: dict[Table[Any], TablePlan]) -> None:
    """Raise InvalidArgument unless a step with this subject can be accepted, or the subject needs no review."""
    open_steps: set[str] = set()
    earlier: set[str] = set()
    for table, planned in plans.items():
        if objection := rules_of(table.rows.catalog).admission.objection():
            raise SchemaError(objection)
        for step in planned.misfits:
            if step.subject == subject:
                raise InvalidArgument(f"nothing was accepted, because the stored rows do not fit: {step}")
        open_steps.update(step.subject for step in planned.warnings.values())
        earlier.update(f"{table.name}.{name}" if name else table.name for name in planned.review.accepted)
    # Whether a change needs a review depends on the rows, and one deployment script must serve for all stores.
    if subject not in open_steps | earlier and not any(_is_declared(subject, table) for table in plans):
        others = f"the steps to review are {', '.join(sorted(open_steps))}" if open_steps else "plan lists the steps"
        raise InvalidArgument(f"nothing was accepted, because no unsafe step or note is about {subject!r}: {others}")


def _is_declared(subject: str, table: Table[Any]) -> bool:
    """Tell whether a subject names a table, one of its indexes or fields, or something within a field."""
    names = [*table.description.fields, *table.schema.indexes]
    return subject == table.name or any(f"{subject}.".startswith(f"{table.name}.{name}.") for name in names)
