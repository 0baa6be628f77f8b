"""Pauses the housekeeper thread between the calls of a uWSGI master, so that the master can fork safely.

A worker hangs if a thread of the master had the GIL, or was waiting for it, at the time of the fork. A resting thread
waits for a lock instead.

* A master without threads keeps the GIL for ever once it has loaded the application, so the rest lasts until the next
  call. Before version 2.0.27, uWSGI runs without threads by default.
* A master with threads may run background tasks, such as a `Sweeper`, so the rest ends after a few seconds. That
  covers the most dangerous time: the master forks its first workers just after it has loaded the application.
"""

from __future__ import annotations

import contextlib
import operator
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from pytikv.rt.housekeeper import Housekeeper
from pytikv.rt.locks import mutex

_PATIENCE_S: Final = 5.0
# A longer rest would endanger the locks of an open transaction, which expire 10 s after their heartbeat is due.
_REST_WITH_THREADS_S: Final = 5.0
_UNLIMITED: Final = -1


def is_needed() -> bool:
    """Return whether this process is a uWSGI master."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return hasattr(uwsgi, "has_threads") and uwsgi.worker_id() == 0 and uwsgi.mule_id() == 0


class Rest:
    """The rest of one housekeeper."""

    def __init__(self, housekeeper: Housekeeper) -> None:
        self._housekeeper = housekeeper
        self._lock = mutex()
        self._calls = 0
        self._gate: threading.Lock | None = None

    @contextlib.contextmanager
    def interrupted(self) -> Iterator[None]:
        """Let the housekeeper work during the block."""
        with self._lock:
            self._calls += 1
            gate, self._gate = self._gate, None
        if gate is not None:
            gate.release()
        try:
            yield
        finally:
            with self._lock:
                self._calls -= 1
                if not self._calls and self._housekeeper.is_running and is_needed():
                    self._begin()

    def _begin(self) -> None:
        arrival, gate = threading.Lock(), threading.Lock()
        arrival.acquire()
        gate.acquire()
        self._gate = gate
        seconds = _REST_WITH_THREADS_S if sys.modules["uwsgi"].has_threads else _UNLIMITED
        steps: list[Callable[[], object]] = [arrival.release, partial(gate.acquire, timeout=seconds)]
        self._housekeeper.loop.post(partial(_call_all, steps))
        arrival.acquire(timeout=_PATIENCE_S)


def _call_all(steps: list[Callable[[], object]]) -> None:
    # A loop in Python could lose the GIL between the steps, and would then wait for it.
    list(map(operator.methodcaller("__call__"), steps))
