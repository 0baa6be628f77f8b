"""`heat`: draw which keyspaces, tables and indexes are written and read."""

from __future__ import annotations

import contextlib
import math
import os
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Annotated

import typer

from pytikv._support.signals import handling
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command

if TYPE_CHECKING:
    from pytikv.tools.heat.recording import Recording


@command("pytikv heat", "pytikv heat --for 600 --html heat.html", "pytikv heat --url tikv://pd1:2379/shop --json")
def heat(
    seconds: Annotated[
        float | None,
        typer.Option(
            "--for", ge=0, description="How long to sample. Default: until Ctrl-C on a terminal, otherwise once."
        ),
    ] = None,
    every: Annotated[
        float | None,
        typer.Option(
            ge=0.1, description="Time between samples. Default: the stores' heartbeat interval, at most 10 s."
        ),
    ] = None,
    html: Annotated[
        Path | None, typer.Option(dir_okay=False, description="Also write the heat map as a self-contained HTML page.")
    ] = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Draw the bytes written and read by key and time, with the names of keyspaces, tables and indexes.

    Below the picture are the hottest ranges, with advice for each. The figures come from PD, and TiKV reports them only
    once a minute. A URL with a keyspace shows only that keyspace. The command writes nothing to the cluster.
    """
    import asyncio

    from pytikv.tools.heat import page
    from pytikv.tools.heat.recording import Recording, record

    if html is not None:
        _check_writable(html)
    is_live = sys.stdout.isatty() and not as_json
    if seconds is None:
        seconds = math.inf if is_live else 0.0
    recording = Recording()
    view = _view(recording) if is_live else contextlib.nullcontext(lambda: None)
    try:
        with handling(_interrupt, signal.SIGTERM), view as update:
            asyncio.run(record(url, recording, seconds, every, update))
    except KeyboardInterrupt:
        if not recording.history.samples:
            raise
    if html is not None:
        html.write_text(page.html(recording), encoding="utf-8")
    if as_json:
        output.print_json(page.record(recording))
        return
    _print(recording)
    if url != os.environ.get("PYTIKV_URL", DEFAULT_URL) and _advises_a_command(recording):
        output.note("give `pytikv table split` the same --url as this command")
    if html is not None:
        output.note(f"the page is in {html}")


def _advises_a_command(recording: Recording) -> bool:
    from pytikv.tools.heat.hottest import hottest

    return any("pytikv table split" in one.advice for one in hottest(recording.history, recording.atlas))


def _check_writable(path: Path) -> None:
    """Raise Failure now, and not after a long run."""
    if not (os.access(path, os.W_OK) if path.exists() else path.parent.is_dir() and os.access(path.parent, os.W_OK)):
        raise Failure(f"{path} cannot be written", advice="check that its folder exists", code=USAGE)


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Treat SIGTERM like Ctrl-C, so that `timeout` and service managers get the result too."""
    # asyncio's handler cancels the samples at a safe point. A background job has none.
    handler = signal.getsignal(signal.SIGINT)
    (handler if callable(handler) else signal.default_int_handler)(number, frame)


@contextlib.contextmanager
def _view(recording: Recording) -> Iterator[Callable[[], None]]:
    """Show the recording while it grows. Yields the function that draws it again."""
    from rich.live import Live

    from pytikv.tools.cli.console import SafeConsole
    from pytikv.tools.heat.terminal import draw

    with Live(
        "Taking the first sample", console=SafeConsole(), auto_refresh=False, transient=True, vertical_overflow="crop"
    ) as live:
        yield lambda: live.update(draw(recording, live.console, is_live=True), refresh=True)


def _print(recording: Recording) -> None:
    from pytikv.tools.cli.console import SafeConsole
    from pytikv.tools.heat.terminal import draw

    console = SafeConsole()
    # Long lines are left to the terminal, so that the commands in them can be copied.
    console.print(draw(recording, console, is_live=False), soft_wrap=True)
