"""`schema make` and `schema squash`: write migration files."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import confirmation, output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import JsonOption, command
from pytikv.tools.cli.project import FolderOption, ModulesOption, folder_of, modules_of
from pytikv.tools.cli.table.modules import module_and_tables

if TYPE_CHECKING:
    from pytikv.model import Table
    from pytikv.model.migrations.drafting.answers import FieldGone
    from pytikv.model.migrations.drafting.draft import Draft
    from pytikv.model.migrations.make import Maker


@dataclasses.dataclass(frozen=True)
class AnswerFlags:
    """What the command would otherwise ask."""

    rename: Annotated[
        list[str] | None, typer.Option(metavar="TABLE.FIELD=NEW", help="A field that has a new name. Repeatable.")
    ] = None
    drop: Annotated[
        list[str] | None, typer.Option(metavar="TABLE.FIELD", help="A field or a table to delete. Repeatable.")
    ] = None
    value: Annotated[
        list[str] | None,
        typer.Option(metavar="TABLE.FIELD=JSON", help="A new or dropped field's value in rows without it. Repeatable."),
    ] = None


@command(
    "pytikv schema make add_cents --tables shop.tables --folder shop/migrations",
    "pytikv schema make tidy --rename user.mail=email --drop user.fax",
    "pytikv schema make --check",
)
def make(
    name: Annotated[str | None, typer.Argument(metavar="NAME", help="Name of the file, after its number.")] = None,
    tables: ModulesOption = None,
    folder: FolderOption = None,
    check: Annotated[bool, typer.Option("--check", help="Write nothing, and exit with 1 if a file is due.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the steps, and write nothing.")] = False,
    empty: Annotated[bool, typer.Option("--empty", help="Write a file without steps.")] = False,
    answers: AnswerFlags = AnswerFlags(),
    as_json: JsonOption = False,
) -> None:
    """Compare the classes with the migration files, and write the next file for review. No store is used.

    It never guesses a rename or a drop: it asks in a terminal, and otherwise names the option to add.
    """
    from pytikv.model import SchemaError
    from pytikv.model.migrations.make import Maker, check_migration_name, require_no_changes

    if name is not None:
        check_migration_name(name)
    elif not check and not dry_run:
        raise Failure("the migration needs a name", advice="for example: pytikv schema make add_cents", code=USAGE)
    try:
        maker = Maker(folder_of(folder), _tables(tables))
        draft = _draft(maker, answers, asks=confirmation.can_ask() and not check and not as_json)
        if empty:
            require_no_changes(draft)
    except SchemaError as error:
        raise Failure(str(error)) from error
    for note in maker.notes:
        output.warn(note)
    for table in sorted(set(maker.undeclared).difference(answers.drop or ())):
        output.warn(f"table {table!r} has no class here, so it stays as it is. To delete it, add --drop {table}")

    path = None
    if name and (draft.entries or empty) and not check and not dry_run:
        path = maker.write(name, draft)
    elif not draft.entries and maker.reminder:
        output.warn(maker.reminder)
    _report(draft, path, as_json=as_json)
    if check and draft.entries:
        raise Failure("the classes have changes that no migration has", advice="run pytikv schema make NAME")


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
    file: Annotated[str, typer.Argument(metavar="FILE", help="The last migration to replace.")],
    folder: FolderOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write one file that replaces the migrations up to FILE. No store is used, and no file is deleted.

    New stores start from the new file. The replaced files serve the stores that have not finished them.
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
    output.line(f"Delete these files when all stores, and all backups that you may restore, have finished {file}:")
    for one in replaced:
        output.line(f"  {os.path.relpath(one)}")
