"""Resources of TiDB Operator v1, group ``pingcap.com``. The fields for TiKV and PD are typed.

All other fields are in `raw`, with the names from the operator's API reference.
"""

from typing import Any

from pytikv.k8s.fields import Config, Field, Many, Named, Part, View
from pytikv.k8s.resource import Condition, Resource

_API = "pingcap.com/v1alpha1"


class ClusterRef(View):
    """A reference to another cluster that is joined or monitored."""

    name = Field(str)
    namespace = Field(str)
    cluster_domain = Field(str)


class TlsCluster(View):
    """TLS between the components."""

    enabled = Field(bool)


class ComponentSpec(View):
    """The common fields of all components."""

    replicas = Field(int)
    base_image = Field(str)
    image = Field(str)
    version = Field(str)
    requests = Field(dict[str, str])
    limits = Field(dict[str, str])
    storage_class_name = Field(str)
    config = Config()
    max_failover_count = Field(int)
    annotations = Field(dict[str, str])
    labels = Field(dict[str, str])
    node_selector = Field(dict[str, str])
    tolerations = Field(list[dict[str, Any]])
    affinity = Field(dict[str, Any])
    env = Field(list[dict[str, Any]])


class PdSpec(ComponentSpec):
    """The PD members."""

    service = Field(dict[str, Any])


class TikvSpec(ComponentSpec):
    """The TiKV stores."""

    evict_leader_timeout = Field(str)
    storage_volumes = Field(list[dict[str, Any]])


class TidbClusterSpec(View):
    """The specification of a cluster."""

    version = Field(str)
    pd = Part(PdSpec)
    tikv = Part(TikvSpec)
    tidb = Part(ComponentSpec)
    paused = Field(bool)
    tls_cluster = Part(TlsCluster)
    cluster = Part(ClusterRef)
    cluster_domain = Field(str)
    across_k8s = Field(bool, "acrossK8s")
    pd_addresses = Field(list[str])
    pv_reclaim_policy = Field(str)
    config_update_strategy = Field(str)
    enable_dynamic_configuration = Field(bool)


class PdMember(View):
    """A PD member as last seen by the operator."""

    name = Field(str)
    id = Field(str)
    client_url = Field(str, "clientURL")
    health = Field(bool)


class _ComponentStatus(View):
    phase = Field(str)
    """Normal, Upgrade, Scale or Suspend."""
    synced = Field(bool)
    image = Field(str)
    stateful_set = Field(dict[str, Any])


class PdStatus(_ComponentStatus):
    """State of PD."""

    members = Named(PdMember)
    peer_members = Named(PdMember)
    leader = Part(PdMember)
    failure_members = Field(dict[str, Any])


class TikvStore(View):
    """A store as last seen by the operator."""

    id = Field(str)
    pod_name = Field(str)
    ip = Field(str)
    """Host name of the pod."""
    leader_count = Field(int)
    state = Field(str)
    """Up, Disconnected, Down, Offline or Tombstone."""


class TikvStatus(_ComponentStatus):
    """State of the stores, by store id."""

    stores = Named(TikvStore)
    peer_stores = Named(TikvStore)
    failure_stores = Field(dict[str, Any])
    evict_leader = Field(dict[str, Any])


class TidbClusterStatus(View):
    """The state of a cluster."""

    cluster_id = Field(str, "clusterID")
    pd = Part(PdStatus)
    tikv = Part(TikvStatus)
    conditions = Many(Condition)


class TidbCluster(Resource, api_version=_API):
    """A cluster of operator v1."""

    spec = Part(TidbClusterSpec)
    status = Part(TidbClusterStatus)


class TidbMonitorSpec(View):
    """The specification of Prometheus and Grafana for clusters."""

    clusters = Many(ClusterRef)
    prometheus = Field(dict[str, Any])
    grafana = Field(dict[str, Any])
    initializer = Field(dict[str, Any])
    reloader = Field(dict[str, Any])
    replicas = Field(int)
    shards = Field(int)
    persistent = Field(bool)
    storage = Field(str)


class TidbMonitorStatus(View):
    """State of a monitor."""

    stateful_set = Field(dict[str, Any])


class TidbMonitor(Resource, api_version=_API):
    """Prometheus and Grafana of operator v1."""

    spec = Part(TidbMonitorSpec)
    status = Part(TidbMonitorStatus)
