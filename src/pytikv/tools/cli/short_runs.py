"""Spares short commands the work of Python's cycle collector, which would take a quarter of their time.

The collector searches the imported modules for cycles many times during the imports, and again at the exit.
"""

from __future__ import annotations

import atexit
import gc
from collections.abc import Sequence
from typing import Final

_SHORT: Final = {
    *((command,) for command in ("get", "put", "delete", "scan", "backups")),
    *(("table", command) for command in ("get", "put", "update", "delete", "query", "ls", "show")),
    ("schema", "status"),
}
"""Commands that scripts call often."""


def tune_collector(words: Sequence[str]) -> None:
    """Set up the collector for the command that `words` begin with. This affects the whole process."""
    if _SHORT.intersection([tuple(words[:1]), tuple(words[:2])]):
        gc.set_threshold(500_000)
    elif tuple(words[:1]) == ("backup",):
        # The libraries of S3 are as large, but a follower runs for weeks, and so needs the collector more often.
        gc.set_threshold(20_000)
    else:
        return
    atexit.register(gc.freeze)


def collect_at_exit() -> None:
    """Call this before importing the user's code. The collection at the exit flushes the files that it leaves open."""
    atexit.unregister(gc.freeze)
