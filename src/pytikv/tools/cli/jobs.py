"""`jobs ls`, `limit`, `cancel` and `forget`: the jobs of a store or a folder, from any machine."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Coroutine, Iterator
from typing import TYPE_CHECKING, Annotated, Any, Final, Protocol

import typer

from pytikv.settings.units import parse_rate, size_text
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.session import admin_client

if TYPE_CHECKING:
    from pytikv import TransactionClient
    from pytikv.jobs.checkpoints import Directory
    from pytikv.jobs.status import JobStatus


_COLUMNS: Final = ["job", "done", "speed", "limit", "time left", "last step"]
_MAX_OTHER_KEYS: Final = 10_000
_STALLED_S: Final = 60
"""After this many seconds without a step, a job is listed without a speed and without an estimate of the time left."""

JobArgument = Annotated[str, typer.Argument(metavar="JOB", description="The name that `pytikv jobs ls` shows.")]
FolderOption = Annotated[
    str | None,
    typer.Option(
        "--folder", metavar="FOLDER", description="Use the jobs in this backup folder instead of those in the database."
    ),
]
TableOption = Annotated[
    str | None,
    typer.Option("--table", metavar="TABLE", description="The job's table, if several tables have a job of that name."),
]


class _Jobs(Protocol):
    """Where jobs keep their progress."""

    def statuses(self) -> list[JobStatus]: ...

    def limit(self, name: str, rate: float | None) -> None: ...

    def cancel(self, name: str) -> None: ...


class _StoreJobs:
    """The jobs of a store, or of one of its tables. `statuses` finds those that the other methods take."""

    def __init__(self, db: TransactionClient, table: str | None) -> None:
        self._db = db
        self._table = table
        self._directories: dict[tuple[str, bool], Directory] = {}
        """By the name of a job, and whether it has ended."""

    def statuses(self) -> list[JobStatus]:
        from pytikv.jobs.stored import jobs_in

        found = []
        for directory in self._all_directories():
            for job in self._call(jobs_in, [directory]):
                # An export's name comes from its target, so no later job may ever replace a cancelled record.
                can_be_forgotten = job.once or job.label.kind == "export"
                if self._table in (None, job.label.table) and (can_be_forgotten or not _has_ended(job)):
                    self._directories[job.label.name, _has_ended(job)] = directory
                    found.append(job)
        return sorted(found, key=lambda job: job.label)

    def _all_directories(self) -> set[Directory]:
        from pytikv.jobs.stored import known_directories
        from pytikv.model.storage.job_ledgers import directory_of
        from pytikv.model.upkeep.discovery import stored_tables

        # A restored table may have brought jobs that no call has used in this store.
        tables, _ = self._call(functools.partial(stored_tables, max_other_keys=_MAX_OTHER_KEYS))
        return {*self._call(known_directories), *(directory_of(table.place) for table in tables)}

    def limit(self, name: str, rate: float | None) -> None:
        from pytikv.jobs.stored import limit_job

        self._call(limit_job, name, rate, self._directories[name, False])

    def cancel(self, name: str) -> None:
        from pytikv.jobs.stored import cancel_job
        from pytikv.model.migrations.runner.backfills import is_of_migration

        directory = self._directories[name, False]
        if self._call(is_of_migration, name, directory):
            raise Failure(
                f"job {name!r} is the Backfill of a migration, which would change rows twice if its checkpoints were "
                "deleted",
                advice=(
                    "stop the process that runs it, or slow it down with `pytikv jobs limit`. To abandon it, add a "
                    "Cancel step in a new migration"
                ),
            )
        self._call(cancel_job, name, directory)

    def forget(self, name: str) -> None:
        from pytikv.jobs.stored import free_name

        self._call(free_name, name, self._directories[name, True])

    def _call[T](self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        from pytikv.client.txn.for_tables.access import core_of, runtime_of

        return runtime_of(self._db).run(function(core_of(self._db), *arguments))


@contextlib.contextmanager
def _opened(url: str, folder: str | None, table: str | None = None) -> Iterator[_Jobs]:
    if folder is None:
        with admin_client(url) as db:
            yield _StoreJobs(db, table)
        return
    from pytikv.backup.folder.folders import Folder
    from pytikv.backup.folder.ledger import FolderJobs

    with Folder(folder) as opened:
        yield FolderJobs(opened)


@command(
    "pytikv jobs ls", "pytikv jobs ls --url tikv://pd1:2379/shop --json", "pytikv jobs ls --folder /backups/monday"
)
def ls(url: UrlOption = DEFAULT_URL, folder: FolderOption = None, as_json: JsonOption = False) -> None:
    """List the unfinished jobs with their progress, speed and time left, and those that ran with once=True.

    If the last step of a job was minutes ago, no process is running it. To resume it, repeat the call or command that
    began it.
    """
    with _opened(url, folder) as place:
        found = [job for job in place.statuses() if job.once or not _has_ended(job)]
    output.listing(map(_record, found), _COLUMNS, list(map(_row, found)), as_json=as_json)


@command("pytikv jobs limit slugs 5000", "pytikv jobs limit restore:1f0c9a2b 20MB")
def limit(
    name: JobArgument,
    rate: Annotated[
        str,
        typer.Argument(description="Rows per second, or bytes such as 20MB for a backup, restore or copy; or none."),
    ],
    url: UrlOption = DEFAULT_URL,
    folder: FolderOption = None,
    table: TableOption = None,
    as_json: JsonOption = False,
) -> None:
    """Change the rate of a running job. The limit applies within seconds, and lasts until the job is resumed."""
    wanted = parse_rate(rate)
    if wanted is None and rate != "none":
        raise Failure(f"RATE must be a number such as 5000 or 20MB, or none, not {rate!r}", code=USAGE)
    with _opened(url, folder, table) as place:
        unit = _find(place, name).label.unit
        if unit != "bytes" and "b" in rate.lower():
            raise Failure(f"job {name!r} counts {unit}, not bytes", advice=f"give {unit} per second", code=USAGE)
        place.limit(name, wanted)
    text = f"job {name} has no limit" if wanted is None else f"job {name} is limited to {_speed(wanted, unit)}"
    output.result({"name": name, "rate": wanted, "unit": unit}, text, as_json=as_json)


@command("pytikv jobs cancel slugs", "pytikv jobs cancel build:user.age --yes")
def cancel(
    name: JobArgument,
    yes: YesOption = False,
    url: UrlOption = DEFAULT_URL,
    folder: FolderOption = None,
    table: TableOption = None,
    as_json: JsonOption = False,
) -> None:
    """Stop a job and delete its checkpoints, so that the next call starts over. Its writes are not undone.

    A job with once=True starts again only after `jobs forget`. A backup, restore, copy or export only stops: it stays
    unfinished, and the same command continues it.
    """
    with _opened(url, folder, table) as place:
        status = _find(place, name)
        if not yes:
            confirm_deletion(f"the job {name}", url if folder is None else "its folder")
        place.cancel(name)
    done = _amount(status.units, status.label.unit)
    output.result(_record(status), f"cancelled job {name} after {done}", as_json=as_json)


@command("pytikv jobs forget prices-2027", "pytikv jobs forget prices-2027 --table product --yes")
def forget(
    name: JobArgument,
    yes: YesOption = False,
    url: UrlOption = DEFAULT_URL,
    table: TableOption = None,
    as_json: JsonOption = False,
) -> None:
    """Free the name of a finished or cancelled job with once=True.

    The next call with that name is a new job, which changes all matching rows again. This also deletes the record of
    an export that was cancelled while no process was running it.
    """
    with admin_client(url) as db:
        place = _StoreJobs(db, table)
        status = _find(place, name, has_ended=True)
        if not yes:
            confirm_deletion(f"the record of the {status.state} job {name}", url)
        place.forget(name)
    output.result(_record(status), f"forgot the {status.state} job {name}", as_json=as_json)


def _has_ended(status: JobStatus) -> bool:
    return status.state != "unfinished"


def _find(place: _Jobs, name: str, *, has_ended: bool = False) -> JobStatus:
    named = [status for status in place.statuses() if status.label.name == name]
    found = [status for status in named if _has_ended(status) == has_ended]
    if len(found) > 1:
        tables = ", ".join(status.label.table for status in found)
        raise Failure(f"several tables have a job {name!r}: {tables}", advice="choose one with --table", code=USAGE)
    if found:
        return found[0]
    if named and has_ended:
        raise Failure(f"job {name!r} is unfinished", advice=f"stop it first with `pytikv jobs cancel {name}`")
    state = "finished or cancelled" if has_ended else "unfinished"
    raise Failure(f"there is no {state} job {name!r}", advice="`pytikv jobs ls` lists them")


def _seconds_left(status: JobStatus) -> float | None:
    return None if status.idle > _STALLED_S else status.seconds_left


def _record(status: JobStatus) -> dict[str, Any]:
    figures = {name: value for name, value in status._asdict().items() if name != "label"}
    return {**status.label._asdict(), **figures, "seconds_left": _seconds_left(status)}


def _row(status: JobStatus) -> list[str]:
    unit, left = status.label.unit, _seconds_left(status)
    done = _amount(status.units, unit)
    if _has_ended(status):
        return [status.label.name, f"{done} ({status.state})", "-", "-", "-", f"{_clock(status.idle)} ago"]
    if status.units_left:
        done += f" ({100 * status.units // (status.units + status.units_left)}%)"
    return [
        status.label.name,
        done,
        "-" if status.idle > _STALLED_S else _speed(status.speed, unit),
        "-" if status.rate is None else _speed(status.rate, unit),
        "-" if left is None else _clock(left),
        f"{_clock(status.idle)} ago",
    ]


def _amount(units: float, unit: str) -> str:
    return size_text(units) if unit == "bytes" else output.amount(round(units), unit.removesuffix("s"))


def _speed(units: float, unit: str) -> str:
    return f"{_amount(units, unit)}/s"


def _clock(seconds: float) -> str:
    minutes, rest = divmod(round(seconds), 60)
    return f"{minutes // 60}:{minutes % 60:02}:{rest:02}"


@command(panels={"Jobs": [ls, limit, cancel, forget]}, needs_subcommand=True)
def jobs() -> None:
    """List, limit and cancel the long jobs of a store, such as index builds and restores."""
