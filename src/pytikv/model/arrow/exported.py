"""The batches of a stream that another library reads, perhaps ahead of its caller and in a thread of its own.

If such a thread calls Python while the interpreter shuts down, the process aborts or hangs. So unfinished streams are
stopped at exit.
"""

from __future__ import annotations

import atexit
import time
import weakref
from collections.abc import Iterator
from typing import Any, Final

from pytikv.errors import TikvError
from pytikv.rt.clock import monotonic
from pytikv.rt.locks import mutex

_STOP_S: Final = 5.0
"""How long the exit waits for the batches that are being read."""
_LEAVE_S: Final = 0.05
"""A reader calls Python once more to release an error or a stream. Nothing tells when it has done so."""


class ExportedBatches(Iterator[Any]):
    """An iterator that repeats its error, so that a failed stream never looks complete."""

    def __init__(self, batches: Iterator[Any]) -> None:
        self._batches = batches
        self._lock = mutex()
        self._failure: str | None = None
        _unfinished[id(self)] = self

    def __next__(self) -> Any:
        with self._lock:
            if self._failure is None:
                try:
                    batch = next(self._batches, None)
                except BaseException as error:
                    self._failure = f"the stream has failed: {error!r}"
                    raise
                if batch is None:
                    _unfinished.pop(id(self), None)
                    raise StopIteration
                if self._failure is None:
                    return batch
            raise TikvError(self._failure)

    def stop(self) -> None:
        """Make every further batch fail."""
        self._failure = "the stream was stopped, because the program exits"

    def wait(self, timeout_s: float) -> None:
        """Wait for the batch that is being read, if any."""
        if self._lock.acquire(timeout=timeout_s):
            self._lock.release()


_unfinished: Final[weakref.WeakValueDictionary[int, ExportedBatches]] = weakref.WeakValueDictionary()


@atexit.register
def _stop_streams() -> None:
    streams = [stream for ref in _unfinished.valuerefs() if (stream := ref()) is not None]
    deadline = monotonic() + _STOP_S
    for stream in streams:
        stream.stop()
    for stream in streams:
        stream.wait(max(0, deadline - monotonic()))
    if streams:
        time.sleep(_LEAVE_S)
