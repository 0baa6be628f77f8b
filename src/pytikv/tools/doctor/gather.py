"""Collect evidence from PD, the stores and this process, with one coroutine for each check.

To keep the load on a large cluster low, at most `_REGION_PAGES` pages of regions are read, and each store gets
`_PROBES` reads of one key. The evidence says if it is incomplete.

Sources of the endpoints: PD server/api/router.go (stores, hotspot, version); kvproto for the rest.
"""

import base64
import dataclasses
import datetime
import re
import socket
import ssl
import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from pytikv._version import __version__
from pytikv.client.connections.middleware import AnyPool
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.redirected import with_addresses
from pytikv.client.connections.rpcs import KV_GET
from pytikv.client.pd.discovery import ask_members
from pytikv.client.pd_http import ask_pd
from pytikv.client.regions.features import OLDEST_TESTED, is_untested, safe_for_watch_instead
from pytikv.client.regions.forwarding import reaches
from pytikv.client.regions.leader_probe import Channel, probe_leader
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.requests.by_region import Piece
from pytikv.client.requests.cluster import Cluster
from pytikv.client.requests.sender import RegionStale
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.errors import ConnectionFailed, TikvError
from pytikv.observe import state
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.rt.tls import TLS, load_client_tls, read_certificate
from pytikv.settings.url import is_loopback, split_endpoint
from pytikv.tools.doctor import evidence as ev
from pytikv.tools.doctor.data import all_pieces
from pytikv.tools.doctor.heartbeats import DEFAULT_HEARTBEAT_S, heartbeat_s, status_address
from pytikv.tools.doctor.site import EMBEDDED, CannotCheck, Site
from pytikv.types import Region, Store
from pytikv.wire.errors import RpcError
from pytikv.wire.ways import join_way

_REGION_PAGES: Final = 16
_PAGE: Final = 1024
_PROBES: Final = 20
_BUSIEST: Final = 64
_HTTP_S: Final = 2.0
# The margin lets a request time out before its check does, so that the error names the address.
_MARGIN_S: Final = 0.2
_DELAYS: Final = 100
_TICK_S: Final = 0.001
_DELAYS_S: Final = 0.5  # enough to find contention, on a slow machine too
_UNITS: Final = {unit: 1 << (10 * power) for power, unit in enumerate(("B", "KiB", "MiB", "GiB", "TiB", "PiB"))}
# An embedded store resumes its timestamps at the limit that it saved last, which is up to this far in the future.
_LEAD_AT_OPENING_MS: Final = 3_000
_HEALTH_CHECK_S: Final = 1.0
_STATES: Final = {0: "Up", 1: "Offline", 2: "Tombstone"}


# --- connections ------------------------------------------------------------------------------------------------------


async def endpoints(site: Site, deadline: float) -> ev.Endpoints:
    """Ask every PD for its members, and every store for its health."""
    if site.is_embedded:
        raise CannotCheck(EMBEDDED)
    if site.cluster is None:
        return await _endpoints_alone(site, deadline)
    cluster = site.cluster
    known = list(dict.fromkeys([*site.target.endpoints, *cluster.pd.endpoints]))
    pds = await site.rt.gather(*(_try_pd(site, cluster.pool, address, deadline) for address in known))
    metas = await cluster.pd.get_all_stores(deadline)
    found = await site.rt.gather(*(_try_store(site, cluster, meta, deadline) for meta in metas))
    up = [meta.address for meta, one in zip(metas, found, strict=True) if not one.error and not is_tiflash(meta.labels)]
    found = await site.rt.gather(*(with_forwarder(site, one, up, deadline - _MARGIN_S) for one in found))
    return ev.Endpoints((*pds, *found))


async def _endpoints_alone(site: Site, deadline: float) -> ev.Endpoints:
    """Contact only the PD endpoints of the URL. This is the fallback if no client could connect."""
    tls = site.config.tls
    context = None if tls is None else load_client_tls(tls, server_name=site.config.tls_server_name)
    pool = ConnectionPool(with_addresses(site.rt, site.config.addresses), tls=context)
    try:
        found = await site.rt.gather(*(_try_pd(site, pool, address, deadline) for address in site.target.endpoints))
    finally:
        await pool.close()
    return ev.Endpoints(tuple(found), site.raw_error or site.txn_error)


async def _try_pd(site: Site, pool: AnyPool, address: str, deadline: float) -> ev.Endpoint:
    began = site.rt.now()
    until = min(deadline - _MARGIN_S, began + _HTTP_S)
    answers = await ask_members(site.rt, pool, [address], until, timeout_s=_HTTP_S, grace_s=0.0)
    took_s = site.rt.now() - began
    if not answers.answers:
        return ev.Endpoint("pd", address, took_s, answers.reasons() or "no answer")
    leader = answers.answers[0].leader or ""
    return ev.Endpoint("pd", address, took_s, is_leader=bool(leader), leader=leader)


async def _try_store(site: Site, cluster: Cluster, meta: Store, deadline: float) -> ev.Endpoint:
    began = site.rt.now()
    until = min(deadline - _MARGIN_S, began + _HTTP_S)
    error = ""
    try:
        # A failed connection gives a more precise error than the health check.
        await cluster.connections.channel(meta.address, until)
        if not await cluster.pool.is_alive(meta.address, until):
            error = f"the health check failed ({site.rt.now() - began:.1f} s)"
    except (TikvError, RpcError) as failure:
        error = str(failure)
    return ev.Endpoint("store", meta.address, site.rt.now() - began, error, store_id=meta.id)


async def versions(site: Site, deadline: float) -> ev.Versions:
    config = next((backend.config for backend in (site.txn, site.raw) if backend is not None), site.config)
    api_version, keyspace = config.api_version or 1, config.keyspace or ""
    if site.is_embedded:
        own = f"pytikv {__version__}"
        return ev.Versions(__version__, f"{own} (embedded)", {str(site.target): own}, api_version, keyspace)
    cluster = site.need_cluster()
    is_assumed = cluster.assumed is not None
    metas = await cluster.pd.get_all_stores(deadline)
    by_address = {meta.address: meta.version for meta in metas}
    unwatchable, untested = [], []
    for meta in (meta for meta in metas if not is_tiflash(meta.labels)):
        if instead := safe_for_watch_instead(meta.version, meta.git_hash):
            unwatchable.append(f"{meta.address}: {meta.version}, use {instead} or later")
        if is_untested(meta.version):
            untested.append(f"{meta.address}: {meta.version or 'unknown'}, use {OLDEST_TESTED} or later")
    try:
        pd = str((await _pd_page(site, "/pd/api/v1/version", deadline)).get("version", ""))
    except OSError, ValueError, AttributeError:
        pd = ""
    found = ev.Versions(__version__, pd, by_address, api_version, keyspace, is_assumed=is_assumed)
    return found._replace(unwatchable=tuple(unwatchable), untested=tuple(untested))


async def _pd_page(site: Site, path: str, deadline: float) -> Any:
    """Read an endpoint of PD's HTTP API. Raises OSError, ValueError."""
    cluster = site.need_cluster()
    address = (await cluster.pd.way(deadline)).address
    status, page = await ask_pd(cluster, site.config, path, min(deadline, site.rt.now() + _HTTP_S), address=address)
    if status != 200:
        raise ValueError(f"GET {path} at {address}: HTTP status {status}")
    return page


# --- time -------------------------------------------------------------------------------------------------------------


async def clocks(site: Site, deadline: float) -> list[ev.ClockSample]:
    """Request some timestamps, and read this machine's clock before and after each."""
    txn = site.txn
    if txn is None and site.cluster is None:
        raise CannotCheck(site.txn_error or "no connection")
    samples, lead_ms = [], _LEAD_AT_OPENING_MS if site.is_embedded else 0
    for _ in range(10):
        before = site.rt.time()
        ts = await (txn.timestamp(deadline) if txn is not None else site.need_cluster().pd.tso.get(deadline))
        samples.append(ev.ClockSample(before * 1000, ts.physical_ms, site.rt.time() * 1000, lead_ms))
    return samples


async def latencies(site: Site, deadline: float) -> list[ev.StoreLatency]:
    """Read one key from each store several times. Stores without a leader get health checks instead."""
    cluster = site.need_cluster()
    metas = await cluster.pd.get_all_stores(deadline)
    led: dict[int, Piece] = {}
    if site.txn is not None:
        for piece in await all_pieces(site.txn, deadline):
            led.setdefault(piece.region.leader.store.id, piece)

    async def probe(meta: Store) -> ev.StoreLatency:
        until = min(deadline - _MARGIN_S, site.rt.now() + 2 * _HTTP_S)
        if meta.id in led:
            return await _probe_region(site, site.need_txn(), meta, led[meta.id], until)
        return await _probe_service(site, cluster, meta, until)

    return await site.rt.gather(*map(probe, metas))


async def _probe_region(site: Site, txn: TxnBackend, meta: Store, piece: Piece, until: float) -> ev.StoreLatency:
    totals: list[float] = []
    server: list[float] = []
    queued: list[float] = []
    error = ""
    try:
        request = kvrpcpb.GetRequest(key=piece.start_key or b"\x00", version=await txn.timestamp(until))
        for number in range(_PROBES + 1):
            began = site.rt.now()
            answer = await txn.send(KV_GET, piece.region, request, txn.call(until))
            # The first request may include opening the connection.
            if number:
                totals.append(site.rt.now() - began)
                detail = answer.exec_details_v2.time_detail_v2
                if detail.total_rpc_wall_time_ns:
                    server.append(detail.total_rpc_wall_time_ns / 1e9)
                    queued.append(detail.wait_wall_time_ns / 1e9)
    except (TikvError, RegionStale) as failure:
        error = str(failure) or "no response came, or its region moved during the check"
    return ev.StoreLatency(meta.id, meta.address, tuple(totals), tuple(server), tuple(queued), error)


async def _probe_service(site: Site, cluster: Cluster, meta: Store, until: float) -> ev.StoreLatency:
    totals: list[float] = []
    for number in range(_PROBES + 1):
        began = site.rt.now()
        if not await cluster.pool.is_alive(meta.address, until):
            return ev.StoreLatency(meta.id, meta.address, tuple(totals), error="the health check failed")
        if number:
            totals.append(site.rt.now() - began)
    return ev.StoreLatency(meta.id, meta.address, tuple(totals), what="health check")


# --- PD ---------------------------------------------------------------------------------------------------------------


async def stores(site: Site, deadline: float) -> list[ev.StoreState]:
    """Read the state of all stores from PD's HTTP API, or with fewer details by gRPC if there is no HTTP API."""
    cluster = site.need_cluster()
    try:
        page = await _pd_page(site, "/pd/api/v1/stores", deadline)
        found = [_store_state(entry, site.rt.time()) for entry in page["stores"]]
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        metas = await cluster.pd.get_all_stores(deadline)
        return [ev.StoreState(meta.id, meta.address, _STATES.get(meta.state, "?")) for meta in metas]

    # A PD that has just started reports every store as disconnected until that store's next heartbeat.
    async def tried(store: ev.StoreState) -> ev.StoreState:
        if store.state != "Disconnected":
            return store
        now = site.rt.now()
        until = now + min(_HEALTH_CHECK_S, (deadline - now) / 2)
        return store._replace(responds=await cluster.pool.is_alive(store.address, until))

    found = await site.rt.gather(*map(tried, found))
    by_id = {meta.id: meta for meta in await cluster.pd.get_all_stores(deadline)}
    return await site.rt.gather(*(_with_reserve(site, one, by_id.get(one.store_id), deadline) for one in found))


async def _with_reserve(site: Site, store: ev.StoreState, meta: Store | None, deadline: float) -> ev.StoreState:
    """Return `store` with its `storage.reserve-space`, which is available only from its status port."""
    if meta is None or not store.capacity or not meta.status_address or is_tiflash(meta.labels):
        return store
    now = site.rt.now()
    until = now + min(_HTTP_S, (deadline - now) / 2)
    try:
        _, page = await ask_pd(site.need_cluster(), site.config, "/config", until, address=status_address(meta))
        return store._replace(reserve_space=_bytes(page["storage"].get("reserve-space", 0)))
    except TikvError, ValueError, KeyError, TypeError, AttributeError:
        return store._replace(reserve_space=None)


def _store_state(entry: dict[str, Any], now: float) -> ev.StoreState:
    meta, status = entry["store"], entry.get("status", {})
    beat_ns = int(meta.get("last_heartbeat", 0))
    return ev.StoreState(
        int(meta["id"]),
        str(meta["address"]),
        str(meta.get("state_name", "Up")),
        max(0.0, now - beat_ns / 1e9) if beat_ns > 0 else -1.0,
        _bytes(status.get("capacity", 0)),
        _bytes(status.get("available", 0)),
        float(status.get("slow_score", 0)),
    )


def _bytes(text: Any) -> int:
    """Parse the sizes of PD and TiKV, such as 19.75GiB."""
    match = re.fullmatch(r"([0-9.]+)\s*([KMGTP]?i?B)", str(text))
    return int(float(match[1]) * _UNITS.get(match[2], 1)) if match else 0


async def balance(site: Site, deadline: float) -> ev.Balance:
    """Count leaders and peers by store, for the first `_REGION_PAGES` pages of regions."""
    cluster = site.need_cluster()
    metas = await cluster.pd.get_all_stores(deadline)
    leaders = Counter({meta.id: 0 for meta in metas if meta.state == 0})
    peers = leaders.copy()
    regions: list[Region] = []
    start = b""
    for _ in range(_REGION_PAGES):
        page = await cluster.pd.scan_regions(start, b"", _PAGE, deadline)
        regions += page
        start = page[-1].end_key if page else b""
        if not start:
            break
    regions, untried = await find_leaders(site, metas, regions, deadline - _MARGIN_S)
    leaders.update(region.leader.store_id for region in regions if region.leader is not None)
    peers.update(peer.store_id for region in regions for peer in region.peers)
    lost = tuple(region.id for region in regions if region.leader is None and region.id not in untried)
    down = tuple(region.id for region in regions if region.down_peer_ids)
    return ev.Balance(leaders, peers, len(regions), lost, down, complete=not start, untried=tuple(sorted(untried)))


async def hotspots(site: Site, deadline: float) -> list[ev.HotRegion]:
    """Return the hot regions, hottest first. If PD lists none, use the traffic in the regions' last heartbeats.

    PD's list takes some minutes to fill, and with TiKV 8.5.7 the list for reads has stayed empty under heavy batch
    gets.
    """
    metas = await site.need_cluster().pd.get_all_stores(deadline)
    found: list[ev.HotRegion] = []
    for kind in ("read", "write"):
        try:
            page = await _pd_page(site, f"/pd/api/v1/hotspot/regions/{kind}", deadline)
            hot, by_store = _hot_regions(kind, page), _store_rates(page)
            if not hot and any(by_store.values()):
                busiest = await _pd_page(site, f"/pd/api/v1/regions/{kind}flow?limit={_BUSIEST}", deadline)
                interval_s = await heartbeat_s(site.need_cluster(), site.config, metas)
                hot = _busy_regions(kind, busiest, interval_s or DEFAULT_HEARTBEAT_S, by_store)
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise CannotCheck(f"PD does not report hot regions ({error})") from error
        found += (one._replace(is_only_store=len(metas) == 1) for one in hot)
    return sorted(found, key=lambda one: (one.share, one.bytes_rate), reverse=True)


def _store_rates(page: dict[str, Any]) -> dict[int, float]:
    return {int(store_id): store.get("store_bytes", 0) for store_id, store in (page.get("as_peer") or {}).items()}


def _busy_regions(kind: str, page: dict[str, Any], interval_s: float, by_store: dict[int, float]) -> list[ev.HotRegion]:
    """Return the regions that had traffic in their last heartbeat.

    An idle region stops reporting and keeps its last figure, so each rate is capped at its store's current rate.
    """
    busy = []
    for region in page["regions"] or ():
        store_id = int(region["leader"].get("store_id", 0))
        rate = min(region["read_bytes" if kind == "read" else "written_bytes"] / interval_s, by_store.get(store_id, 0))
        if rate:
            busy.append(ev.HotRegion(kind, int(region["id"]), store_id, rate, 0.0, 0.0))
    return _with_shares(busy)


def _hot_regions(kind: str, page: dict[str, Any]) -> list[ev.HotRegion]:
    hot = []
    for store_id, store in (page.get("as_leader") or {}).items():
        for entry in store.get("statistics") or ():
            rate, queries = float(entry.get("flow_bytes", 0)), float(entry.get("flow_query", 0))
            hot.append(ev.HotRegion(kind, int(entry["region_id"]), int(store_id), rate, queries, 0.0))
    return _with_shares(hot)


def _with_shares(regions: list[ev.HotRegion]) -> list[ev.HotRegion]:
    total = sum(one.bytes_rate for one in regions) or 1.0
    return [one._replace(share=one.bytes_rate / total) for one in regions]


async def groups(site: Site, deadline: float) -> ev.Groups:
    cluster = site.need_cluster()
    leader = await cluster.pd.leader(deadline)
    channel = await cluster.pool.channel(leader, deadline)
    request = rmpb.ListResourceGroupsRequest().SerializeToString()
    try:
        data = await channel.unary(b"/resource_manager.ResourceManager/ListResourceGroups", request, deadline=deadline)
    except (RpcError, TikvError) as error:
        raise CannotCheck(f"PD does not list resource groups ({error})") from error
    limits = {
        group.name: (int(group.r_u_settings.r_u.settings.fill_rate), group.r_u_settings.r_u.settings.burst_limit < 0)
        for group in rmpb.ListResourceGroupsResponse.FromString(data).groups
    }
    return ev.Groups(limits, getattr(site.config, "resource_group", None) or "")


# --- this process -----------------------------------------------------------------------------------------------------


async def process(site: Site, deadline: float) -> ev.Process:
    """Measure how late threads of this process wake up, and count the connections of all its clients."""
    delays, busy = await site.rt.run_blocking(_wake_delays)
    looks = state.look()
    return ev.Process(
        tuple(delays),
        threading.active_count(),
        sys.getswitchinterval(),
        busy,
        connections_open=sum(one.in_use + one.idle for look in looks for one in look.connections),
        connections_max=sum(look.max_connections for look in looks),
        connections_waiting=sum(look.waiting for look in looks),
    )


def _wake_delays() -> tuple[list[float], float]:
    """Return how late short sleeps end, and the share of the time in which this process ran."""
    delays: list[float] = []
    began, cpu = time.perf_counter(), time.process_time()
    while len(delays) < _DELAYS and time.perf_counter() - began < _DELAYS_S:
        wanted = time.perf_counter() + _TICK_S
        time.sleep(_TICK_S)
        delays.append(max(0.0, time.perf_counter() - wanted))
    return delays, (time.process_time() - cpu) / (time.perf_counter() - began)


# --- forwarders -------------------------------------------------------------------------------------------------------

_FORWARDERS: Final = 3
_RESPONSE_S: Final = 1.5


async def with_forwarder(site: Site, store: ev.Endpoint, others: Sequence[str], deadline: float) -> ev.Endpoint:
    """If `store` is unreachable, try to reach it through the `others`, and set `reached_by` to one that succeeds."""
    if not store.error:
        return store
    pool, until = site.need_cluster().pool, min(deadline, site.rt.now() + _RESPONSE_S)

    async def tried(forwarder: str) -> str:
        return forwarder if await reaches(pool, store.store_id, join_way(store.address, forwarder), until) else ""

    found = await site.rt.gather(*map(tried, others[:_FORWARDERS]))
    return store._replace(reached_by=next(filter(None, found), ""))


# --- leaders ----------------------------------------------------------------------------------------------------------
# For a minute after a restart, PD does not know the leaders of some healthy regions.

_AT_ONCE: Final = 128
_PROBE_S: Final = 2.0


async def find_leaders(
    site: Site, stores: Sequence[Store], regions: Sequence[Region], deadline: float
) -> tuple[list[Region], set[int]]:
    """Probe the regions whose leader PD does not know, by sending a read to their peers.

    Return `regions` with the leaders that responded, and the ids of the regions that were not probed in time.
    """
    rt, pool = site.rt, site.need_cluster().pool
    addresses = {store.id: store.address for store in stores}
    found = {region.id: region for region in regions}

    async def probe(region: Region, until: float) -> None:
        async def channel_to(store_id: int) -> Channel:
            if store_id not in addresses:
                raise ConnectionFailed(f"PD does not know store {store_id}")
            return await pool.channel(addresses[store_id], until)

        found[region.id] = dataclasses.replace(region, leader=await probe_leader(rt, region, channel_to, until))

    waiting = [region for region in regions if region.leader is None]
    # A region counts as leaderless only if its stores had the full time to respond.
    while waiting and (until := rt.now() + _PROBE_S) <= deadline:
        await rt.gather(*(probe(region, until) for region in waiting[:_AT_ONCE]))
        del waiting[:_AT_ONCE]
    return list(found.values()), {region.id for region in waiting}


# --- tls --------------------------------------------------------------------------------------------------------------
# Collect the servers' certificates. The client's connections do not keep them, so this opens sockets of its own.

_HANDSHAKE_S: Final = 2.0
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", re.DOTALL)
# The two times of `Validity` in DER. Each is a UTCTime or a GeneralizedTime (RFC 5280, 4.1.2.5).
_VALIDITY: Final = re.compile(rb"\x30[\x1e\x20\x22](?:(?:\x17\x0d|\x18\x0f)(\d{12}|\d{14})Z){2}")


async def certificates(site: Site, deadline: float) -> ev.Certificates:
    """Read the certificates of all servers. Without TLS, list the hosts with unencrypted connections.

    If no client could connect, read only the certificates of the given PDs.
    """
    addresses, tls = list(site.target.endpoints), site.config.tls
    if site.cluster is not None or tls is None:
        cluster = site.need_cluster()
        metas = await cluster.pd.get_all_stores(deadline)
        addresses = list(dict.fromkeys([*cluster.pd.endpoints, *(meta.address for meta in metas)]))
    if tls is None:
        hosts = [address for address in addresses if not is_loopback(address)]
        return ev.Certificates(False, site.rt.time(), plaintext_hosts=tuple(hosts))
    timeout_s = min(_HANDSHAKE_S, deadline - site.rt.now())
    asked = await site.rt.gather(*(site.rt.run_blocking(_certificate, site, tls, one, timeout_s) for one in addresses))
    found = tuple(one for one in asked if one is not None)
    now = site.rt.time()
    own = expiry_of(await site.rt.run_blocking(read_certificate, tls))
    # An expired certificate may be the reason why no server responds.
    if not found and (own is None or own > now):
        raise CannotCheck("no server could be reached")
    return ev.Certificates(True, now, found, own_expires_at=own)


def expiry_of(content: bytes) -> float | None:
    """Return when the first certificate in a PEM file expires. The ssl module reports that only for a peer."""
    pem = _PEM.search(content)
    validity = None if pem is None else _VALIDITY.search(base64.b64decode(pem[1]))
    if validity is None:
        return None
    digits = validity[1].decode()
    # Years with two digits run from 1950 to 2049.
    if len(digits) == 12:
        digits = ("20" if digits < "50" else "19") + digits
    return datetime.datetime.strptime(digits + "+0000", "%Y%m%d%H%M%S%z").timestamp()


def _certificate(site: Site, tls: TLS, address: str, timeout_s: float) -> ev.Certificate | None:
    """Verify and return the certificate of an address, or None if it could not be reached. Blocks."""
    host, port = split_endpoint(address)
    # The context may be changed, because it is not shared.
    context = load_client_tls(tls).context()
    context.set_alpn_protocols(["http/1.1"])
    try:
        with (
            socket.create_connection(site.locate(host, port), timeout_s) as plain,
            context.wrap_socket(plain, server_hostname=site.config.tls_server_name or host) as encrypted,
        ):
            shown: Any = encrypted.getpeercert()
    except ssl.SSLCertVerificationError as error:
        return ev.Certificate(address, error=str(error))
    except OSError:
        # The port is unreachable, has no TLS, or requires a client certificate.
        return None
    names = tuple(name for _, name in shown.get("subjectAltName", ()))
    return ev.Certificate(address, ssl.cert_time_to_seconds(shown["notAfter"]), names)
