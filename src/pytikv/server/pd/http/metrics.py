"""The metrics of PD: its counters, and the current state of the cluster.

Names, labels and units are PD's. Metrics of parts that do not exist here, such as etcd, are omitted.

Sources: PD server/metrics.go, pkg/statistics/{metrics,store_collection,region_collection}.go, pkg/tso/metrics.go,
pkg/mcs/resourcemanager/server/metrics.go.
"""

from collections import Counter
from collections.abc import Iterator

from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.metrics.counters import PdMetrics
from pytikv.server.metrics.model import Family, Labels, by, counter, gauge, histogram
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.regions import PEER_CHECKS
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.regions import RegionInfo
from pytikv.server.pd.store_service import VERSION

_STATES = ("Up", "Disconnected", "Down", "Offline", "Tombstone")


def pd_families(pd: PdServer, metrics: PdMetrics) -> Iterator[Family]:
    """Yield all metrics for PD's endpoint."""
    regions = list(pd.regions)
    yield gauge(
        "pd_server_info",
        "Start time of the server in Unix seconds, by version.",
        pd.started_at_s,
        version=f"v{VERSION}",
        hash="None",
    )
    yield gauge("pd_cluster_id", "Id of the cluster.", pd.cluster_id)
    yield gauge(
        "pd_cluster_metadata",
        "The last allocated id.",
        [({"type": f"cluster{pd.cluster_id}"}, 0), ({"type": "id"}, pd.ids.last)],
    )
    yield gauge("pd_cluster_health_status", "Whether a member is healthy.", 1, name=pd.config.name)
    yield gauge("service_member_role", "Whether the member is the leader.", 1, service="PD")
    yield from _tso(pd, metrics)
    yield from _cluster(pd, regions)
    yield from _resource_groups(pd)
    yield from _calls(metrics)


def _tso(pd: PdServer, metrics: PdMetrics) -> Iterator[Family]:
    oracle = pd.oracle
    yield counter("pd_tso_events", "Events of the timestamp oracle.", oracle.saves, type="save", group="0")
    yield gauge("pd_tso_role", "Whether this member allocates timestamps.", 1, group="0")
    yield gauge("pd_cluster_tso", "The physical part of the last timestamp.", oracle.physical_ms, type="tso", group="0")
    yield histogram(
        "pd_server_handle_tso_duration_seconds", "Time to answer a timestamp request.", metrics.tso_durations
    )
    yield histogram("pd_server_handle_tso_batch_size", "Timestamps per request.", metrics.tso_batches)


def _cluster(pd: PdServer, regions: list[RegionInfo]) -> Iterator[Family]:
    of_store = Counter(peer.store_id for region in regions for peer in region.meta.peers)
    leaders = Counter(region.leader.store_id for region in regions if region.leader is not None)
    cluster: list[tuple[Labels, float]] = []
    stores: list[tuple[Labels, float]] = []
    heartbeats: list[tuple[Labels, float]] = []
    for store in pd.stores.all():
        ident, stats = store.meta.id, store.stats or pdpb.StoreStats()
        state = pd.store_state(store)
        states = {f"store_{name.lower()}_count": int(name == state) for name in _STATES}
        counts = {"region_count": of_store[ident], "leader_count": leaders[ident]}
        numbers = states | counts | {"storage_size": stats.used_size, "storage_capacity": stats.capacity}
        cluster += [({"type": name, "engine": "tikv", "store": str(ident)}, value) for name, value in numbers.items()]

        labels = {"address": store.meta.address, "store": str(ident)}
        sizes = {"store_available": stats.available, "store_used": stats.used_size, "store_capacity": stats.capacity}
        stores += [({**labels, "type": name}, value) for name, value in (counts | sizes).items()]
        heartbeats.append(({**labels, "type": "report", "status": "ok"}, pd.region_heartbeats[ident]))
    yield gauge("pd_cluster_status", "Stores by state, with their regions, leaders and sizes.", cluster)
    yield gauge("pd_scheduler_store_status", "Regions, leaders and sizes of each store.", stores)
    yield counter("pd_scheduler_region_heartbeat", "Region heartbeats.", heartbeats)
    failing = {f"{name}-region-count": sum(test(one, pd) for one in regions) for name, test in PEER_CHECKS.items()}
    yield gauge("pd_regions_status", "Regions by state.", by("type", failing))
    schedule = pd.config.schedule
    limits = {
        "max-replicas": schedule.max_replicas,
        "leader-schedule-limit": schedule.leader_limit,
        "region-schedule-limit": schedule.region_limit,
    }
    yield gauge("pd_config_status", "PD's configuration.", by("type", limits))


_CONSUMED = (
    ("resource_unit_read_request_unit_sum", "Request units of reads.", "r_r_u"),
    ("resource_unit_write_request_unit_sum", "Request units of writes.", "w_r_u"),
    ("resource_read_byte_sum", "Bytes read.", "read_bytes"),
    ("resource_write_byte_sum", "Bytes written.", "write_bytes"),
    ("resource_kv_cpu_time_ms_sum", "CPU time in the stores, in milliseconds.", "total_cpu_time_ms"),
)


def _resource_groups(pd: PdServer) -> Iterator[Family]:
    groups = [
        ({"resource_group": name, "keyspace_name": _keyspace_name(pd, keyspace_id)}, group)
        for keyspace_id, name, group in pd.resource_groups
    ]
    settings: list[tuple[Labels, float]] = []
    for labels, group in groups:
        limits = group.r_u_settings.r_u.settings
        known = {"priority": group.priority, "ru_per_sec": limits.fill_rate, "ru_capacity": limits.burst_limit}
        settings += [({**labels, "type": name}, value) for name, value in known.items()]
    yield gauge("resource_manager_server_group_config", "Settings of resource groups.", settings)
    named = [({**labels, "name": labels["resource_group"]}, group) for labels, group in groups]
    yield gauge(
        "resource_manager_resource_unit_available_ru",
        "Available request units of a group. Negative if some were granted in advance.",
        [(labels, group.r_u_settings.r_u.tokens) for labels, group in named],
    )
    for name, help, field in _CONSUMED:
        values = [({**labels, "type": "tp"}, getattr(group.RUStats, field)) for labels, group in named]
        yield counter(f"resource_manager_{name}", help, values)
    yield counter(
        "resource_manager_resource_request_count",
        "Requests of resource groups.",
        [
            ({**labels, "type": kind}, getattr(group.RUStats, f"kv_{kind}_rpc_count"))
            for labels, group in named
            for kind in ("read", "write")
        ],
    )


def _keyspace_name(pd: PdServer, keyspace_id: int) -> str:
    try:
        return "" if keyspace_id == NULL_KEYSPACE_ID else str(pd.keyspaces.by_id(keyspace_id).name)
    except PdError:
        return str(keyspace_id)


def _calls(metrics: PdMetrics) -> Iterator[Family]:
    stream = {"grpc_type": "bidi_stream", "grpc_service": "pdpb.PD", "grpc_method": "Tso"}
    ends = sorted(metrics.handled.items())
    started = [(_unary(*call), count) for call, count in sorted(metrics.started.items())]
    handled = [({**_unary(service, method), "grpc_code": code}, count) for (service, method, code), count in ends]
    sent = [(_unary(service, method), count) for (service, method, code), count in ends if code == "OK"]
    durations = [(_unary(*call), each) for call, each in sorted(metrics.durations.items())]
    timestamps = (stream, metrics.tso_batches.count)
    yield counter("grpc_server_started_total", "Started calls.", [*started, (stream, metrics.tso_streams)])
    yield counter("grpc_server_handled_total", "Completed calls.", handled)
    yield counter("grpc_server_msg_received_total", "Messages received.", [*started, timestamps])
    yield counter("grpc_server_msg_sent_total", "Messages sent.", [*sent, (stream, metrics.tso_durations.count)])
    yield histogram("grpc_server_handling_seconds", "Time to answer a call.", durations)


def _unary(service: str, method: str) -> Labels:
    return {"grpc_type": "unary", "grpc_service": service, "grpc_method": method}
