"""Keeps the parts of a watch subscribed, and passes the stores' messages to the frontier and the inbox.

Each store's stream has a task that never stops reading, because a store buffers for all its watchers in one quota. All
tasks of a watch run in one event loop, so nothing here needs a lock.
"""

import dataclasses
import logging
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.watch import decisions
from pytikv.client.watch.frontier import Frontier, WatchedSpan
from pytikv.client.watch.inbox import Inbox
from pytikv.client.watch.matcher import LateRow, Matcher, Rescan
from pytikv.client.watch.stores import Holder, Link, Place, Stores
from pytikv.codec import memcomparable
from pytikv.codec.api import ABOVE_ALL
from pytikv.errors import TikvError, WatchBroken
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.rt.interface import Runtime, Task
from pytikv.rt.shared import SharedFuture

CROWDED_PAUSE_S: Final = 2.0
_IDLE_S: Final = 5.0
"""A stream without subscriptions is closed after this time."""
_TURN_ROWS: Final = 256
"""After so many rows, other tasks of the loop get a turn."""
_WAIT_S: Final = 60.0
_MAX_OVERSIZED: Final = 3
_WARN_AT_FAILURES: Final = 8

logger: Final = logging.getLogger("pytikv")


class Subscriptions:
    """The streams of one watch. `wake` asks for a look at `scanning` and the idle parts; `fail` ends the watch."""

    def __init__(
        self,
        rt: Runtime,
        stores: Stores,
        frontier: Frontier,
        inbox: Inbox,
        *,
        timeout_s: float,
        wake: Callable[[], None],
        fail: Callable[[Exception], None],
    ) -> None:
        self._rt = rt
        self._stores = stores
        self._frontier = frontier
        self._inbox = inbox
        self._timeout_s = timeout_s
        self._wake = wake
        self._fail = fail
        self.of: dict[WatchedSpan, Subscription] = {}
        self.scanning: dict[Subscription, None] = {}
        """The subscriptions that are not verified yet."""
        self._streams: dict[int, Stream] = {}
        self._readers: dict[SharedFuture[None], None] = {}
        """A future for the end of each running task."""
        self._oversized: Counter[int] = Counter()
        """By store: how many streams in a row ended by a message over the limit during a scan."""

    # --- beginning and ending -----------------------------------------------------------------------------------------

    def subscribe(self, place: Place, start_key: bytes, end_key: bytes) -> None:
        """Subscribe a range in a region, in place of all earlier subscriptions of these keys."""
        for part in self._frontier.overlapping(start_key, end_key):
            if part in self.of:
                self.end(self.of[part])
        stream = self._streams.get(place.store_id)
        if stream is not None and place.region_id in stream.subscriptions:
            self.end(stream.subscriptions[place.region_id])
        if stream is not None and place.region_id in stream.abandoned:
            self._close(stream)
        stream = self._streams.get(place.store_id) or self._open(place.store_id)
        part = self._frontier.begin(start_key, end_key)
        self.of[part] = stream.subscribe(part, place, self._rt.now())
        self.scanning[self.of[part]] = None

    def end(self, subscription: Subscription, pause_s: float = 0.0, *, tell_store: bool = True) -> None:
        """End a subscription. Its part is subscribed again after `pause_s`."""
        stream, part = subscription.stream, subscription.part
        del self.of[part], stream.subscriptions[subscription.place.region_id]
        self.scanning.pop(subscription, None)
        if tell_store:
            stream.deregister(subscription)
        self._frontier.end(part)
        part.due_at = self._rt.now() + pause_s
        self._wake()

    def note_failure(self, part: WatchedSpan, text: str, min_pause_s: float = 0.0) -> None:
        """Note why an idle part has no subscription, and make it wait."""
        part.due_at = self._rt.now() + max(min_pause_s, decisions.pause_s(part.failures, self._rt.rng.random()))
        part.failures += 1
        part.trouble = text
        level = logging.WARNING if part.failures == _WARN_AT_FAILURES else logging.DEBUG
        logger.log(level, "a watch is waiting for a region: %s", text)

    def _open(self, store_id: int) -> Stream:
        stream = self._streams[store_id] = Stream(store_id, self._rt.now())
        stream.task = self._rt.spawn(self._serve(stream), name=f"changes from store {store_id}")
        return stream

    def _close(self, stream: Stream, trouble: str = "") -> None:
        """End a stream and its subscriptions. With `trouble`, their regions are located again after a pause."""
        if self._streams.get(stream.store_id) is not stream:
            return
        del self._streams[stream.store_id]
        for subscription in list(stream.subscriptions.values()):
            self.end(subscription, tell_store=False)
            if trouble:
                self._stores.moved(subscription.place, None)
                self.note_failure(subscription.part, trouble)
        # The traceback of the cancellation leads back to the stream, so the stream must not keep its task.
        task, stream.task = stream.task, None
        if task is not None:
            task.cancel()

    def close(self) -> list[SharedFuture[None]]:
        """End all streams, and return a future for the end of each task."""
        for stream in list(self._streams.values()):
            self._close(stream)
        return list(self._readers)

    def detach(self) -> None:
        """Forget the callbacks after `close`. They form a reference cycle, which would keep the buffer in memory."""
        self._wake, self._fail = lambda: None, lambda _: None

    def end_silent(self) -> None:
        """End the subscriptions from which nothing has come for too long, and the streams that are not needed."""
        now = self._rt.now()
        for stream in list(self._streams.values()):
            silent = [one for one in stream.subscriptions.values() if now - one.heard_at > self._patience_s(one)]
            text = f"store {stream.store_id} has sent nothing for too long"
            for subscription in silent:
                subscription.part.silences += 1
                self.end(subscription)
                self._stores.moved(subscription.place, None)
                self.note_failure(subscription.part, text)
            quiet_s = now - stream.heard_at
            if (silent and quiet_s > decisions.SILENCE_S) or (not stream.subscriptions and quiet_s > _IDLE_S):
                self._close(stream, text)

    @staticmethod
    def _patience_s(subscription: Subscription) -> float:
        return decisions.patience_s(subscription.part.silences, is_scanning=not subscription.matcher.is_initialized)

    # --- reading ------------------------------------------------------------------------------------------------------

    async def _serve(self, stream: Stream) -> None:
        ended: SharedFuture[None] = SharedFuture()
        self._readers[ended] = None
        try:
            trouble = await self._connect_and_read(stream)
            stream.task = None
            self._close(stream, trouble)
        except Exception as error:
            self._fail(error)
        finally:
            del self._readers[ended]
            ended.set_result(None)

    async def _connect_and_read(self, stream: Stream) -> str:
        """Read a stream until it breaks, and return the reason. Raises the errors that end the watch."""
        link = None
        try:
            deadline = self._rt.now() + self._timeout_s
            link = await self._stores.open(stream.store_id, deadline, is_urgent=not self._frontier.is_ordered)
            stream.use(link)
            while True:
                await self._read(stream, link)
                await self._rt.sleep(0)
        except AnswerTooLarge as error:
            self._note_oversized(stream, error)
            return str(error)
        except TikvError as error:
            if not decisions.is_passing(error):
                raise
            return str(error)
        finally:
            if link is not None:
                stream.use(None)
                link.close()

    async def _read(self, stream: Stream, link: Link) -> None:
        """Process messages for one turn."""
        rows = 0
        with ignore_timeout():
            while rows < _TURN_ROWS:
                message = await link.receive(self._rt.now() + _WAIT_S)
                stream.heard_at = self._rt.now()
                rows += 1
                for event in message.events:
                    if (subscription := stream.find(event.region_id, event.request_id)) is not None:
                        rows += self._on_event(subscription, event)
                if message.HasField("resolved_ts"):
                    self._on_resolved(stream, message.resolved_ts)

    def _note_oversized(self, stream: Stream, error: AnswerTooLarge) -> None:
        """Raise WatchBroken if new subscriptions do not help. A scan sends a large commit in small messages."""
        if all(subscription.matcher.is_initialized for subscription in stream.subscriptions.values()):
            self._oversized[stream.store_id] = 0
            return
        self._oversized[stream.store_id] += 1
        if self._oversized[stream.store_id] >= _MAX_OVERSIZED:
            raise WatchBroken(f"a store's messages are too large ({error}): raise the option max_message_bytes")

    def _on_event(self, subscription: Subscription, event: cdcpb.Event) -> int:
        """Process rows or an error, and return the number of rows."""
        part, matcher = subscription.part, subscription.matcher
        if event.HasField("error"):
            verdict = decisions.classify(event.error)
            self.end(subscription, tell_store=False)
            if verdict.has_moved:
                self._stores.moved(subscription.place, event.error)
            self.note_failure(part, f"region {event.region_id}: {verdict.text}", verdict.min_pause_s)
            return 0
        rows, was_scanning = event.entries.entries, not matcher.is_initialized
        try:
            self._frontier.take(part, rows)
        except Rescan as reason:
            self.end(subscription)
            self.note_failure(part, f"region {event.region_id}: {reason}")
            return 0
        except LateRow as error:
            raise WatchBroken(f"region {event.region_id} sent its changes out of order: {error}") from None
        if was_scanning:
            part.trouble = ""
            subscription.heard_at = subscription.advanced_at = subscription.stream.heard_at
            if matcher.is_initialized:
                self._wake()
        self._park(self._frontier.shed(self._inbox.unread))
        if versions := self._frontier.release_early(part):
            self._inbox.add(versions, self._frontier.ts)
        return len(rows)

    def _park(self, parts: Iterable[WatchedSpan]) -> None:
        for part in parts:
            if part.is_spent:
                self.end(self.of[part], CROWDED_PAUSE_S if part.is_crowded else 0.0)

    def _on_resolved(self, stream: Stream, resolved: cdcpb.ResolvedTs) -> None:
        ts, request_id, parts = resolved.ts, resolved.request_id, []
        for region_id in resolved.regions:
            subscription = stream.find(region_id, request_id)
            if subscription is None or not subscription.matcher.is_initialized:
                continue
            part = subscription.part
            subscription.heard_at = stream.heard_at
            part.failures = part.silences = 0
            if ts > subscription.matcher.reported:
                subscription.advanced_at, subscription.holder, subscription.empty_looks = stream.heard_at, None, 0
            self._frontier.report(part, ts)
            parts.append(part)
        if not self.scanning and len(self.of) == len(self._frontier.parts):
            self._oversized.clear()
        self._deliver(parts)

    def verify(self, subscriptions: Iterable[Subscription]) -> None:
        """Let the versions of subscriptions through whose scans were complete."""
        parts = []
        for subscription in subscriptions:
            del self.scanning[subscription]
            self._frontier.verify(subscription.part)
            self._inbox.add(self._frontier.release_early(subscription.part), self._frontier.ts)
            parts.append(subscription.part)
        self._deliver(parts)

    def _deliver(self, advanced: list[WatchedSpan]) -> None:
        self._park(advanced)
        self.release()
        if len(self.of) < len(self._frontier.parts):
            # The frontier may have reached a parked part.
            self._wake()

    def release(self) -> None:
        """Give the reader the versions that the frontier can pass."""
        self._inbox.add(self._frontier.release(self._inbox.unread), self._frontier.ts)


# --- streams ----------------------------------------------------------------------------------------------------------
# The subscriptions of one watch at one store, which share a stream.
#
# A watch has at most one subscription for each region. Its request id counts how often the stream has subscribed that
# region. So late messages of an earlier subscription are recognized, and most subscriptions have the same id, which
# lets the store report their resolved timestamps in one message.


@dataclasses.dataclass(eq=False, slots=True)
class Subscription:
    """A part's subscription to a region. Times are values of `rt.now()`."""

    part: WatchedSpan
    matcher: Matcher
    place: Place
    stream: Stream
    request_id: int
    heard_at: float
    """When the last resolved timestamp or row of the scan came."""
    advanced_at: float
    """When the store's resolved timestamp last rose."""
    holder: Holder | None = None
    """The transaction whose lock in this region was found to hold the resolved timestamp back."""
    empty_looks: int = 0
    """How often in a row no lock explained why the resolved timestamp stands still."""

    def blocker(self) -> Holder | None:
        """Return the transaction that holds the resolved timestamp back. Its lock may be in another region.

        TiKV sends one timestamp for a group of eight or more regions, which is the lowest of the group.
        """
        holders = [other.holder for other in list(self.stream.subscriptions.values())]
        return self.holder or min(
            (one for one in holders if one and one.start_ts <= self.matcher.reported), default=None
        )


class Stream:
    """The subscriptions at one store. They may be added before the link is open."""

    def __init__(self, store_id: int, now: float) -> None:
        self.store_id = store_id
        self.subscriptions: dict[int, Subscription] = {}
        """By region id."""
        self.abandoned: set[int] = set()
        """Regions that the store still sends, because it cannot end single subscriptions."""
        self.heard_at = now
        self.task: Task[None] | None = None
        self._link: Link | None = None
        self._request_ids: dict[int, int] = {}

    def use(self, link: Link | None) -> None:
        """Send all subscriptions on a link that was just opened. None: the link is closed."""
        self._link = link
        for subscription in self.subscriptions.values():
            self._register(subscription)

    def subscribe(self, part: WatchedSpan, place: Place, now: float) -> Subscription:
        """Subscribe a part that has begun."""
        assert part.matcher is not None
        request_id = self._request_ids[place.region_id] = self._request_ids.get(place.region_id, 0) + 1
        subscription = Subscription(part, part.matcher, place, self, request_id, now, now)
        self.subscriptions[place.region_id] = subscription
        self._register(subscription)
        return subscription

    def _register(self, subscription: Subscription) -> None:
        if self._link is None:
            return
        part, place = subscription.part, subscription.place
        request = cdcpb.ChangeDataRequest(
            region_id=place.region_id,
            request_id=subscription.request_id,
            checkpoint_ts=subscription.matcher.scan_ts,
            # With an empty border, TiKV would ignore the other border too. A reversed range would crash the store.
            start_key=memcomparable.encode(part.start_key),
            end_key=memcomparable.encode(part.end_key or max(ABOVE_ALL, part.start_key + b"\0")),
        )
        request.region_epoch.version, request.region_epoch.conf_ver = place.version, place.conf_ver
        self._link.send(request)

    def deregister(self, subscription: Subscription) -> None:
        """Tell the store that a subscription has ended."""
        region_id = subscription.place.region_id
        if self._link is None:
            return
        if self._link.can_deregister:
            request = cdcpb.ChangeDataRequest(region_id=region_id, request_id=subscription.request_id)
            request.deregister.SetInParent()
            self._link.send(request)
        else:
            self.abandoned.add(region_id)

    def find(self, region_id: int, request_id: int) -> Subscription | None:
        """Return the subscription that a message is for. The resolved timestamps of an EventFeed have no request id."""
        subscription = self.subscriptions.get(region_id)
        return subscription if subscription is not None and request_id in (subscription.request_id, 0) else None
