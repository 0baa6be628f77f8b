"""`jobs ls`, `jobs limit` and `jobs cancel`: the unfinished jobs of a store, from any machine."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeVar

import typer

from pytikv.settings.units import parse_rate, size_text
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.session import transaction_client

if TYPE_CHECKING:
    from pytikv import TransactionClient
    from pytikv.jobs.stored import JobStatus

T = TypeVar("T")

_COLUMNS: Final = ["job", "done", "speed", "limit", "time left", "last step"]
_STALLED_S: Final = 60
"""After this many seconds without a step, a job is listed without a speed and without an estimate of the time left."""

JobArgument = Annotated[str, typer.Argument(metavar="JOB", help="The name that `pytikv jobs ls` shows.")]


@command("pytikv jobs ls", "pytikv jobs ls --url tikv://pd1:2379/shop --json")
def ls(url: UrlOption = DEFAULT_URL, as_json: JsonOption = False) -> None:
    """List the unfinished jobs with their progress, speed and time left.

    If the last step of a job was minutes ago, no program runs it. The call or command that began it continues it.
    """
    from pytikv.jobs.stored import list_jobs

    with transaction_client(url, reads=True) as db:
        found = _call(db, list_jobs)
    output.listing(map(_record, found), _COLUMNS, list(map(_row, found)), as_json=as_json)


@command("pytikv jobs limit slugs 5000", "pytikv jobs limit restore:1f0c9a2b 20MB")
def limit(
    name: JobArgument,
    rate: Annotated[str, typer.Argument(help="Rows per second, or bytes such as 20MB for a restore or copy; or none.")],
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Change the rate of a running job. It applies within seconds, and until the job is called again."""
    from pytikv.jobs.stored import limit_job

    wanted = parse_rate(rate)
    if wanted is None and rate != "none":
        raise Failure(f"RATE must be a number such as 5000 or 20MB, or none, not {rate!r}", code=USAGE)
    with transaction_client(url, reads=True) as db:
        unit = _find(db, name).label.unit
        if unit != "bytes" and "b" in rate.lower():
            raise Failure(f"job {name!r} counts {unit}, not bytes", advice=f"give {unit} per second", code=USAGE)
        _call(db, limit_job, name, wanted)
    text = f"job {name} has no limit" if wanted is None else f"job {name} is limited to {_speed(wanted, unit)}"
    output.result({"name": name, "rate": wanted, "unit": unit}, text, as_json=as_json)


@command("pytikv jobs cancel slugs", "pytikv jobs cancel build:user.age --yes")
def cancel(
    name: JobArgument, yes: YesOption = False, url: UrlOption = DEFAULT_URL, as_json: JsonOption = False
) -> None:
    """Stop a job and delete its positions, so that it would start again. What it has written stays.

    A restore or a copy only stops: its range stays unfinished, and the same command continues it.
    """
    from pytikv.jobs.stored import cancel_job

    with transaction_client(url, reads=True) as db:
        status = _find(db, name)
        if not yes:
            confirm_deletion(f"the job {name}", url)
        _call(db, cancel_job, name)
    done = _amount(status.units, status.label.unit)
    output.result(_record(status), f"cancelled job {name} after {done}", as_json=as_json)


def _call(db: TransactionClient, function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
    from pytikv.client.txn.for_tables.access import core_of, runtime_of

    return runtime_of(db).run(function(core_of(db), *arguments))


def _find(db: TransactionClient, name: str) -> JobStatus:
    from pytikv.jobs.stored import list_jobs

    for status in _call(db, list_jobs):
        if status.label.name == name:
            return status
    raise Failure(f"there is no unfinished job {name!r}", advice="`pytikv jobs ls` lists them")


def _seconds_left(status: JobStatus) -> float | None:
    return None if status.idle > _STALLED_S else status.seconds_left


def _record(status: JobStatus) -> dict[str, Any]:
    figures = {name: value for name, value in status._asdict().items() if name != "label"}
    return {**status.label._asdict(), **figures, "seconds_left": _seconds_left(status)}


def _row(status: JobStatus) -> list[str]:
    unit, left = status.label.unit, _seconds_left(status)
    done = _amount(status.units, unit)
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


@command(panels={"Jobs": [ls, limit, cancel]}, needs_subcommand=True)
def jobs() -> None:
    """List, limit and cancel the long jobs of a store, such as index builds and restores."""
