"""`backup` and `verify`: save everything in a store, and check what was saved."""

from functools import partial
from typing import Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.backup.following import LogFlags, following
from pytikv.tools.cli.backup.runs import (
    IdentityOption,
    SaveScopeFlags,
    ScopeFlags,
    StartOverOption,
    ToOption,
    carry_out,
    log_moment,
    moment,
)
from pytikv.tools.cli.failures import FAILED
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.workers import WorkerFlags


@command(
    "pytikv backup s3://backups/shop/nightly/2026-12-25 --rate 20MB",
    "pytikv backup /mnt/nightly --kind txn",
    "pytikv backup before-the-delete --at 5m",
    "pytikv backup s3://backups/shop/logs/week-52 --follow",
)
def backup(
    destination: Annotated[
        str, typer.Argument(description="New or empty folder: a path, or a URL such as s3://BUCKET/NAME.")
    ],
    scope: SaveScopeFlags = SaveScopeFlags(),
    start_over: StartOverOption = False,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            description="Save a past moment: a time with a zone, a timestamp, or 5m for five minutes ago.",
        ),
    ] = None,
    encrypt_to: Annotated[
        list[str] | None,
        typer.Option(metavar="RECIPIENT", description="Encrypt to this public key of age or SSH. May be repeated."),
    ] = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
    follower: LogFlags = LogFlags(),
    workers: WorkerFlags = WorkerFlags(),
) -> None:
    """Save a keyspace while programs use it: transactional data at one timestamp, raw data with its expiry times.

    The same command continues an interrupted backup. With --follow, it then writes all commits into a log, for
    `restore --to`. Ctrl-C or SIGTERM catches up to that moment, and the same command continues the log.
    """
    from pytikv.backup import backup

    with workers.executor() as executor, following(follower) as how:
        past = None if at is None else moment("--at", at)
        call = partial(
            backup, url, destination, start_over=start_over, at=past, encrypt_to=encrypt_to, follow=how or False
        )
        carry_out("backup", call, as_json=as_json, executor=executor, **scope.arguments())


@command(
    "pytikv verify /mnt/nightly",
    "pytikv verify /mnt/nightly --against embedded:///var/lib/drill",
    "pytikv verify tikv://old-pd:2379/shop --against tikv://new-pd:2379/shop",
)
def verify(
    source: Annotated[str, typer.Argument(description="Folder of the backup, or the URL of a copy's source.")],
    against: Annotated[
        str | None, typer.Option(metavar="URL", description="Compare the contents with this store.")
    ] = None,
    same_ts: Annotated[
        bool,
        typer.Option(
            "--same-ts",
            description="Compare with the database that was backed up, as of the backup's timestamp, or of --to.",
        ),
    ] = False,
    identity: IdentityOption = None,
    scope: ScopeFlags = ScopeFlags(),
    as_json: JsonOption = False,
    to: ToOption = None,
) -> None:
    """Read a whole backup and check it. The exit code is 1 if anything is damaged, missing or different.

    To check a copy, give the URL of its source instead of a folder, and the URL of the copy as --against. This also
    works while `copy --follow` runs.
    """
    from pytikv.backup import VerifyFailed, verify

    limit = output.limit_of(None)
    problems: list[str] = []

    def found(problem: str) -> None:
        if not limit and not as_json:
            output.line(problem)
        elif not limit or len(problems) < limit:
            problems.append(problem)

    call = partial(verify, source, against, same_ts=same_ts, identity=identity, to=log_moment(to), on_problem=found)
    try:
        carry_out("verify", call, as_json=as_json, **scope.arguments())
    except VerifyFailed as error:
        if as_json:
            output.print_json({"problem_count": error.count, "problems": problems})
        else:
            for problem in problems:
                output.line(problem)
            shown = f"; the first {limit} are shown" if 0 < limit < error.count else ""
            output.note(f"error: {output.amount(error.count, 'problem')} found{shown}")
            for note in getattr(error, "__notes__", ()):
                output.note(note)
        raise typer.Exit(FAILED) from None
