"""How the steps of one query reach the store.

All reads see the writes that the transaction had made when the query began. Otherwise a loop that updates its rows
would meet them again in a later range.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.for_tables.access import (
    ParallelReads,
    Part,
    Reader,
    ReadsAhead,
    Unused,
    batch_get_as_of,
    reads_single_keys,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.storage.stored_rows import Read

Job = Callable[[], Coroutine[Any, Any, object]]
Run = Callable[[Sequence[Job]], Awaitable[None]]

REQUEST_BYTES: Final = 2048
"""A request takes about as much of the client's time as so many bytes of rows."""
FREE_REQUESTS: Final = 32
"""An option's first requests are not charged, because holding them back would cost round trips."""


class Meter:
    """What one option of a trial has cost, and whether the result depends on it (`counts`).

    `outer` is the meter of the enclosing option, if the trial is nested in another trial.
    """

    __slots__ = ("_expected", "_free", "_outer", "_received", "counts", "is_preferred", "requests")

    def __init__(self, outer: Meter | None, free_requests: int = 0) -> None:
        self._outer = outer
        self._free = max(FREE_REQUESTS, free_requests)
        self._received = 0
        self._expected = 0
        self.requests = 0
        self.counts = False
        self.is_preferred = False
        """Whether the option wins if it is short, whatever the others find."""

    def spend(self, size: int) -> None:
        """Note some bytes of responses."""
        self._received += size
        if self._outer is not None:
            self._outer.spend(size)

    def expect(self, requests: int) -> bool:
        """Charge for requests that the option will need. Return whether their total now exceeds `FREE_REQUESTS`."""
        self._expected = max(self._expected, self.requests) + requests
        return self._expected > FREE_REQUESTS

    def cost_with(self, requests: int) -> int:
        """Return the cost in bytes once some more requests are sent."""
        charged = max(self._expected, self.requests + requests) - self._free
        return self._received + REQUEST_BYTES * max(0, charged)

    def is_void(self) -> bool:
        """Tell whether the result is independent of all that the option has read."""
        return not self.counts or (self._outer is not None and self._outer.is_void())


class Reads:
    """What all reads of one query share."""

    __slots__ = ("_bind", "along", "has_points", "meter", "own", "parallel", "read", "rows_read", "run", "txn")

    def __init__(self, txn: Reader) -> None:
        self.txn = txn
        self.parallel = ParallelReads(txn)
        self.own = self.parallel.own
        """The transaction's writes before the query. None for a snapshot."""
        self.along: dict[bytes, bytes | None] = {}
        """What the last wave has read for its `KeysAlong`. None: the key does not exist."""
        # Such a snapshot has no fixed moment, so it refuses the scans of a query, whatever their ranges are.
        self.has_points = not reads_single_keys(txn)
        self.meter: Meter | None = None
        """Set within a trial."""
        self.rows_read: dict[str, int] | None = None
        """Set by `explain`: the rows or index entries that were looked at, by the names of their tables."""
        self.run: Run = self.parallel.run
        """Runs jobs that use `parallel`."""
        self._bind: Callable[[ParallelReads], Read] | None = functools.partial(_direct_read, txn)
        """Makes `read` for another `parallel`. None if other queries share `read`, whose reads cannot be taken back."""
        self.read: Read = _direct_read(txn, self.parallel)
        """Reads keys. It must be called outside the jobs of `run`."""

    @property
    def is_explained(self) -> bool:
        """Whether the query runs for `explain`."""
        return self.rows_read is not None

    def _copy(self) -> Reads:
        # `copy.copy` takes ten times as long for a class with slots.
        other = object.__new__(Reads)
        other.txn, other.own, other.has_points, other.meter = self.txn, self.own, self.has_points, self.meter
        other.parallel, other.along, other.run, other.read = self.parallel, self.along, self.run, self.read
        other.rows_read = self.rows_read
        other._bind = self._bind  # noqa: SLF001 (it is a copy of this one)
        return other

    def apart(self, unused: Callable[[], Unused]) -> Reads:
        """Return reads that a serializable transaction notes separately, and of which `unused` may take some back."""
        is_void = None if self.meter is None else self.meter.is_void
        other = self._copy()
        other.parallel = self.parallel.apart(unused, is_void)
        if self._bind is not None:
            other.read = self._bind(other.parallel)
        return other

    def for_part(self, part: Part, *, scans_rows: bool) -> Reads:
        """Return reads of a serializable transaction that use only a part of each row's values.

        `scans_rows`: whether the query's ranges hold rows. Entries of an index count whole.
        """
        other, parallel = self._copy(), self.parallel.for_part(part)
        # Another query must not take values from here, since it may use more of them.
        other.along = {}
        if scans_rows:
            other.parallel = parallel
        if self._bind is not None:
            other.read = self._bind(parallel)
        return other

    def through(self, run: Run, read: Read) -> Reads:
        """Return the reads for a further query, which sees the same writes and sends its requests in another way."""
        other = self._copy()
        other.run, other.read, other.along, other._bind = run, read, {}, None  # noqa: SLF001 (it is a copy of this one)
        return other

    def collected_by(self, ahead: ReadsAhead) -> Reads:
        """Return reads whose jobs send nothing. Pass them to `paused_reads`."""
        other = self._copy()
        other.parallel = ahead
        return other

    def as_jobs(self, run: Run, meter: Meter | None) -> Reads:
        """Like `through`, but keys are read by jobs too, so each read is known to belong to its own step."""
        bind = functools.partial(_read_by_job, run, meter)
        other = self.through(run, bind(self.parallel))
        other.meter, other._bind = meter, bind  # noqa: SLF001 (it is a copy of this one)
        if meter is not None and self.own is not None and self.own.reads is not None:
            return other.apart(Unused)
        return other


def _direct_read(txn: Reader, parallel: ParallelReads) -> Read:
    if parallel.own is not None and isinstance(txn, AsyncTransaction):
        return functools.partial(batch_get_as_of, txn, parallel.own)
    return txn.batch_get


def _read_by_job(run: Run, meter: Meter | None, parallel: ParallelReads) -> Read:
    async def read(keys: Sequence[bytes]) -> dict[bytes, bytes]:
        found: dict[bytes, bytes] = {}

        async def job() -> None:
            found.update(await parallel.get(list(dict.fromkeys(keys))))

        if keys:
            await run([job])
        if meter is not None:
            meter.spend(_size_of(found))
        return found

    return read


def _size_of(pairs: Mapping[bytes, bytes]) -> int:
    return sum(map(len, pairs)) + sum(map(len, pairs.values()))
