"""Work at the end of a worker of `multiprocessing`, which leaves with `os._exit` and so skips `atexit`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable


class WorkerExit:
    """Calls `action` once at the end of each forked worker, if that process or an ancestor has called `arm`."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action
        self._armed_in = 0
        self._done_in = 0

    def arm(self) -> None:
        """Register the action. May be called again."""
        # Every worker has imported this module, and other programs need not pay for it.
        util = sys.modules.get("multiprocessing.util")
        if not hasattr(util, "Finalize") or self._armed_in == os.getpid():
            return
        self._armed_in = os.getpid()
        self._register()
        # A worker forgets all finalizers when it starts, which is after it has imported the main module.
        sys.modules["multiprocessing.util"].register_after_fork(self, WorkerExit._register)

    def _register(self) -> None:
        sys.modules["multiprocessing.util"].Finalize(None, self._run, exitpriority=0)

    def _run(self) -> None:
        import multiprocessing

        # The main process and a spawned worker end in the usual way.
        if multiprocessing.parent_process() is None or multiprocessing.get_start_method(allow_none=True) == "spawn":
            return
        if self._done_in != os.getpid():
            self._done_in = os.getpid()
            self._action()
