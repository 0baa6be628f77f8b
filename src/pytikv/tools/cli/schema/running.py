"""`schema apply`, `finish` and `status`: run the migration files in a store."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion
from pytikv.tools.cli.failures import FAILED, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.project import FolderOption, folder_of
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.upkeep import PaceFlags
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from pytikv.model import Progress, StepStatus


@dataclasses.dataclass(frozen=True)
class RunFlags:
    """The options of `apply` and `finish`."""

    folder: FolderOption = None
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the steps that are due, and write nothing.")] = False
    skip: Annotated[
        list[str] | None,
        typer.Option(metavar="FILE.FUNCTION", help="A data step that this store leaves out for good. Repeatable."),
    ] = None
    yes: YesOption = False
    url: UrlOption = DEFAULT_URL
    as_json: JsonOption = False


@command("pytikv schema apply --folder shop/migrations", "pytikv schema apply --stopped --yes")
def apply(
    stopped: Annotated[bool, typer.Option("--stopped", help="No old release runs, so also finish.")] = False,
    flags: RunFlags = RunFlags(),
    pace: PaceFlags = PaceFlags(),
    workers: WorkerFlags = WorkerFlags(),
) -> None:
    """Before a deployment: create tables, add fields and build indexes. The old release goes on working.

    On a new store it runs all steps. Several replicas may run it at once. After an interruption, run it again. The exit
    code is 1 if a step fails, or if an earlier release must be finished first.
    """
    _run("apply", flags, workers, {"stopped": stopped, **vars(pace)})


@command("pytikv schema finish --folder shop/migrations", "pytikv schema finish --processes 4 --yes")
def finish(flags: RunFlags = RunFlags(), pace: PaceFlags = PaceFlags(), workers: WorkerFlags = WorkerFlags()) -> None:
    """After a deployment: backfill, check all rows for new rules, and drop. The old release must not return.

    It asks before it drops a field or a table. It also completes the adoption of a table. After an
    interruption, run it again. The exit code is 1 if a step fails, or if the project's tables would no longer fit.
    """
    _run("finish", flags, workers, vars(pace))


def _run(name: str, flags: RunFlags, workers: WorkerFlags, options: dict[str, Any]) -> None:
    from pytikv.model import Migrations
    from pytikv.tools.cli.schema.project_tables import refuse_other_prefixes, refuse_stopping, tables_for

    folder = folder_of(flags.folder)
    call = getattr(Migrations(folder), name)
    with contextlib.ExitStack() as stack, _failing():
        if tables := tables_for(folder):
            refuse_other_prefixes(folder, tables)
        db = stack.enter_context(transaction_client(flags.url, reads=flags.dry_run or name == "finish"))
        if tables and name == "finish":
            refuse_stopping(db, folder, tables, flags.skip or ())
        options = {**options, "executor": stack.enter_context(workers.executor()), "skip": flags.skip or ()}
        report = _Report(name, flags, stack)
        steps = call(db, dry_run=flags.dry_run, on_plan=report.begin, on_progress=report.show, **options)
    for step in steps if flags.dry_run else ():
        output.result(step, str(step), as_json=flags.as_json)
    if not steps and not flags.as_json:
        output.line("no step is due")


@contextlib.contextmanager
def _failing() -> Iterator[None]:
    """Exit with FAILED if the files do not fit the store, because nothing is wrong with the command line."""
    from pytikv.model import SchemaError

    try:
        yield
    except SchemaError as error:
        raise Failure(str(error)) from error


class _Report:
    """Asks before the first change, and then shows the steps."""

    _update: Callable[..., None]

    def __init__(self, name: str, flags: RunFlags, stack: contextlib.ExitStack) -> None:
        self._name = name
        self._flags = flags
        self._stack = stack

    def begin(self, steps: list[StepStatus]) -> None:
        if adopted := [step.tables[0] for step in steps if step.ends_adoption]:
            names = ", ".join(adopted)
            output.warn(f"after this command, only programs that support migrations can use these tables: {names}")
        drops = [step.description.removeprefix("drop ") for step in steps if step.deletes_data]
        if drops and not self._flags.yes and not self._flags.dry_run:
            confirm_deletion(" and ".join(drops), self._flags.url)
        # A progress bar would overwrite the question.
        self._update = self._stack.enter_context(output.task(self._name))

    def show(self, step: StepStatus, progress: Progress) -> None:
        self._update(description=str(step), detail=output.amount(progress.rows, "row"))
        if progress.position is not None:
            return
        record = {**vars(step), "rows": progress.rows, "written": progress.changed}
        counts = f" ({progress.rows:,} seen, {progress.changed:,} written)" if progress.rows else ""
        output.result(record, f"{step}{counts}", as_json=self._flags.as_json)


@command("pytikv schema status --folder shop/migrations")
def status(
    folder: FolderOption = None,
    check: Annotated[bool, typer.Option("--check", help="Exit with 1 if apply or finish is due.")] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """List the migrations with their unfinished steps. Nothing is written.

    A file is `pending` if it needs apply, `applied` if it needs finish, and then `finished`. It is `unknown` if the
    store has it from a later release.
    """
    from pytikv.model import Migrations

    migrations = Migrations(folder_of(folder))
    with transaction_client(url, reads=True) as db, _failing():
        files = migrations.status(db)
    for file in files:
        output.result(file, f"{file.name}: {file.state}", as_json=as_json)
        for step in file.steps:
            if step.state != "done" and not as_json:
                text = f"  {step.when}, {step.state}: {step.description}"
                output.line(f"{text}: {output.one_line(step.error)}" if step.error else text)
    if check and any(file.state in ("pending", "applied") for file in files):
        raise typer.Exit(FAILED)
