"""PD's side of the RegionHeartbeat streams: receives reports of regions and sends orders.

Reports are processed outside the event loop, in the order of arrival; only the last one of a region counts. Every
`ROUND_S`, and soon after a change, the scheduler checks the whole cluster. An order is sent on the stream where
the region's leader last reported.

One task does both, so the scheduler needs a lock only for users' requests. Stores that are being removed and are empty
become tombstones here. Source: PD server/grpc_service.go `RegionHeartbeat`, pkg/schedule/coordinator.go.
"""

import contextlib
import dataclasses
import logging
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Future, Runtime, wake
from pytikv.rt.locks import mutex
from pytikv.server.pd.route_maker import check_cluster
from pytikv.server.pd.scheduling.cluster_view import SHUFFLE_LEADERS
from pytikv.server.pd.scheduling.scheduler import Order, OrderKind, Scheduler, Wish
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.settings import Settings, Tuning
from pytikv.server.pd.state.regions import RegionInfo
from pytikv.server.requests import decode
from pytikv.wire.server import ServerStream, StreamHandler

ROUND_S: Final = 0.5
_SOON_S: Final = 0.01
_BUSY: Final = 0.1
"""The largest share of the time that rounds after changes may take."""
_MAX_GROUPS: Final = 1000
_log = logging.getLogger("pytikv.server")


class Coordinator:
    """`open` serves a stream; `run` works until `stop`."""

    def __init__(self, rt: Runtime, pd: PdServer, settings: Settings | None = None) -> None:
        self._rt = rt
        self.pd = pd
        self._settings = settings or Settings(pd)
        self._scheduler = Scheduler()
        self._mutex = mutex()
        self._streams: dict[int, ServerStream] = {}
        self._reports: dict[int, pdpb.RegionHeartbeatRequest] = {}
        self._woken: Future[None] = rt.create_future()
        self._stopping = False
        self._settled: tuple[dict[int, str], Tuning] | None = None
        """The stores' states and the tuning when the last round had nothing to do. None after a change."""
        self._scattered: defaultdict[str, Counter[int]] = defaultdict(Counter)

    # --- streams ------------------------------------------------------------------------------------------------------

    def open(self, stream: ServerStream) -> StreamHandler:
        """Serve a store's stream."""
        return _HeartbeatStream(self, stream)

    def report(self, stream: ServerStream, request: pdpb.RegionHeartbeatRequest) -> None:
        """Receive a leader's report."""
        is_new = self._streams.get(request.leader.store_id) is not stream
        self._streams[request.leader.store_id] = stream
        # The report moves to the end, because reports are processed in order.
        self._reports.pop(request.region.id, None)
        self._reports[request.region.id] = request
        known = self.pd.regions.get(request.region.id)
        # Most reports only repeat known facts, and can wait for the next round.
        if is_new or known is None or not known.is_like(request):
            self._wake()

    def closed(self, stream: ServerStream) -> None:
        """Forget a stream."""
        self._streams = {store_id: one for store_id, one in self._streams.items() if one is not stream}

    def _wake(self) -> None:
        wake(self._woken)

    # --- orders requested by users ------------------------------------------------------------------------------------

    def request(self, order: Order) -> None:
        """Send this order soon."""
        with self._mutex:
            self._scheduler.request(order, self._rt.now())
        self._wake()

    def wish(self, wish: Wish) -> None:
        """Move the replicas of a region to the stores that a user wants."""
        with self._mutex:
            self._scheduler.wish(wish, self._rt.now())
        self._wake()

    def done_order_of(self, region_id: int) -> Order | None:
        """Return the last executed order of a region, or None."""
        with self._mutex:
            done = self._scheduler.done.get(region_id)
            return None if done is None else done[0]

    def done_orders(self, max_age_s: float) -> list[Order]:
        """Return the last executed orders of the last regions."""
        since = self._rt.now() - max_age_s
        with self._mutex:
            return [order for order, at in self._scheduler.done.values() if at >= since]

    def order_of(self, region_id: int) -> Order | None:
        """Return the current order of a region, or None."""
        with self._mutex:
            return self._scheduler.of_region(region_id)

    def orders(self) -> list[Order]:
        """Return all current orders."""
        with self._mutex:
            return self._scheduler.orders()

    def cancel(self, region_id: int) -> bool:
        """Drop the current order of a region.

        Return whether there was anything to cancel. The region's leader may still execute the order.
        """
        with self._mutex:
            return self._scheduler.cancel(region_id)

    def scatter(self, region: RegionInfo, group: str) -> None:
        """Move the leader to the store with the fewest leaders of this group. Balancing distributes the replicas."""
        if region.leader is None:
            return
        if len(self._scattered) > _MAX_GROUPS:
            self._scattered.clear()
        leaders = self._scattered[group]
        voters = (peer for peer in region.meta.peers if peer.role == metapb.Voter)
        tuning = self._settings.tuning()
        candidates = [peer for peer in voters if self.pd.is_up(peer.store_id) and tuning.may_lead(peer.store_id)]
        chosen = min(candidates, key=lambda peer: (leaders[peer.store_id], peer.store_id), default=region.leader)
        leaders[chosen.store_id] += 1
        if chosen.store_id != region.leader.store_id:
            self.request(Order(region.meta.id, OrderKind.TRANSFER, "scatter-region", chosen.store_id, chosen.id))

    # --- processing ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Process reports and send orders until `stop`."""
        rt, next_round, soon_s = self._rt, self._rt.now(), _SOON_S
        while not self._stopping:
            with contextlib.suppress(TimeoutError):
                await rt.wait(self._woken, next_round)
            is_woken = self._woken.done()
            self._woken = rt.create_future()
            reports, self._reports = self._reports, {}
            try:
                if reports:
                    await rt.run_blocking(self._process, reports.values())
                if is_woken:
                    self._settled, next_round = None, min(next_round, rt.now() + soon_s)
                if rt.now() >= next_round:
                    began = rt.now()
                    self._send(await rt.run_blocking(self._round, began))
                    soon_s = _SOON_S + min(ROUND_S, (rt.now() - began) / _BUSY)
                    next_round = rt.now() + ROUND_S
            except Exception:
                # The disk may be full, for example. Stores will report again, and the next round retries.
                _log.exception("PD failed to process reports or send orders")
                next_round = rt.now() + ROUND_S

    def stop(self) -> None:
        """End `run` soon."""
        self._stopping = True
        self._wake()

    def _process(self, reports: Iterable[pdpb.RegionHeartbeatRequest]) -> None:
        for request in reports:
            self.pd.take_report(request)

    def _round(self, now: float) -> list[tuple[Order, RegionInfo]]:
        """Return the orders to send, with their regions. Writes to disk."""
        pd = self.pd
        tuning = self._settings.tuning()
        state = {store.meta.id: pd.store_state(store) for store in pd.stores.all()}, tuning
        if state == self._settled:
            return []
        regions = list(pd.regions)
        view = pd.view_cluster(regions)
        tuning.apply(view)
        pd.bury_stores(store.id for store in view.stores.values() if store.state == "Offline" and not store.regions)
        reachable = [region for region in regions if region.leader and region.leader.store_id in self._streams]
        with self._mutex:
            orders = self._scheduler.round(reachable, view, now)
            is_shuffling = SHUFFLE_LEADERS in view.active
            self._settled = None if is_shuffling or self._scheduler.orders() else state
        by_id = {region.meta.id: region for region in reachable}
        return [(self._with_id(order), by_id[order.region_id]) for order in orders]

    def _with_id(self, order: Order) -> Order:
        return dataclasses.replace(order, peer_id=self.pd.alloc_id()) if order.step is OrderKind.ADD_LEARNER else order

    def _send(self, orders: list[tuple[Order, RegionInfo]]) -> None:
        for order, region in orders:
            stream = None if region.leader is None else self._streams.get(region.leader.store_id)
            if stream is None:
                with self._mutex:
                    self._scheduler.forget(order)
                continue
            _log.info("order: %s", order)
            stream.send(order.message(region, self.pd.cluster_id).SerializeToString())


class _HeartbeatStream(StreamHandler):
    def __init__(self, coordinator: Coordinator, stream: ServerStream) -> None:
        self._coordinator = coordinator
        self._stream = stream

    def on_message(self, message: bytes) -> None:
        request = decode(pdpb.RegionHeartbeatRequest, message)
        check_cluster(self._coordinator.pd, request.header)
        self._coordinator.report(self._stream, request)

    def on_half_close(self) -> None:
        self._coordinator.closed(self._stream)
        self._stream.finish()

    def on_cancel(self) -> None:
        self._coordinator.closed(self._stream)
