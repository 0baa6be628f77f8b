"""What `backup --follow` and `copy --follow` share: their options, the signals that stop them, and their metrics."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
import signal
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Final

import typer

from pytikv._support.signals import handling
from pytikv.tools.cli.backup.runs import duration
from pytikv.tools.cli.failures import TERMINATED, USAGE, WANTS_JSON, Failure
from pytikv.tools.cli.options import metrics_address

if TYPE_CHECKING:
    from pytikv.backup import Follow

_ECHO_S: Final = 0.2
"""`timeout` and other wrappers send one signal twice: to the process and to its group."""
_STOPPING: Final = "catching up to this moment before stopping; a second signal exits at once"
_FINISHING: Final = "finishing once the source has been quiet for {:g} s; a second signal exits at once"

_option: Final = functools.partial(typer.Option, rich_help_panel="Following")


@dataclasses.dataclass(frozen=True)
class FollowFlags:
    """The options of a follower, as they were given."""

    follow: Annotated[
        bool, _option("--follow", description="Then keep passing on new commits, until the command is stopped.")
    ] = False
    hold_gc: Annotated[
        str | None,
        _option(
            metavar="TIME",
            description="Hold garbage collection back for this long after the follower's last progress. Default: 24h.",
        ),
    ] = None
    buffer_bytes: Annotated[
        int | None, _option(ge=4096, description="Memory for buffered changes. Default: 32 MiB.")
    ] = None
    api_v1: Annotated[
        bool, _option("--api-v1", description="Allow API v1, where a raw put into a watched region can crash TiKV.")
    ] = False
    any_version: Annotated[
        bool, _option("--any-version", description="Allow the versions of TiKV that a watch can crash.")
    ] = False
    metrics: Annotated[
        str | None,
        _option(metavar="[HOST:]PORT", description="Serve metrics for Prometheus. The host defaults to 127.0.0.1."),
    ] = None


@dataclasses.dataclass(frozen=True)
class LogFlags(FollowFlags):
    """The options of a follower that writes a log."""

    hand_over: Annotated[
        bool | None,
        _option(
            "--hand-over/--no-hand-over",
            description=(
                "On stopping, close this log permanently if a newer log is being written in a sibling folder. "
                "Default: hand over."
            ),
            show_default=False,
        ),
    ] = None


@contextlib.contextmanager
def following(flags: FollowFlags) -> Iterator[Follow | None]:
    """Give the block its `Follow`, or None without --follow. Meanwhile, serve the metrics and handle signals."""
    if not flags.follow:
        for name, given in vars(flags).items():
            if given:
                raise Failure(f"--{name.replace('_', '-')} needs --follow", code=USAGE)
        if _keeps_log(flags):
            raise Failure("--no-hand-over needs --follow", code=USAGE)
        yield None
        return
    options = _options(flags)
    serving = contextlib.nullcontext() if flags.metrics is None else _serve(flags.metrics)
    with serving, _stopping_at_signals(options, is_copy=not isinstance(flags, LogFlags)):
        yield options


def _keeps_log(flags: FollowFlags) -> bool:
    return isinstance(flags, LogFlags) and flags.hand_over is False


def _options(flags: FollowFlags) -> Follow:
    from pytikv.backup import Follow

    options = Follow(api_v1=flags.api_v1, any_version=flags.any_version, hand_over=not _keeps_log(flags))
    if flags.buffer_bytes:
        options = dataclasses.replace(options, buffer_bytes=flags.buffer_bytes)
    if flags.hold_gc is None:
        return options
    if (hold := duration(flags.hold_gc)) is None:
        raise Failure(f"--hold-gc must be a duration such as 90m, 24h or 3d, not {flags.hold_gc!r}", code=USAGE)
    return dataclasses.replace(options, hold_gc=hold.total_seconds())


def _serve(address: str) -> contextlib.AbstractContextManager[object]:
    host, port = metrics_address(address)
    from pytikv.observe import metrics

    return metrics.serve(port, host)


@contextlib.contextmanager
def _stopping_at_signals(options: Follow, *, is_copy: bool) -> Iterator[None]:
    """Stop the follower at a signal. SIGTERM only pauses a copy, because a supervisor sends it before a restart."""
    from pytikv.backup import Paused
    from pytikv.backup.follow import mirror

    text = _FINISHING.format(mirror.QUIET_S) if is_copy else _STOPPING
    line = f'{{"note": "{text}"}}\n' if WANTS_JSON.get() else f"{text}\n"
    signalled_at = 0.0

    def stop(number: int, frame: object) -> None:
        nonlocal signalled_at
        if is_copy and number == signal.SIGTERM and not options.is_paused:
            signalled_at = time.monotonic()
            options.pause()
        elif not options.is_stopped and not options.is_paused:
            signalled_at = time.monotonic()
            options.stop()
            # The handler may have interrupted a write to `sys.stderr`, which must not be entered twice.
            with contextlib.suppress(OSError):
                os.write(2, line.encode())
        elif time.monotonic() > signalled_at + _ECHO_S:
            raise KeyboardInterrupt

    try:
        with handling(stop, signal.SIGINT, signal.SIGTERM):
            yield
    except (Paused, Failure) as error:
        # During the initial copy, the command has already turned Paused into a Failure.
        if not isinstance(error.__cause__ if isinstance(error, Failure) else error, Paused):
            raise
        advice = "run the same command to continue it, or add --finish to finish it"
        raise Failure("the copy is paused and unfinished", advice=advice, code=TERMINATED) from None
