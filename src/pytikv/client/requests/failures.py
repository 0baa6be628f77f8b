"""What a failed attempt means for a request: which replica is next, how long to wait, and when the call ends.

The sender keeps track of the outcome of writes:

* A request that was not sent, or certainly not processed, is repeated.
* A read is repeated after a lost response.
* A write without a version (`Kind.PUT`) is repeated after a lost response if `retry_lost_writes` allows it, and it
  went to its store directly. From then on the request has `is_retry_request`, and every error that ends the call is
  UNDETERMINED, even if later attempts were refused, because the lost attempt may have been applied.
* A transaction's request is repeated until it gets a response, because the store recognizes the request by its
  start_ts. The request has `is_retry_request` from then on. A response removes the doubt; without a response, the
  outcome is UNDETERMINED.
* A compare-and-swap is never repeated after a lost response.
* A request that the client's own limits refuse (an open breaker, a full queue) was not sent. If another replica may
  serve the request, that replica is asked; otherwise the call ends at once.
* A commit that has lost a response goes on until its deadline, because only the store can tell its outcome. It waits
  for an open breaker or a full queue, and its retries do not count in the client's budget.

Retries without a wait (another leader, new regions) are limited to `_MAX_QUICK_RETRIES` per call.
"""

from typing import Final

from pytikv.client.connections import backoff
from pytikv.client.connections.rpc_errors import (
    AnswerTooLarge,
    fatal_error,
    is_about_size,
    is_from_stranger,
    is_transient,
    lost_write,
)
from pytikv.client.connections.rpcs import (
    KV_BATCH_GET,
    KV_COMMIT,
    KV_PREWRITE,
    KV_SCAN,
    RAW_BATCH_DELETE,
    RAW_BATCH_GET,
    RAW_BATCH_PUT,
    RAW_COMPARE_AND_SWAP,
    RAW_DELETE,
    RAW_DELETE_RANGE,
    RAW_PUT,
    RAW_SCAN,
)
from pytikv.client.pd.messages import peer_from, region_of
from pytikv.client.regions.cache import CachedRegion
from pytikv.client.regions.errors import NO_SNAPSHOT, NO_TIMESTAMP, Action, Verdict, classify, is_refusal
from pytikv.client.regions.stores import CachedStore
from pytikv.client.requests.call import Call, RegionStale, Request, RpcResult
from pytikv.client.requests.cluster import Cluster
from pytikv.client.resilience.guard import Refused
from pytikv.errors import CircuitOpen, ConnectionFailed, InvalidArgument, TikvError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.rt.tracebacks import to_raise
from pytikv.settings.client_config import ClientConfig
from pytikv.types import Peer
from pytikv.wire.errors import ConnectFailed, ConnectionLost, RpcError, Status
from pytikv.wire.ways import split_way

_MAX_QUICK_RETRIES: Final = 3
_BUSY_AVOIDED_S: Final = 2.0
_LATE_AVOIDED_S: Final = 15.0
_UNREACHABLE_S: Final = 0.5
_READS_OF_MANY: Final = (RAW_BATCH_GET, RAW_SCAN, KV_BATCH_GET, KV_SCAN)
_MAY_COMMIT: Final = (KV_PREWRITE, KV_COMMIT)
# A store makes one Raft command of each of these.
_RAW_WRITES: Final = (RAW_PUT, RAW_DELETE, RAW_BATCH_PUT, RAW_BATCH_DELETE, RAW_DELETE_RANGE, RAW_COMPARE_AND_SWAP)
_MISMATCH: Final = ("tls", "protocol")


def _decides_commit(request: Request) -> bool:
    return request.rpc in _MAY_COMMIT or request.call.ends_commit


class FailureHandler:
    """Decides after a failed attempt which replica is next, how long to wait, and when the call ends."""

    def __init__(self, cluster: Cluster, config: ClientConfig) -> None:
        self._rt = cluster.rt
        self._config = config
        self._pool = cluster.pool
        self._regions = cluster.regions
        self._stores = cluster.stores
        self._loader = cluster.locator
        self._guards = cluster.guards

    def on_given_up(self, region: CachedRegion, store: CachedStore) -> None:
        """Note that an attempt has ended without a response, by a timeout or a cancellation.

        The store may have frozen, which a health check shows. It may also be stuck and have lost the region.
        """
        store.doubt()
        if store is region.leader.store and len(region.routes) > 1:
            self._loader.check_leader_soon(region)

    async def _on_failure(self, request: Request, peer: Peer, result: RpcResult | None) -> None:
        """Update the caches and wait after a failed attempt, or a region error. None: the replica cannot be used.

        Raises RegionStale, or the error that ends the call.
        """
        if result is None:
            request.selector.on_refused(peer)
        elif isinstance(result, Refused):
            await self._on_refused(request, peer, result)
        elif isinstance(result, ConnectionFailed):
            # Nothing was sent.
            await self._on_unreachable(request, peer, result)
        elif isinstance(result, RpcError):
            await self._on_rpc_error(request, peer, result)
        else:
            await self._on_region_error(request, peer, result)

    # --- failed requests ----------------------------------------------------------------------------------------------

    async def _on_rpc_error(self, request: Request, peer: Peer, error: RpcError) -> None:
        """Handle a failed RPC and wait.

        After the first failure at a store, usually only the connection was closed. So there is no wait if the request
        was not processed, and the store is only avoided after a timeout.
        """
        rpc, call = request.rpc, request.call
        store = self._stores.entry(peer.store_id)
        cause = f"{rpc.name} at {store.address}: {error}"
        if not is_transient(error):
            if not (is_from_stranger(error) and self._asks_for_address(request, peer)):
                self._on_final_error(request, store, error, cause)
            return
        self.look_for_way(request.region, peer)
        is_first = request.selector.attempts(peer) == 1
        is_timeout = error.status == Status.DEADLINE_EXCEEDED
        # The store is doubted first, because the call may end below.
        if is_timeout:
            self.on_given_up(request.region, store)
            call.late_stores += (store.id,)
            # An attempt that its call has cut short had too little time to blame the store.
            if self._rt.now() < call.backoffer.deadline or request.waited_s >= self._config.rpc_timeout:
                self._stores.mark_unreachable(store.id, self._rt.now())
        if not error.not_processed:
            self._on_lost_answer(request, cause, is_timeout=is_timeout)
        if self._rt.now() >= call.backoffer.deadline:
            raise call.backoffer.exhausted(cause)
        if is_first and error.not_processed and self._may_retry_at_once(call):
            call.backoffer.note(cause)
            return
        is_in_trouble = is_timeout or not is_first
        if is_timeout:
            # The store may be cut off from the leaders, which its health check does not show.
            self._stores.mark_slow(store.id, self._rt.now(), _LATE_AVOIDED_S)
        elif not is_first:
            self._stores.mark_unreachable(store.id, self._rt.now())
        # All requests on a connection fail together when it breaks, which would empty the budget of a healthy client.
        is_free = is_first and isinstance(error, ConnectionLost)
        await call.backoffer.backoff(backoff.TIKV_RPC, cause, is_free=is_free)
        if is_timeout and call.can_ask_less and rpc in _READS_OF_MANY:
            # The same request would be late again.
            raise AnswerTooLarge(cause)
        if is_in_trouble:
            _prefer_others(request, peer)

    def _on_final_error(self, request: Request, store: CachedStore, error: RpcError, cause: str) -> None:
        """Raise the error for a status that a retry does not change.

        If a message was too large, another request on the shared stream may be the reason. Then only note that this
        request must be repeated alone.
        """
        rpc, call = request.rpc, request.call
        if is_about_size(error) and rpc.slot and not call.needs_own_stream:
            self._on_lost_answer(request, cause)
            call.backoffer.note(cause)
            call.needs_own_stream = request.may_be_too_large = True
            return
        ending = fatal_error(error, rpc, store.address)
        if isinstance(ending, InvalidArgument) and request.may_be_too_large:
            # The attempt on the shared stream was refused for the same reason.
            call.lost -= 1
        raise to_raise(ending)

    async def _on_unreachable(self, request: Request, peer: Peer, error: ConnectionFailed) -> None:
        backoffer = request.call.backoffer
        reason = error.__cause__.reason if isinstance(error.__cause__, ConnectFailed) else ""
        if reason in _MISMATCH:
            await self._on_mismatch(request, peer, error)
            return
        self.look_for_way(request.region, peer)
        # An attempt that ended at the deadline had too little time to blame the store.
        if self._rt.now() >= backoffer.deadline:
            self._stores.entry(peer.store_id).doubt()
            raise backoffer.exhausted(error)
        self._stores.mark_unreachable(peer.store_id, self._rt.now())
        _prefer_others(request, peer)
        # The pool limits the connection attempts, so a short wait is enough.
        await backoffer.backoff(backoff.TIKV_RPC, error, at_most_s=_UNREACHABLE_S)

    async def _on_mismatch(self, request: Request, peer: Peer, error: ConnectionFailed) -> None:
        """Handle a bad certificate or another protocol. A retry helps only at another address or another store."""
        if self._asks_for_address(request, peer):
            return
        if len(request.region.meta.peers) == 1 or await self._may_lead(request, peer):
            raise to_raise(error)
        request.call.backoffer.note(error)
        self._stores.mark_unreachable(peer.store_id, self._rt.now())
        request.selector.on_refused(peer)

    async def _may_lead(self, request: Request, peer: Peer) -> bool:
        """Return False if PD names another leader."""
        deadline = min(request.call.backoffer.deadline, self._rt.now() + self._config.rpc_timeout)
        try:
            return await self._loader.leading_store(request.region, deadline) in (peer.store_id, None)
        except TikvError:
            return True

    def look_for_way(self, region: CachedRegion, peer: Peer) -> None:
        """With forwarding, search for a way to the store in the background, whatever becomes of this call."""
        neighbours = [one.store_id for one in region.meta.peers]
        self._stores.on_failure(self._stores.entry(peer.store_id), neighbours)

    def _asks_for_address(self, request: Request, peer: Peer) -> bool:
        """Forget a store's address after its first failure, because the store may have moved, and another server may
        have taken the address. Return False if this was done already."""
        if request.selector.attempts(peer) > 1:
            return False
        self._pool.forget(self._stores.entry(peer.store_id).address)
        self._stores.forget_address(peer.store_id)
        return True

    async def _on_refused(self, request: Request, peer: Peer, refused: Refused) -> None:
        """Handle a refusal by the client's own limits. Raises if no other replica may serve the request.

        The leader may have moved away from a store with an open breaker, and the store cannot say so. Therefore the
        region is loaded again, once a second.
        """
        region, selector = request.region, request.selector
        request.call.backoffer.note(refused.error)
        selector.on_refused(peer)
        if not request.is_for_leader and selector.has_more:
            return
        is_open = isinstance(refused.error, CircuitOpen)
        if is_open and self._guards is not None and self._guards.may_look_up(region.id, self._rt.now()):
            self._regions.invalidate(region, self._rt.now())
            raise RegionStale
        if not (request.call.is_in_doubt and _decides_commit(request)):
            raise to_raise(refused.error)
        await request.call.backoffer.backoff(backoff.TIKV_RPC, refused.error, at_most_s=_UNREACHABLE_S)

    def _on_lost_answer(
        self, request: Request, cause: str, *, is_timeout: bool = False, has_arrived: bool = False
    ) -> None:
        """Note that a write may have been applied. Raises if the write must not be repeated.

        `has_arrived`: the store has responded, so no forwarder holds the write any more.
        """
        rpc = request.rpc
        if not rpc.is_write:
            return
        _, forwarder = split_way(request.way)
        is_forwarded = forwarder != "" and not has_arrived
        if not rpc.may_repeat(retry_lost_writes=self._config.retry_lost_writes, is_forwarded=is_forwarded):
            raise lost_write(cause, is_timeout=is_timeout, is_forwarded=is_forwarded, has_arrived=has_arrived)
        request.call.lost += 1
        if _decides_commit(request):
            request.call.backoffer.leave_budget()

    def _discard_late_copies(self, request: Request) -> None:
        """Reset the connections on which a write has timed out, because a repetition has succeeded.

        The kernel would deliver the first copy when a cut link returns.
        """
        for store_id in request.call.late_stores:
            way = self._stores.entry(store_id).way
            # The repetition has followed its first copy on a shared connection, whose other requests must go on.
            if way != request.way or self._rt.exclusive_connections:
                self._pool.forget(way)

    def _may_retry_at_once(self, call: Call) -> bool:
        """Count a retry without a wait, and return whether the retry is allowed."""
        call.quick_retries += 1
        return call.quick_retries <= _MAX_QUICK_RETRIES

    # --- region errors ------------------------------------------------------------------------------------------------

    async def _on_region_error(self, request: Request, peer: Peer, data: bytes) -> None:
        """Handle a region error. Raises RegionStale, or the error that ends the call."""
        rpc, region, call, selector = request.rpc, request.region, request.call, request.selector
        error: errorpb.Error = rpc.read(data).region_error
        if rpc.lacks_timestamp(data):
            verdict = NO_TIMESTAMP
        elif rpc.lacks_snapshot(data):
            verdict = NO_SNAPSHOT
        else:
            verdict = classify(error)
        call.backoffer.note(verdict.text)
        action = verdict.action
        if verdict.rule.may_have_applied and not await self._has_refused(request, peer, error):
            if action is Action.RELOCATE:
                # The region is invalidated first, because the next line may raise.
                self._regions.invalidate(region, self._rt.now())
            self._on_lost_answer(request, verdict.text, has_arrived=True)
        if verdict.kind == "region_not_found" and call.backoffer.uses(backoff.REGION_MISS) and selector.has_other(peer):
            # PD was asked already and named this peer again, so the other replicas are asked for the leader.
            selector.on_not_leader(peer)
            return
        if action is Action.AT_LEADER_OR_FAIL:
            action = Action.FAIL if peer == region.leader.peer else Action.AT_LEADER
        if action is Action.FAIL:
            raise verdict.rule.error(verdict.text)
        if action is Action.NEW_LEADER:
            await self._on_not_leader(request, peer, error)
        elif action is Action.NEW_REGIONS:
            await self._on_epoch_not_match(request, peer, error)
        elif action is Action.BUSY:
            await self._on_busy(request, peer, verdict)
        elif action is Action.AT_LEADER:
            if peer == region.leader.peer or not self._may_retry_at_once(call):
                await call.backoffer.backoff(backoff.REGION_SCHEDULING, verdict.text)
            selector.read_at_leader()
        elif action is Action.NEXT_REPLICA:
            selector.on_refused(peer)
        elif action is Action.POSTPONED:
            selector.on_postponed(peer)
            await _wait(verdict, call)
        elif action is Action.RETRY:
            await _wait(verdict, call)
        else:
            if action is Action.NEW_STORE:
                self._pool.forget(self._stores.entry(peer.store_id).address)
                self._stores.forget_address(peer.store_id)
            raise await self._relocation(request, verdict.text, verdict)

    async def _has_refused(self, request: Request, peer: Peer, error: errorpb.Error) -> bool:
        """Return whether the last attempt of a raw write was certainly not applied. Transactions just ask again."""
        if request.rpc not in _RAW_WRITES:
            return False
        now, is_forwarded = self._rt.now(), split_way(request.way)[1] != ""
        took_s = now - request.sent_at
        if is_refusal(error, took_s, is_forwarded=is_forwarded):
            return True
        # Only a write that would fail otherwise is worth a question to PD.
        if request.rpc.may_repeat(retry_lost_writes=self._config.retry_lost_writes, is_forwarded=False):
            return False
        if not is_refusal(error, took_s, is_forwarded=is_forwarded, is_merged=True):
            return False
        deadline = min(request.call.backoffer.deadline, now + self._config.rpc_timeout)
        return await self._loader.was_merged(request.region, peer.store_id, deadline)

    async def _on_not_leader(self, request: Request, peer: Peer, error: errorpb.Error) -> None:
        selector, backoffer, named = request.selector, request.call.backoffer, error.not_leader.leader
        if named.id == 0:
            selector.on_not_leader(peer)
            await backoffer.backoff(backoff.REGION_SCHEDULING, "no leader is known")
            return
        leader = peer_from(named)
        is_known = self._regions.switch_leader(request.region, leader, self._rt.now()) and selector.on_leader(leader)
        # A replica that does not serve this read would be asked again and again if its store seems the healthiest.
        selector.read_at_leader()
        if not self._may_retry_at_once(request.call):
            await backoffer.backoff(backoff.REGION_SCHEDULING, "the leader keeps changing")
        if not is_known:
            raise RegionStale

    async def _on_epoch_not_match(self, request: Request, peer: Peer, error: errorpb.Error) -> None:
        backoffer = request.call.backoffer
        current = [region_of(meta) for meta in error.epoch_not_match.current_regions]
        if self._regions.apply_epoch_not_match(request.region, current, peer.store_id, self._rt.now()):
            await _wait_for_moved_region(backoffer, "the store has an outdated epoch of the region")
            return
        if not current or not self._may_retry_at_once(request.call):
            await _wait_for_moved_region(backoffer, "epoch not match")
        raise RegionStale

    async def _on_busy(self, request: Request, peer: Peer, verdict: Verdict) -> None:
        self._stores.mark_slow(peer.store_id, self._rt.now(), max(_BUSY_AVOIDED_S, verdict.at_least_s))
        if not request.selector.on_busy(peer):
            await _wait(verdict, request.call)
            request.selector.on_waited()

    async def _relocation(self, request: Request, cause: str, verdict: Verdict | None = None) -> RegionStale:
        """Invalidate the region, wait, and return the exception to raise."""
        self._regions.invalidate(request.region, self._rt.now())
        kind = verdict.rule.wait if verdict is not None else None
        if kind is backoff.REGION_MISS:
            await _wait_for_moved_region(request.call.backoffer, cause)
        else:
            await request.call.backoffer.backoff(kind or backoff.REGION_MISS, cause)
        return RegionStale()


async def _wait_for_moved_region(backoffer: backoff.Backoffer, cause: str) -> None:
    """Wait because a store has said that a region has changed.

    Healthy clusters move regions, so a call's first such wait is not taken from the retry budget.
    """
    await backoffer.backoff(backoff.REGION_MISS, cause, is_free=not backoffer.uses(backoff.REGION_MISS))


def _prefer_others(request: Request, peer: Peer) -> None:
    """Ask other replicas first, if there are any."""
    if len(request.region.meta.peers) > 1:
        request.selector.on_refused(peer)


async def _wait(verdict: Verdict, call: Call) -> None:
    if verdict.rule.wait is not None:
        await call.backoffer.backoff(verdict.rule.wait, verdict.text, at_least_s=verdict.at_least_s)
