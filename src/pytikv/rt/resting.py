"""Lets the housekeeper rest between the calls of a uWSGI master that runs without threads.

Such a master keeps the GIL for ever once it has loaded the application. A thread that waits for the GIL meanwhile is
missing in each worker that is forked later, and the worker hangs when Python tries to hand the GIL to that thread.
A resting thread waits for a lock instead. That is the default of uWSGI before 2.0.27.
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


def is_needed() -> bool:
    """Return whether this process is a uWSGI master without threads."""
    uwsgi: Any = sys.modules.get("uwsgi")
    return not getattr(uwsgi, "has_threads", True) and uwsgi.worker_id() == 0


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
        steps: list[Callable[[], object]] = [arrival.release, gate.acquire]
        self._housekeeper.loop.post(partial(_call_all, steps))
        arrival.acquire(timeout=_PATIENCE_S)


def _call_all(steps: list[Callable[[], object]]) -> None:
    # A loop in Python could lose the GIL between the steps, and would then wait for it.
    list(map(operator.methodcaller("__call__"), steps))
