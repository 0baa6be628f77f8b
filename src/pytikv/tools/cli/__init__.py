"""The `pytikv` command. Each module defines a group of commands, calls the library and prints the results.

The package needs the extra ``cli`` (typer, rich). Without the extra, `main` prints an error. Commands import the
library only when they run, so that `pytikv --help` is fast. `failures` lists the exit codes.
"""

from __future__ import annotations

import atexit
import io
import sys
from gc import freeze  # The name `gc` is taken by the module of that command.

__all__ = ["main"]

_EXTRA = {"typer", "rich", "click", "shellingham", "annotated_doc"}


def main() -> None:
    try:
        from pytikv.tools.cli.commands import make_app

        app = make_app(*sys.argv[1:2])
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in _EXTRA:
            raise
        sys.stderr.write(f'error: the command line needs {error.name}: run pip install "pytikv[cli]"\n')
        raise SystemExit(2) from None
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Print characters that the terminal's encoding lacks. Send each line at once, also into a pipe: scripts wait
        # for the `ready` line of commands that keep running.
        sys.stdout.reconfigure(errors="backslashreplace", line_buffering=True)
    # Python would search all modules for cycles at the exit, which takes a tenth of the time of a short command.
    atexit.register(freeze)
    app(prog_name="pytikv")
