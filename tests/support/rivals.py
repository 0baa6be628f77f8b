"""A second transaction that stands for another program, although the test begins it inside the block of the first."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from pytikv.calls import blocks


@contextlib.contextmanager
def as_rival() -> Iterator[None]:
    """Hide the surrounding blocks from the transactions that begin here. Works for both twins and in the simulation.

    A rival of a retry should use `begin`, because `run` would wait for the turn that the retry holds.
    """
    token = blocks._current.set(None)
    try:
        yield
    finally:
        blocks._current.reset(token)
