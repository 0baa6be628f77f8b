"""Concurrent scans and key reads in a snapshot or a transaction, for the queries of tables.

A transaction runs one operation at a time. So these reads do not take its token themselves: `run` takes the token once
for all its jobs. The reads see the writes that the transaction had made when the `ParallelReads` was created.
"""

from collections.abc import Callable, Coroutine, Mapping, Sequence
from functools import partial
from typing import Any

from pytikv.client.pages import Pages, Pair, ScanSpec
from pytikv.client.txn import engine
from pytikv.client.txn.operations.reads import QueryView
from pytikv.client.txn.serializable.read_log import IsVoid, Unused
from pytikv.client.txn.serializable.read_ranges import ValuePart
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction


class ParallelReads:
    """The reads of one query. Call `get`, and `next_page` of a scan, only in a job of `run`."""

    __slots__ = ("_txn", "own")

    def __init__(self, txn: AsyncTransaction | AsyncSnapshot, own: QueryView | None = None) -> None:
        self._txn = txn
        if own is None and isinstance(txn, AsyncTransaction):
            own = txn._reads().view()
        self.own = own
        """The transaction's writes before the query. None for a snapshot."""

    def apart(self, unused: Callable[[], Unused], is_void: IsVoid | None) -> ParallelReads:
        """Return a copy whose reads a serializable transaction logs separately, so that the query can discard some.

        `unused` returns the reads that had no effect on the result, and `is_void` returns True if none had.
        """
        assert isinstance(self._txn, AsyncTransaction)
        assert self.own is not None
        return ParallelReads(self._txn, self._txn._reads().apart(self.own, unused, is_void))

    def for_part(self, part: ValuePart) -> ParallelReads:
        """Return a copy for whose reads a serializable commit checks only `part` of each value."""
        assert self.own is not None
        return ParallelReads(self._txn, self.own.noted_as(self.own.reads, part))

    def keep(self, pairs: Sequence[Pair]) -> None:
        """Cache scanned `pairs`, so that an optimistic transaction can read them by key without a request."""
        txn, own = self._txn, self.own
        if own is not None and isinstance(txn, AsyncTransaction) and not txn.is_pessimistic:
            txn._reads().keep({key: value for key, value in pairs if key not in own})

    async def run(self, jobs: Sequence[Callable[[], Coroutine[Any, Any, object]]]) -> None:
        """Run jobs, up to `batch_concurrency` at once. The first failure cancels the others and is raised."""
        txn = self._txn
        rt, limit = txn._backend.rt, txn._backend.config.batch_concurrency
        if isinstance(txn, AsyncSnapshot):
            await engine.run_bounded(rt, jobs, limit)
            return
        if not txn._lifecycle.token:
            await txn._wait()
        with txn._lifecycle:
            await engine.run_bounded(rt, jobs, limit)

    async def is_short(self, spec: ScanSpec) -> bool:
        """Prefetch the first page of a scan, and return True if it is the only page. Check `can_read_ahead` first.

        Call this outside the jobs of `run`. The page counts as read only when the next `scan` with the same `spec` uses
        it.
        """
        reader = await self._reader()
        if not reader.scans_ahead or spec not in reader.scans_ahead:
            # An unused prefetched page must not stay in memory as long as the snapshot does.
            reader.scans_ahead = None
            await self.run([partial(engine.scan_ahead, reader, spec)])
        begun = (reader.scans_ahead or {}).get(spec)
        return begun is not None and begun[0].is_done

    async def _reader(self) -> engine.SnapshotReader:
        txn = self._txn
        if isinstance(txn, AsyncSnapshot):
            return txn._reader or await txn._begin()
        return await txn._reads().reader()

    def scan(self, spec: ScanSpec) -> Pages:
        """Return a scan without a limit. Nothing is sent before its first page."""
        txn = self._txn
        if isinstance(txn, AsyncSnapshot):
            return txn._pages(spec)
        assert self.own is not None
        return txn._reads().scan_in(self.own, spec)

    async def get(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        """Return the pairs of those keys that exist. The keys are distinct."""
        txn = self._txn
        if isinstance(txn, AsyncSnapshot):
            return await txn.batch_get(keys)
        assert self.own is not None
        return await txn._reads().batch_get_in(self.own, keys)


class ReadsAhead(ParallelReads):
    """Collects the requests of a dry run of a query. `send` then prefetches their results for the real run."""

    __slots__ = ("_keys", "_scans")

    def __init__(self, real: ParallelReads) -> None:
        super().__init__(real._txn, real.own)
        self._keys: list[bytes] = []
        self._scans: list[ScanSpec] = []

    def apart(self, unused: Callable[[], Unused], is_void: IsVoid | None) -> ParallelReads:
        """Return this object, since the commit checks none of its reads."""
        return self

    def for_part(self, part: ValuePart) -> ParallelReads:
        """Return this object, like `apart`."""
        return self

    def scan(self, spec: ScanSpec) -> Pages:
        """Return an empty scan. If the query asks it for a page, `send` fetches the first page of the real scan."""
        return _CollectedScan(self._scans, spec)

    async def get(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        """Remember the keys for `send`, and return no pairs."""
        self._keys += keys
        return {}

    async def send(self) -> None:
        """Fetch the collected keys and the first pages of the collected scans, all at once."""
        reader = await self._reader()
        jobs = [partial(engine.scan_ahead, reader, spec) for spec in self._scans if not spec.is_empty]
        await self.run([*jobs, partial(reader.read_ahead, list(dict.fromkeys(self._keys)))])


class _CollectedScan:
    is_done = True

    def __init__(self, scans: list[ScanSpec], spec: ScanSpec) -> None:
        self._scans = scans
        self._spec = spec

    async def next_page(self) -> Sequence[Pair]:
        self._scans.append(self._spec)
        return []
