"""Processes the tasks of a large backup in batches, called *waves*, so that they need not all be in memory."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import Final

WAVE_TASKS: Final = 100_000
"""With one task per part, a wave covers about 400 GB, so workers are rarely idle between two waves."""


def waves[T](tasks: Iterable[T]) -> Iterator[list[T]]:
    """Yield `tasks` in lists of at most `WAVE_TASKS`."""
    waiting = iter(tasks)
    while wave := list(itertools.islice(waiting, WAVE_TASKS)):
        yield wave


class _Recomputed[T]:
    def __init__(self, compute: Callable[[], Iterator[T]]) -> None:
        self._compute = compute

    def __iter__(self) -> Iterator[T]:
        return self._compute()


def reiterable[T](compute: Callable[[], Iterator[T]]) -> Iterable[T]:
    """Make the results of `compute` iterable many times: as a list if they fit in a wave, else by calling it again."""
    first = list(itertools.islice(compute(), WAVE_TASKS + 1))
    return first if len(first) <= WAVE_TASKS else _Recomputed(compute)
