"""`table plan`, `accept` and `apply`: compare the declared tables with the store, review, and do what is due."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, Failure, for_commands
from pytikv.tools.cli.options import command
from pytikv.tools.cli.table.modules import TableFlags, find_tables
from pytikv.tools.cli.table.upkeep import PaceFlags, job_options
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from pytikv import TransactionClient
    from pytikv.model import Progress, Step, Table


SampleOption = Annotated[int, typer.Option(metavar="ROWS", min=0, help="Rows to read from each table. 0: all.")]


FailOn = Literal["unsafe", "note", "any"]
FailOnOption = Annotated[FailOn, typer.Option(help="The steps for which the exit code is 1. note includes unsafe.")]
AcceptOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME", help="A reviewed step, such as user.status. It is shown, but does not fail. Repeatable."
    ),
]
NamesArgument = Annotated[list[str], typer.Argument(metavar="NAME...", help="The steps, such as user.status.")]


@command("pytikv table plan --tables shop.tables")
def plan(
    sample: SampleOption = 10_000,
    flags: TableFlags = TableFlags(),
    fail_on: FailOnOption = "any",
    accept: AcceptOption = None,
) -> None:
    """List what is due or unsafe if these tables are deployed, and when. Nothing is written.

    The exit code is 0 if there is nothing to list, otherwise 1. In a pipeline, use --fail-on unsafe. If strict
    clients use a table, that fails for each step that they would refuse, until `table accept` has stored it.
    """
    from pytikv import model

    declared = list(find_tables(flags.tables).values())
    with flags.connect() as db, output.task("compare"):
        declared = _unmanaged(db, declared)
        steps = model.plan(db, declared, sample=sample or None)
    named = set(accept or ())

    def is_accepted(step: Step) -> bool:
        # The deployment does not see this command's --accept.
        return step.is_accepted or (step.subject in named and not step.stops_clients)

    for step in steps:
        _show(step, is_accepted=is_accepted(step), as_json=flags.as_json)
    for name in sorted(named - {step.subject for step in steps}):
        output.note(f"no step is about {name}, so --accept {name} has no effect")
    if refused := dict.fromkeys(step.subject for step in steps if step.is_refused):
        output.note(f"a strict client refuses {', '.join(refused)}: correct the change, or see pytikv table accept")
    failing = [step for step in steps if fail_on == "any" or step.action in ("unsafe", fail_on)]
    if not all(map(is_accepted, failing)):
        raise typer.Exit(FAILED)
    if not steps and not flags.as_json:
        output.line(f"nothing is due or unsafe in {output.amount(len(declared), 'table')}")


def _unmanaged(db: TransactionClient, tables: Collection[Table[Any]]) -> list[Table[Any]]:
    """Leave out the managed tables of a module that has both kinds. If it has no others, the call refuses them."""
    from pytikv.model.catalog.transitions import has_automatic_schema, is_managed
    from pytikv.model.storage.dispatch import in_transaction

    managed = [table for table in tables if in_transaction(db, is_managed, table.schema.place)]
    managed = [table for table in managed if not in_transaction(db, has_automatic_schema, table.schema.place)]
    if len(managed) == len(tables):
        return managed
    for table in managed:
        output.note(f"table {table.name} is left out, because migrations manage it: see pytikv schema")
    return [table for table in tables if table not in managed]


def _show(step: Step, *, is_accepted: bool, as_json: bool) -> None:
    step = dataclasses.replace(step, reason=for_commands(step.reason))
    record = _record(step) | {"accepted": is_accepted}
    if step.is_refused:
        record["refused"] = True
    text = f"{step} (accepted)" if is_accepted else str(step)
    output.result(record, text, as_json=as_json)


def _record(step: Step) -> dict[str, object]:
    return {name: getattr(step, name) for name in ("table", "action", "name", "reason", "when")}


@command("pytikv table accept user.status --tables shop.tables")
def accept(names: NamesArgument, sample: SampleOption = 10_000, flags: TableFlags = TableFlags()) -> None:
    """Store that you have reviewed these steps of `table plan`, so that strict clients may use the tables.

    Run it before the deployment, with the code of the new release. It holds only for these declarations, and changes
    no row.
    """
    from pytikv import model

    declared = find_tables(flags.tables).values()
    with flags.connect() as db, output.task("compare"):
        steps = model.accept(db, _unmanaged(db, declared), names, sample=sample or None)
    for step in steps:
        _show(step, is_accepted=True, as_json=flags.as_json)
    for name in sorted(set(names) - {step.subject for step in steps}):
        output.note(f"{name} was accepted before, or needs no review")


@command("pytikv table apply --tables shop.tables")
def apply(
    sample: SampleOption = 10_000,
    pace: PaceFlags = PaceFlags(),
    workers: WorkerFlags = WorkerFlags(),
    flags: TableFlags = TableFlags(),
) -> None:
    """Store the descriptions and references, and do the migrations, builds and repairs that `table plan` lists.

    After an interruption, run the command again. No data is dropped. A table whose stored rows do not fit is left
    as it is, and the exit code is then 1.
    """
    from pytikv import model

    declared = find_tables(flags.tables).values()
    with flags.connect() as db, job_options(pace, workers, flags) as options, output.task("compare") as update:

        def on_progress(step: Step, progress: Progress) -> None:
            what = f"{step.action} {step.subject}"
            update(description=what, detail=f"{progress.rows:,} rows")
            if progress.position is not None:
                return
            record = _record(step) | {"rows": progress.rows, "written": progress.changed}
            text = f"{what}: {output.amount(progress.rows, 'row')} seen, {progress.changed:,} written"
            output.result(record, text, as_json=flags.as_json)

        try:
            done = model.apply(db, _unmanaged(db, declared), sample=sample or None, on_progress=on_progress, **options)
        except model.SchemaError as error:
            raise Failure(str(error)) from error
    described = [step for step in done if step.action == "describe"]
    for step in described:
        record = _record(step) | {"rows": 0, "written": 0}
        text = f"describe {step.subject}: stored"
        output.result(record, text, as_json=flags.as_json)
    if not done and not flags.as_json:
        output.line("no migration or build is due")
