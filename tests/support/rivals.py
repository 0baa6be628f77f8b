"""A second transaction that stands for another program, although the test begins it inside the block of the first."""

import contextlib
from collections.abc import Iterator

import pytest

from pytikv.calls import blocks
from pytikv.client.txn.writes import retry_locks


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


@pytest.fixture
def short_retry_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    """A rival inside a late attempt must wait until the locks of that attempt expire, which would take 3 s."""
    monkeypatch.setattr(retry_locks, "TTL_MS", 1)
