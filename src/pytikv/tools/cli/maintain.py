"""`maintain`: collect garbage, sweep tables, and watch for overdue maintenance."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv._support.signals import handling
from pytikv.tools.cli import output
from pytikv.tools.cli.duty_flags import DutyFlags
from pytikv.tools.cli.failures import INTERRUPTED, USAGE, Failure, for_commands
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command, metrics_address
from pytikv.tools.cli.session import refuse_missing

if TYPE_CHECKING:
    from pytikv.rt.interface import Runtime
    from pytikv.tools.maintain.maintainer import MaintenancePlan
    from pytikv.tools.maintain.status import Event, Status


@command(
    "pytikv maintain --tables shop.tables --metrics 0.0.0.0:9464",
    "pytikv maintain --tables shop.tables --backups s3://backups/shop --once",
)
def maintain(
    flags: DutyFlags = DutyFlags(),
    once: Annotated[bool, typer.Option("--once", description="Run each task once and exit, as for cron.")] = False,
    every: Annotated[float, typer.Option(ge=0.1, le=3600, description="Pause between two sweeps or checks.")] = 60.0,
    gc_every: Annotated[
        float, typer.Option(ge=1, le=43_200, description="Pause between two garbage collections.")
    ] = 300.0,
    metrics: Annotated[
        str | None,
        typer.Option(
            metavar="[HOST:]PORT", description="Serve /metrics, /health and /ready. The host defaults to 127.0.0.1."
        ),
    ] = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Keep a store healthy: collect garbage, sweep the tables of --tables, and report overdue maintenance.

    The findings are those of `pytikv doctor`. Any number of instances may run, and one of them works at a time. Garbage
    collection is left to TiDB where TiDB runs. The command retries after errors, and ends with code 0 on Ctrl-C or
    SIGTERM.

    With --once, the exit code says whether the work has succeeded. In a cluster, it takes at least 100 seconds.
    """
    from pytikv.client.base import client_config
    from pytikv.tools.maintain.maintainer import MaintenancePlan, Pauses, maintain_once
    from pytikv.tools.maintain.status import Status

    if once and metrics is not None:
        raise Failure("--metrics cannot be combined with --once", advice="schedule `pytikv doctor` instead", code=USAGE)
    refuse_missing(url)
    target, config = client_config(url, {})
    plan = MaintenancePlan(target, config, flags.scope(for_sweeps=True), Pauses(every, gc_every))
    named = dataclasses.replace(target, keyspace=config.keyspace)
    status = Status(str(named), functools.partial(_show, as_json=as_json))
    if not once:
        _serve(plan, status, metrics)
    elif not _run_until_signal(lambda rt: maintain_once(rt, plan, status)):
        raise typer.Exit(INTERRUPTED)
    elif failures := status.failures():
        raise Failure(f"these tasks have failed: {', '.join(failures)}")


def _serve(plan: MaintenancePlan, status: Status, metrics: str | None) -> None:
    from pytikv.tools.maintain.maintainer import maintain as keep_healthy

    if metrics is None:
        _run_until_signal(lambda rt: keep_healthy(rt, plan, status))
        return
    host, port = metrics_address(metrics)
    from pytikv.tools.maintain.endpoints import Endpoints

    endpoints = Endpoints(status, port, host)
    with endpoints:
        output.note(f"metrics at {endpoints.url}")
        _run_until_signal(lambda rt: rt.gather(keep_healthy(rt, plan, status), endpoints.beat(rt)))


def _run_until_signal(work: Callable[[Runtime], Coroutine[Any, Any, object]]) -> bool:
    """Run `work` in an event loop. Return False if Ctrl-C or SIGTERM has ended it."""
    import asyncio

    from pytikv.rt.aio import AioRuntime

    async def main() -> bool:
        loop, rt = asyncio.get_running_loop(), AioRuntime()
        task = loop.create_task(work(rt))

        def stop() -> None:
            # A second signal must not interrupt the clean-up, which takes a few seconds at most.
            if not task.cancelling():
                task.cancel()

        with handling(lambda *_: loop.call_soon_threadsafe(stop), signal.SIGINT, signal.SIGTERM):
            try:
                with contextlib.suppress(asyncio.CancelledError):
                    await task
            finally:
                await rt.close()
        return not task.cancelled()

    return asyncio.run(main())


def _show(event: Event, *, as_json: bool) -> None:
    if as_json:
        output.print_json({"event": event.name, **event.facts})
    elif event.name in ("failure", "finding"):
        output.note(for_commands(event.text))
    else:
        output.line(event.text)
    sys.stdout.flush()
