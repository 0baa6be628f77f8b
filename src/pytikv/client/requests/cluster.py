"""The state that all clients of one connection share: the pool, PD, and the caches of regions and stores.

`open_cluster` finds PD and the stores. `connect_cluster` also determines the API version and the keyspace, and returns
the codec for keys. Both end within the client's `timeout`, and close everything after a failure.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import logging
import math
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from pytikv.calls.current import effective
from pytikv.calls.interceptors import Interceptor
from pytikv.client.connections.backoff import RetryRules
from pytikv.client.connections.connector import PoolSettings
from pytikv.client.connections.middleware import AnyPool, MiddlewarePool
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.redirected import with_addresses
from pytikv.client.connections.tokens import TokenSource
from pytikv.client.pd.client import PdClient
from pytikv.client.pd.keyspaces import load_keyspace
from pytikv.client.pd.members import OtherCluster
from pytikv.client.regions.cache import RegionCache
from pytikv.client.regions.features import OLDEST_TESTED, untested_versions
from pytikv.client.regions.health_feedback import take_feedback
from pytikv.client.regions.loader import RegionLoader, RegionRefresher
from pytikv.client.regions.store_config import AssumedVersion, StoreConfigs, agreed_version
from pytikv.client.regions.stores import StoreCache
from pytikv.client.resilience.guard import Guards
from pytikv.client.resilience.hedging import Hedger
from pytikv.codec import api
from pytikv.codec.api import KeyCodec
from pytikv.errors import ConnectionFailed
from pytikv.observe import telemetry
from pytikv.observe.state import ClusterStats
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import OuterMutex
from pytikv.rt.tls import TlsContext, load_client_tls
from pytikv.settings.addresses import advice, locate
from pytikv.settings.client_config import ClientConfig, check_config
from pytikv.settings.url import Target
from pytikv.wire.batch_commands import watch_frames
from pytikv.wire.channel import ChannelConfig

if TYPE_CHECKING:
    from pytikv.client.kubernetes import Route
    from pytikv.client.resource_control.controller import ResourceControl


logger: Final = logging.getLogger("pytikv")


class PoolUser(Protocol):
    """An object that caches the pool or one of its methods, and must be told when the pool changes."""

    def use_pool(self, pool: AnyPool) -> None:
        """Use `pool` for all requests from now on. Called from any thread."""


@dataclasses.dataclass(slots=True)
class Cluster:
    """A connection to a cluster: the pool, the PD client, and the caches of regions and stores."""

    rt: Runtime
    pool: AnyPool
    """The connection pool, with middleware (`client.connections.middleware`) if needed."""
    pd: PdClient
    stores: StoreCache
    regions: RegionCache
    locator: RegionLoader
    store_configs: StoreConfigs
    interceptors: tuple[Interceptor, ...] = ()
    guards: Guards | None = None
    """Circuit breakers and limits by address, and the retry budget. None if no option needs them."""
    resource_control: ResourceControl | None = None
    """Limits requests to their resource groups. None if the option is off."""
    hedger: Hedger | None = None
    """Decides when to send a read a second time. None if the option is off."""
    route: Route | None = None
    """The connection to a cluster in Kubernetes, or None."""
    assumed: AssumedVersion | None = None
    """The client's API version, as long as no store has confirmed it."""
    _users: weakref.WeakSet[PoolUser] = dataclasses.field(default_factory=weakref.WeakSet)
    _lock: OuterMutex = dataclasses.field(default_factory=OuterMutex)

    @property
    def cluster_id(self) -> int:
        """The cluster's id."""
        return self.pd.cluster_id

    @property
    def connections(self) -> ConnectionPool:
        """The connection pool without middleware."""
        return self.pool.plain if isinstance(self.pool, MiddlewarePool) else self.pool

    def follow(self, user: PoolUser) -> None:
        """Tell `user` the pool, now and after each change."""
        with self._lock:
            self._users.add(user)
            user.use_pool(self.pool)

    def observe(self, is_observed: bool) -> None:
        """Add the middleware to the pool, or remove the middleware if nothing else needs it. Applies to later requests.

        May be called from any thread and repeatedly.
        """
        with self._lock:
            if self._needs_middleware(is_observed) is not isinstance(self.pool, MiddlewarePool):
                self._replace_pool(is_observed)

    def assume(self, assumed: AssumedVersion | None) -> None:
        """Begin or end checking the API version before each request. May be called from any thread."""
        with self._lock:
            self.assumed = assumed
            self._replace_pool(is_observed=bool(telemetry.sinks()))

    def _needs_middleware(self, is_observed: bool) -> bool:
        return is_observed or self._all_interceptors() != () or self.guards is not None

    def _replace_pool(self, is_observed: bool) -> None:
        plain = self.connections
        if self._needs_middleware(is_observed):
            self.pool = MiddlewarePool(plain, guards=self.guards, interceptors=self._all_interceptors())
        else:
            self.pool = plain
        self.pd.use_pool(self.pool)
        for user in self._users:
            user.use_pool(self.pool)

    def stats(self, target: str) -> ClusterStats:
        """Return the present connections, regions and stores. `target` names the cluster."""
        guards = self.guards
        budget = None if guards is None else guards.budget
        return self.connections.stats(target)._replace(
            regions=len(self.regions),
            avoided=self.stores.avoided(),
            guards=() if guards is None else tuple(guards.snapshot()),
            retry_tokens=None if budget is None else budget.tokens,
        )

    def _all_interceptors(self) -> tuple[Interceptor, ...]:
        return self.interceptors if self.assumed is None else (self.assumed, *self.interceptors)

    async def close(self) -> None:
        """Close all connections."""
        if self.resource_control is not None:
            self.resource_control.close()
        self.pd.close()
        await self.pool.close()
        if self.route is not None:
            await self.rt.run_blocking(self.route.close)

    def abandon(self, *, forked: bool) -> None:
        """Close all connections without waiting. A blocking runtime closes its own."""
        if not self.rt.exclusive_connections:
            self.pool.abandon(forked=forked)
        if self.route is not None and not forked:
            self.route.close()


def _pool(
    rt: Runtime, target: Target, config: ClientConfig, tls: TlsContext | None, on_feedback: Callable[[bytes], None]
) -> ConnectionPool:
    channel = ChannelConfig(
        max_message_bytes=config.max_message_bytes,
        keepalive=config.keepalive_time,
        keepalive_timeout=config.keepalive_timeout,
        on_health_feedback=on_feedback,
        token_without_tls=config.token_without_tls,
        locate=functools.partial(locate, config.addresses),
        # Behind a proxy, a cut link still accepts connections. A write that is sent into one has an unknown outcome.
        waits_for_settings=config.forwarding,
        # A write is repeated on another way, so no other thread may keep its first copy waiting in a cut link.
        given_up_after=config.rpc_timeout / 2 if config.forwarding else math.inf,
    )
    settings = PoolSettings(
        grpc_concurrency=config.grpc_concurrency,
        max_connections=config.max_connections,
        idle_timeout_s=config.idle_timeout,
        connect_timeout_s=config.connect_timeout,
        channel=channel,
        advice=None if target.port_forward else functools.partial(advice, config.addresses, target.endpoints),
        tokens=None if config.token_provider is None else TokenSource(rt, config.token_provider),
    )
    return ConnectionPool(rt, settings, tls)


def _guards(rt: Runtime, config: ClientConfig) -> Guards | None:
    """Return the guards for the options, or None if no option needs them."""
    wanted = (config.breaker, config.bulkhead, config.adaptive_limit, config.retry_budget)
    if all(one is None for one in wanted):
        return None
    return Guards(
        rt,
        breaker=config.breaker,
        bulkhead=config.bulkhead,
        limit=config.adaptive_limit,
        retry_budget=config.retry_budget,
    )


def _stores(rt: Runtime, config: ClientConfig, pd: PdClient, pool: ConnectionPool, guards: Guards | None) -> StoreCache:
    if not config.forwarding:
        return StoreCache(rt, pd, pool)
    from pytikv.client.regions.forwarding import ForwardingStores

    return ForwardingStores(rt, pd, pool, guards)


def cluster_config(config: ClientConfig) -> ClientConfig:
    """Set api_version 2 if there is a keyspace, and check the options. Raises ConfigError."""
    if config.api_version is None and config.keyspace is not None:
        config = config.replace(api_version=2)
    return check_config(config)


async def connect_cluster(
    rt: Runtime, target: Target, config: ClientConfig, *, is_raw: bool = True
) -> tuple[Cluster, KeyCodec]:
    """Connect to the cluster at `target` for raw or transactional data, and return the cluster with the codec for keys.

    The codec has the API version of the options, else that of the stores, else 1. Raises ConnectionFailed,
    DeadlineExceeded, and ConfigError for invalid TLS files, another API version or an unknown keyspace.
    """
    deadline = effective(rt.now(), config.timeout)
    cluster = await open_cluster(rt, target, config)
    try:
        if untested := untested_versions(cluster.stores):
            logger.warning("pytikv is untested on TiKV %s: use %s or later", ", ".join(untested), OLDEST_TESTED)
        version = await _api_version(cluster, config, deadline, is_raw=is_raw)
        check_config(config.replace(api_version=version))
        if version == 1:
            return cluster, api.raw_v1() if is_raw else api.txn_v1()
        keyspace_id = api.DEFAULT_KEYSPACE_ID
        if config.keyspace not in (None, "DEFAULT"):
            keyspace_id = await load_keyspace(cluster.pd, config.keyspace, deadline, needs_timestamps=not is_raw)
        return cluster, api.v2(keyspace_id, is_raw=is_raw)
    except BaseException:
        await cluster.close()
        raise


async def _api_version(cluster: Cluster, config: ClientConfig, deadline: float, *, is_raw: bool) -> int:
    """Return the client's API version. If no store responds now, the first request checks it."""
    try:
        found = await cluster.store_configs.ask_stores(deadline)
    except ConnectionFailed as error:
        logger.warning("the client assumes API v%d, because %s", config.api_version or 1, error)
        found = None
        cluster.assume(AssumedVersion(cluster.store_configs, config, is_raw, on_confirmed=lambda: cluster.assume(None)))
    return agreed_version(found, config, is_raw=is_raw)


async def open_cluster(rt: Runtime, target: Target, config: ClientConfig) -> Cluster:
    """Connect to the cluster at `target` without checking its API version. Raises like `connect_cluster`."""
    deadline = effective(rt.now(), config.timeout)
    tls = None if config.tls is None else load_client_tls(config.tls, server_name=config.tls_server_name)
    if target.scheme != "k8s":
        if target.cluster_id:
            with contextlib.suppress(OtherCluster):
                return await _open(rt, target, tls, config, deadline)
            # All addresses lead to another cluster, as after the restart of a development server, so the URL decides.
            target = dataclasses.replace(target, members=(), cluster_id=0)
        return await _open(rt, target, tls, config, deadline)
    from pytikv.client.kubernetes import find_route

    route = await find_route(rt, target, config, deadline)
    try:
        found = dataclasses.replace(target, endpoints=route.endpoints)
        if tls is None and route.tls is not None:
            tls = load_client_tls(route.tls, server_name=config.tls_server_name)
        cluster = await _open(route.runtime(rt), found, tls, config, deadline)
    except BaseException:
        await rt.run_blocking(route.close)
        raise
    cluster.route = route
    return cluster


async def _open(rt: Runtime, target: Target, tls: TlsContext | None, config: ClientConfig, deadline: float) -> Cluster:
    rt = with_addresses(rt, config.addresses)
    # `stores` needs the pool, and exists before the first connection is opened.
    pool = _pool(rt, target, config, tls, lambda data: take_feedback(stores, data, rt.now()))
    guards = _guards(rt, config)
    rules = RetryRules.of(config.retry, guards.budget if guards is not None else None)
    pd = PdClient(
        rt,
        pool,
        target.endpoints,
        timeout_s=config.pd_timeout,
        use_query_region=config.use_query_region,
        rules=rules,
        guards=guards,
        forwarding=config.forwarding,
        members=target.members,
        cluster_id=target.cluster_id,
    )
    stores = _stores(rt, config, pd, pool, guards)
    try:
        await pd.connect(deadline)
        for meta in await pd.get_all_stores(deadline):
            stores.put(meta)
    except BaseException:
        pd.close()
        await pool.close()
        raise
    regions = RegionCache(stores.entry, rt.rng)
    regions.on_old = RegionRefresher(rt, pd, regions, stores).reload_soon
    locator = RegionLoader(rt, pd, regions, rules, pd.loads)
    interceptors = config.interceptors
    control = None
    if config.resource_control:
        from pytikv.client.resource_control.controller import ResourceControl

        control = ResourceControl(rt, pool, pd, regions.replicas_of)
        # The controller is innermost, so that only requests that are really sent cost units.
        interceptors = (*interceptors, control)
    configs = StoreConfigs(rt, stores, pool)
    hedger = None if config.hedge_after_ms is None else Hedger(config.hedge_after_ms, config.hedge_ratio)
    cluster = Cluster(rt, pool, pd, stores, regions, locator, configs, interceptors, guards, control, hedger)
    cluster.observe(bool(telemetry.sinks()))
    return cluster


def _on_sinks(is_observed: bool) -> None:
    watch_frames(telemetry.frame if is_observed else None)


telemetry.on_change(_on_sinks)
# Metrics may be installed before this module is imported.
_on_sinks(bool(telemetry.sinks()))
