"""`gc`: remove old versions of transactional data and of API v2's raw data, once or regularly."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from pytikv.errors import TikvError
from pytikv.settings.url import parse_target
from pytikv.tools.cli import output
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.session import transaction_client

if TYPE_CHECKING:
    from pytikv import GcReport, Progress, TransactionClient

_WAITING: Final = "waiting up to 100 s, until all readers know the new safe point"


@command("pytikv gc --life-time 600", "pytikv gc --every 300 --url tikv://pd1:2379,pd2:2379 --json")
def gc(
    life_time: Annotated[
        float, typer.Option(min=0, help="Seconds to keep old versions. Must exceed the longest transaction.")
    ] = 600.0,
    every: Annotated[float | None, typer.Option(min=1, help="Repeat after this many seconds.")] = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Remove versions that were replaced longer ago than the life time, in all keyspaces.

    Older snapshots can then no longer be read. In a cluster this takes at least 100 seconds, because all readers must
    learn the new safe point first. The stores then remove the versions in the background. With --every, the command
    runs until it is interrupted, and reports and retries failures.
    """
    with transaction_client(url, reads=True) as client:
        while True:
            try:
                _show(_collect(client, life_time, waits=parse_target(url).scheme != "embedded"), as_json=as_json)
            except TikvError as error:
                if every is None:
                    raise
                output.note(f"failed, will be retried: {error}")
            if every is None:
                return
            time.sleep(every)


def _collect(client: TransactionClient, life_time: float, *, waits: bool) -> GcReport:
    with output.progress(known=False) as bar:
        task = bar.add_task(_WAITING if waits else "collecting", total=None, detail="")
        if waits and bar.disable:
            output.note(_WAITING)

        def tell(progress: Progress) -> None:
            detail = f"{progress.regions:,} regions, {progress.items:,} locks"
            bar.update(task, description="resolving locks", detail=detail)

        return client.gc(life_time, on_progress=tell)


def _show(report: GcReport, *, as_json: bool) -> None:
    if as_json:
        output.print_json(report)
        return
    when = output.time_text(report.safe_point)
    output.line(
        f"safe point {report.safe_point} ({when} UTC), {output.amount(report.resolved_locks, 'lock')} resolved in "
        f"{output.amount(report.regions, 'region')}"
    )
    if report.blocker:
        output.note(f"held back by {report.blocker}; the target was {report.target}")
