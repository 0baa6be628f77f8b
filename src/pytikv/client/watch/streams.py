"""The subscriptions of one watch at one store, which share a stream.

A watch has at most one subscription for each region. Its request id counts how often the stream has subscribed that
region. So late messages of an earlier subscription are recognized, and most subscriptions have the same id, which lets
the store report their resolved timestamps in one message.
"""

from __future__ import annotations

import dataclasses

from pytikv.client.watch.frontier import Part
from pytikv.client.watch.matcher import Matcher
from pytikv.client.watch.stores import Holder, Link, Place
from pytikv.codec import memcomparable
from pytikv.codec.api import ABOVE_ALL
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.rt.interface import Task


@dataclasses.dataclass(eq=False, slots=True)
class Subscription:
    """A part's subscription to a region. Times are values of `rt.now()`."""

    part: Part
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

    def subscribe(self, part: Part, place: Place, now: float) -> Subscription:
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
