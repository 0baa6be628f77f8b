"""Requests to PD: regions, stores, the cluster id, and (through `tso`) timestamps. See also `keyspaces`.

A `PdClient` finds the leader among the endpoints and the members that they name, and sends unary requests to the
leader. If a request fails, the client looks for the leader again. The first retry is immediate, because there often is
a new leader already; later retries wait as `pdRPC` says, until the caller's deadline. One request takes at most
`timeout_s` and half of the caller's remaining time, so that there is time to find another leader.

The first response fixes the cluster id. The id is sent with every request and compared with every response. An address
with another id counts as a failed member, because another cluster may have taken over a retired member's address.
ConfigError is raised if no other address is left. `connect` waits a quarter of a second for all endpoints, to notice
those of different clusters.

The list of members is refreshed once a minute in the background. An idle client does that too, because all members
that it knows may be replaced before its next call.

With `forwarding`, requests go through a follower if the leader did not respond in the search (`members`). While they
do, the leader is asked directly about once a second, and the first response ends the detour. So does any failure of the
detour. A change of a GC barrier that a follower may still hold is not repeated.

Identical look-ups at the same time are sent once, for all tasks and threads. With `use_query_region`, look-ups of
single regions share one stream (`stream`). If PD has no QueryRegion, unary look-ups are used from then on.

Requests carry the metadata of their caller (`pytikv.context`); a shared request carries that of the first caller.

Keys are in region form (`codec.api`). Errors: ConnectionFailed with a reason for each address; DeadlineExceeded if the
time was too short to tell (less than `timeout_s`, once connected); RegionUnavailable while the cluster is not
bootstrapped; ConfigError and ServerError.

Sources: pd client/ and server/grpc_service.go.
"""

import contextlib
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from google.protobuf.message import DecodeError

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.current import current_context, forget_ambient
from pytikv.calls.outcome import count_writes
from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer, BackoffKind, RetryRules
from pytikv.client.connections.middleware import AnyPool
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.rpc_errors import lost_write
from pytikv.client.connections.rpcs import UNVERSIONED_PD_WRITES, is_write_name
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.pd.discovery import Pool, Round, ask_members
from pytikv.client.pd.members import Members, OtherCluster, Way
from pytikv.client.pd.messages import region_from, regions_from_scan, store_from
from pytikv.client.pd.status import accuses_leader, check_header, fatal_status, header_error, reason_to_wait
from pytikv.client.pd.stream import RegionQueries, RegionQuery
from pytikv.client.pd.timestamps import TsoClient
from pytikv.client.resilience.guard import Guards, Refused
from pytikv.errors import (
    ClientClosed,
    ConnectionFailed,
    DeadlineExceeded,
    Overloaded,
    ServerError,
    TikvError,
)
from pytikv.observe.telemetry import as_step, forget_record
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime, Task, Timer
from pytikv.rt.tracebacks import to_keep
from pytikv.types import Region, Store
from pytikv.wire.errors import ConnectionLost, RpcError, Status

LOAD_KEYSPACE: Final = "/keyspacepb.Keyspace/LoadKeyspace"

_PD: Final = "/pdpb.PD/"
_REFRESH_S: Final = 60.0
_PROBE_S: Final = 1.0
_GRACE_S: Final = 0.25
_REFUSED_PATIENCE_S: Final = 2.0
_SILENT_PATIENCE_S: Final = 10.0
_SEARCH_S: Final = 0.5  # between searches for a leader; all calls of a client share one
_TOMBSTONE: Final = 2


class _Response(Protocol):
    @property
    def header(self) -> pdpb.ResponseHeader: ...


class PdClient:
    """The client for one cluster's PD. Safe for threads and tasks. Call `connect` first."""

    def __init__(
        self,
        rt: Runtime,
        pool: ConnectionPool,
        endpoints: Sequence[str],
        *,
        timeout_s: float = 3.0,
        cluster_id: int = 0,
        use_query_region: bool = False,
        rules: RetryRules | None = None,
        guards: Guards | None = None,
        forwarding: bool = False,
        members: Sequence[str] = (),
    ) -> None:
        """Send nothing yet. Raises ConfigError for an invalid endpoint.

        Args:
            rt: the runtime.
            pool: the connections.
            endpoints: at least one member, as `host:port`, `http://host:port` or `https://host:port`.
            timeout_s: time limit of one request.
            cluster_id: the expected cluster, or 0 for any.
            use_query_region: send look-ups of regions over a stream, which is faster for many at once.
            rules: how requests are retried.
            guards: the limits of the members, for streams; other requests use those of the middleware.
            forwarding: reach the leader through a follower if it does not respond.
            members: the addresses of members that another client has found.
        """
        self._rt = rt
        self._rules = rules
        self._pool: AnyPool = pool
        self._connections = pool
        self._timeout_s = timeout_s
        self._members = Members(endpoints, uses_tls=pool.uses_tls, cluster_id=cluster_id)
        self._members.known = tuple(members)
        self._guards = guards
        self.loads = SharedLoads(rt, "waiting for PD")
        """The running look-ups, also those of regions by `RegionLoader`."""
        self._next_refresh: Task[None] | Timer | None = None
        self._forwarding = forwarding
        self._probe_at = float("-inf")
        self._heard_at = float("-inf")
        self._closed = False
        self.header = pdpb.RequestHeader(cluster_id=cluster_id)
        """The header of every request."""
        self.tso = TsoClient(rt, pool, self, timeout_s=timeout_s, rules=rules, guards=guards)
        """The timestamp oracle."""
        self._queries = RegionQueries(rt, pool, self, timeout_s=timeout_s) if use_query_region else None
        self._introduce_members()

    def use_pool(self, pool: AnyPool) -> None:
        """Use `pool` for unary requests from now on. Streams keep the first pool."""
        self._pool = pool

    @property
    def cluster_id(self) -> int:
        """The cluster id; 0 before `connect`."""
        return self._members.cluster_id

    @property
    def endpoints(self) -> list[str]:
        """The known addresses, the leader's first."""
        return self._members.candidates()

    @property
    def detour(self) -> str | None:
        """The address of the follower through which requests go now, or None."""
        way = self._members.way
        return way.address if way is not None and way.metadata else None

    async def connect(self, deadline: float) -> None:
        """Find the members, the leader and the cluster id. Raises ConnectionFailed, ConfigError.

        Once any member has responded, the call waits until `deadline`, because an election can take 15 s. Before that
        the address may be wrong, so the call gives up after two seconds if all endpoints refuse the connection, and
        after ten if they are silent. The call gives up at once if waiting cannot help (invalid certificates, another
        protocol).
        """
        await self._find_leader(deadline, is_connecting=True)
        self._plan_refresh()

    def close(self) -> None:
        """Close the streams, but not the pool. May be called again."""
        self._closed = True
        if self._next_refresh is not None:
            self._next_refresh.cancel()
            self._next_refresh = None
        self.tso.close()
        if self._queries is not None:
            self._queries.close()

    # --- the leader ---------------------------------------------------------------------------------------------------

    async def leader(self, deadline: float) -> str:
        """Return the leader's address, for a request that PD does not forward.

        Raises like `way`, and ConnectionFailed while requests go through a follower.
        """
        return (await self.way(deadline)).need_direct()

    async def way(self, deadline: float) -> Way:
        """Return the way to the leader, after a search if necessary. Raises ConnectionFailed, ConfigError."""
        way = self._members.way
        if way is None:
            await self.loads.run("leader", lambda: self._find_leader(deadline), deadline)
            first = self.endpoints[0]
            return self._members.way or Way(first, first)
        if way.metadata and self._rt.now() >= self._probe_at and not self._closed:
            self._probe_at = self._rt.now() + self._timeout_s + _PROBE_S
            self._rt.spawn(self._probe(way.leader), name="probe PD's leader")
        return way

    async def _probe(self, leader: str) -> None:
        """Return to the direct way if the leader responds."""
        forget_record()
        await self._refresh([leader])
        self._probe_at = self._rt.now() + _PROBE_S

    def leader_failed(self, address: str) -> None:
        """Look for the leader before the next request, because `address` failed."""
        self._members.leader_failed(address)

    def check_cluster(self, address: str, header: pdpb.ResponseHeader) -> None:
        """Raise ConfigError if a response comes from another cluster. A response without an id is accepted."""
        if header.cluster_id:
            self._members.check_cluster(address, header.cluster_id)

    async def leave_other_cluster(self, error: OtherCluster, backoffer: Backoffer) -> None:
        """Find the leader again, because another cluster has responded at its address.

        Raises `error` if no other address is known, and otherwise like `way`.
        """
        if len(self.endpoints) == 1:
            raise error
        self._members.way = None
        await self.way(backoffer.deadline)
        # The members name the old address until they have elected another leader.
        await backoffer.backoff(backoff.PD_RPC, str(error), at_most_s=_SEARCH_S)

    async def _find_leader(self, deadline: float, *, is_connecting: bool = False) -> None:
        rt, began = self._rt, self._rt.now()
        grace_s = _GRACE_S if is_connecting else 0.0
        may_be_wrong = is_connecting
        backoffer = Backoffer(rt, deadline, self._rules)
        # When connecting, the user chose the time, so even a short search counts as fair.
        fair_at = rt.now() + (0.0 if grace_s else self._timeout_s)
        before: Round | None = None
        turn = self._members.begin_search()
        while True:
            addresses = self._members.candidates(turn)
            until = min(deadline, began + _SILENT_PATIENCE_S) if may_be_wrong else deadline
            found = await self._ask_members(self._pool, addresses, until, grace_s)
            if before is not None and rt.now() >= until and found.timeouts == len(addresses):
                # The last round had too little time, and earlier reasons say more.
                found.failures, found.timeouts = before.failures, before.timeouts
            before = found
            if grace_s:
                Members.check_same(found.answers)
            self._take(found)
            if found.leader is not None:
                return
            if len(found.refusals) == len(addresses):
                raise found.refusals[-1]
            is_hopeless = found.hopeless == len(addresses)
            if is_hopeless and found.fatal is not None:
                raise found.fatal
            may_be_wrong &= not found.has_response
            patience_s = _SILENT_PATIENCE_S if found.timeouts else _REFUSED_PATIENCE_S
            if is_hopeless or rt.now() >= deadline or (may_be_wrong and rt.now() >= began + patience_s):
                raise self._unreachable(found, is_fair=rt.now() >= fair_at)
            try:
                await backoffer.backoff(backoff.PD_RPC, "no leader of PD is known", at_most_s=_SEARCH_S)
            except (ConnectionFailed, DeadlineExceeded) as error:
                raise self._unreachable(found, is_fair=rt.now() >= fair_at) from error

    async def _ask_members(self, pool: Pool, addresses: Sequence[str], deadline: float, grace_s: float = 0.0) -> Round:
        return await ask_members(
            self._rt, pool, addresses, deadline, timeout_s=self._timeout_s, grace_s=grace_s, cluster_id=self.cluster_id
        )

    def _take(self, found: Round) -> None:
        """Update the members from responses. The response that names the leader has precedence."""
        leader = found.leader
        before = self._members.way
        for answer in [leader] if leader is not None else found.answers:
            self._members.take(answer, found.failures if self._forwarding else ())
        way = self._members.way
        if way is not None and way.metadata and way != before:
            # A connection whose packets were dropped may stay silent when new ones work again.
            self._connections.forget(way.leader)
        self._introduce_members()
        self.header = pdpb.RequestHeader(cluster_id=self._members.cluster_id)

    def _introduce_members(self) -> None:
        """Tell the pool and the guards which addresses are PD's."""
        addresses = self._members.candidates()
        self._connections.limit_pings(addresses)
        if self._guards is not None:
            for address in addresses:
                self._guards.of(address).mark_as_pd(self._waiting)

    def _waiting(self) -> int:
        """Return how many calls wait for PD."""
        return self.tso.waiting + self.loads.waiting

    @staticmethod
    def _unreachable(found: Round, *, is_fair: bool) -> TikvError:
        """Return the error if no leader was found. `is_fair`: PD had enough time to respond."""
        if found.timeouts == len(found.failures) > 0 and not is_fair:
            return DeadlineExceeded(f"timed out while looking for PD's leader: {found.reasons()}")
        return ConnectionFailed(f"could not reach PD's leader: {found.reasons()}")

    async def _refresh(self, addresses: Sequence[str]) -> None:
        """Refresh the members by asking `addresses`. Errors are left to the next request."""
        with contextlib.suppress(TikvError):
            # An idle client asks its provider for a new token only if PD refuses the last one.
            pools: list[Pool] = [self._pool]
            if self._connections.with_last_token is not None:
                pools.insert(0, self._connections.with_last_token)
            for pool in pools:
                found = await self._ask_members(pool, addresses, self._rt.now() + self._timeout_s)
                self._take(found)
                if found.answers or found.fatal is None:
                    return

    def _plan_refresh(self) -> None:
        # The pool alone is closed if a client was dropped without `close`.
        if self._closed or self._connections.is_closed:
            return
        if self._rt.exclusive_connections:
            # A timer would end with the present call.
            self._start_refresh(_REFRESH_S)
        else:
            # A sleeping task would hold up a program that waits for all tasks of its event loop.
            self._next_refresh = self._rt.call_at(self._rt.now() + _REFRESH_S, self._start_refresh)

    def _start_refresh(self, delay_s: float = 0.0) -> None:
        with contextlib.suppress(ClientClosed):
            self._next_refresh = self._rt.spawn(self._refresh_all(delay_s), name="refresh PD's members")

    async def _refresh_all(self, delay_s: float) -> None:
        forget_ambient()
        forget_record()
        await self._rt.sleep(delay_s)
        await self._refresh(self.endpoints)
        self._plan_refresh()

    # --- requests -----------------------------------------------------------------------------------------------------

    async def call[R: _Response](self, path: str, request: Any, response: Callable[[bytes], R], deadline: float) -> R:
        """Send a request to the leader, and repeat the request until a response arrives.

        `response` parses the response.
        """
        backoffer = Backoffer(self._rt, deadline, self._rules)
        while True:
            try:
                return await self._call(path, request, response, backoffer)
            except OtherCluster as error:
                await self.leave_other_cluster(error, backoffer)

    async def _call[R: _Response](
        self, path: str, request: Any, response: Callable[[bytes], R], backoffer: Backoffer
    ) -> R:
        method = path.rpartition("/")[2]
        rt, deadline = self._rt, backoffer.deadline
        failures = silences = 0
        fair_at = rt.now() + self._timeout_s
        while True:
            way = await self.way(deadline)
            leader = way.need_direct() if path == LOAD_KEYSPACE else way.address
            request.header.CopyFrom(self.header)
            is_accused = True
            try:
                answer = await self._ask(way, path, request.SerializeToString(), response, deadline)
            except Refused as error:
                # If the request has failed before, there is no other leader to try.
                if failures:
                    raise error.error from None
                cause: object = to_keep(error)
            except RpcError as error:
                cause = f"{leader}: {method}: {error}"
                is_accused = accuses_leader(error, rt.now() - self._heard_at, is_detour=bool(way.metadata))
                if way.metadata and is_accused:
                    self._members.leader_failed(leader)
                fatal = fatal_status(to_keep(error), method, leader)
                # The first refusal on a detour may be the follower's own, so the request gets another try.
                if fatal is not None and (failures or not way.metadata):
                    raise fatal from error
                kind = reason_to_wait(error)
                if kind is not None:
                    await backoffer.backoff(kind, cause)
                    continue
                if fatal is None and is_write_name(method) and not error.not_processed:
                    _on_lost_write(method, way, error)
                silences += error.status == Status.DEADLINE_EXCEEDED
            except (ConnectionFailed, Overloaded) as error:
                cause = error
            except rt.Cancelled as error:
                if is_write_name(method):
                    count_writes()
                if accuses_leader(error, rt.now() - self._heard_at):
                    self._members.leader_failed(leader)
                raise
            else:
                kind = self._check(answer.header, method, way)
                if kind is None:
                    return answer
                await backoffer.backoff(kind, answer.header.error.message or "the cluster is not bootstrapped")
                continue
            failures += 1
            if is_accused:
                self._members.leader_failed(leader)
            if failures == 1 and rt.now() < deadline:
                backoffer.note(cause)
                continue
            try:
                await backoffer.backoff(backoff.PD_RPC, cause)
            except ConnectionFailed as error:
                if silences == failures and rt.now() < fair_at:
                    raise DeadlineExceeded(f"timed out while waiting for PD; {error}") from None
                raise

    async def _ask[R: _Response](
        self, way: Way, path: str, request: bytes, response: Callable[[bytes], R], deadline: float
    ) -> R:
        now = self._rt.now()
        until = now + min(self._timeout_s, (deadline - now) / 2)
        channel = await self._pool.channel(way.address, until)
        whose = current_context()
        metadata = way.metadata if whose is None else (*way.metadata, *whose.metadata)
        asking = channel.unary(path.encode(), request, deadline=until, metadata=metadata)
        if way.metadata:
            asking = as_step(self._rt.now, "forward", way.address, asking, store=way.leader)
        data = await asking
        self._heard_at = self._rt.now()
        try:
            return response(data)
        except DecodeError:
            raise ServerError(f"PD's answer to {path.rpartition('/')[2]} is not valid protobuf") from None

    def _check(self, header: pdpb.ResponseHeader, method: str, way: Way) -> BackoffKind | None:
        """Return how to wait if the leader cannot serve the request yet. Raises the errors that no method expects."""
        error = header_error(header)
        if error is None and is_write_name(method):
            count_writes()
        self.check_cluster(way.address, header)
        if error is None or error.type in _LEFT_TO_METHODS:
            return None
        if way.metadata:
            self._members.leader_failed(way.address)
        kind = reason_to_wait(error)
        if kind is None and method != "GetStore":
            check_header(header, method)
        return kind

    # --- regions ------------------------------------------------------------------------------------------------------

    async def get_region(self, region_key: bytes, deadline: float) -> Region | None:
        """Return the region that holds a key, or None if PD does not know one yet (during a split)."""
        return await self._get_region("GetRegion", region_key, deadline)

    async def get_prev_region(self, region_key: bytes, deadline: float) -> Region | None:
        """Return the region before the region that holds a key, or None."""
        return await self._get_region("GetPrevRegion", region_key, deadline)

    async def _get_region(self, method: str, region_key: bytes, deadline: float) -> Region | None:
        async def load() -> Region | None:
            if self._queries is not None:
                found = await self._query(self._queries, (region_key, method == "GetPrevRegion"), deadline)
                if found is not None:
                    return found
            request = pdpb.GetRegionRequest(region_key=region_key)
            return region_from(await self.call(_PD + method, request, pdpb.GetRegionResponse.FromString, deadline))

        return await self.loads.run((method, region_key), load, deadline)

    async def _query(self, queries: RegionQueries, query: RegionQuery, deadline: float) -> Region | None:
        """Look up a region on the stream. None: use a unary call, which can find another leader.

        The unary call also confirms that a region does not exist, because a new leader responds on the stream before it
        knows all regions.
        """
        try:
            return await queries.get(query, deadline)
        except RpcError as error:
            if error.status == Status.UNIMPLEMENTED:
                self._queries = None
        except ConnectionFailed, Overloaded, TimeoutError, ServerError, OtherCluster:
            pass_interrupt()
        return None

    async def scan_regions(self, start_key: bytes, end_key: bytes, limit: int, deadline: float) -> list[Region]:
        """Return up to `limit` regions that overlap `[start_key, end_key)`, in order. There may be gaps."""

        async def load() -> list[Region]:
            request = pdpb.ScanRegionsRequest(start_key=start_key, end_key=end_key, limit=limit)
            answer = await self.call(_PD + "ScanRegions", request, pdpb.ScanRegionsResponse.FromString, deadline)
            return regions_from_scan(answer)

        return await self.loads.run(("ScanRegions", start_key, end_key, limit), load, deadline)

    # --- stores -------------------------------------------------------------------------------------------------------

    async def get_store(self, store_id: int, deadline: float) -> Store | None:
        """Return a store, or None if PD does not know it. A store that has left the cluster has `state` 2."""
        request = pdpb.GetStoreRequest(store_id=store_id)
        try:
            answer = await self.call(_PD + "GetStore", request, pdpb.GetStoreResponse.FromString, deadline)
        except ServerError as refusal:
            # PD 5.4 refuses the call itself. Later versions report the error in the header.
            if "not found" in str(refusal):
                return None
            raise
        error = header_error(answer.header)
        if error is None:
            return store_from(answer.store) if answer.store.id else None
        if error.type == pdpb.STORE_TOMBSTONE:
            return Store(store_id, "", state=_TOMBSTONE)
        if "not found" not in error.message:
            check_header(answer.header, "GetStore")
        return None

    async def get_all_stores(self, deadline: float) -> list[Store]:
        """Return all stores of the cluster, ordered by id."""

        async def load() -> list[Store]:
            request = pdpb.GetAllStoresRequest(exclude_tombstone_stores=True)
            answer = await self.call(_PD + "GetAllStores", request, pdpb.GetAllStoresResponse.FromString, deadline)
            return sorted((store_from(store) for store in answer.stores), key=lambda store: store.id)

        return await self.loads.run("GetAllStores", load, deadline)


_LEFT_TO_METHODS: Final = frozenset({pdpb.REGION_NOT_FOUND, pdpb.ENTRY_NOT_FOUND, pdpb.STORE_TOMBSTONE})


def _on_lost_write(method: str, way: Way, error: RpcError) -> None:
    """Count a write that may have been applied. Raises if a follower may still hold it, and it could do harm later."""
    count_writes()
    is_timeout = error.status == Status.DEADLINE_EXCEEDED
    has_response = not (is_timeout or isinstance(error, ConnectionLost))
    if way.metadata and method in UNVERSIONED_PD_WRITES and not has_response:
        raise lost_write(f"{way.address}: {method}: {error}", is_timeout=is_timeout, is_forwarded=True) from None
