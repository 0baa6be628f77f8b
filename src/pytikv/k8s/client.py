"""`AsyncOperatorClient` manages clusters run by TiDB Operator. The blocking client is in `k8s.blocking`."""

import contextlib
import logging
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, Self

import msgspec

from pytikv.errors import ConfigError, DeadlineExceeded, InvalidArgument, TikvError
from pytikv.k8s.cache import Index
from pytikv.k8s.checks import check_name
from pytikv.k8s.errors import (
    AlreadyExists,
    Expired,
    Forbidden,
    NotFound,
    NotInstalled,
    is_temporary,
    no_cluster,
    not_installed,
)
from pytikv.k8s.informer import AsyncInformer
from pytikv.k8s.kubeconfig import find_access
from pytikv.k8s.operators import Generation, Operator, OperatorV1, OperatorV2
from pytikv.k8s.plan import (
    DEFAULT_VERSION,
    ClusterPlan,
    checked_count,
    checked_overrides,
    image_tag,
    store_config,
    volume_bytes,
)
from pytikv.k8s.resource import Resource, Service
from pytikv.k8s.resources import ALL_NAMESPACES, AsyncResources, Selector
from pytikv.k8s.state import ClusterState
from pytikv.k8s.transport import AsyncHttp, Http, Request, read
from pytikv.rt.clock import monotonic

logger: Final = logging.getLogger("pytikv")


_RETRY_S: Final = 1.0
_AFTER_CHANGE_S: Final = 0.25
_LOOK_AGAIN_S: Final = 15.0


class _Served(msgspec.Struct):
    name: str


class _Discovery(msgspec.Struct):
    resources: list[_Served]


_DISCOVERY: Final = msgspec.json.Decoder(_Discovery)


class AsyncOperatorClient:
    """Manages TiKV clusters through TiDB Operator v1 or v2, depending on which version is installed.

    Args:
        context: kubeconfig context. None: the current context.
        namespace: namespace of the clusters. None: that of the context.
        kubeconfig: path of a file. None: the files in KUBECONFIG, else the service account of the pod (if no context
            is given), else ~/.kube/config.
        timeout: maximum seconds for one request.

    The attributes `server`, `context` and `namespace` say where requests go. `context` is None for a service account.

    Raises ConfigError if no configuration is found.
    """

    _http_type: type[Http] = AsyncHttp

    def __init__(
        self,
        context: str | None = None,
        namespace: str | None = None,
        *,
        kubeconfig: str | os.PathLike[str] | None = None,
        timeout: float = 30.0,
    ) -> None:
        access = find_access(context, kubeconfig)
        self._http = self._http_type(access)
        self.namespace = namespace or access.namespace
        self.server = access.server
        self.context = access.context
        self._timeout = timeout
        self._operators: tuple[Operator, ...] = ()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections."""
        await self._http.close()

    def resources[R: Resource](self, kind: type[R], *, namespace: str | None = None) -> AsyncResources[R]:
        """Return access to all objects of a kind: get, list, watch, create, apply, patch, delete.

        `namespace` replaces the client's. `ALL_NAMESPACES` lists and watches all namespaces.
        """
        return AsyncResources(self._http, kind, namespace or self.namespace, self._timeout)

    def informer[R: Resource](
        self,
        kind: type[R],
        *,
        namespace: str | None = None,
        labels: Selector = None,
        fields: Selector = None,
        indexes: Mapping[str, Index[R]] | None = None,
    ) -> AsyncInformer[R]:
        """Return a local copy of all objects of a kind, which is kept up to date while its `with` block runs.

        `indexes` maps names to functions that return the values under which `by_index` finds an object.
        """
        return AsyncInformer(self.resources(kind, namespace=namespace), labels, fields, indexes or {})

    # --- clusters -----------------------------------------------------------------------------------------------------

    async def clusters(self, *, all_namespaces: bool = False) -> Sequence[ClusterState]:
        """Return all clusters of both operator versions."""
        namespace = ALL_NAMESPACES if all_namespaces else None
        found: list[ClusterState] = []
        refusals: list[Forbidden] = []
        operators = await self._installed()
        for operator in operators:
            try:
                found += await operator.states(namespace)
            except Forbidden as error:
                # The user may have permissions for the other operator only.
                refusals.append(error)
        if len(refusals) == len(operators):
            raise refusals[0]
        for refusal in refusals:
            logger.warning("the clusters of one version of TiDB Operator are not listed: %s", refusal)
        return sorted(found, key=lambda state: (state.namespace, state.name))

    async def cluster(self, name: str) -> ClusterState:
        """Return the state of a cluster. Raises NotFound."""
        return (await self._find(name))[1]

    async def create_tikv_cluster(
        self,
        name: str,
        *,
        pd: int = 3,
        tikv: int = 3,
        storage: str = "100Gi",
        pd_storage: str = "10Gi",
        storage_class: str | None = None,
        version: str = DEFAULT_VERSION,
        tls: bool = False,
        pd_config: str | Mapping[str, Any] | None = None,
        tikv_config: str | Mapping[str, Any] | None = None,
        operator: Generation | None = None,
        api_version: int | None = None,
        overrides: Mapping[str, Any] | None = None,
        reuse_volumes: bool = False,
    ) -> ClusterState:
        """Create a cluster of PD and TiKV. Use `wait_ready` to wait until the cluster serves requests.

        Raises AlreadyExists if either version of the operator has a cluster with this name.

        Args:
            storage: volume size of each store; `pd_storage`: of each PD member. Below 50Gi, TiKV's
                `storage.reserve-space` defaults to a tenth of the size instead of 5 GiB.
            version: version of PD and TiKV, which is the tag of their images.
            storage_class: storage class of the volumes. None: the default class.
            tls: encrypt and authenticate all connections. The secrets with the certificates must exist.
            pd_config: PD's configuration as an object or TOML text; `tikv_config`: TiKV's.
            operator: version of the operator that runs the cluster. None: v1 if it is installed, otherwise v2.
            api_version: TiKV's API version, which cannot be changed once there is data. 2 is recommended: it has
                keyspaces, and keeps raw and transactional data apart. None: that of `tikv_config`, otherwise 1.
            overrides: JSON merge patch for the new TidbCluster, such as requests for CPU and memory, which it has none
                of by default. With operator v2, one patch each under the keys `Cluster`, `PDGroup` and `TiKVGroup`.
            reuse_volumes: with operator v1, start on the volumes that a deleted cluster of this name has left. Without
                it, such volumes raise InvalidArgument, and the call needs the right to list the volume claims.
        """
        operators = await self._installed()
        chosen = operators[0] if operator is None else next((o for o in operators if o.generation == operator), None)
        if chosen is None:
            raise ConfigError(f"TiDB Operator {operator} is not installed in this Kubernetes cluster")
        check_name(name, "the cluster's name", chosen.name_limit)
        volume_bytes(pd_storage, "pd_storage")
        store_config(tikv_config, storage, api_version)  # checks these options before the overrides change them
        plan = ClusterPlan(
            name=name,
            version=image_tag(version),
            pd=checked_count(pd, "pd"),
            tikv=checked_count(tikv, "tikv"),
            storage=storage,
            pd_storage=pd_storage,
            storage_class=storage_class,
            tls=tls,
            pd_config=pd_config,
            tikv_config=tikv_config,
            api_version=api_version,
            overrides={} if overrides is None else checked_overrides(overrides),
            reuse_volumes=reuse_volumes,
        )
        for other in operators:
            if other is not chosen and await self._takes_name(other, name):
                message = f"TiDB Operator {other.generation} already has a cluster {name!r} in {self.namespace!r}"
                raise AlreadyExists(
                    f"{message}; both would use the service {name}-pd", status=409, reason="AlreadyExists"
                )
        await chosen.create(plan)
        return await chosen.state(name)

    async def _takes_name(self, operator: Operator, name: str) -> bool:
        """Return whether an operator needs the service NAME-pd. If we may not see its objects, the service tells."""
        found = [await self._exists(kind, name) for kind in operator.naming_kinds]
        return any(found) or (None in found and bool(await self._exists(Service, f"{name}-pd")))

    async def _exists(self, kind: type[Resource], name: str) -> bool | None:
        """Return whether an object exists, or None if we may not look."""
        try:
            await self.resources(kind).get(name)
        except Forbidden:
            return None
        except NotFound, NotInstalled:
            return False
        return True

    async def scale(self, name: str, *, pd: int | None = None, tikv: int | None = None) -> ClusterState:
        """Change the number of PD members and TiKV stores. The operator moves the data before it removes a store.

        Raises InvalidArgument if fewer stores would remain than `replication.max-replicas` in PD's configuration.
        """
        if pd is None and tikv is None:
            raise InvalidArgument("scale needs a number for pd or tikv")
        counts = [None if n is None else checked_count(n, what) for n, what in ((pd, "pd"), (tikv, "tikv"))]
        operator, _ = await self._find(name)
        await operator.scale(name, *counts)
        return await operator.state(name)

    async def upgrade(self, name: str, version: str, *, allow_downgrade: bool = False) -> ClusterState:
        """Upgrade PD and TiKV to another version, one pod after the other.

        With operator v2 this includes the cluster's groups of TSO, scheduling, TiFlash and TiDB.

        Raises InvalidArgument for a lower major or minor version, which may be unable to open the data. Pass
        `allow_downgrade=True` to take back an upgrade that no pod has started with.
        """
        if type(allow_downgrade) is not bool:
            raise InvalidArgument(f"allow_downgrade must be True or False, not {allow_downgrade!r}")
        operator, _ = await self._find(name)
        await operator.upgrade(name, image_tag(version), allow_downgrade)
        return await operator.state(name)

    async def pause(self, name: str) -> ClusterState:
        """Tell the operator to ignore the cluster until `resume`. The cluster continues to serve requests."""
        return await self._pause(name, True)

    async def resume(self, name: str) -> ClusterState:
        """Tell the operator to manage a paused cluster again."""
        return await self._pause(name, False)

    async def _pause(self, name: str, paused: bool) -> ClusterState:
        operator, _ = await self._find(name)
        await operator.pause(name, paused)
        return await operator.state(name)

    async def evict_leader(self, name: str, pod: str, *, then: Literal["keep", "restart"] = "keep") -> None:
        """Move all region leaders away from the store in `pod`, and keep them away until `allow_leader`.

        `then="restart"` deletes the pod after the last leader has left. The new pod gets leaders again.
        """
        if then not in ("keep", "restart"):
            raise InvalidArgument(f"then must be 'keep' or 'restart', not {then!r}")
        operator = await self._of_pod(name, pod)
        await operator.evict_leader(pod, {"keep": "none", "restart": "delete-pod"}[then])

    async def allow_leader(self, name: str, pod: str) -> None:
        """Allow region leaders on the store in `pod` again."""
        operator = await self._of_pod(name, pod)
        await operator.evict_leader(pod, None)

    async def _of_pod(self, name: str, pod: str) -> Operator:
        if not pod.startswith(f"{name}-tikv-"):
            raise InvalidArgument(f"{pod!r} is not a TiKV pod of cluster {name!r}: use a name such as {name}-tikv-0")
        return (await self._find(name))[0]

    async def delete(self, name: str, *, delete_data: bool = False) -> None:
        """Delete a cluster and keep its volumes. The operator removes the pods in the background.

        Operator v2 deletes the volume claims, so the reclaim policy of their volumes is first set to Retain. If that is
        not allowed, this raises Forbidden and deletes nothing. A paused cluster is resumed, so that the operator
        removes it. Operator v2 also removes the members from PD, so no cluster can start from these volumes again.

        With `delete_data`, the claims are deleted and no policy is changed: Kubernetes deletes each volume with its
        data, unless the volume's policy is Retain.
        """
        if type(delete_data) is not bool:
            raise InvalidArgument(f"delete_data must be True or False, not {delete_data!r}")
        ignored = self._http.access.ignored_file
        if ignored is not None:
            raise ConfigError(
                f"cluster {name!r} was not deleted: pytikv uses the pod's service account, but kubectl would use "
                f"{ignored}; name a context or set KUBECONFIG to use that file, or remove it"
            )
        operator, _ = await self._find(name)
        for other in await self._installed():
            if other is not operator and await self._exists(other.kind, name):
                raise InvalidArgument(
                    f"both versions of TiDB Operator have a cluster {name!r}, so neither was deleted: delete the "
                    "TidbCluster or the Cluster itself, and note that operator v2 deletes its volume claims"
                )
        await operator.delete(name, delete_data)

    async def wait_ready(
        self, name: str, timeout: float = 600.0, *, on_change: Callable[[ClusterState], object] | None = None
    ) -> ClusterState:
        """Wait until a cluster matches its specification, and return its state.

        `on_change` is called with the first state and after every change. Raises NotFound if the cluster does not exist
        or is being deleted, and DeadlineExceeded, whose message says what is missing. Temporary failures of the API
        server do not end the wait.
        """
        until = monotonic() + timeout
        seen: ClusterState | None = None
        behind: Resource | None = None
        while True:
            try:
                if behind is not None:
                    await self._next_change(behind, until)
                state = await self.cluster(name)
            except TikvError as error:
                if not is_temporary(error):
                    raise
                if monotonic() + _RETRY_S >= until:
                    raise _late(name, timeout, str(error)) from error
                behind = None
                await self._http.sleep(_RETRY_S)
                continue
            if state != seen and on_change is not None:
                on_change(state)
            seen, behind = state, state.behind
            if state.is_ready:
                return state
            if state.is_deleting:
                raise NotFound(f"cluster {name!r} is being deleted", status=404, reason="NotFound")
            if monotonic() >= until:
                raise _late(name, timeout, "; ".join(state.waits_for))

    async def _next_change(self, of: Resource, until: float) -> None:
        """Wait until an object changes, but not too long, because another object may have changed."""
        began = monotonic()
        left = min(_LOOK_AGAIN_S, until - began)
        if left <= 0:
            return
        # The server may have forgotten the version of an object that has not changed for long. A watch without a
        # version cannot expire, and begins with the present object.
        watched = self.resources(type(of), namespace=of.namespace).watch(
            fields={"metadata.name": of.name}, timeout=left
        )
        least_s = _RETRY_S
        async with contextlib.aclosing(watched):
            with contextlib.suppress(Expired, DeadlineExceeded):
                async for event in watched:
                    if event.object.metadata.resource_version != of.metadata.resource_version:
                        least_s = _AFTER_CHANGE_S
                        break
        # A server or a proxy may end every watch at once, or show another version each time.
        pause_s = min(began + least_s, until) - monotonic()
        if pause_s > 0:
            await self._http.sleep(pause_s)

    # --- which operator -----------------------------------------------------------------------------------------------

    async def _installed(self) -> tuple[Operator, ...]:
        """Return the installed operators, v1 first. Raises ConfigError if there is none."""
        if not self._operators:
            known: tuple[Operator, ...] = (OperatorV1(self.resources), OperatorV2(self.resources))
            self._operators = tuple([one for one in known if await self._serves(one.kind)])
        if not self._operators:
            raise not_installed()
        return self._operators

    async def _serves(self, kind: type[Resource]) -> bool:
        """Return whether a kind is installed. Its group does not tell, because other kinds may be left in the group."""
        try:
            response = await self._http.send(Request(path=f"/apis/{kind.api_version}", timeout=self._timeout))
        except NotFound:
            return False
        return any(one.name == kind.plural for one in read(self._http.access, _DISCOVERY.decode, response).resources)

    async def _find(self, name: str) -> tuple[Operator, ClusterState]:
        """Return the state of a cluster and the operator that runs it."""
        if not name:
            raise InvalidArgument("the cluster's name must not be empty")
        refusals: list[TikvError] = []
        for operator in await self._installed():
            try:
                return operator, await operator.state(name)
            except (NotFound, Forbidden) as error:
                # The user may have permissions for the other operator only.
                refusals.append(error)
        raise no_cluster(name, self.namespace, refusals)


def _late(name: str, timeout: float, reason: str) -> DeadlineExceeded:
    return DeadlineExceeded(f"cluster {name!r} was not ready within {timeout:g} s: {reason}")
