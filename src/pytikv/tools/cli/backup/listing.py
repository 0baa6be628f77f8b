"""`backups`: list the backups below a folder, check the age of the newest, and delete old ones."""

from __future__ import annotations

import dataclasses
import datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.settings.units import size_text
from pytikv.tools.cli import output
from pytikv.tools.cli.backup.runs import duration
from pytikv.tools.cli.confirmation import YesOption, require_terminal
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import JsonOption, command

if TYPE_CHECKING:
    from pytikv.backup import BackupInfo


@command(
    "pytikv backups s3://backups/shop/nightly --max-age 26h", "pytikv backups /mnt/backups --prune --keep 7 --dry-run"
)
def backups(
    root: Annotated[str, typer.Argument(description="Folder that holds the backups: a path or a URL.")],
    max_age: Annotated[
        str | None,
        typer.Option(
            metavar="AGE", description="Fail unless a complete backup or its log is newer than this, such as 26h."
        ),
    ] = None,
    allow_empty: Annotated[
        bool, typer.Option("--allow-empty", description="For --max-age, also count backups without any data.")
    ] = False,
    prune: Annotated[bool, typer.Option("--prune", description="Delete old backups. Needs --keep.")] = False,
    keep: Annotated[
        int | None, typer.Option(ge=1, description="Number of complete backups to keep for each source.")
    ] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", description="Only show what --prune would delete.")] = False,
    yes: YesOption = False,
    as_json: JsonOption = False,
) -> None:
    """List the backups below a folder with their state, time, size and origin, oldest first.

    The data files are not read; `pytikv verify` does that. --prune never deletes the newest complete backup of a
    source, a running backup, or a file of another program.
    """
    from pytikv.backup import list_backups, prune_backups

    limit = None if max_age is None else duration(max_age)
    if max_age is not None and limit is None:
        raise Failure(f"--max-age must be a duration such as 90m, 26h or 8d, not {max_age!r}", code=USAGE)
    if allow_empty and limit is None:
        raise Failure("--allow-empty needs --max-age", code=USAGE)
    if prune != (keep is not None) or (dry_run and not prune):
        raise Failure("--prune and --keep must be given together, and --dry-run needs both", code=USAGE)
    pruned = [] if keep is None else prune_backups(root, keep=keep, dry_run=dry_run, confirm=None if yes else _ask)
    kept = [info for info in list_backups(root) if info not in pruned]
    action = "would be deleted" if dry_run else "deleted"
    _show([*((info, action) for info in pruned), *((info, None) for info in kept)], as_json=as_json)
    if limit is not None:
        _check_age(kept, limit, f"--max-age {max_age}", allow_empty=allow_empty)


def _ask(expired: list[BackupInfo]) -> bool:
    require_terminal("backups")
    output.note("\n".join(f"{info.folder} ({_time(info)} UTC, {info.state})" for info in expired))
    return typer.confirm(f"Delete {output.amount(len(expired), 'backup')}?", abort=True, err=True)


def _show(found: list[tuple[BackupInfo, str | None]], *, as_json: bool) -> None:
    if as_json:
        for info, action in found:
            output.print_json(_record(info) | {"action": action})
    elif not found:
        output.note("there are no backups")
    else:
        rows = [_row(info, action) for info, action in found]
        output.table(["folder", "state", "time (UTC)", "origin", "holds", "size"], rows, right=5)
        for info, action in found:
            if info.problem and not action:
                output.note(f"warning: {info.problem}")
            if info.ended and not action:
                output.note(f"the log in {info.folder} cannot be continued, because {info.ended}")


def _record(info: BackupInfo) -> dict[str, Any]:
    times = {"time": info.time, "until": info.until}
    return dataclasses.asdict(info) | {name: at and at.isoformat(timespec="milliseconds") for name, at in times.items()}


def _row(info: BackupInfo, action: str | None) -> list[str]:
    holds = [] if info.pairs is None else [output.amount(info.pairs, "pair")]
    holds += [f"only {kind}" for kind in info.kinds if len(info.kinds) == 1]
    holds += [name for name, applies in (("a range", info.partial), ("encrypted", info.encrypted)) if applies]
    origin = info.origin or ""
    if info.keyspace and not origin.endswith(f"/{info.keyspace}"):
        origin += f" ({info.keyspace})"
    return [info.folder, action or info.state, _time(info), origin, ", ".join(holds), size_text(info.stored_bytes)]


def _time(info: BackupInfo) -> str:
    return " to ".join(f"{moment:%Y-%m-%d %H:%M:%S}" for moment in (info.time, info.until) if moment)


def _check_age(found: list[BackupInfo], limit: datetime.timedelta, option: str, *, allow_empty: bool) -> None:
    from pytikv.backup.listing import newest_backup

    latest = newest_backup(found, allow_empty=allow_empty)
    if latest is None and any(info.state == "empty" for info in found):
        raise Failure("there is no complete backup with data", advice="if the store has none yet, add --allow-empty")
    if latest is None:
        raise Failure("there is no complete backup")
    newest, end = latest
    if datetime.datetime.now(datetime.UTC) - end > limit:
        raise Failure(f"the newest complete backup, {newest.folder} of {_time(newest)} UTC, is older than {option}")
