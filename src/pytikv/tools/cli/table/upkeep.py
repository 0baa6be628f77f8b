"""`table check`, `store-schema`, `build-index`, `drop-index` and `sweep`: maintenance of tables in use."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.files.escape import escape
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure, for_commands
from pytikv.tools.cli.options import command
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.modules import (
    NameArgument,
    ReadFlags,
    TableFlags,
    by_name,
    choose_table,
    declarations,
    find_table,
    find_tables,
    overridden,
    readable_table,
    reflected_tables,
    select_tables,
)
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from pytikv import AsyncTransactionClient
    from pytikv.model import CheckReport, Problem, Progress, Table

_PROBLEMS_SHOWN = 10

BatchOption = Annotated[int, typer.Option(metavar="ROWS", ge=1, le=10_240, description="Rows in a transaction.")]


@dataclasses.dataclass(frozen=True)
class PaceFlags:
    """The options of the commands that work on many rows in parallel."""

    batch: BatchOption = 256
    jobs: Annotated[int, typer.Option(metavar="N", ge=1, le=64, description="Ranges of rows to work on at once.")] = 1
    rate: Annotated[float | None, typer.Option(metavar="ROWS", ge=1, description="Limit for rows per second.")] = None


@contextlib.contextmanager
def job_options(pace: PaceFlags, workers: WorkerFlags, flags: TableFlags) -> Iterator[dict[str, Any]]:
    """Provide the arguments of a table's job. New processes import the tables as the command has."""
    with workers.executor(functools.partial(declarations, flags.tables)) as executor:
        yield {**vars(pace), "executor": executor}


@command("pytikv table check user --repair")
def check(
    name: Annotated[
        str | None, typer.Argument(metavar="[TABLE]", description="Name of the table. Default: all.")
    ] = None,
    repair: Annotated[bool, typer.Option("--repair", description="Repair the indexes.")] = False,
    pace: PaceFlags = PaceFlags(),
    workers: WorkerFlags = WorkerFlags(),
    after: Annotated[
        str,
        typer.Option(metavar="POSITION", description="Continue an interrupted check at the position that it printed."),
    ] = "",
    job: Annotated[
        str | None,
        typer.Option("--name", metavar="NAME", description="Store the progress, so that the same command can resume."),
    ] = None,
    flags: TableFlags = TableFlags(),
) -> None:
    """Compare the rows with the entries of all indexes, and list rows whose parent is missing.

    The exit code is 1 if it finds a problem. --repair never changes or deletes a row without a parent.
    """
    if after and name is None:
        raise Failure("--after needs a table", code=USAGE)
    chosen = select_tables(flags.tables, name, for_writing=repair)
    reports: dict[str, CheckReport] = {}
    with flags.connect() as db, job_options(pace, workers, flags) as options:
        options |= {"repair": repair, "after": _position(after), "name": job}
        for label, table in chosen.items():
            with _check_progress(table.name, after) as tell:
                reports[label] = table.check(db, on_progress=tell, **options)
            _show_report(label, reports[label], is_named=name is None, as_json=flags.as_json)
    if unfit := [table for table, report in reports.items() if _has(report, "unreadable")]:
        advice = "replace them with `pytikv table put`, or remove them with `pytikv table delete`"
        fault = "have rows that do not fit their class" if unfit[1:] else "has rows that do not fit its class"
        raise Failure(f"{_named(unfit)} {fault}", advice=advice)
    if orphaned := [table for table, report in reports.items() if _has(report, "orphan")]:
        advice = "insert the parents, or correct the rows with `pytikv table update` or `pytikv table delete`"
        raise Failure(f"rows of {_named(orphaned)} refer to missing rows", advice=advice)
    if unsound := [table for table, report in reports.items() if not report.is_sound]:
        advice = "" if repair else "repair the indexes with --repair"
        raise Failure(f"rows and indexes of {_named(unsound)} do not agree", advice=advice)


def _has(report: CheckReport, kind: str) -> bool:
    return any(one.kind == kind for one in report.problems)


def _named(tables: list[str]) -> str:
    return f"table{'s' if tables[1:] else ''} {', '.join(map(repr, tables))}"


def _show_report(table: str, report: CheckReport, *, is_named: bool, as_json: bool) -> None:
    for index in report.skipped:
        output.note(f"index {index} of table {table} is not built, so it was not checked")
    if as_json:
        counts = {"rows": report.rows, "entries": report.entries, "found": report.found, "repaired": report.repaired}
        result = {"sound": report.is_sound, "problems": [_described(one) for one in report.problems]}
        output.print_json(({"table": table} if is_named else {}) | counts | result)
        return
    problems = [one.reason or f"{one.kind} entry of index {one.index}: {escape(one.key)}" for one in report.problems]
    output.notes(problems, _PROBLEMS_SHOWN, "problems")
    output.line(
        f"{f'{table}: ' if is_named else ''}{output.amount(report.rows, 'row')}, {report.entries:,} entries, "
        f"{report.found:,} wrong, {report.repaired:,} repaired"
    )


def _position(text: str) -> bytes:
    try:
        return bytes.fromhex(text)
    except ValueError:
        raise Failure(f"--after takes the position that a check has printed, not {text!r}", code=USAGE) from None


@contextlib.contextmanager
def _check_progress(name: str, after: str) -> Iterator[Callable[[Progress], None]]:
    """Show the progress of a check, and how to continue it. A job that is killed has that in its log."""
    reached = ""

    def tell(at: Progress) -> None:
        nonlocal reached
        reached = at.position.hex() if at.position else after
        hint = f", continue with --after {reached}" if reached and not bar.console.is_terminal else ""
        bar.update(task, detail=f"{at.rows:,} rows{hint}")

    try:
        with output.progress(known=False) as bar:
            task = bar.add_task(f"check {name}", total=None, detail="")
            yield tell
    except BaseException:
        if reached:
            output.note(f"to continue the check of table {name}, add --after {reached}")
        raise


def _described(problem: Problem) -> dict[str, str]:
    described = {"kind": problem.kind, "index": problem.index, "key": escape(problem.key)}
    return described | {"reason": problem.reason} if problem.reason else described


@command("pytikv table store-schema --tables shop.tables")
def store_schema(
    name: Annotated[
        str | None, typer.Argument(metavar="[TABLE]", description="Name of the table. Default: all.")
    ] = None,
    flags: TableFlags = TableFlags(),
) -> None:
    """Store the schemas of tables without migrations now, as their first write would.

    Run it with the complete declarations, so that a script that declares less cannot store its own. No row is scanned
    or changed. If a table needs a migration or has several declarations, the others are still stored, and the exit code
    is 1.
    """
    from pytikv.model import SchemaError
    from pytikv.model.storage.dispatch import in_client

    declared = declarations(flags.tables)
    ambiguous = {table.schema.place for table in overridden(declared)}
    chosen = by_name(declared)
    if name is not None:
        chosen = {name: choose_table(chosen, flags.tables, name)}
    refused = []
    with transaction_client(flags.url) as db:
        for label, table in chosen.items():
            if table.schema.place in ambiguous:
                advice = "name its complete declaration with --tables MODULE:VARIABLE"
                output.note(f"table {label!r} is declared several times: {advice}")
                refused.append(label)
                continue
            try:
                is_stored = in_client(db, _store_schema, table)
            except SchemaError as error:
                output.note(for_commands(str(error)))
                refused.append(label)
            else:
                text = f"{label}: schema {'stored' if is_stored else 'unchanged'}"
                output.result({"table": label, "stored": is_stored}, text, as_json=flags.as_json)
    if refused:
        raise Failure(f"no schema was stored for {_named(refused)}")


async def _store_schema(db: AsyncTransactionClient, table: Table[Any]) -> bool:
    """Store the table's schema, or what its class adds. Return False if there was nothing to store."""
    snapshot, bindings = await db.snapshot(), table.rows.bindings
    is_due = (await bindings.on(snapshot)).awaits_schema
    await bindings.for_writing(snapshot)
    return bool(is_due)


@command("pytikv table build-index user age")
def build_index(
    name: NameArgument,
    index: Annotated[str, typer.Argument(description="Name of the index.")],
    pace: PaceFlags = PaceFlags(),
    workers: WorkerFlags = WorkerFlags(),
    flags: TableFlags = TableFlags(),
) -> None:
    """Build an index of a table in use. After an interruption, run the command again to continue."""
    table = find_table(flags.tables, name)
    if index not in table.schema.indexes:
        raise Failure(
            f"table {name!r} has no index {index!r}; it has {', '.join(table.schema.indexes) or 'none'}", code=USAGE
        )
    with (
        flags.connect() as db,
        job_options(pace, workers, flags) as options,
        output.task(f"build {name}.{index}") as update,
    ):
        progress = table.build_index(db, index, on_progress=lambda at: update(detail=f"{at.rows:,} rows"), **options)
    record = {"table": name, "index": index, "rows": progress.rows, "entries": progress.changed}
    text = f"index {index} is ready: {output.amount(progress.rows, 'row')} seen, {progress.changed:,} entries written"
    output.result(record, text, as_json=flags.as_json)


@command("pytikv table drop-index user age")
def drop_index(
    name: NameArgument,
    index: Annotated[str, typer.Argument(description="Name of the index.")],
    batch: BatchOption = 256,
    flags: TableFlags = TableFlags(),
) -> None:
    """Delete the entries of an index that no program declares any more."""
    table = find_table(flags.tables, name)
    with flags.connect() as db, output.task(f"drop {name}.{index}") as update:
        progress = table.drop_index(
            db, index, batch=batch, on_progress=lambda at: update(detail=f"{at.rows:,} entries")
        )
    record = {"table": name, "index": index, "entries": progress.changed}
    text = f"index {index} is dropped: {progress.changed:,} entries deleted"
    output.result(record, text, as_json=flags.as_json)


@command("pytikv table sweep login", "pytikv table sweep login --every 60")
def sweep(
    name: NameArgument,
    every: Annotated[
        float | None,
        typer.Option(metavar="SECONDS", ge=0.01, le=43_200, description="Sweep at this interval until Ctrl-C."),
    ] = None,
    full: Annotated[
        bool,
        typer.Option(
            "--full", description="Read the expiry index from its start, instead of from the last sweep's position."
        ),
    ] = False,
    batch: BatchOption = 256,
    flags: TableFlags = TableFlags(),
) -> None:
    """Delete the expired rows of a table.

    With --every, the first sweep runs at once. Later sweeps take turns with other sweepers of the table, and their
    errors do not end the command.
    """
    from pytikv.model import Sweeper

    def show(_: Table[Any], progress: Progress) -> None:
        text = f"{output.amount(progress.changed, 'expired row')} deleted"
        output.result({"table": name, "deleted": progress.changed}, text, as_json=flags.as_json)
        sys.stdout.flush()

    table = find_table(flags.tables, name)
    if table.schema.expires is None:
        raise Failure(f"table {name!r} has no rows that expire", advice="declare it with expires='FIELD'", code=USAGE)
    with flags.connect() as db:
        with output.task(f"sweep {name}") as update:
            progress = table.sweep(
                db, full=full, batch=batch, on_progress=lambda at: update(detail=f"{at.changed:,} rows")
            )
        show(table, progress)
        if every is not None:
            # A sweeper starts with a sweep, and the first one has just ended.
            time.sleep(every)
            with Sweeper(db, [table], every_s=every, batch=batch, on_sweep=show):
                while True:
                    time.sleep(every)


# --- split ------------------------------------------------------------------------------------------------------------


@command("pytikv table split order")
def split(
    name: Annotated[
        str | None, typer.Argument(metavar="[TABLE]", description="Name of the table. Default: all.")
    ] = None,
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Split regions so that the rows, each index and each shard of a table have their own, and spread the new ones.

    No data changes. Shards then take load in parallel, and `pytikv heat` can tell rows, indexes and shards apart. After
    an hour, PD may merge regions again that are small and not hot.
    """
    from pytikv.tools.heat.atlas import split_keys_of

    chosen = _chosen(name, flags)
    with flags.connect() as db:
        for label, table in chosen.items():
            made = db.split(split_keys_of(table), scatter=True)
            text = f"{label}: {output.amount(len(made), 'new region')}"
            output.result({"table": label, "new_regions": made}, text, as_json=flags.as_json)


def _chosen(name: str | None, flags: ReadFlags) -> dict[str, Table[Any]]:
    """Return the named table, or else all of the module or the store."""
    if name is not None:
        # A prefix wins over PYTIKV_TABLES, so that the commands that `heat` prints work in every shell.
        return {name: readable_table(flags.tables if flags.prefix is None else None, name, flags.url, flags.prefix)}
    if flags.prefix is not None:
        raise Failure("--prefix needs a table", code=USAGE)
    if flags.tables:
        return find_tables(flags.tables)
    with flags.connect() as db:
        found = reflected_tables(db)
    if not found:
        raise Failure("the store has no tables", advice="check the keyspace in the URL")
    return found
