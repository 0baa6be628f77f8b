"""Error messages and exit codes of the commands. An error goes to standard error, with advice.

Exit codes: 0 success; 1 not found, or an error of the store; 2 wrong usage or configuration; 3 the data cannot be
reached (connection, timeout, overload, region); 4 a write with an unknown outcome; 130 interrupted; 141 the reader of
the output was closed; 143 paused by SIGTERM. With `--json`, the error is a JSON object on one line.
"""

import contextlib
import contextvars
import json
import os
import re
import sys
from collections.abc import Iterator
from typing import Any

import typer
from typer.core import TyperGroup

from pytikv import errors
from pytikv.files.escape import printable
from pytikv.rt.own_command import running_commands

FAILED = 1
USAGE = 2
CONNECTION = 3
UNDETERMINED = 4
INTERRUPTED = 130
_PIPE_CLOSED = 141
TERMINATED = 143

WANTS_JSON = contextvars.ContextVar("pytikv_wants_json", default=False)
"""Whether the running command has `--json`."""

_START_SERVER = "start a server with `pytikv serve`, or set another address with --url or PYTIKV_URL"
_KINDS: tuple[tuple[Any, int, str], ...] = (
    (errors.InvalidArgument | errors.ConfigError | FileNotFoundError | IsADirectoryError, USAGE, ""),
    (errors.ConnectionFailed, CONNECTION, _START_SERVER),
    (errors.DeadlineExceeded, CONNECTION, "try again, or allow more time with ?timeout=SECONDS in the URL"),
    (errors.RegionUnavailable, CONNECTION, "try again; `pytikv stores` shows which stores are up"),
    (errors.Overloaded, CONNECTION, "try again later, or with fewer jobs"),
)
"""The exit code and the advice for each kind of error."""

_IN_PYTHON: tuple[tuple[str, str], ...] = (
    (r" \((stopped=True|skip=\[\.\.\.\])\)", ""),
    (r"pass (columns|delimiter|sheet)=\.\.\.", r"add --\1"),
    (r"pass delimiter='tab'", "add --delimiter tab"),
    (r"pass delimiter=('.')", r"add --delimiter \1"),
    (r"pass escapes='(\w+)'", r"add --escapes \1"),
    (r"pass format='csv'(?! or)", "add --format csv"),
    (r"pass format='dump'", "add --format dump"),
    (r"pass (decimal|format)='(\w+)' or \1='(\w+)'", r"add --\1 \2 or --\1 \3"),
    (r"pass decimal='comma'", "add --decimal comma"),
    (r"pass date_format='([DMY/]+)' or '([DMY/]+)'", r"add --date-format \1 or \2"),
    (r"as in types=\{'(\w+)': '([^']+)'\}", r"as in --type '\1=\2'"),
    (r"pass cf='default'", "add ?cf=default to the URL"),
    (r"pass api_v1=True", "add --api-v1"),
    (r"Raise buffer_bytes", "Raise --buffer-bytes"),
    (r"pass ordered=False", "add --unordered"),
    (r"start_ts (\d+) (looks like|is in the future)", r"--from \1 \2"),
    (r"pass reuse_volumes=True", "add --reuse-volumes"),
    (r"pass any_version=True", "add --any-version"),
    (r"(as a change): read a new snapshot and watch from .*", r"\1: leave out --from to watch from now"),
    (r"read a new snapshot and watch from .*", "these changes are gone; leave out --from to watch from now"),
    (r"(\d+): catch the error to go on, .* again", r"\1: correct the class, or skip that commit with --from \1"),
    (r"export again for the present", "run the command again for the present"),
    (r"pass keep_last=True in place of executor", "add --keep-last in place of --processes or --dask"),
    (r"leave out keep_last or executor", "leave out --keep-last, or --processes and --dask"),
    (r"leave out executor", "leave out --processes and --dask"),
    (r"pass spreadsheet=False", "add --no-spreadsheet"),
    (r"pass keep_last=True", "add --keep-last"),
    (r"pass drop_columns=True", "add --drop-unknown-columns"),
    (r"pass (drop|reset)_(column|field)s=\[(.*)\]", r"add --\1-\2 for each of \3"),
    (r"(pass|with) defer_fields=\[\.\.\.\]", r"\1 --defer-field"),
    (r"with defer_fields=\[([^]]*)\]", r"with --defer-field for each of \1"),
    (r"db\.with_options\(strict=False[^)]*\)|strict=False", "?strict=false in the URL"),
    (r"pass null=('\\?\w*')", r"add --null \1"),
    (r"as in encoding='(\w+)'", r"as in --encoding \1"),
    (r"of a file: time_zone='UTC'", "of a file: --time-zone UTC"),
    (r"tzinfo=UTC or \+00:00", "+00:00"),
    (r"table\.build_index\(db, '([\w.-]+)'\)(?: or pytikv table build-index)?", r"`pytikv table build-index TABLE \1`"),
    (r"table\.drop_index\(db, '([\w.-]+)'\)", r"`pytikv table drop-index TABLE \1`"),
)
"""Advice that the library gives to Python programs, and the same advice for the command line."""

_FOR_FILES = " (for all times of a file: --time-zone UTC)"


def for_commands(message: str) -> str:
    """Return a message of the library with advice that fits the command line."""
    for pattern, advice in _IN_PYTHON:
        message = re.sub(pattern, advice, message)
    return message


class Failure(Exception):
    """An error of a command, with advice and exit code."""

    def __init__(self, message: str, *, advice: str = "", code: int = FAILED) -> None:
        super().__init__(message)
        self.advice = advice
        self.code = code


def fail(error: BaseException, *, as_json: bool) -> int:
    """Print an error on standard error, and return its exit code."""
    # --time-zone helps only with the bad rows of a load, and `table load` prints those itself.
    message = for_commands(_tidied(_text(error))).replace(_FOR_FILES, "") or type(error).__name__
    code, advice = judge(error)
    if as_json:
        line = json.dumps({"error": _describe(error, message, advice)})
    else:
        line = f"error: {message.rstrip('.')}" + (f"; {advice}" if advice else "")
        # Only the first line begins in the first column, so a quoted value cannot pass for another message.
        line = line.replace("\n", "\n  ")
    sys.stderr.write(printable(line) + "\n")
    return code


def _tidied(text: str) -> str:
    return "\n".join(line.rstrip() for line in text.strip().splitlines() if line.strip())


def _text(error: BaseException) -> str:
    if isinstance(error, OSError) and error.filename is not None and error.strerror:
        return f"{error.filename}: {error.strerror}"
    return str(error)


def _describe(error: BaseException, message: str, advice: str) -> dict[str, Any]:
    record: dict[str, Any] = {"code": getattr(error, "code", type(error).__name__), "message": message}
    if isinstance(error, Failure):
        record["code"] = "Failed"
    if isinstance(error, errors.TikvError):
        record |= {"outcome": error.outcome.value, "retryable": error.retryable}
    if advice:
        record["advice"] = advice
    return record


def judge(error: BaseException) -> tuple[int, str]:
    """Return the exit code and the advice for an error."""
    if isinstance(error, Failure):
        return error.code, error.advice
    if _is_in_doubt(error):
        return UNDETERMINED, "the write may or may not have taken effect: read before you repeat it"
    # With these words there is a server, and the message says what is wrong.
    is_explained = any(word in str(error) for word in ("certificate", "TLS", "addresses="))
    for kind, code, advice in _KINDS:
        if isinstance(error, kind):
            return code, "" if is_explained else advice
    return FAILED, ""


def _is_in_doubt(error: BaseException) -> bool:
    """Return whether the user must find out what was written.

    That is not needed if a row has stopped the maintenance of a table halfway: correct the row, and run the command
    again.
    """
    if not isinstance(error, errors.TikvError) or error.code in ("RowError", "UniqueViolation"):
        return False
    return error.outcome is errors.Outcome.UNDETERMINED


@contextlib.contextmanager
def _usage_as_json() -> Iterator[None]:
    """With --json, print an error of the argument parser like any other."""
    usage_error: Any = typer.BadParameter.__base__  # Typer does not export this class
    try:
        yield
    except usage_error as error:
        if not WANTS_JSON.get():
            raise
        raise typer.Exit(fail(Failure(error.format_message(), code=USAGE), as_json=True)) from None


class CommandGroup(TyperGroup):
    """The group of all commands. It prints expected errors without a traceback."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Check for --json now, because an error may occur before the command parses its options."""
        WANTS_JSON.set("--json" in args)
        with _usage_as_json():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Run the command and convert errors to a message and an exit code."""
        running_commands.append(None)
        try:
            with _usage_as_json():
                return super().invoke(ctx)
        except BrokenPipeError:
            # The reader closed the pipe, as `| head` does. Exit silently, and discard the output flushed at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
            raise typer.Exit(_PIPE_CLOSED) from None
        except (Failure, errors.TikvError, OSError) as error:
            raise typer.Exit(fail(error, as_json=WANTS_JSON.get())) from None
        except KeyboardInterrupt:
            sys.stderr.write("interrupted\n")
            raise typer.Exit(INTERRUPTED) from None
        finally:
            running_commands.pop()
