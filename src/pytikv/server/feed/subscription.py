"""One subscription: a key range of one region, from a checkpoint on.

It begins to listen and then takes a snapshot, so each write is in the snapshot or in the queue. The ticket of a write
tells whether the snapshot has it too. The scan of the snapshot and the queued writes advance side by side, in steps.

The *resolved timestamp* is the lower of the last timestamp from the queue and the oldest lock in the range. The locks
are those of the rows that were made, not those of the engine, which may be ahead. As in TiKV, some locks also count
after their removal (`hub`).

Sources: TiKV components/cdc/src/{delegate,initializer}.rs.
"""

import itertools
from collections.abc import Callable
from typing import Final

from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import CF_LOCK, CF_WRITE, Engine, Snapshot
from pytikv.server.feed import errors
from pytikv.server.feed.hub import FeedHub, Queue, Tapped
from pytikv.server.feed.rows import INITIALIZED, RangeRows, Rows, plain_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.types import KeyRange

_STEP_RECORDS: Final = 512
_MESSAGE_BYTES: Final = 6 << 20


class MessageWork:
    """Counts the work for one message, which takes a few milliseconds at most."""

    def __init__(self) -> None:
        self.records = self.size_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the message must be sent now."""
        return self.records >= _STEP_RECORDS or self.size_bytes >= _MESSAGE_BYTES

    def take(self, source: Rows, rows: list[bytes]) -> bool:
        """Move some rows from `source` to `rows`. Return whether `source` has ended."""
        before = self.records
        for row in itertools.islice(source, _STEP_RECORDS):
            self.records += 1
            if row is not None:
                rows.append(row)
                self.size_bytes += len(row)
                if self.size_bytes >= _MESSAGE_BYTES:
                    return False
        return self.records - before < _STEP_RECORDS


class Subscription:
    """Used by its stream. Other threads use only `queue`."""

    def __init__(
        self,
        hub: FeedHub,
        request: cdcpb.ChangeDataRequest,
        wake: Callable[[Subscription], None],
        *,
        checks_epoch: bool,
    ) -> None:
        """`wake` is called with the hub's mutex held, when the subscription has work."""
        self._hub = hub
        self._request = request
        self._wake = wake
        self._checks_epoch = checks_epoch
        self.region_id, self.request_id = request.region_id, request.request_id
        self.queue = Queue(hub, request.region_id, lambda: wake(self))
        self._snapshot: Snapshot | None = None
        self._rows: RangeRows | None = None
        self._scan: Rows | None = None
        self._live: Rows | None = None
        self._queued_rows: Callable[[], Rows] | None = None
        """Set when the locks of the snapshot are known. Until then, writes wait in the queue."""
        self._resolved_ts = 0
        self._has_resolved = False

    def begin(self, engine: Engine, region: metapb.Region, *places: Tapped) -> None:
        """Start to follow `region`, all of whose writes pass `places`. Ends the subscription if its epoch is old."""
        request = self._request
        if self._checks_epoch and request.region_epoch.version != region.region_epoch.version:
            self.queue.end(errors.epoch_not_match([region]))
        if self.queue.error is not None:
            return
        self.queue.bounds = _bounds(request, region)
        self.queue.region_bounds = KeyRange(region.start_key, region.end_key)
        for place in places:
            self.queue.listen(place)
        with engine.exclusive():
            snapshot, ticket = engine.snapshot(), engine.ticket
        self._snapshot, self._scan = snapshot, self._scan_rows(engine, snapshot, ticket)
        with self._hub.mutex:
            self._wake(self)

    def _scan_rows(self, engine: Engine, snapshot: Snapshot, ticket: int) -> Rows:
        rows = self._rows = RangeRows(self.queue.bounds, filter_loop=self._request.filter_loop)
        for key, data in snapshot.scan(CF_LOCK, *self.queue.region_bounds):
            self.queue.note_lock(key, data)
            yield None
        yield from rows.read_locks(snapshot)
        self._queued_rows = lambda: self._live_rows(engine, rows, ticket)
        yield from rows.scan(snapshot, self._request.checkpoint_ts)
        yield INITIALIZED

    def _live_rows(self, engine: Engine, rows: RangeRows, snapshot_ticket: int) -> Rows:
        first = engine.seeker(CF_WRITE)
        while (item := self.queue.pop()) is not None:
            if isinstance(item, int):
                self._resolved_ts = max(self._resolved_ts, min(item, rows.oldest_lock))
                self._has_resolved = True
            elif item.ticket > snapshot_ticket:
                yield from rows.of_write(item.modifies, lambda: MvccReader(engine, first))
            yield None

    @property
    def has_work(self) -> bool:
        """Whether `advance` would do something."""
        has_queued = self._queued_rows is not None and len(self.queue) > 0
        return has_queued or self._scan is not None or self._live is not None

    def advance(self, step: MessageWork) -> list[bytes]:
        """Return the next rows, encoded. Raises StorageError."""
        rows: list[bytes] = []
        if self._live is None and self._queued_rows is not None:
            self._live = self._queued_rows()
        if self._live is not None and step.take(self._live, rows):
            self._live = None
        if self._may_lack_old_values():
            self.queue.end()
            return []
        if self._scan is not None and step.size_bytes < _MESSAGE_BYTES and step.take(self._scan, rows):
            self._end_scan()
        return rows

    def _may_lack_old_values(self) -> bool:
        """Tell whether garbage collection has passed a write while it was queued.

        Unlike TiKV, we read an old value only when its row is made. A client that subscribes again finds its
        checkpoint below the safe point, so it learns of the loss.
        """
        return self._rows is not None and max(self._rows.take_oldest_read(), self._resolved_ts) < self._hub.collected_ts

    def take_resolved_ts(self) -> int | None:
        """Return a resolved timestamp if one is due. It must be sent after the rows so far."""
        if not self._has_resolved or self._scan is not None:
            return None
        self._has_resolved = False
        return self._resolved_ts

    def _end_scan(self) -> None:
        snapshot, self._snapshot, self._scan = self._snapshot, None, None
        if snapshot is not None:
            snapshot.close()
        with self._hub.mutex:
            self._hub.scanning.discard(self.queue)

    def close(self) -> None:
        """End the subscription and release its snapshot."""
        self.queue.end()
        self._live = self._queued_rows = self._rows = None
        self._end_scan()


def has_bounds(request: cdcpb.ChangeDataRequest) -> bool:
    """Tell whether a request names a range. As in TiKV, both bounds are ignored if one is empty or not encoded."""
    return plain_key(request.start_key) is not None and plain_key(request.end_key) is not None


def _bounds(request: cdcpb.ChangeDataRequest, region: metapb.Region) -> KeyRange:
    """Return the requested part of `region`."""
    if not has_bounds(request):
        return KeyRange(region.start_key, region.end_key)
    return KeyRange(max(request.start_key, region.start_key), min(request.end_key, region.end_key or request.end_key))
