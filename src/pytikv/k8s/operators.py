"""The operations on a cluster, and how each version of TiDB Operator gets them."""

import contextlib
import logging
import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, ClassVar, Final, Literal, Protocol

from pytikv.errors import InvalidArgument, Outcome, TikvError, UnsupportedByServer
from pytikv.k8s.configs import setting
from pytikv.k8s.errors import Forbidden, NotFound, NotInstalled
from pytikv.k8s.plan import ClusterPlan, Settings, check_scale_in, check_upgrade, overridden, spread_over_nodes
from pytikv.k8s.resource import PersistentVolume, PersistentVolumeClaim, Pod, Resource
from pytikv.k8s.resources import AsyncResources
from pytikv.k8s.state import ClusterState, judge_groups, judge_tidb_cluster
from pytikv.k8s.v1 import PdSpec, TidbCluster, TidbClusterSpec, TikvSpec
from pytikv.k8s.v2 import GROUP_KINDS, Cluster, Group, PDGroup, TiKVGroup

Generation = Literal["v1", "v2"]


class _Resources(Protocol):
    """The signature of `AsyncOperatorClient.resources`."""

    def __call__[R: Resource](self, kind: type[R], *, namespace: str | None = None) -> AsyncResources[R]: ...


class Operator(ABC):
    """The operations on clusters. `kind` represents a whole cluster, `name_limit` is the length of its longest name.

    An object of one of the `naming_kinds` gives its name to PD's service, NAME-pd.
    """

    generation: ClassVar[Generation]
    kind: ClassVar[type[Resource]]
    naming_kinds: ClassVar[tuple[type[Resource], ...]]
    name_limit: ClassVar[int]

    def __init__(self, resources: _Resources) -> None:
        self._resources = resources

    @abstractmethod
    async def states(self, namespace: str | None) -> Sequence[ClusterState]: ...

    @abstractmethod
    async def state(self, name: str) -> ClusterState:
        """Return a cluster. Raises NotFound."""

    @abstractmethod
    async def create(self, plan: ClusterPlan) -> None:
        """Create a cluster. Raises AlreadyExists."""

    @abstractmethod
    async def scale(self, name: str, pd: int | None, tikv: int | None) -> None:
        """Change the number of members and stores. None keeps the number."""

    @abstractmethod
    async def upgrade(self, name: str, version: str, allow_downgrade: bool) -> None: ...

    async def pause(self, name: str, paused: bool) -> None:
        """Tell the operator to ignore the cluster, or to manage it again."""
        await self._patch(name, {"paused": paused})

    async def _patch(self, name: str, spec: dict[str, Any]) -> None:
        await self._resources(self.kind).patch(name, {"spec": spec})

    @abstractmethod
    async def evict_leader(self, pod: str, action: str | None) -> None:
        """Move the leaders away from a store. If `action` is None, allow them again."""

    @abstractmethod
    async def delete(self, name: str, delete_data: bool) -> None:
        """Delete a cluster. Its volumes stay, unless `delete_data` allows deleting their claims."""


# --- operator v1 ------------------------------------------------------------------------------------------------------

logger: Final = logging.getLogger("pytikv")

_EVICT: Final = "tidb.pingcap.com/evict-leader"
_INSTANCE: Final = "app.kubernetes.io/instance"
_COMPONENT: Final = "app.kubernetes.io/component"
_FOLLOWING_VERSION: Final = ("pd", "tikv", "tidb", "tiflash", "ticdc", "pump")


class OperatorV1(Operator):
    """A cluster is one object, a TidbCluster."""

    generation = "v1"
    kind = TidbCluster
    naming_kinds = (TidbCluster,)
    # A label has at most 63 characters, and contains NAME-tikv-HASH.
    name_limit = 47

    async def states(self, namespace: str | None) -> Sequence[ClusterState]:
        return [judge_tidb_cluster(one) for one in await self._resources(TidbCluster, namespace=namespace).list()]

    async def state(self, name: str) -> ClusterState:
        return judge_tidb_cluster(await self._resources(TidbCluster).get(name))

    async def create(self, plan: ClusterPlan) -> None:
        pd = PdSpec(replicas=plan.pd, requests={"storage": plan.pd_storage}, config=plan.pd_config or "")
        tikv = TikvSpec(replicas=plan.tikv, requests={"storage": plan.storage}, config=plan.tikv_config or "")
        pd.storage_class_name = tikv.storage_class_name = plan.storage_class
        # The operator takes a component's affinity instead of the cluster's, so the default must not hide that.
        if setting(plan.overrides, "spec.affinity") is None:
            pd.affinity = spread_over_nodes({_INSTANCE: plan.name, _COMPONENT: "pd"})
            tikv.affinity = spread_over_nodes({_INSTANCE: plan.name, _COMPONENT: "tikv"})
        spec = TidbClusterSpec(version=plan.version, pv_reclaim_policy="Retain", pd=pd, tikv=tikv)
        spec.config_update_strategy = "RollingUpdate"
        # Without this, each store advertises 0.0.0.0 as its status address.
        spec.enable_dynamic_configuration = True
        if plan.tls:
            spec.tls_cluster.enabled = True
        cluster = overridden(TidbCluster.named(plan.name, spec=spec), plan.overrides, plan)
        if not plan.reuse_volumes:
            await self._refuse_kept_volumes(cluster)
        await self._resources(TidbCluster).create(cluster)

    async def _refuse_kept_volumes(self, cluster: TidbCluster) -> None:
        """Raise InvalidArgument if the pods of a new cluster would mount the volumes of a deleted cluster."""
        try:
            kept = await self._claims(cluster)
        except Forbidden as error:
            raise Forbidden(
                f"cluster {cluster.name!r} was not created, because the check for the volumes of a deleted cluster "
                f"was refused: {error}. To create it without this check, pass reuse_volumes=True",
                status=error.status,
                reason=error.reason,
            ) from error
        if not kept:
            return
        with contextlib.suppress(NotFound):
            await self._resources(TidbCluster).get(cluster.name)
            # The claims belong to an existing cluster, so `create` raises AlreadyExists.
            return
        raise InvalidArgument(
            f"cluster {cluster.name!r} was not created, because it would start with the data of a deleted cluster, "
            f"in the volume claims {', '.join(kept)}. To use that data, give the deleted cluster's version, API "
            "version and number of members and stores, and pass reuse_volumes=True. Otherwise choose another name"
        )

    async def scale(self, name: str, pd: int | None, tikv: int | None) -> None:
        cluster = await self._resources(TidbCluster).get(name)
        # The number of replicas is a setting of PD, so it is unknown for a cluster that uses the PD of another.
        if tikv is not None and cluster.spec.pd:
            others = len(cluster.status.tikv.peer_stores)
            check_scale_in(name, (cluster.spec.tikv.replicas or 0) + others, tikv + others, cluster.spec.pd.config)
        wanted = {"pd": pd, "tikv": tikv}
        await self._patch(name, {key: {"replicas": count} for key, count in wanted.items() if count is not None})

    async def upgrade(self, name: str, version: str, allow_downgrade: bool) -> None:
        """Also changes the version of components that have their own."""
        cluster = await self._resources(TidbCluster).get(name)
        _check_images(cluster)
        spec = cluster.spec
        parts = {"pd": spec.pd, "tikv": spec.tikv}
        for key, part in parts.items():
            if part.version == "":
                raise InvalidArgument(
                    f"spec.{key}.version of cluster {name!r} is empty, so the operator runs {part.base_image!r} "
                    "whatever the version is: change that image instead"
                )
        if not allow_downgrade:
            check_upgrade(name, [part.version or spec.version for part in parts.values()], version)
        own = {key: {"version": version} for key, part in parts.items() if part.version}
        await self._patch(name, {"version": version, **own})

    async def evict_leader(self, pod: str, action: str | None) -> None:
        await self._resources(Pod).patch(pod, {"metadata": {"annotations": {_EVICT: action}}})

    async def delete(self, name: str, delete_data: bool) -> None:
        """This operator leaves the claims, so they are deleted here if the data is not wanted."""
        clusters, claims = self._resources(TidbCluster), self._resources(PersistentVolumeClaim)
        unwanted = await self._claims(await clusters.get(name)) if delete_data else []
        # Once the cluster is gone, the command cannot be repeated to delete the remaining claims.
        for claim in unwanted:
            with contextlib.suppress(NotFound):
                await claims._check_delete(claim)
        await clusters.delete(name)
        for claim in unwanted:
            with contextlib.suppress(NotFound):
                await claims.delete(claim)

    async def _claims(self, cluster: TidbCluster) -> list[str]:
        """Return the claims of the cluster's pods. Monitors and other clusters, also of v2, can share the label."""
        instance = (cluster.metadata.labels or {}).get(_INSTANCE, cluster.name)
        labels = (
            f"app.kubernetes.io/managed-by=tidb-operator,{_INSTANCE}={instance},"
            f"{_COMPONENT} in (pd,tikv,tiflash,tidb,ticdc,pump),!pingcap.com/cluster"
        )
        claims = await self._resources(PersistentVolumeClaim).list(labels=labels)
        # No new pod can mount a claim that is being deleted.
        return [claim.name for claim in claims if _is_of_pod(claim, cluster) and not claim.metadata.deletion_timestamp]


def _check_images(cluster: TidbCluster) -> None:
    """Raise InvalidArgument if an image cannot take a version. The operator appends the version to `baseImage`."""
    for key in _FOLLOWING_VERSION:
        part = setting(cluster.raw, f"spec.{key}") or {}
        # `upgrade` changes the versions of PD and TiKV only.
        if key not in ("pd", "tikv") and part.get("version") is not None:
            continue
        field = "baseImage" if part.get("baseImage") else "image"
        image = part.get(field) or ""
        if ":" in image.rpartition("/")[2]:
            raise InvalidArgument(
                f"spec.{key}.{field} of cluster {cluster.name!r} is {image!r}, which has a tag or digest: first put "
                "the image without it into baseImage, and its tag into version"
            )


def _is_of_pod(claim: PersistentVolumeClaim, cluster: TidbCluster) -> bool:
    """Return whether a claim is named VOLUME-CLUSTER-COMPONENT-NUMBER, like the claims of the cluster's StatefulSets.

    The volume must match too, or `tikv-new-orders-tikv-0` would pass for a claim of `orders`. Source of the volumes'
    names: GetStorageVolumeName in pkg/apis/pingcap/v1alpha1.
    """
    component = (claim.metadata.labels or {})[_COMPONENT]
    extra = setting(cluster.raw, f"spec.{component}.storageVolumes") or ()
    volumes = [component, r"data\d*", *(re.escape(f"{component}-{one['name']}") for one in extra)]
    return re.fullmatch(rf"({'|'.join(volumes)})-{re.escape(cluster.name)}-{component}-\d+", claim.name) is not None


# --- operator v2 ------------------------------------------------------------------------------------------------------


class OperatorV2(Operator):
    """A cluster is a Cluster object and the groups that refer to that object."""

    generation = "v2"
    kind = Cluster
    naming_kinds = (Cluster, PDGroup)
    name_limit = 37

    async def states(self, namespace: str | None) -> Sequence[ClusterState]:
        clusters = await self._resources(Cluster, namespace=namespace).list()
        groups = await self._groups(namespace)
        return [judge_groups(one, [group for group in groups if _belongs(group, one)]) for one in clusters]

    async def state(self, name: str) -> ClusterState:
        cluster = await self._resources(Cluster).get(name)
        return judge_groups(cluster, await self._groups_of(name))

    async def create(self, plan: ClusterPlan) -> None:
        cluster = Cluster.named(plan.name)
        cluster.raw["spec"] = {"tlsCluster": {"enabled": True}} if plan.tls else {}
        members = _new_group(PDGroup, plan, plan.pd, plan.pd_storage, plan.pd_config)
        stores = _new_group(TiKVGroup, plan, plan.tikv, plan.storage, plan.tikv_config)
        objects: list[Resource] = [cluster, members, stores]
        for key in plan.overrides.keys() - {one.kind for one in objects}:
            raise InvalidArgument(
                f"with TiDB Operator v2, overrides has one patch each under Cluster, PDGroup and TiKVGroup, not {key!r}"
            )
        await self._create_all([overridden(one, plan.overrides.get(one.kind, {}), plan) for one in objects])

    async def _create_all(self, objects: Sequence[Resource]) -> None:
        """Create all objects or none. The server checks all of them before the operator sees the first."""
        for one in objects:
            await self._resources(type(one))._create(one, dry_run=True)
        for count, one in enumerate(objects):
            try:
                await self._resources(type(one)).create(one)
            except TikvError as error:
                # A group may exist although the response was lost. The Cluster is ours only if the server said so.
                may_exist = count > 0 and error.outcome is Outcome.UNDETERMINED
                await self._remove(objects[: count + may_exist])
                raise

    async def _remove(self, objects: Sequence[Resource]) -> None:
        for one in reversed(objects):
            try:
                with contextlib.suppress(NotFound):
                    await self._resources(type(one)).delete(one.name)
            except TikvError as error:
                logger.warning("%s %r of the incomplete cluster could not be removed: %s", one.kind, one.name, error)

    async def scale(self, name: str, pd: int | None, tikv: int | None) -> None:
        groups = await self._groups_of(name)
        changes: list[tuple[Group, dict[str, Any]]] = []
        if pd is not None:
            changes.append((_single(groups, PDGroup, name), {"replicas": pd}))
        if tikv is not None:
            stores = _single(groups, TiKVGroup, name)
            pd_config = next((one.spec.template.spec.config for one in groups if isinstance(one, PDGroup)), {})
            check_scale_in(name, stores.spec.replicas or 0, tikv, pd_config)
            changes.append((stores, {"replicas": tikv}))
        await self._patch_all(changes)

    async def upgrade(self, name: str, version: str, allow_downgrade: bool) -> None:
        """The operator upgrades the components in the right order."""
        groups = await self._groups_of(name, log_level=logging.WARNING)
        for group in groups:
            _check_image(group, version)
        if not allow_downgrade:
            check_upgrade(name, [group.spec.template.spec.version for group in groups], version)
        await self._patch_all([(group, {"template": {"spec": {"version": version}}}) for group in groups])

    async def _patch_all(self, changes: Sequence[tuple[Group, dict[str, Any]]]) -> None:
        """Change the specifications of groups. The server checks all changes before the operator sees the first."""
        for group, spec in changes:
            await self._resources(type(group))._check_patch(group.name, {"spec": spec})
        for group, spec in changes:
            await self._resources(type(group)).patch(group.name, {"spec": spec})

    async def evict_leader(self, pod: str, action: str | None) -> None:
        """Not supported, because operator v2 moves leaders automatically before it stops a pod."""
        raise UnsupportedByServer("TiDB Operator v2 cannot evict leaders on request; it does so before it stops a pod")

    async def delete(self, name: str, delete_data: bool) -> None:
        """This operator deletes the claims (source: pkg/controllers/tikv/tasks/finalizer.go)."""
        clusters = self._resources(Cluster)
        cluster = await clusters.get(name)
        if setting(cluster.raw, "spec.suspendAction.suspendCompute") and cluster.metadata.deletion_timestamp is None:
            # The operator removes each member through a running PD, and starts no pod of a deleted cluster.
            raise InvalidArgument(
                f"cluster {name!r} was not deleted, because TiDB Operator v2 could never finish that while it is "
                "stopped: set spec.suspendAction.suspendCompute to false, and wait until the cluster is ready"
            )
        if not delete_data:
            await self._retain_volumes(name)
        await clusters.delete(name)
        # The operator would ignore the deletion until somebody resumes the cluster.
        if cluster.spec.paused:
            with contextlib.suppress(NotFound):
                await self.pause(name, False)

    async def _retain_volumes(self, name: str) -> None:
        labels = {"pingcap.com/managed-by": "tidb-operator", "pingcap.com/cluster": name}
        try:
            claims = await self._resources(PersistentVolumeClaim).list(labels=labels)
            await _retain(self._resources(PersistentVolume), claims)
        except Forbidden as error:
            raise Forbidden(
                f"cluster {name!r} was not deleted, because its volumes cannot be set to Retain and TiDB Operator v2 "
                f"would delete their data ({error}); to give up the data, use delete_data=True or --delete-data",
                status=error.status,
                reason=error.reason,
            ) from None

    async def _groups(self, namespace: str | None, log_level: int = logging.DEBUG) -> list[Group]:
        """Return all groups.

        Except for PD and TiKV, a kind need not be installed, and the user need not see that kind.
        """
        found: list[Group] = []
        for kind in GROUP_KINDS:
            try:
                found += await self._resources(kind, namespace=namespace).list()
            except (NotInstalled, Forbidden) as error:
                if kind in (PDGroup, TiKVGroup):
                    raise
                if isinstance(error, Forbidden):
                    logger.log(log_level, "any %s of the cluster is left out: %s", kind.kind, error)
        return found

    async def _groups_of(self, name: str, log_level: int = logging.DEBUG) -> list[Group]:
        return [group for group in await self._groups(None, log_level) if group.spec.cluster.name == name]


async def _retain(volumes: AsyncResources[PersistentVolume], claims: Sequence[PersistentVolumeClaim]) -> None:
    """Make the volumes of these claims outlive them. A claim without a volume has no data. Raises Forbidden."""
    for name in filter(None, (setting(claim.raw, "spec.volumeName") for claim in claims)):
        with contextlib.suppress(NotFound):
            if setting((await volumes.get(name)).raw, "spec.persistentVolumeReclaimPolicy") != "Retain":
                await volumes.patch(name, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})


def _single(groups: Sequence[Group], kind: type[Group], cluster: str) -> Group:
    found = [group for group in groups if isinstance(group, kind)]
    if len(found) != 1:
        names = ", ".join(group.name for group in found) or "none"
        raise InvalidArgument(f"cluster {cluster!r} has no single {kind.kind} ({names}): patch a group instead")
    return found[0]


def _check_image(group: Group, version: str) -> None:
    """Raise InvalidArgument if the image has another tag or a digest, which wins (source: pkg/image/image.go)."""
    image = group.spec.template.spec.image or ""
    _, is_fixed, tag = image.rpartition("/")[2].partition(":")
    if is_fixed and not re.search(rf"{re.escape(version)}(?!\d)", tag):
        raise InvalidArgument(
            f"{group.kind} {group.name} would keep running {image!r}: remove the tag or digest from its image, "
            f"or first set an image whose tag contains {version}"
        )


def _belongs(group: Group, cluster: Cluster) -> bool:
    return group.spec.cluster.name == cluster.name and group.namespace == cluster.namespace


def _new_group(kind: type[Group], plan: ClusterPlan, replicas: int, storage: str, config: Settings) -> Group:
    """Return a group with the cluster's name, so that PD's service is NAME-pd as with operator v1."""
    group = kind.named(plan.name)
    group.spec.cluster.name = plan.name
    group.spec.replicas = replicas
    template = group.spec.template.spec
    template.version = plan.version
    template.config = config
    volume: dict[str, Any] = {"name": "data", "storage": storage, "mounts": [{"type": "data"}]}
    if plan.storage_class is not None:
        volume["storageClassName"] = plan.storage_class
    template.volumes = [volume]
    labels = {"pingcap.com/cluster": plan.name, "pingcap.com/component": "pd" if kind is PDGroup else "tikv"}
    template.overlay = {"pod": {"spec": {"affinity": spread_over_nodes(labels)}}}
    return group
