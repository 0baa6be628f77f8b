"""Divides the keys of a transaction into requests of a limited size. Pure."""

import itertools
from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Final

BATCH_BYTES: Final = 16 << 10


def batches[T](items: Sequence[T], size_of: Callable[[T], int], limit: int = BATCH_BYTES) -> list[Sequence[T]]:
    """Divide items in order. A batch is closed when it has at least `limit` bytes."""
    if len(items) <= 1:
        return [items]
    before = list(itertools.accumulate(map(size_of, items), initial=0))
    found: list[Sequence[T]] = []
    start = 0
    while start < len(items):
        end = bisect_left(before, before[start] + limit, start + 1)
        found.append(items[start:end])
        start = end
    return found
