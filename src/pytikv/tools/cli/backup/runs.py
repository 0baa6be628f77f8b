"""What the commands for backups share: options, progress and the summary."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import json
import logging
import os
import re
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import typer

from pytikv.errors import Outcome, TikvError
from pytikv.files.escape import unescape
from pytikv.settings.units import parse_duration, parse_rate, size_text
from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import keys_text
from pytikv.tools.cli.failures import USAGE, Failure

if TYPE_CHECKING:
    from pytikv.backup import Report

_LOG_EVERY_S: Final = 10.0
_LISTED_TIME: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2} [0-9]{2}:[0-9]{2}:[0-9]{2}")
_DONE: Final = {"backup": "saved", "verify": "verified", "restore": "restored", "copy": "copied"}

SourceArgument = Annotated[str, typer.Argument(description="Folder of the backup: a path or a URL.")]
PrefixOption = Annotated[
    str | None, typer.Option(metavar="PREFIX", description="Only the keys with this prefix (escaped).")
]
IdentityOption = Annotated[
    str | None, typer.Option(metavar="FILE", description="File with the age identity that decrypts the backup.")
]
ToOption = Annotated[
    str | None,
    typer.Option(
        metavar="TIME", description="A time with a zone, a timestamp, 5m, latest (the default), or backup for no log."
    ),
]
StartOverOption = Annotated[
    bool, typer.Option("--start-over", description="Delete what an interrupted run wrote, instead of continuing it.")
]


@dataclasses.dataclass(frozen=True)
class SaveScopeFlags:
    """The options that say which keys `backup` works on, and how fast."""

    prefix: PrefixOption = None
    start: Annotated[
        str | None, typer.Option(metavar="KEY", description="First key (escaped), instead of --prefix.")
    ] = None
    end: Annotated[str | None, typer.Option(metavar="KEY", description="End of the range (escaped, exclusive).")] = None
    kind: Annotated[
        Literal["txn", "raw", "auto"] | None,
        typer.Option(description="Only transactional or only raw data. Needed with API v1; auto detects the kind."),
    ] = None
    rate: Annotated[
        str | None, typer.Option(metavar="BYTES", description="Limit for keys and values per second, such as 20MB.")
    ] = None
    jobs: Annotated[
        int, typer.Option(ge=1, le=64, description="Number of regions or data files to process at once.")
    ] = 4

    def keys_text(self) -> str:
        return keys_text(self.prefix, self.start, self.end)

    def arguments(self) -> dict[str, Any]:
        """Return the options as arguments of the library's functions."""
        rate = None if self.rate is None else _rate(self.rate)
        prefix, start, end = map(_key, (self.prefix, self.start, self.end))
        return {"prefix": prefix, "start": start, "end": end, "kind": self.kind, "rate": rate, "jobs": self.jobs}


@dataclasses.dataclass(frozen=True)
class ScopeFlags(SaveScopeFlags):
    """The same for the other commands, which cannot guess the kind."""

    kind: Annotated[
        Literal["txn", "raw"] | None,
        typer.Option(description="Only transactional or only raw data. Needed to read a store with API v1."),
    ] = None


def _key(text: str | None) -> bytes | None:
    return None if text is None else unescape(text)


@contextlib.contextmanager
def unless_unread() -> Iterator[None]:
    """Let the block's output get lost if its reader is gone.

    Ctrl-C on `pytikv copy --follow | tee` ends `tee` first. The copy must still finish, and its exit code must say so.
    """
    try:
        yield
    except BrokenPipeError:
        for stream in (sys.stdout, sys.stderr):
            try:
                stream.flush()
            except BrokenPipeError:
                # Python would try again at the exit, and change the exit code.
                with open(os.devnull, "wb") as nowhere:
                    os.dup2(nowhere.fileno(), stream.fileno())


def carry_out(name: str, call: Callable[..., Report], *, as_json: bool, **arguments: Any) -> None:
    """Call the library's function for the command `name`, and show its warnings, its progress and its report."""
    with _showing_warnings(), output.progress(known=False, logs=False) as bar:
        task = bar.add_task(name, total=None, detail="")

        def draw(report: Report) -> None:
            bar.update(task, detail=_progress(report))

        on_progress = _logger(name, as_json=as_json) if bar.disable else draw
        try:
            report = call(on_progress=on_progress, **arguments)
        except TikvError as error:
            # Unlike other writes with an unknown outcome, these are safe to repeat.
            if error.outcome is Outcome.UNDETERMINED and (notes := getattr(error, "__notes__", None)):
                raise Failure(str(error), advice=notes[-1]) from error
            raise
        except KeyboardInterrupt as error:
            with unless_unread():
                for note in getattr(error, "__notes__", ()):
                    output.note(note)
            raise
    with unless_unread():
        if as_json:
            output.print_json(_record(report))
        else:
            _print_summary(_DONE[name], report)


@contextlib.contextmanager
def _showing_warnings() -> Iterator[None]:
    """Print the library's warnings on standard error during the block."""

    class Printer(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            with unless_unread():
                output.warn(record.getMessage())

    logger, printer = logging.getLogger("pytikv.backup"), Printer(logging.WARNING)
    logger.addHandler(printer)
    try:
        yield
    finally:
        logger.removeHandler(printer)


def duration(text: str) -> datetime.timedelta | None:
    """Read a duration such as `26h` or `1h30m`. Return None for any other text."""
    seconds = parse_duration(text)
    return None if seconds is None else datetime.timedelta(seconds=min(seconds, 1e10))


def moment(option: str, text: str) -> int | datetime.datetime:
    """Read the value of an option: a timestamp, a time in ISO 8601, or a duration that has passed since."""
    if re.fullmatch(r"[0-9]{1,20}", text):
        return int(text)
    if (ago := duration(text)) is not None:
        return datetime.datetime.now(datetime.UTC) - ago
    try:
        # The commands print times with "UTC" after them.
        return datetime.datetime.fromisoformat(re.sub(r" ?UTC$", "Z", text))
    except ValueError:
        forms = "a time such as 2026-12-25T14:30:00Z, a timestamp, or a duration before now such as 5m"
        raise Failure(f"{option} must be {forms}, not {text!r}", code=USAGE) from None


def log_moment(text: str | None) -> int | datetime.datetime | Literal["latest", "backup"] | None:
    """Read the value of --to."""
    if text is None:
        return None
    if text == "latest":
        return "latest"
    if text == "backup":
        return "backup"
    if _LISTED_TIME.fullmatch(text):
        # A time without a zone is refused in any other form. This one may be a local time too, so say how it is read.
        output.warn(f"--to {text} is read as UTC, as `pytikv backups` prints it")
        text += " UTC"
    return moment("--to", text)


def _rate(text: str) -> float:
    rate = parse_rate(text)
    if rate is None:
        raise Failure(f"--rate must be a number of bytes such as 500kB or 20MB, not {text!r}", code=USAGE)
    return rate


def _logger(name: str, *, as_json: bool) -> Callable[[Report], None]:
    """Return a function that writes a line of progress now and then, for logs, and when the following begins."""
    due, follows = time.monotonic() + _LOG_EVERY_S, False

    def log(report: Report) -> None:
        nonlocal due, follows
        if time.monotonic() >= due or follows != (report.lag is not None):
            due, follows = time.monotonic() + _LOG_EVERY_S, report.lag is not None
            with unless_unread():
                output.note(json.dumps({"progress": _record(report)}) if as_json else f"{name}: {_progress(report)}")
                sys.stderr.flush()

    return log


def _progress(report: Report) -> str:
    if report.lag is not None and report.position is not None:
        changes = output.amount(report.changes, "change")
        return f"following, {report.lag:,.1f} s behind, at {output.time_text(report.position)} UTC, {changes}"
    if report.step is not None:
        return f"{report.step}, {output.amount(report.step_pairs, 'pair')} so far"
    text = f"{output.amount(report.pairs, 'pair')}, {size_text(report.bytes)}, {size_text(report.rate)}/s"
    if report.seconds_left is None:
        return text
    minutes, seconds = divmod(round(report.seconds_left), 60)
    return f"{text}, about {minutes // 60}:{minutes % 60:02}:{seconds:02} left"


def _record(report: Report) -> dict[str, Any]:
    return {"pairs": report.pairs, **dataclasses.asdict(report)}


def _print_summary(verb: str, report: Report) -> None:
    pairs = f"{report.txn_pairs:,} transactional and {report.raw_pairs:,} raw pairs"
    # The time of a follower says nothing about its speed.
    speed = f" in {report.seconds:.1f} s, {size_text(report.rate)}/s" if report.lag is None else ""
    output.line(f"{verb} {pairs} ({size_text(report.bytes)}){speed}")
    if report.ts is not None:
        output.line(f"timestamp {report.ts} ({output.time_text(report.ts)} UTC)")
    if report.parts:
        output.line(f"the backup has {output.amount(report.parts, 'part')} with {size_text(report.stored_bytes)}")
    if report.position is not None:
        what = "the log reaches" if report.lag is None else f"followed {output.amount(report.changes, 'change')}"
        output.line(f"{what} up to {report.position} ({output.time_text(report.position)} UTC)")
    if report.hashes_only:
        output.line("the backup is encrypted, so only its hashes were checked; --identity checks its contents too")
    # An empty backup has its own warning.
    if not report.pairs and not report.expired and not report.changes and verb != "saved":
        output.note("there was no data: check the URL, the keyspace and the range")
    if report.expired:
        output.line(f"left out {output.amount(report.expired, 'expired pair')}")
    if report.continued:
        output.line("continued an interrupted run")
