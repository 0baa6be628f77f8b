"""The operations on a cluster of TiDB Operator v2."""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument, Outcome, TikvError, UnsupportedByServer
from pytikv.k8s.configs import setting
from pytikv.k8s.errors import Forbidden, NotFound, NotInstalled
from pytikv.k8s.operators import Operator
from pytikv.k8s.plan import Plan, Settings, check_scale_in, overridden
from pytikv.k8s.resource import PersistentVolume, PersistentVolumeClaim, Resource
from pytikv.k8s.resources import AsyncResources
from pytikv.k8s.state import ClusterState, judge_groups
from pytikv.k8s.v2 import GROUP_KINDS, Cluster, Group, PDGroup, TiKVGroup

logger: Final = logging.getLogger("pytikv")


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

    async def create(self, plan: Plan) -> None:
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

    async def upgrade(self, name: str, version: str) -> None:
        """The operator upgrades the components in the right order."""
        groups = await self._groups_of(name, log_level=logging.WARNING)
        for group in groups:
            _check_image(group, version)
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


def _new_group(kind: type[Group], plan: Plan, replicas: int, storage: str, config: Settings) -> Group:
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
    return group
