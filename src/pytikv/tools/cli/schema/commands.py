"""The group `pytikv schema`: write migration files, and run them in a store."""

from __future__ import annotations

import contextlib
import dataclasses
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import confirmation, output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion
from pytikv.tools.cli.failures import FAILED, USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.project import FolderOption, ModulesOption, folder_of, modules_of
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.modules import module_and_tables
from pytikv.tools.cli.table.upkeep import PaceFlags
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from pytikv.model import Progress, StepStatus, Table
    from pytikv.model.migrations.drafting.answers import FieldGone
    from pytikv.model.migrations.drafting.draft import Draft
    from pytikv.model.migrations.make import Maker


# --- making -----------------------------------------------------------------------------------------------------------
# `schema make` and `schema squash`: write migration files.


@dataclasses.dataclass(frozen=True)
class AnswerFlags:
    """What the command would otherwise ask."""

    rename: Annotated[
        list[str] | None,
        typer.Option(metavar="TABLE.FIELD=NEW", description="A field that has a new name. Repeatable."),
    ] = None
    drop: Annotated[
        list[str] | None, typer.Option(metavar="TABLE.FIELD", description="A field or a table to delete. Repeatable.")
    ] = None
    value: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TABLE.FIELD=VALUE",
            description="The stored default for rows that lack a new or dropped field. Repeatable.",
        ),
    ] = None


@command(
    "pytikv schema make add_cents --tables shop.tables --folder shop/migrations",
    "pytikv schema make tidy --rename user.mail=email --drop user.fax",
    "pytikv schema make initial --from-store",
    "pytikv schema make --check",
)
def make(
    name: Annotated[
        str | None, typer.Argument(metavar="NAME", description="The name after the migration's number.")
    ] = None,
    tables: ModulesOption = None,
    folder: FolderOption = None,
    check: Annotated[
        bool, typer.Option("--check", description="Write nothing, and exit with 1 if a migration is missing.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", description="List the steps, and write nothing.")] = False,
    empty: Annotated[bool, typer.Option("--empty", description="Write a migration without steps.")] = False,
    from_store: Annotated[
        bool,
        typer.Option(
            "--from-store", description="Write the first migration from the schemas that are stored in the database."
        ),
    ] = False,
    answers: AnswerFlags = AnswerFlags(),
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Compare the classes with the migrations, and write the next migration for review.

    It never guesses a rename or a drop: it asks in a terminal, and otherwise names the option to add.

    Only --from-store uses the database. It writes the first migration of tables whose classes have changed since
    their first write. Then run make again for the changes.
    """
    from pytikv.model import SchemaError
    from pytikv.model.migrations.drafting.answers import Question
    from pytikv.model.migrations.make import Maker, check_migration_name, require_no_changes

    if name is not None:
        check_migration_name(name)
    elif not check and not dry_run:
        raise Failure("the migration needs a name", advice="for example: pytikv schema make add_cents", code=USAGE)
    try:
        declared = _tables(tables)
        with transaction_client(url, reads=True) if from_store else contextlib.nullcontext() as db:
            maker = Maker(folder_of(folder), declared, db)
        draft = _draft(maker, answers, asks=confirmation.can_ask() and not check and not as_json)
        if empty:
            require_no_changes(draft)
    except SchemaError as error:
        raise Failure(error.for_command if isinstance(error, Question) else str(error)) from error
    for table in sorted(set(maker.undeclared).difference(answers.drop or ())):
        output.warn(f"table {table!r} has no class here, so it stays as it is. To delete it, add --drop {table}")

    path = None
    if name and (draft.entries or empty) and not check and not dry_run:
        path = maker.write(name, draft)
    elif not draft.entries and maker.reminder:
        output.warn(maker.reminder)
    _report(draft, path, as_json=as_json)
    if check and draft.entries:
        raise Failure("the classes have changes that are not in any migration", advice="run pytikv schema make NAME")


def _tables(given: list[str] | None) -> list[Table[Any]]:
    return [table for spec in modules_of(given) for table in module_and_tables(spec)[1]]


def _draft(maker: Maker, flags: AnswerFlags, *, asks: bool) -> Draft:
    from pytikv.model.migrations.drafting.answers import Answers, FieldGone, ValueNeeded, ValueText

    renames, drops = _assignments("--rename", flags.rename or ()), list(flags.drop or ())
    values = {path: ValueText(text) for path, text in _assignments("--value", flags.value or ()).items()}
    while asks:
        try:
            return maker.draft(Answers(renames, drops, values))
        except FieldGone as question:
            if new_name := _new_name(question):
                renames[question.path] = new_name
            else:
                typer.confirm(f"Drop {question.path}, and delete its values at finish?", abort=True, err=True)
                drops.append(question.path)
        except ValueNeeded as question:
            output.note(question.need)
            values[question.path] = ValueText(typer.prompt("Value for these rows", err=True))
    return maker.draft(Answers(renames, drops, values))


def _new_name(question: FieldGone) -> str | None:
    for name in question.candidates:
        if typer.confirm(f"Was {question.path} renamed to {name}?", err=True):
            return name
    return None


def _assignments(option: str, texts: Iterable[str]) -> dict[str, str]:
    found = {}
    for text in texts:
        path, sign, value = text.partition("=")
        if not sign or path in found:
            raise Failure(f"{option} needs TABLE.FIELD=..., once for each field, not {text!r}", code=USAGE)
        found[path] = value
    return found


def _report(draft: Draft, path: Path | None, *, as_json: bool) -> None:
    parts = {"before": draft.before, "after": draft.after}
    if as_json:
        steps = {when: [{"step": str(one.step), "note": one.note} for one in part] for when, part in parts.items()}
        output.print_json({"path": path and str(path), "stopped": draft.is_stopped, **steps})
        return
    if path is not None:
        output.line(f"wrote {os.path.relpath(path)}")
    elif not draft.entries:
        output.line("no changes")
    for when, entries in parts.items():
        for entry in entries:
            output.line(f"  {when}: {entry.step}")
            if entry.note:
                output.line(f"    {entry.note}")


# --- squashing --------------------------------------------------------------------------------------------------------


@command("pytikv schema squash 0040_orders --folder shop/migrations")
def squash(
    file: Annotated[str, typer.Argument(metavar="MIGRATION", description="The last migration to replace.")],
    folder: FolderOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write one migration that replaces all up to MIGRATION. It needs no database, and deletes nothing.

    New databases start from the squashed migration. Keep the replaced ones until all databases have finished them.
    """
    from pytikv.model import SchemaError
    from pytikv.model.migrations.squash import squash as write_squash

    try:
        path, replaced, warnings = write_squash(folder_of(folder), file)
    except SchemaError as error:
        raise Failure(str(error)) from error
    for text in warnings:
        output.warn(text)
    if as_json:
        output.print_json({"path": str(path), "replaced": list(map(str, replaced)), "warnings": warnings})
        return
    output.line(f"wrote {os.path.relpath(path)}")
    output.line(f"Delete these files when all databases, and all backups that you may restore, have finished {file}:")
    for one in replaced:
        output.line(f"  {os.path.relpath(one)}")


# --- running ----------------------------------------------------------------------------------------------------------
# `schema apply`, `finish` and `status`: run the migration files in a store.


@dataclasses.dataclass(frozen=True)
class RunFlags:
    """The options of `apply` and `finish`."""

    folder: FolderOption = None
    dry_run: Annotated[bool, typer.Option("--dry-run", description="List the pending steps, and write nothing.")] = (
        False
    )
    skip: Annotated[
        list[str] | None,
        typer.Option(metavar="MIGRATION.FUNCTION", description="A data migration to skip permanently. Repeatable."),
    ] = None
    yes: YesOption = False
    url: UrlOption = DEFAULT_URL
    as_json: JsonOption = False


@command(
    "pytikv schema apply --folder shop/migrations",
    "pytikv schema apply --to 0001_initial",
    "pytikv schema apply --stopped --yes",
)
def apply(
    to: Annotated[str | None, typer.Option(metavar="MIGRATION", description="Stop after this migration.")] = None,
    stopped: Annotated[
        bool,
        typer.Option(
            "--stopped", description="State that no old release is running, so that the steps of finish run too."
        ),
    ] = False,
    flags: RunFlags = RunFlags(),
    pace: PaceFlags = PaceFlags(),
    workers: WorkerFlags = WorkerFlags(),
) -> None:
    """Before a deployment: create tables, add fields and build indexes. The old release keeps working.

    On a new database it runs all steps. Several replicas may run it at once. After an interruption, run it again. The
    exit code is 1 if a step fails, or if an earlier release must be finished first.
    """
    _run("apply", flags, workers, {"to": to, "stopped": stopped, **vars(pace)})


@command("pytikv schema finish --folder shop/migrations", "pytikv schema finish --processes 4 --yes")
def finish(flags: RunFlags = RunFlags(), pace: PaceFlags = PaceFlags(), workers: WorkerFlags = WorkerFlags()) -> None:
    """After a deployment: backfill, check all rows for new constraints, and drop. The old release must not run again.

    It asks before it drops a field or a table. It also checks the rows of an existing table that has just got its first
    migration. After an interruption, run it again. The exit code is 1 if a step fails, or if the project's classes
    would not match the resulting schemas.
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
        options |= {"on_plan": report.begin, "on_progress": report.show, "on_wait": report.show_wait}
        steps = call(db, dry_run=flags.dry_run, **options)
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
        self._rows = ""

    def begin(self, steps: list[StepStatus]) -> None:
        if adopted := [step.tables[0] for step in steps if step.ends_adoption]:
            names = ", ".join(adopted)
            output.warn(f"after this command, pytikv 0.4 and earlier cannot use these tables: {names}")
        drops = [step.description.removeprefix("drop ") for step in steps if step.deletes_data]
        if drops and not self._flags.yes and not self._flags.dry_run:
            confirm_deletion(" and ".join(drops), self._flags.url)
        # A progress bar would overwrite the question.
        self._update = self._stack.enter_context(output.task(self._name))

    def show_wait(self, text: str | None) -> None:
        self._update(detail=text or self._rows)

    def show(self, step: StepStatus, progress: Progress) -> None:
        is_running = progress.position is not None
        self._rows = output.amount(progress.rows, "row") if is_running and progress.rows else ""
        self._update(description=str(step) if is_running else self._name, detail=self._rows)
        if is_running:
            return
        record = {**vars(step), "rows": progress.rows, "written": progress.changed}
        counts = f" ({progress.rows:,} seen, {progress.changed:,} written)" if progress.rows else ""
        output.result(record, f"{step}{counts}", as_json=self._flags.as_json)


@command("pytikv schema status --folder shop/migrations")
def status(
    folder: FolderOption = None,
    check: Annotated[
        bool, typer.Option("--check", description="Exit with 1 if apply or finish has pending steps.")
    ] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """List the migrations with their unfinished steps. Nothing is written.

    A migration is `pending` if it needs apply, `applied` if it needs finish, and then `finished`. It is `unknown` if
    the database has it from a later release.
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


# --- the group --------------------------------------------------------------------------------------------------------


@command(panels={"Migrations": [make, apply, finish, status, squash]}, needs_subcommand=True)
def schema() -> None:
    """Change tables with migrations: make one, apply it before a deployment, and finish it afterwards.

    The options --folder and --tables can be set in pyproject.toml, as `folder` and `tables` under [tool.pytikv].
    """
