"""Starting pytikv's command line in a new process, and knowing whether this process runs it."""

import os
import sys

running_commands: list[None] = []
"""Not empty while this process runs one of pytikv's commands. A command leaves an embedded store's history alone."""


def own_command(module: str = "pytikv") -> tuple[str, ...]:
    """Return the command that runs `pytikv`, or another of its modules, with this Python. Append its arguments.

    Python must not look for modules in the current directory: a user's `queue.py` there would replace Python's own. The
    exception is a program that runs where pytikv's own source is.
    """
    is_source_here = os.path.isfile(os.path.join("pytikv", "__main__.py"))
    return (sys.executable, *(() if is_source_here else ("-P",)), "-m", module)
