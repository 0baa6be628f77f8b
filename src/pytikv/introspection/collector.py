"""Controls Python's cycle collector."""

import contextlib
import gc
from collections.abc import Iterator
from typing import Final

_THRESHOLDS: Final = (50_000, 20, 10)


def collect(generation: int = 2) -> None:
    """Free the objects that only reference cycles keep alive. Generation 0 has only the youngest, and is quick."""
    gc.collect(generation)


@contextlib.contextmanager
def fewer_collections() -> Iterator[None]:
    """Raise the thresholds of the cycle collector within the block, unless it is off.

    Loading creates many objects that need no cycle collector. With the default thresholds, the collector takes a third
    of the time. The setting affects the whole process, so only programs use it (the command line, the demo), not the
    library.
    """
    before = gc.get_threshold()
    if before[0] and gc.isenabled():
        gc.set_threshold(*_THRESHOLDS)
    try:
        yield
    finally:
        gc.set_threshold(*before)
