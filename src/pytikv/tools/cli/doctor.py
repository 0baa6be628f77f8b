"""`doctor`: find problems of a cluster and of this process."""

from __future__ import annotations

import dataclasses
import os
import textwrap
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.duty_flags import DutyFlags
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytikv.settings.client_config import ClientConfig
    from pytikv.settings.url import Target
    from pytikv.tools.doctor.findings import CheckResult, Report
    from pytikv.tools.doctor.scope import Scope


_COLOURS = {"ok": "green", "info": "cyan", "warning": "yellow", "critical": "bold red", "unknown": "dim"}
_SIGNS = {"ok": "✓", "info": "i", "warning": "!", "critical": "✗", "unknown": "?"}


@command(
    "pytikv doctor",
    "pytikv doctor --tables shop.tables --backups s3://backups/shop",
    "pytikv doctor --url 'tikv://pd1:2379?ca=ca.pem' --json",
)
def doctor(
    flags: DutyFlags = DutyFlags(),
    url: UrlOption = DEFAULT_URL,
    timeout: Annotated[float, typer.Option(ge=1.0, le=3600.0, description="Total time limit in seconds.")] = 30.0,
    as_json: JsonOption = False,
) -> None:
    """Examine a cluster, this process, and overdue maintenance.

    It checks endpoints, TLS, versions, the clock, latency, stores, balance, locks and values, and then garbage
    collection, tables, jobs, restores, followers and backups. Without --tables, it checks the tables against their
    stored schemas.

    Each finding comes with evidence and advice. The command reads a limited part of the data and writes nothing.

    Exit codes: 0 healthy, 1 warnings, 2 critical findings. If a check is not possible, the output says why.
    """
    report = _examine(url, timeout, _scope(flags))
    if as_json:
        output.print_json(report.record())
    else:
        _print(report)
    raise typer.Exit(report.exit_code)


def _scope(flags: DutyFlags) -> Scope:
    try:
        return flags.scope()
    except Failure as failure:
        # The variable may be set for other commands, and a cluster must be examined even if a release is broken.
        if flags.tables is None or flags.tables != os.environ.get("PYTIKV_TABLES"):
            raise
        output.warn(f"{failure}, so the tables are checked against their stored schemas")
        return dataclasses.replace(flags, tables=None).scope()


def _examine(url: str, timeout_s: float, scope: Scope) -> Report:
    import asyncio

    from pytikv.client.base import client_config

    target, config = client_config(url, {})
    with output.task("Connecting") as update:
        return asyncio.run(_run(target, config, timeout_s, scope, lambda title: update(description=title)))


async def _run(
    target: Target, config: ClientConfig, timeout_s: float, scope: Scope, on_check: Callable[[str], None]
) -> Report:
    from pytikv.rt.aio import AioRuntime
    from pytikv.tools.doctor.examine import examine

    rt = AioRuntime()
    try:
        return await examine(rt, target, config, timeout_s=timeout_s, scope=scope, on_check=on_check)
    finally:
        await rt.close()


# --- rendering --------------------------------------------------------------------------------------------------------


def _print(report: Report) -> None:
    """Print the checks in two columns. Long lines are wrapped on a terminal only."""
    from rich.text import Text

    from pytikv.tools.cli.console import SafeConsole

    console = SafeConsole(highlight=False, soft_wrap=True)
    width = max(len(check.title) for check in report.checks)
    room = max(40, console.width - width - 4) if console.is_terminal else 10_000
    for check in report.checks:
        for number, (label, title, details) in enumerate(_entries(check)):
            colour = _COLOURS[label]
            is_loud = label in ("warning", "critical")
            head = Text.assemble((f"{_SIGNS[label]} ", colour), (f"{'' if number else check.title:<{width}}  ", "bold"))
            lines = textwrap.wrap(title, room)
            console.print(head.append(lines[0], style=colour if is_loud else ""))
            more = [part for line in details for part in textwrap.wrap(line, room, subsequent_indent="  ")]
            for line in [*lines[1:], *more]:
                console.print(Text(f"{' ' * (width + 4)}{line}", style="dim" if label in ("ok", "unknown") else ""))
    console.print(Text(f"\n{_summary(report)}", style=_COLOURS[report.severity.label]))


def _entries(check: CheckResult) -> list[tuple[str, str, list[str]]]:
    """Return (label, title, further lines) for each finding of a check."""
    if check.could_not:
        return [("unknown", f"not checked: {check.could_not}", [])]
    entries = []
    for finding in sorted(check.findings, key=lambda finding: -finding.severity):
        advice = [f"-> {finding.advice}"] if finding.advice else []
        entries.append((finding.severity.label, finding.title, [*finding.evidence, *advice]))
    return entries


def _summary(report: Report) -> str:
    from pytikv.tools.doctor.findings import Severity

    critical, warnings = report.count(Severity.CRITICAL), report.count(Severity.WARNING)
    unknown = sum(bool(check.could_not) for check in report.checks)
    seconds = sum(check.seconds for check in report.checks)
    verdict = "healthy" if not report.exit_code else f"{critical} critical, {warnings} warning{'s' * (warnings != 1)}"
    return f"\n{report.target}: {verdict}; {len(report.checks) - unknown} checks made, {unknown} not, {seconds:.1f} s"
