"""Spares commands the work of Python's cycle collector, which would take a third of a short command's time.

The collector searches the imported modules for cycles many times during the imports, and again at the exit.
"""

import atexit
import contextlib
import gc
import io
import socket
import types
from collections.abc import Sequence
from typing import Final

_SHORT: Final = {
    *((command,) for command in ("get", "put", "delete", "scan", "backups")),
    *(("table", command) for command in ("get", "put", "update", "delete", "query", "ls", "show")),
    ("schema", "status"),
}
"""Commands that scripts call often. The others may run for weeks, and so need the collector more often."""

_SHORT_THRESHOLD: Final = 500_000
_LONG_THRESHOLD: Final = 20_000

_LIKE_APPLICATIONS: Final = ("bench", "demo", "shell")
"""Commands that show how an application behaves, and so keep Python's settings."""

_WITHOUT_DATA: Final = (socket.socket, types.CoroutineType)
"""The finalizers of these classes have no data to save."""


def tune_collector(words: Sequence[str]) -> None:
    """Set up the collector for the command that `words` begin with. This affects the whole process."""
    if any(word in _LIKE_APPLICATIONS for word in words[:1]):
        return
    is_short = _SHORT.intersection([tuple(words[:1]), tuple(words[:2])])
    gc.set_threshold(_SHORT_THRESHOLD if is_short else _LONG_THRESHOLD)
    atexit.register(_skip_last_collection)


def collect_at_exit() -> None:
    """Call this before importing the user's code. The collection at the exit flushes the files that it leaves open."""
    atexit.unregister(_skip_last_collection)


def age_imports() -> None:
    """In a short command, move all objects to the oldest generation. Call this before connecting.

    Closing an embedded store collects the youngest generation, which would otherwise hold all imported modules.
    """
    if _is_short_run():
        gc.freeze()
        gc.unfreeze()


def _is_short_run() -> bool:
    return gc.get_threshold()[0] == _SHORT_THRESHOLD


def _skip_last_collection() -> None:
    """Leave all objects to the operating system, unless one needs its finalizer, such as a file that is still open."""
    # A short command itself leaves nothing open, and the search would take a twentieth of its time.
    objects = [] if _is_short_run() else gc.get_objects()
    # The attributes of a library's object may raise anything. Python then collects as usual.
    with contextlib.suppress(Exception):
        classes = {cls for cls in set(map(type, objects)) if hasattr(cls, "__del__")}
        if not any(_needs_finalizer(one) for one in objects if type(one) in classes):
            gc.freeze()


def _needs_finalizer(one: object) -> bool:
    if isinstance(one, io.IOBase):
        # Python flushes the standard streams in any case. Each has several layers, which all report its name.
        return not one.closed and getattr(one, "name", None) not in ("<stdin>", "<stdout>", "<stderr>")
    return not isinstance(one, _WITHOUT_DATA)
