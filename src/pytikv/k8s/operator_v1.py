"""The operations on a cluster of TiDB Operator v1."""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Sequence
from typing import Final

from pytikv.errors import InvalidArgument, TikvError
from pytikv.k8s.configs import setting
from pytikv.k8s.errors import NotFound
from pytikv.k8s.operators import Operator
from pytikv.k8s.plan import Plan, check_scale_in, overridden
from pytikv.k8s.resource import PersistentVolumeClaim, Pod
from pytikv.k8s.state import ClusterState, judge_tidb_cluster
from pytikv.k8s.v1 import PdSpec, TidbCluster, TidbClusterSpec, TikvSpec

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

    async def create(self, plan: Plan) -> None:
        pd = PdSpec(replicas=plan.pd, requests={"storage": plan.pd_storage}, config=plan.pd_config or "")
        tikv = TikvSpec(replicas=plan.tikv, requests={"storage": plan.storage}, config=plan.tikv_config or "")
        pd.storage_class_name = tikv.storage_class_name = plan.storage_class
        spec = TidbClusterSpec(version=plan.version, pv_reclaim_policy="Retain", pd=pd, tikv=tikv)
        spec.config_update_strategy = "RollingUpdate"
        # Without this, each store advertises 0.0.0.0 as its status address.
        spec.enable_dynamic_configuration = True
        if plan.tls:
            spec.tls_cluster.enabled = True
        cluster = overridden(TidbCluster.named(plan.name, spec=spec), plan.overrides, plan)
        old: list[str] = []
        # Creating a cluster needs no rights for claims.
        with contextlib.suppress(TikvError):
            old = await self._claims(cluster)
        await self._resources(TidbCluster).create(cluster)
        if old:
            logger.warning(
                "cluster %r starts with the data of a deleted cluster, in the claims %s; it needs that cluster's "
                "version, API version, and number of members and stores",
                plan.name,
                ", ".join(old),
            )

    async def scale(self, name: str, pd: int | None, tikv: int | None) -> None:
        cluster = await self._resources(TidbCluster).get(name)
        # The number of replicas is a setting of PD, so it is unknown for a cluster that uses the PD of another.
        if tikv is not None and cluster.spec.pd:
            others = len(cluster.status.tikv.peer_stores)
            check_scale_in(name, (cluster.spec.tikv.replicas or 0) + others, tikv + others, cluster.spec.pd.config)
        wanted = {"pd": pd, "tikv": tikv}
        await self._patch(name, {key: {"replicas": count} for key, count in wanted.items() if count is not None})

    async def upgrade(self, name: str, version: str) -> None:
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
        return [claim.name for claim in claims if _is_of_pod(claim, cluster)]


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
