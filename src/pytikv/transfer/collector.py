"""Run Python's cycle collector less often while many objects are created.

Loading creates many objects that need no cycle collector. With the default thresholds, the collector takes a third of
the time. The setting affects the whole process, so only programs use it (the command line, the demo), not the library.
"""

from __future__ import annotations

import contextlib
import gc
from collections.abc import Iterator
from typing import Final

_THRESHOLDS: Final = (50_000, 20, 10)


@contextlib.contextmanager
def fewer_collections() -> Iterator[None]:
    """Raise the thresholds of the cycle collector within the block, unless it is off."""
    before = gc.get_threshold()
    if before[0] and gc.isenabled():
        gc.set_threshold(*_THRESHOLDS)
    try:
        yield
    finally:
        gc.set_threshold(*before)
