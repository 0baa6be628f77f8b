"""Timestamps for the versions of raw data in API v2. Each is larger than the one before, and all come from PD.

They are fetched from PD in blocks, the first one immediately, because fetching may write to PD's disk and would block
an event loop.

Source: TiKV components/causal_ts.
"""

from collections.abc import Callable, Iterator

from pytikv.rt.locks import mutex


class CausalTs:
    """Returns timestamps. Thread-safe. `take(count)` gets timestamps from PD and returns the last."""

    def __init__(self, take: Callable[[int], int], block_size: int, *, is_lazy: bool = False) -> None:
        """`is_lazy`: fetch the first block only when it is needed, for a PD without a disk."""
        self._take = take
        self._block_size = block_size
        self._lock = mutex()
        self._block: Iterator[int] = iter(()) if is_lazy else self._next_block()

    def _next_block(self) -> Iterator[int]:
        last = int(self._take(self._block_size))
        return iter(range(last - self._block_size + 1, last + 1))

    def __call__(self) -> int:
        """Return the next timestamp."""
        while True:
            block = self._block
            # Advancing an iterator is atomic, so no two threads get the same timestamp.
            for timestamp in block:
                return timestamp
            with self._lock:
                if block is self._block:
                    self._block = self._next_block()
