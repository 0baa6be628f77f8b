"""One stream of a feed, without gRPC: requests go in, and messages come out.

`receive` does the work in the task of its caller. So a client that reads slowly causes no work, and only its queues
grow, up to the store's quota. A message leaves when everything that it shows is durable.

Sources: TiKV components/cdc/src/{service,endpoint}.rs.
"""

import logging
import math
import re
from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Final, Protocol

from pytikv.errors import ClientClosed, StorageError
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.server.feed import errors
from pytikv.server.feed.hub import FeedHub
from pytikv.server.feed.subscription import MessageWork, Subscription
from pytikv.server.storage.api_version import ApiVersion

_log = logging.getLogger("pytikv.server")

_Request = cdcpb.ChangeDataRequest
_VERSION: Final = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})(?:[-+].*)?")
_BATCHES_RESOLVED_TS: Final = (4, 0, 8)
_CHECKS_CLUSTER_ID: Final = (5, 3, 0)
_RAW_SINCE: Final = "6.2.0"
_NO_RAW_FEED: Final = "a real TiKV: pytikv's servers have no feed of raw data"


class FeedSource(Protocol):
    """The regions of a store: `local.LocalSource`, or `raftstore.feeds.RaftSource`."""

    hub: FeedHub
    api_version: ApiVersion
    cluster_id: int

    def subscribe(self, subscription: Subscription) -> None:
        """Begin or end a new subscription, now or soon."""
        ...

    async def resolve(self, rt: Runtime, subscriptions: Sequence[Subscription]) -> None:
        """Add a current timestamp to the queues, now or soon, if that is safe. See `Queue.add`."""
        ...

    async def flush(self, rt: Runtime) -> None:
        """Return when a crash cannot undo the writes so far. Raises StorageError."""
        ...


class FeedStream:
    """`send` and `close` are thread-safe. Only one task at a time may call `receive`."""

    can_deregister = True
    """For the watches of an embedded store, which use the stream directly."""

    def __init__(self, rt: Runtime, source: FeedSource, *, is_multiplexed: bool = True, is_own: bool = False) -> None:
        """Open a stream.

        Args:
            rt: The runtime of the task that calls `receive`.
            source: The store.
            is_multiplexed: Resolved timestamps name their request, as on EventFeedV2 with ``stream-multiplexing``.
            is_own: The client is in the store's process, so its requests need no header and no epoch.
        """
        self._rt = rt
        self._source = source
        self._hub = source.hub
        self._is_multiplexed, self._is_own = is_multiplexed, is_own
        self._version: tuple[int, ...] | None = _CHECKS_CLUSTER_ID if is_own else None
        self._subscriptions: dict[tuple[int, int], Subscription] = {}
        """By request and region."""
        self._requests: deque[_Request] = deque()
        self._ready: dict[Subscription, None] = {}
        self._bell: SharedFuture[None] | None = None
        self._outbox: deque[cdcpb.ChangeDataEvent] = deque()
        self._resolve_at = 0.0
        self._working = mutex()
        self._is_stepping = False
        self.is_closed = False

    @property
    def waiting_requests(self) -> int:
        """The number of requests that `receive` has not processed."""
        return len(self._requests)

    def send(self, request: _Request) -> None:
        """Register or deregister. The response is an event. No effect after `close`."""
        with self._hub.mutex:
            if not self.is_closed:
                self._requests.append(request)
                self._ring()

    def close(self, *, waits: bool = True) -> None:
        """End all subscriptions. Idempotent.

        A finalizer must set `waits` to False. A step that is running then ends the subscriptions itself.
        """
        self.is_closed = True
        if not self._working.acquire(blocking=waits):
            return
        try:
            while self._subscriptions and not self._is_stepping:
                self._subscriptions.popitem()[1].close()
            with self._hub.mutex:
                self._ready.clear()
                self._ring()
        finally:
            self._working.release()

    async def receive(self, deadline: float | None = None) -> cdcpb.ChangeDataEvent:
        """Return the next message. A call that times out or is cancelled loses nothing.

        Raises TimeoutError at `deadline`, ClientClosed after `close`, and StorageError if the disk has failed.
        """
        rt, until = self._rt, math.inf if deadline is None else deadline
        try:
            while not self._outbox and not self.is_closed:
                await self._wait_for_work(until)
                await self._work()
                if not self._outbox and not self.is_closed and rt.now() >= until:
                    raise TimeoutError
            await self._source.flush(rt)
        except StorageError:
            # The engine may have been closed with the stream.
            if not self.is_closed:
                raise
        finally:
            if self.is_closed:
                self.close()
        if self.is_closed:
            raise ClientClosed("the change feed was closed")
        return self._outbox.popleft()

    # --- waiting ------------------------------------------------------------------------------------------------------

    def _wake(self, subscription: Subscription) -> None:
        self._ready[subscription] = None
        self._ring()

    def _ring(self) -> None:
        bell, self._bell = self._bell, None
        if bell is not None:
            bell.set_result(None)

    async def _wait_for_work(self, deadline: float) -> None:
        """Wait until there may be work. Other tasks get a turn in any case."""
        until = min(deadline, self._resolve_at) if self._subscriptions else deadline
        bell: SharedFuture[None] = SharedFuture()
        with self._hub.mutex:
            has_work = bool(self._ready or self._requests or self.is_closed)
            self._bell = None if has_work else bell
        if has_work:
            await self._rt.sleep(0)
            return
        try:
            await self._rt.wait(bell, None if until == math.inf else until)
        except TimeoutError:
            self._bell = None

    # --- working ------------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        now = self._rt.now()
        if self._subscriptions and now >= self._resolve_at:
            await self._source.resolve(self._rt, list(self._subscriptions.values()))
            self._resolve_at = now + self._hub.settings.min_ts_interval_s
        with self._working:
            try:
                self._is_stepping = True
                if not self.is_closed:
                    self._step()
            except BaseException:
                # After Ctrl-C, rows may have been made and not sent, so the stream must not go on.
                self.is_closed = True
                raise
            finally:
                self._is_stepping = False

    def _step(self) -> None:
        """Process some requests and subscriptions, and put their messages into the outbox."""
        step, message = MessageWork(), cdcpb.ChangeDataEvent()
        resolved: list[tuple[Subscription, int]] = []
        while self._requests and not step.is_full:
            # A snapshot costs about as much as so many records.
            step.records += 16
            self._process(self._requests.popleft(), message)
        while not step.is_full and (subscription := self._next_ready()) is not None:
            step.records += 1
            self._advance(subscription, step, message)
            if subscription.queue.error is None and (ts := subscription.take_resolved_ts()) is not None:
                resolved.append((subscription, ts))
        if message.events:
            self._outbox.append(message)
        if resolved:
            self._outbox.extend(self._resolved_messages(resolved))

    def _next_ready(self) -> Subscription | None:
        with self._hub.mutex:
            while self._ready:
                subscription = next(iter(self._ready))
                del self._ready[subscription]
                if self._subscriptions.get((subscription.request_id, subscription.region_id)) is subscription:
                    return subscription
        return None

    def _advance(self, subscription: Subscription, step: MessageWork, message: cdcpb.ChangeDataEvent) -> None:
        try:
            rows = subscription.advance(step) if subscription.queue.error is None else []
        except StorageError as error:
            _log.warning("a subscription to region %d has ended: %s", subscription.region_id, error)
            subscription.queue.end()
            rows = []
        if subscription.queue.error is not None:
            self._remove(subscription, message)
            return
        if rows:
            event = message.events.add(region_id=subscription.region_id, request_id=subscription.request_id)
            event.entries.MergeFromString(b"".join(rows))
        if subscription.has_work:
            with self._hub.mutex:
                self._wake(subscription)

    def _remove(self, subscription: Subscription, message: cdcpb.ChangeDataEvent) -> None:
        """End a subscription, and add its last event."""
        subscription.close()
        region_id, request_id = subscription.region_id, subscription.request_id
        message.events.add(region_id=region_id, request_id=request_id, error=subscription.queue.error)
        del self._subscriptions[request_id, region_id]

    def _resolved_messages(self, resolved: list[tuple[Subscription, int]]) -> list[cdcpb.ChangeDataEvent]:
        # A subscription may have ended later in the same step, and nothing may follow its error.
        resolved = [(one, ts) for one, ts in resolved if one.queue.error is None]
        if (self._version or ()) < _BATCHES_RESOLVED_TS:
            events = [
                cdcpb.Event(region_id=one.region_id, request_id=one.request_id, resolved_ts=ts) for one, ts in resolved
            ]
            return [] if self._is_multiplexed or not events else [cdcpb.ChangeDataEvent(events=events)]
        regions: defaultdict[tuple[int, int], list[int]] = defaultdict(list)
        for one, ts in resolved:
            regions[one.request_id if self._is_multiplexed else 0, ts].append(one.region_id)
        return [
            cdcpb.ChangeDataEvent(resolved_ts=cdcpb.ResolvedTs(regions=ids, ts=ts, request_id=request_id))
            for (request_id, ts), ids in regions.items()
        ]

    # --- requests -----------------------------------------------------------------------------------------------------

    def _process(self, request: _Request, message: cdcpb.ChangeDataEvent) -> None:
        if self._version is None:
            found = _VERSION.fullmatch(request.header.ticdc_version)
            self._version = tuple(map(int, found.groups())) if found else ()
        name = request.request_id, request.region_id
        if request.HasField("deregister"):
            names = [name] if request.region_id else [one for one in self._subscriptions if one[0] == name[0]]
            for subscription in filter(None, map(self._subscriptions.get, names)):
                self._remove(subscription, message)
        elif (error := self._refusal(request)) is not None:
            message.events.add(region_id=request.region_id, request_id=request.request_id, error=error)
        else:
            subscription = Subscription(self._hub, request, self._wake, checks_epoch=not self._is_own)
            self._subscriptions[name] = subscription
            self._source.subscribe(subscription)

    def _refusal(self, request: _Request) -> cdcpb.Error | None:
        """Return the error for a registration that cannot begin, whatever the state of its region is."""
        source = self._source
        has_cluster_id = not self._is_own and (self._version or ()) >= _CHECKS_CLUSTER_ID
        if has_cluster_id and request.header.cluster_id != source.cluster_id:
            mismatch = cdcpb.ClusterIDMismatch(current=source.cluster_id, request=request.header.cluster_id)
            return cdcpb.Error(cluster_id_mismatch=mismatch)
        if request.kv_api != _Request.TiDB:
            is_raw = request.kv_api == _Request.RawKV and source.api_version is ApiVersion.V2
            required = _NO_RAW_FEED if is_raw else _RAW_SINCE
            return cdcpb.Error(compatibility=cdcpb.Compatibility(required_version=required))
        if len(self._hub.scanning) >= self._hub.settings.scan_limit:
            return errors.server_is_busy("too many subscriptions wait for their scan")
        if (request.request_id, request.region_id) in self._subscriptions:
            return cdcpb.Error(duplicate_request=cdcpb.DuplicateRequest(region_id=request.region_id))
        return None
