"""Decide which orders to send now: first users' requests, then missing replicas, then balancing.

`round` checks all regions by their last reports. An order is pending until a report shows that it was executed. After
RETRY_S it is dropped and decided again, so that a lost message does no harm. Users' requests are kept for REQUESTED_S.
A user's wish for the stores of a region is kept until it is fulfilled, for up to 10 minutes.
Not thread-safe.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.scheduling.balance import balance_leaders, balance_replicas, evict_leaders, shuffle_leader
from pytikv.server.pd.scheduling.cluster_view import BALANCE_LEADERS, BALANCE_REGIONS, SHUFFLE_LEADERS, ClusterView
from pytikv.server.pd.scheduling.orders import Order, Step
from pytikv.server.pd.scheduling.replicas import Wish, replica_step, wish_step
from pytikv.server.pd.state.regions import RegionInfo

RETRY_S: Final = 10.0
REQUESTED_S: Final = 60.0
_WISH_S: Final = 600.0
_MAX_DONE: Final = 1000
_SHUFFLE_S: Final = 0.5


@dataclasses.dataclass(frozen=True, slots=True)
class _Pending:
    order: Order
    until: float


class Scheduler:
    """Decides, and remembers pending orders. Times are seconds of any one clock."""

    def __init__(self) -> None:
        self._sent: dict[int, _Pending] = {}
        self._requested: dict[int, _Pending] = {}
        self._wishes: dict[int, tuple[Wish, float]] = {}
        self._shuffles = 0
        self._next_shuffle = 0.0
        self.done: dict[int, tuple[Order, float]] = {}
        """The last executed order of a region and its time, for the last regions."""

    def request(self, order: Order, now: float) -> None:
        """Add a user's order, which replaces an earlier order for the same region."""
        self._requested[order.region_id] = _Pending(order, now + REQUESTED_S)

    def wish(self, wish: Wish, now: float) -> None:
        """Add a user's wish, which replaces an earlier wish for the same region."""
        self._wishes[wish.region_id] = wish, now + _WISH_S

    def cancel(self, region_id: int) -> bool:
        """Drop the pending order of a region. Return whether there was anything to cancel."""
        tables: tuple[dict[int, Any], ...] = (self._requested, self._sent, self._wishes)
        is_known = any(region_id in table for table in tables)
        for table in tables:
            table.pop(region_id, None)
        return is_known

    def of_region(self, region_id: int) -> Order | None:
        """Return the pending order of a region, or None."""
        found = self._requested.get(region_id) or self._sent.get(region_id)
        return None if found is None else found.order

    def orders(self) -> list[Order]:
        """Return all pending orders."""
        return [pending.order for pending in {**self._sent, **self._requested}.values()]

    def round(self, regions: Sequence[RegionInfo], view: ClusterView, now: float) -> list[Order]:
        """Return the orders to send now, at most one for each region. `regions`: those whose leaders can be reached.

        Updates `view`.
        """
        known = {region.meta.id: region for region in regions}
        self._note_done(known, now)
        self._requested = _still_pending(self._requested, known, now)
        self._sent = _still_pending(self._sent, known, now)
        self._apply_pending(known, view)
        orders = [one.order for number, one in self._requested.items() if number in known and number not in self._sent]
        busy = {*self._sent, *self._requested}
        moving = [region for region in regions if _is_moving(region, view)]
        orders += self._repairs(regions, busy, view)
        busy |= {region.meta.id for region in moving} | {order.region_id for order in orders} | set(self._wishes)
        free = [region for region in regions if region.meta.id not in busy]
        orders += self._shuffle(free, view, now)
        busy = {order.region_id for order in orders}
        orders += self._balance([region for region in free if region.meta.id not in busy], len(moving), view)
        for order in orders:
            self._sent[order.region_id] = _Pending(order, now + RETRY_S)
        return orders

    def forget(self, order: Order) -> None:
        """Drop an order that could not be sent, so that it is decided again."""
        self._sent.pop(order.region_id, None)

    def _note_done(self, known: Mapping[int, RegionInfo], now: float) -> None:
        """Remember executed orders, and forget wishes that are fulfilled or expired."""
        for region_id, pending in {**self._requested, **self._sent}.items():
            if region_id in known and pending.order.is_done(known[region_id]):
                # The entry moves to the end.
                self.done.pop(region_id, None)
                self.done[region_id] = pending.order, now
        for region_id in list(self.done)[:-_MAX_DONE]:
            del self.done[region_id]
        for region_id, (wish, until) in list(self._wishes.items()):
            if now >= until or (region_id in known and wish.is_fulfilled(known[region_id])):
                del self._wishes[region_id]

    def _apply_pending(self, known: dict[int, RegionInfo], view: ClusterView) -> None:
        """Count leaders with a pending transfer as moved."""
        for region_id, pending in self._sent.items():
            region, order = known.get(region_id), pending.order
            leader = None if region is None else region.leader
            if order.step is Step.TRANSFER and leader is not None:
                for store_id, change in ((leader.store_id, -1), (order.store_id, 1)):
                    if store_id in view.stores:
                        view.stores[store_id].leaders += change

    def _repairs(self, regions: Sequence[RegionInfo], busy: set[int], view: ClusterView) -> list[Order]:
        steps = (self._step(region, view) for region in regions if region.meta.id not in busy)
        room = view.schedule.replica_limit - len(self._sent)
        return list(itertools.islice((step for step in steps if step is not None), max(0, room)))

    def _step(self, region: RegionInfo, view: ClusterView) -> Order | None:
        wished = self._wishes.get(region.meta.id)
        return replica_step(region, view) if wished is None else wish_step(region, wished[0], view)

    def _shuffle(self, free: Sequence[RegionInfo], view: ClusterView, now: float) -> list[Order]:
        """Move one leader every `_SHUFFLE_S` if users have enabled shuffling."""
        if SHUFFLE_LEADERS not in view.active or now < self._next_shuffle:
            return []
        order = shuffle_leader(free, self._shuffles, view)
        self._shuffles, self._next_shuffle = self._shuffles + 1, now + _SHUFFLE_S
        return [] if order is None else [order]

    def _balance(self, free: Sequence[RegionInfo], moving: int, view: ClusterView) -> list[Order]:
        schedule = view.schedule
        moves = sum(pending.order.step is Step.TRANSFER for pending in self._sent.values())
        orders = list(itertools.islice(evict_leaders(free, view), schedule.leader_limit))
        if BALANCE_LEADERS in view.active:
            busy = {order.region_id for order in orders}
            room = max(0, schedule.leader_limit - moves - len(orders))
            orders += itertools.islice(balance_leaders(free, busy, view), room)
        if BALANCE_REGIONS in view.active:
            busy = {order.region_id for order in orders}
            orders += itertools.islice(balance_replicas(free, busy, view), max(0, schedule.region_limit - moving))
        return orders


def _still_pending(pending: dict[int, _Pending], known: dict[int, RegionInfo], now: float) -> dict[int, _Pending]:
    """Return the orders that are neither executed nor expired."""
    return {
        region_id: one
        for region_id, one in pending.items()
        if now < one.until and not (region_id in known and one.order.is_done(known[region_id]))
    }


def _is_moving(region: RegionInfo, view: ClusterView) -> bool:
    peers = region.meta.peers
    return len(peers) > view.schedule.max_replicas or any(peer.role != metapb.Voter for peer in peers)
