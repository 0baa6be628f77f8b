"""The `pytikv` command. Each module defines a group of commands, calls the library and prints the results.

The package needs the extra ``cli`` (typer, rich). Without the extra, `main` prints an error. Commands import the
library only when they run, so that `pytikv --help` is fast. `failures` lists the exit codes.
"""

from __future__ import annotations

import atexit
import io
import os
import signal
import sys
from gc import freeze, set_threshold  # The name `gc` is taken by the module of that command.

from pytikv._support.files import use_portable_streams

__all__ = ["main"]

_EXTRA = {"typer", "rich", "click", "shellingham", "annotated_doc"}
_SHORT = {"get", "put", "delete", "scan", "backups"}
"""Commands that scripts call often, and that run no code of the user."""


def main() -> None:
    # The first process of a container gets no signal that it does not handle, so its pod would wait to be killed.
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    if _SHORT.intersection(sys.argv[1:2]):
        # Searching the imported modules for cycles, at the start and again at the exit, would take a seventh of the
        # time. Other commands need the search at the exit: it flushes the files that a user's module left open.
        set_threshold(100_000)
        atexit.register(freeze)
    elif sys.argv[1:2] == ["backup"]:
        # The same for the libraries of S3, but a follower runs for weeks, and so needs the search more often.
        set_threshold(20_000)
        atexit.register(freeze)
    try:
        from pytikv.tools.cli.commands import make_app

        app = make_app(*sys.argv[1:2])
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in _EXTRA:
            raise
        # The demo's extra includes the command line, so one installation is enough.
        extra = "demo" if sys.argv[1:2] == ["demo"] else "cli"
        sys.stderr.write(f'error: the command line needs {error.name}: run pip install "pytikv[{extra}]"\n')
        raise SystemExit(2) from None
    use_portable_streams()
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Print characters that the terminal's encoding lacks. Send each line at once, also into a pipe: scripts wait
        # for the `ready` line of commands that keep running.
        sys.stdout.reconfigure(errors="backslashreplace", line_buffering=True)
    # On Windows, typer would replace `*`, `~` and `$NAME` in all arguments, also in keys and values.
    app(prog_name="pytikv", windows_expand_args=False)
