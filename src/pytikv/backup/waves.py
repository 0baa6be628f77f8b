"""Takes the tasks of a large backup in *waves*, so that they need not all be in memory."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Generic, TypeVar

T = TypeVar("T")

WAVE_TASKS: Final = 100_000
"""With a task for each part, a wave has about 400 GB. So workers rarely wait for the end of one."""


def waves(tasks: Iterable[T]) -> Iterator[list[T]]:
    """Divide tasks into waves."""
    waiting = iter(tasks)
    while wave := list(itertools.islice(waiting, WAVE_TASKS)):
        yield wave


class _Recomputed(Generic[T]):
    def __init__(self, compute: Callable[[], Iterator[T]]) -> None:
        self._compute = compute

    def __iter__(self) -> Iterator[T]:
        return self._compute()


def reiterable(compute: Callable[[], Iterator[T]]) -> Iterable[T]:
    """Return the tasks of `compute` as a list if they fit into a wave. Otherwise each iteration computes them again."""
    first = list(itertools.islice(compute(), WAVE_TASKS + 1))
    return first if len(first) <= WAVE_TASKS else _Recomputed(compute)
