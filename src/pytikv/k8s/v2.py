"""Resources of TiDB Operator v2, group ``core.pingcap.com``: a `Cluster`, and a group for each kind of component."""

from typing import Any, Final

from pytikv.k8s.fields import Config, Field, Many, Part, View
from pytikv.k8s.resource import Condition, Resource
from pytikv.k8s.v1 import TlsCluster

_API = "core.pingcap.com/v1alpha1"


class ClusterSpec(View):
    """The common settings of all groups of a cluster."""

    paused = Field(bool)
    tls_cluster = Part(TlsCluster)
    security = Field(dict[str, Any])
    suspend_action = Field(dict[str, Any])
    upgrade_policy = Field(str)


class ClusterStatus(View):
    """State of a cluster."""

    id = Field(str)
    pd = Field(str)
    """URL of PD's service."""
    observed_generation = Field(int)
    components = Field(list[dict[str, Any]])
    conditions = Many(Condition)


class Cluster(Resource, api_version=_API):
    """A cluster of operator v2."""

    spec = Part(ClusterSpec)
    status = Part(ClusterStatus)


class _Reference(View):
    name = Field(str)


class _TemplateSpec(View):
    version = Field(str)
    image = Field(str)
    config = Config()
    volumes = Field(list[dict[str, Any]])
    resources = Field(dict[str, Any])
    server = Field(dict[str, Any])
    overlay = Field(dict[str, Any])


class _Template(View):
    metadata = Field(dict[str, Any])
    spec = Part(_TemplateSpec)


class GroupSpec(View):
    """Equal instances of one component. `template.spec` contains version, configuration and volumes."""

    cluster = Part(_Reference)
    replicas = Field(int)
    template = Part(_Template)
    bootstrapped = Field(bool)


class GroupStatus(View):
    """State of a group."""

    observed_generation = Field(int)
    version = Field(str)
    replicas = Field(int)
    ready_replicas = Field(int)
    updated_replicas = Field(int)
    current_revision = Field(str)
    update_revision = Field(str)
    conditions = Many(Condition)


class Group(Resource):
    """The common fields of all groups."""

    spec = Part(GroupSpec)
    status = Part(GroupStatus)


class PDGroup(Group, api_version=_API):
    """PD members."""


class TiKVGroup(Group, api_version=_API):
    """TiKV stores."""


class TiDBGroup(Group, api_version=_API):
    """TiDB servers."""


class TiFlashGroup(Group, api_version=_API):
    """TiFlash stores."""


class TSOGroup(Group, api_version=_API):
    """Servers of PD's timestamp service."""


class SchedulingGroup(Group, api_version=_API):
    """Servers of PD's scheduling service."""


class SchedulerGroup(Group, api_version=_API):
    """Servers of PD's scheduling service, under the kind's former name."""


GROUP_KINDS: Final = (PDGroup, TSOGroup, SchedulingGroup, SchedulerGroup, TiFlashGroup, TiKVGroup, TiDBGroup)
"""The groups that share a version. Each waits for the upgrade of earlier groups (source: pkg/action/upgrader.go)."""
