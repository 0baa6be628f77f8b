"""`restore` and `copy`: write a backup or another store into a store."""

from __future__ import annotations

import dataclasses
import shlex
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.files.escape import escape
from pytikv.tools.cli import output
from pytikv.tools.cli.backup.following import FollowFlags, following
from pytikv.tools.cli.backup.runs import (
    IdentityOption,
    ScopeFlags,
    StartOverOption,
    ToOption,
    carry_out,
    log_moment,
    unless_unread,
)
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion, refuse_empty
from pytikv.tools.cli.failures import FAILED, USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from pytikv.backup import PartsLost

ReplaceOption = Annotated[
    bool,
    typer.Option("--replace", description="First delete the existing data in the target range. Asks for confirmation."),
]

GiveUpOption = Annotated[
    bool, typer.Option("--give-up", description="End an unfinished restore or copy, and keep what it has written.")
]


_SkipDamagedOption = Annotated[
    bool,
    typer.Option("--skip-damaged", description="Restore the intact files, list what is lost, and exit with code 1."),
]


@command(
    "pytikv restore /mnt/nightly --url embedded:///var/lib/drill",
    "pytikv restore /mnt/nightly --table user --as user_before",
    "pytikv restore /mnt/nightly --table user --replace",
    "pytikv restore s3://backups/shop/logs/week-52 --to 2026-12-25T14:30:00Z",
)
def restore(
    source: Annotated[
        str | None, typer.Argument(description="Folder of the backup: a path or a URL. --give-up needs none.")
    ] = None,
    tables: Annotated[
        list[str] | None,
        typer.Option("--table", metavar="NAME", description="Only this table, with its indexes. May be repeated."),
    ] = None,
    new_name: Annotated[
        str | None, typer.Option("--as", metavar="NAME", description="Restore the table under this name.")
    ] = None,
    replace: ReplaceOption = False,
    yes: YesOption = False,
    skip_damaged: _SkipDamagedOption = False,
    allow_partial: Annotated[
        bool, typer.Option("--allow-partial", description="Restore a range although it has only a part of a table.")
    ] = False,
    identity: IdentityOption = None,
    scope: ScopeFlags = ScopeFlags(),
    start_over: StartOverOption = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
    to: ToOption = None,
    give_up: GiveUpOption = False,
    workers: WorkerFlags = WorkerFlags(),
) -> None:
    """Write a backup, or one of its tables, into a store that has no data there.

    A backup with a log is restored to the end of the log, unless --to names another moment.
    The same command continues an interrupted restore. With --table, --prefix is the prefix of the table.
    """
    from pytikv.backup import PartsLost
    from pytikv.backup.commands.restore import run_restore
    from pytikv.backup.plan.requests import RestoreRequest, Scope

    if give_up:
        if replace or start_over or to is not None:
            raise Failure("--give-up restores nothing, so leave out --replace, --start-over and --to", code=USAGE)
        renaming = _renaming(tables, new_name) or {}
        _give_up(source, url, scope, [renaming.get(name, name) for name in tables or ()], as_json=as_json)
        return
    if source is None:
        raise Failure("the folder of the backup is missing", advice="run `pytikv restore FOLDER`", code=USAGE)
    if replace:
        _refuse_empty(scope)
    request = RestoreRequest(
        source=source,
        store=url,
        scope=Scope(**scope.arguments()),
        start_over=start_over,
        tables=tables or None,
        rename=_renaming(tables, new_name),
        replace=replace,
        skip_damaged=skip_damaged,
        identity=identity,
        allow_partial=allow_partial,
        to=log_moment(to),
    )
    if replace and not yes:
        names = [_table_text(name, request.scope.prefix) for name in request.names.values()]
        confirm_deletion(" and ".join(names) or f"{scope.keys_text()} in the backup's range", url)
    try:
        with workers.executor() as executor:
            carry_out("restore", partial(run_restore, request), as_json=as_json, executor=executor)
    except PartsLost as error:
        _show_losses(error, as_json=as_json)
        raise typer.Exit(FAILED) from None


def _refuse_empty(scope: ScopeFlags) -> None:
    refuse_empty("leave the option out if you want no limit", prefix=scope.prefix, start=scope.start, end=scope.end)


def _give_up(source: str | None, url: str, scope: ScopeFlags, tables: list[str], *, as_json: bool) -> None:
    from pytikv.backup.commands.give_up import give_up
    from pytikv.backup.plan.requests import Scope

    markers = give_up(url, Scope(**scope.arguments()), tables, source)
    given_up = [str(marker) for marker in markers]
    if as_json:
        output.print_json({"given_up": given_up})
    elif given_up:
        output.line("\n".join(f"gave up {run}" for run in given_up))
        output.note("the data is incomplete: check the tables with `pytikv table check --tables MODULE`")
        if any(marker.follows for marker in markers):
            output.note("the copy holds back garbage collection in its source until its --hold-gc has passed")
    else:
        output.line("there is no unfinished restore or copy to give up")


def _table_text(name: str, prefix: bytes | None) -> str:
    return f"table {name} with the prefix {escape(prefix)}" if prefix else f"table {name}"


def _renaming(tables: list[str] | None, new_name: str | None) -> dict[str, str] | None:
    if new_name is None:
        return None
    if tables is None or len(tables) != 1:
        raise Failure("--as needs exactly one --table", code=USAGE)
    return {tables[0]: new_name}


def _advice_for(name: str, prefix: bytes) -> str:
    options = f"--table {name} --prefix {shlex.quote(escape(prefix))}" if prefix else f"--table {name}"
    return (
        f"{_table_text(name, prefix)} has lost keys: restore it from another backup with {options} --replace, or keep "
        "what is left with `pytikv table check --tables MODULE --repair`"
    )


def _show_losses(error: PartsLost, *, as_json: bool) -> None:
    if as_json:
        lost = [{"kind": span.kind, "start": escape(span.start), "end": escape(span.end)} for span in error.lost]
        record = {"pairs": error.pairs, "lost": lost, "tables": error.tables, "problems": error.problems}
        prefixes = {name: list(map(escape, of_name)) for name, of_name in error.prefixes.items()}
        output.print_json(record | {"unknown": error.unknown, "prefixes": prefixes})
        return
    output.line(f"restored {output.amount(error.pairs, 'pair')}")
    output.line("\n".join([*error.problems, *(f"lost: {span}" for span in error.lost)]))
    for doubt in error.unknown:
        output.line(f"unknown: {doubt}")
    for name, of_name in error.prefixes.items():
        for prefix in of_name:
            output.line(_advice_for(name, prefix))
    what = "damaged file" if error.unknown else "damaged part"
    output.note(f"error: the restore has finished without {output.amount(len(error.problems), what)}")


@command(
    "pytikv copy embedded:///var/lib/app tikv://pd1:2379/shop",
    "pytikv copy tikv://old-pd:2379/shop tikv://new-pd:2379/shop --follow",
)
def copy(
    from_url: Annotated[str, typer.Argument(description="The store to read.")],
    to_url: Annotated[str, typer.Argument(description="The store to write. Its range must be empty.")],
    replace: ReplaceOption = False,
    yes: YesOption = False,
    allow_old: Annotated[
        bool, typer.Option("--allow-old", description="Continue a copy that began more than an hour ago.")
    ] = False,
    scope: ScopeFlags = ScopeFlags(),
    start_over: StartOverOption = False,
    as_json: JsonOption = False,
    follower: FollowFlags = FollowFlags(),
    finish: Annotated[
        bool,
        typer.Option(
            "--finish",
            description="Like --follow with Ctrl-C: catch up, and finish the copy.",
            rich_help_panel="Following",
        ),
    ] = False,
    workers: WorkerFlags = WorkerFlags(),
) -> None:
    """Copy a keyspace into another one, like backup and restore without files.

    The stores may differ in kind and API version. The same command continues an interrupted copy, at its timestamp.
    With --follow, it then applies all commits. Ctrl-C or --finish finishes the copy for good, once the source has been
    quiet for 10 seconds. SIGTERM only pauses it.
    """
    from pytikv.backup import copy
    from pytikv.backup.follow import mirror

    if replace:
        _refuse_empty(scope)
    if replace and not yes:
        confirm_deletion(scope.keys_text(), to_url)
    if finish:
        follower = dataclasses.replace(follower, follow=True)
    with workers.executor() as executor, following(follower) as how:
        if how and finish:
            how.stop()
        call = partial(copy, from_url, to_url, start_over=start_over, replace=replace, allow_old=allow_old)
        carry_out("copy", call, as_json=as_json, executor=executor, follow=how or False, **scope.arguments())
    if how:
        with unless_unread():
            output.warn(
                f"the source was quiet for {mirror.QUIET_S:g} s, but the copy cannot see a program that writes less "
                "often: `pytikv verify FROM_URL --against TO_URL` finds such writes"
            )
