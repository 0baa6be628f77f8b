"""What `backup --follow` and `copy --follow` share: their options, the signals that stop them, and their metrics."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from pytikv._signals import handling
from pytikv.tools.cli.backup_runs import duration
from pytikv.tools.cli.failures import USAGE, WANTS_JSON, Failure

if TYPE_CHECKING:
    from pytikv.backup import Follow

_PANEL: Final = "Following"
_ECHO_S: Final = 0.2
"""`timeout` and other wrappers send one signal twice: to the process and to its group."""
_STOPPING: Final = "catching up to this moment; a second signal leaves at once"

FollowOption = Annotated[
    bool,
    typer.Option("--follow", help="Go on with the later commits, until Ctrl-C or SIGTERM.", rich_help_panel=_PANEL),
]
HoldGcOption = Annotated[
    str | None,
    typer.Option(
        metavar="TIME",
        help="Hold garbage collection back for so long after the last progress. Default: 24h.",
        rich_help_panel=_PANEL,
    ),
]
BufferOption = Annotated[
    int | None, typer.Option(min=4096, help="Memory for changes. Default: 32 MiB.", rich_help_panel=_PANEL)
]
ApiV1Option = Annotated[
    bool,
    typer.Option(
        "--api-v1", help="Allow API v1, where a raw put into a watched region can crash TiKV.", rich_help_panel=_PANEL
    ),
]
AnyVersionOption = Annotated[
    bool,
    typer.Option("--any-version", help="Allow the versions of TiKV that a watch can crash.", rich_help_panel=_PANEL),
]
MetricsOption = Annotated[
    str | None,
    typer.Option(
        metavar="[HOST:]PORT",
        help="Serve metrics for Prometheus. The host defaults to 127.0.0.1.",
        rich_help_panel=_PANEL,
    ),
]


@contextlib.contextmanager
def following(
    follow: bool, hold_gc: str | None, buffer_bytes: int | None, api_v1: bool, any_version: bool, metrics: str | None
) -> Iterator[Follow | bool]:
    """Give the block the argument `follow`. Meanwhile, serve the metrics and turn a signal into `Follow.stop`."""
    from pytikv.backup import Follow

    if not follow:
        if hold_gc or buffer_bytes or api_v1 or any_version or metrics:
            raise Failure("--hold-gc, --buffer-bytes, --api-v1, --any-version and --metrics need --follow", code=USAGE)
        yield False
        return
    given: dict[str, Any] = {"buffer_bytes": buffer_bytes} if buffer_bytes else {}
    if hold_gc is not None:
        if (hold := duration(hold_gc)) is None:
            raise Failure(f"--hold-gc must be a duration such as 90m, 24h or 3d, not {hold_gc!r}", code=USAGE)
        given["hold_gc"] = hold.total_seconds()
    options = Follow(api_v1=api_v1, any_version=any_version, **given)
    with contextlib.nullcontext() if metrics is None else _serve(metrics), _stopping_at_signals(options):
        yield options


def _serve(address: str) -> contextlib.AbstractContextManager[object]:
    host, _, port = address.rpartition(":")
    if not (port.isascii() and port.isdigit()):
        raise Failure(f"--metrics must be a port or HOST:PORT, such as 0.0.0.0:9464, not {address!r}", code=USAGE)
    from pytikv.observe import metrics

    return metrics.serve(int(port), host.strip("[]") or "127.0.0.1")


@contextlib.contextmanager
def _stopping_at_signals(options: Follow) -> Iterator[None]:
    line = f'{{"note": "{_STOPPING}"}}\n' if WANTS_JSON.get() else f"{_STOPPING}\n"
    stopped_at = 0.0

    def stop(number: int, frame: object) -> None:
        nonlocal stopped_at
        if not options.is_stopped:
            stopped_at = time.monotonic()
            options.stop()
            # The handler may have interrupted a write to `sys.stderr`, which must not be entered twice.
            with contextlib.suppress(OSError):
                os.write(2, line.encode())
        elif time.monotonic() > stopped_at + _ECHO_S:
            raise KeyboardInterrupt

    with handling(stop, signal.SIGINT, signal.SIGTERM):
        yield
