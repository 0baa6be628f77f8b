"""The `pytikv` command. Each module defines a group of commands, calls the library and prints the results.

The package needs the extra ``cli`` (typer, rich). Without the extra, `main` prints an error. Commands import the
library only when they run, so that `pytikv --help` is fast. `failures` lists the exit codes.
"""

import io
import os
import signal
import sys

from pytikv._support.files import use_portable_streams
from pytikv.tools.cli.short_runs import tune_collector

__all__ = ["main"]

_EXTRA = {"typer", "rich", "click", "shellingham", "annotated_doc"}


def main() -> None:
    # The first process of a container gets no signal that it does not handle, so its pod would wait to be killed.
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, signal.default_int_handler)
    tune_collector(sys.argv[1:])
    try:
        from pytikv.tools.cli.commands import make_app

        app = make_app(*sys.argv[1:3])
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
