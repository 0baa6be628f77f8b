"""Decides from a cluster's objects whether the cluster matches its specification.

The operators' condition `Ready` is not enough. Operator v1 does not report which specification it has processed, so
directly after a change the condition still describes the previous specification. Counts, images and phases are
therefore compared too. A change that affects none of them, such as a configuration, is not visible until the operator
begins to apply the change.

If operator v1 cannot reach PD, the operator keeps the members and stores that it saw last, as healthy as they were, and
only sets `synced` to false. They count only as far as pods are ready. Operator v2 writes no status while a cluster is
paused.
"""

import dataclasses
from collections.abc import Iterator, Sequence

from pytikv.k8s.resource import Condition, Resource
from pytikv.k8s.v1 import PdStatus, TidbCluster, TikvStatus
from pytikv.k8s.v2 import Cluster, Group, PDGroup, TiKVGroup


@dataclasses.dataclass(frozen=True, slots=True)
class ComponentState:
    """PD members or TiKV stores: how many there should be, and how many are ready."""

    wanted: int = 0
    ready: int = 0

    def __str__(self) -> str:
        return f"{self.ready}/{self.wanted}"


@dataclasses.dataclass(frozen=True, slots=True)
class ClusterState:
    """The state of a cluster at one moment."""

    name: str
    namespace: str
    operator: str
    """The version of TiDB Operator that runs the cluster: `v1` or `v2`."""
    version: str
    pd: ComponentState
    tikv: ComponentState
    is_paused: bool = False
    """Whether the operator ignores the cluster."""
    waits_for: tuple[str, ...] = ()
    """What is missing until the cluster matches its specification. Empty if the cluster is ready."""
    behind: Resource | None = dataclasses.field(default=None, repr=False, compare=False)
    """The object to watch for the next change. None if the cluster is ready."""
    is_deleting: bool = False
    """Whether the cluster has been deleted, but the operator has not finished removing it."""

    @property
    def is_ready(self) -> bool:
        """Whether the cluster matches its specification."""
        return not self.waits_for


# --- operator v1 ------------------------------------------------------------------------------------------------------


def judge_tidb_cluster(cluster: TidbCluster) -> ClusterState:
    """Return the state of a cluster of operator v1."""
    spec, status = cluster.spec, cluster.status
    members = [bool(member.health) for member in status.pd.members.values()]
    stores = [store.state == "Up" for store in status.tikv.stores.values()]
    deleted = [one for one in (status.pd.failure_members or {}).values() if one.get("memberDeleted")]
    reasons: list[str] = []
    if spec.pd:
        reasons += _compare("PD members", members, (spec.pd.replicas or 0) + len(deleted))
        reasons += _component("PD", status.pd, sum(members), wanted_image(cluster, "pd"))
    if spec.tikv:
        # The operator adds a store for each failed store.
        spare = len(status.tikv.failure_stores or {})
        reasons += _compare("TiKV stores", stores, (spec.tikv.replicas or 0) + spare)
        reasons += _component("TiKV", status.tikv, sum(stores), wanted_image(cluster, "tikv"))
    reasons += _condition(status.conditions, "Ready", cluster)
    pd = ComponentState(spec.pd.replicas or 0, min(sum(members), _ready_pods(status.pd)))
    tikv = ComponentState(spec.tikv.replicas or 0, min(sum(stores), _ready_pods(status.tikv)))
    return _state(cluster, spec.tikv.version or spec.version or "", pd, tikv, reasons, cluster)


def _state(
    cluster: TidbCluster | Cluster,
    version: str,
    pd: ComponentState,
    tikv: ComponentState,
    reasons: Sequence[str],
    behind: Resource,
) -> ClusterState:
    is_paused, is_deleting = bool(cluster.spec.paused), cluster.metadata.deletion_timestamp is not None
    if is_deleting:
        reasons, behind = ["the cluster is being deleted"], cluster
    return ClusterState(
        cluster.name,
        cluster.namespace,
        "v1" if isinstance(cluster, TidbCluster) else "v2",
        version,
        pd,
        tikv,
        is_paused,
        (*reasons, "the cluster is paused") if reasons and is_paused else tuple(reasons),
        behind if reasons else None,
        is_deleting,
    )


def _ready_pods(status: PdStatus | TikvStatus) -> int:
    return int((status.stateful_set or {}).get("readyReplicas") or 0)


def _compare(what: str, healthy: Sequence[bool], wanted: int) -> Iterator[str]:
    if sum(healthy) < wanted:
        yield f"{sum(healthy)} of {wanted} {what} are healthy"
    elif len(healthy) > wanted:
        yield f"there are {len(healthy)} {what} instead of {wanted}"


def wanted_image(cluster: TidbCluster, component: str) -> str:
    """Return the image that the component should run, composed in the same way as by the operator."""
    spec = cluster.spec.pd if component == "pd" else cluster.spec.tikv
    version = cluster.spec.version if spec.version is None else spec.version
    if not spec.base_image:
        return spec.image or ""
    return f"{spec.base_image}:{version}" if version else spec.base_image


def _component(what: str, status: PdStatus | TikvStatus, healthy: int, image: str) -> Iterator[str]:
    if _ready_pods(status) < healthy:
        yield f"{_ready_pods(status)} of {healthy} {what} pods are ready"
    if healthy and not status.synced:
        yield f"the operator cannot read the state of {what}"
    phase = status.phase
    if phase and phase != "Normal":
        yield f"{what} is in phase {phase}"
    if image and status.image and status.image != image:
        yield f"{what} runs {status.image}, not {image}"


def _condition(conditions: Sequence[Condition], kind: str, owner: Resource) -> Iterator[str]:
    condition = next((one for one in conditions if one.type == kind), None)
    if condition is None:
        yield f"{owner.kind} {owner.name} has no condition {kind} yet"
    elif not condition.is_true:
        yield condition.message or condition.reason or f"{owner.kind} {owner.name} is not {kind}"


# --- operator v2 ------------------------------------------------------------------------------------------------------


def judge_groups(cluster: Cluster, groups: Sequence[Group]) -> ClusterState:
    """Return the state of a cluster of operator v2, from all its groups."""
    reasons = list(_cluster(cluster))
    behind: Resource | None = cluster if reasons else None
    for group in groups:
        found = list(_group(group))
        behind = behind or (group if found else None)
        reasons += found
    for kind in (PDGroup, TiKVGroup):
        if not any(isinstance(group, kind) for group in groups):
            reasons.append(f"there is no {kind.kind}")
    stores = [group for group in groups if isinstance(group, TiKVGroup)]
    members = [group for group in groups if isinstance(group, PDGroup)]
    version = next((group.spec.template.spec.version or "" for group in [*stores, *groups]), "")
    return _state(cluster, version, _sum(members), _sum(stores), reasons, behind or cluster)


def _cluster(cluster: Cluster) -> Iterator[str]:
    if cluster.spec.paused:
        yield "the operator does not update the status, so the numbers may be out of date"
    elif cluster.status.observed_generation not in (None, cluster.metadata.generation):
        yield f"the operator has not processed the last change of Cluster {cluster.name}"


def _sum(groups: Sequence[Group]) -> ComponentState:
    wanted = sum(group.spec.replicas or 0 for group in groups)
    return ComponentState(wanted, sum(group.status.ready_replicas or 0 for group in groups))


def _group(group: Group) -> Iterator[str]:
    spec, status, what = group.spec, group.status, f"{group.kind} {group.name}"
    if group.metadata.deletion_timestamp is not None:
        yield f"{what} is being deleted"
        return
    if status.observed_generation != group.metadata.generation:
        yield f"the operator has not processed the last change of {what}"
        return
    for kind in ("Synced", "Ready"):
        yield from _condition(status.conditions, kind, group)
    wanted = spec.replicas or 0
    if not (status.replicas or 0) == (status.ready_replicas or 0) == (status.updated_replicas or 0) == wanted:
        yield f"{what}: {status.ready_replicas or 0} of {wanted} ready, {status.updated_replicas or 0} up to date"
