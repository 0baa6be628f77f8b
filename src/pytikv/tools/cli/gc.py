"""`gc`: remove old versions of transactional data and of API v2's raw data, once or regularly."""

from __future__ import annotations

import dataclasses
import time
from typing import TYPE_CHECKING, Annotated, Final

import typer

from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.client.txn.gc import life_times
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.errors import TikvError
from pytikv.settings.url import parse_target
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion
from pytikv.tools.cli.duty_flags import LifeTimeOption
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.session import admin_client

if TYPE_CHECKING:
    from pytikv import GcReport, Progress, TransactionClient

_WAITING: Final = "waiting up to 100 s, until all readers know the new safe point"


@command(
    "pytikv gc --life-time 600",
    "pytikv gc --every 300 --url tikv://pd1:2379,pd2:2379 --json",
    "pytikv gc --delete-barrier yearly-report@shop",
)
def gc(
    life_time: LifeTimeOption = 600.0,
    every: Annotated[float | None, typer.Option(ge=1, description="Repeat after this many seconds.")] = None,
    delete_barrier: Annotated[
        str | None,
        typer.Option(metavar="NAME", description="Only delete this barrier. Give its full name, as `doctor` shows it."),
    ] = None,
    yes: YesOption = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Remove versions that were replaced longer ago than the life time, in all keyspaces.

    Older snapshots can then no longer be read. In a cluster this takes at least 100 seconds, because all readers must
    learn the new safe point first. The stores then remove the versions in the background. With --every, the command
    runs until it is interrupted, and reports and retries failures. It then protects a life time of more than ten
    minutes from other collections, with a barrier.
    """
    if delete_barrier is not None and every is not None:
        raise Failure("--delete-barrier cannot be combined with --every", code=USAGE)
    with admin_client(url) as client:
        if delete_barrier is not None:
            _delete_barrier(client, delete_barrier, url, yes=yes)
            output.result({"deleted": delete_barrier}, f"the barrier {delete_barrier!r} is deleted", as_json=as_json)
            return
        if every is not None:
            # The task ends with the client.
            backend = backend_of(core_of(client))
            backend.rt.spawn(life_times.protect_regularly(backend, life_time), name="protect the GC life time")
        while True:
            try:
                report = _collect(client, life_time, waits=parse_target(url).scheme != "embedded")
                if every is not None:
                    report = dataclasses.replace(report, blocker=life_times.other_blocker(report.blocker, life_time))
                _show(report, as_json=as_json)
            except TikvError as error:
                if every is None:
                    raise
                output.note(f"failed, will be retried: {error}")
            if every is None:
                return
            time.sleep(every)


def _delete_barrier(client: TransactionClient, name: str, url: str, *, yes: bool) -> None:
    names = _barrier_names(client)
    if name not in names:
        advice = "`pytikv doctor` names those that hold the collection back"
        if similar := sorted(one for one in names if one.rpartition("@")[0] == name):
            advice = f"add its keyspace, as in {' or '.join(map(repr, similar))}"
        raise Failure(f"there is no barrier {name!r}", advice=advice)
    if not yes:
        confirm_deletion(f"the barrier {name!r}", url)
    client.delete_gc_barrier(StoredName(name))
    if name in _barrier_names(client):
        advice = "name the keyspace of the barrier in the URL, or stop the program that renews it"
        raise Failure(f"the barrier {name!r} is still there", advice=advice)


def _barrier_names(client: TransactionClient) -> set[str]:
    backend = backend_of(core_of(client))
    barriers = runtime_of(client).run(backend.gc_barriers(backend.rt.now() + client.config.timeout))
    return {barrier.name for barrier in barriers}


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
