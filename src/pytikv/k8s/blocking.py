# `make generate` writes the public methods of these classes, except what is marked "By hand":
#   Resources from k8s/resources.py:AsyncResources
#   OperatorClient from k8s/client.py:AsyncOperatorClient
"""The blocking clients. They run the coroutines of the asyncio clients in the calling thread (`transport.drive`)."""

import builtins
import os
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from typing import Any, Literal, Self

from pytikv.k8s.cache import Index
from pytikv.k8s.client import AsyncOperatorClient
from pytikv.k8s.informer import Informer
from pytikv.k8s.operators import Generation
from pytikv.k8s.plan import DEFAULT_VERSION
from pytikv.k8s.resource import Resource
from pytikv.k8s.resources import AsyncResources, Event, Selector
from pytikv.k8s.state import ClusterState
from pytikv.k8s.transport import AsyncHttp, BlockingHttp, drive


def _each[T](generator: AsyncGenerator[T]) -> Iterator[T]:
    """Iterate over an asynchronous generator that never waits for an event loop."""
    try:
        while True:
            try:
                yield drive(generator.asend(None))
            except StopAsyncIteration:
                return
    finally:
        drive(generator.aclose())


class Resources[R: Resource]:
    """The objects of one kind in one namespace, or in all namespaces (`ALL_NAMESPACES`)."""

    def __init__(self, core: AsyncResources[R]) -> None:
        """Use `OperatorClient.resources` instead."""
        self._core = core

    def get(self, name: str) -> R:
        """Return an object. Raises NotFound."""
        return drive(self._core.get(name))

    def list(self, *, labels: Selector = None, fields: Selector = None) -> builtins.list[R]:
        """Return all objects with these labels and fields. They are fetched in pages."""
        return drive(self._core.list(labels=labels, fields=fields))

    def watch(
        self,
        *,
        labels: Selector = None,
        fields: Selector = None,
        resource_version: str | None = None,
        timeout: float | None = None,
    ) -> Iterator[Event[R]]:
        """Yield changes for `timeout` seconds: those after `resource_version`, or first all existing objects.

        The server may end the watch earlier. Raises Expired if `resource_version` is too old: then list the objects
        again. An `Informer` does all this automatically.
        """
        return _each(self._core.watch(labels=labels, fields=fields, resource_version=resource_version, timeout=timeout))

    def create(self, resource: R) -> R:
        """Create an object and return the stored object. Raises AlreadyExists, Invalid."""
        return drive(self._core.create(resource))

    def apply(self, resource: R, *, force: bool = False) -> R:
        """Create the object, or set the fields that it contains (server-side apply). Return the stored object.

        Other fields are not changed. Raises Conflict if another manager owns a field; `force` takes the field over.
        """
        return drive(self._core.apply(resource, force=force))

    def patch(self, name: str, changes: Mapping[str, Any], *, resource_version: str | None = None) -> R:
        """Change fields with a JSON merge patch such as ``{"spec": {"tikv": {"replicas": 5}}}``. Return the object.

        None removes a field. With `resource_version`, raises Conflict if the object has changed since. A configuration
        of PD or TiKV is merged if it is given as an object, and replaced if it is text.
        """
        return drive(self._core.patch(name, changes, resource_version=resource_version))

    def delete(self, name: str) -> None:
        """Delete an object. Its dependent objects are deleted in the background. Raises NotFound."""
        drive(self._core.delete(name))


class _Core(AsyncOperatorClient):
    """The asynchronous client over blocking connections."""

    _http_type = BlockingHttp


class OperatorClient:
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

    def __init__(
        self,
        context: str | None = None,
        namespace: str | None = None,
        *,
        kubeconfig: str | os.PathLike[str] | None = None,
        timeout: float = 30.0,
    ) -> None:
        # By hand: the core gets blocking connections.
        self._core = _Core(context, namespace, kubeconfig=kubeconfig, timeout=timeout)
        self.namespace = self._core.namespace
        self.server = self._core.server
        self.context = self._core.context

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections."""
        drive(self._core.close())

    def resources[R: Resource](self, kind: type[R], *, namespace: str | None = None) -> Resources[R]:
        """Return access to all objects of a kind: get, list, watch, create, apply, patch, delete.

        `namespace` replaces the client's. `ALL_NAMESPACES` lists and watches all namespaces.
        """
        return Resources(self._core.resources(kind, namespace=namespace))

    def informer[R: Resource](
        self,
        kind: type[R],
        *,
        namespace: str | None = None,
        labels: Selector = None,
        fields: Selector = None,
        indexes: Mapping[str, Index[R]] | None = None,
    ) -> Informer[R]:
        """Return a local copy of all objects of a kind, which is kept up to date while its `with` block runs.

        `indexes` maps names to functions that return the values under which `by_index` finds an object.
        """
        # By hand: an informer runs in its own thread, which needs its own connections.
        http = AsyncHttp(self._core._http.access)
        source = AsyncResources(http, kind, namespace or self.namespace, self._core._timeout)
        return Informer(source, labels, fields, indexes or {})

    def clusters(self, *, all_namespaces: bool = False) -> Sequence[ClusterState]:
        """Return all clusters of both operator versions."""
        return drive(self._core.clusters(all_namespaces=all_namespaces))

    def cluster(self, name: str) -> ClusterState:
        """Return the state of a cluster. Raises NotFound."""
        return drive(self._core.cluster(name))

    def create_tikv_cluster(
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
        return drive(
            self._core.create_tikv_cluster(
                name,
                pd=pd,
                tikv=tikv,
                storage=storage,
                pd_storage=pd_storage,
                storage_class=storage_class,
                version=version,
                tls=tls,
                pd_config=pd_config,
                tikv_config=tikv_config,
                operator=operator,
                api_version=api_version,
                overrides=overrides,
                reuse_volumes=reuse_volumes,
            )
        )

    def scale(self, name: str, *, pd: int | None = None, tikv: int | None = None) -> ClusterState:
        """Change the number of PD members and TiKV stores. The operator moves the data before it removes a store.

        Raises InvalidArgument if fewer stores would remain than `replication.max-replicas` in PD's configuration.
        """
        return drive(self._core.scale(name, pd=pd, tikv=tikv))

    def upgrade(self, name: str, version: str, *, allow_downgrade: bool = False) -> ClusterState:
        """Upgrade PD and TiKV to another version, one pod after the other.

        With operator v2 this includes the cluster's groups of TSO, scheduling, TiFlash and TiDB.

        Raises InvalidArgument for a lower major or minor version, which may be unable to open the data. Pass
        `allow_downgrade=True` to take back an upgrade that no pod has started with.
        """
        return drive(self._core.upgrade(name, version, allow_downgrade=allow_downgrade))

    def pause(self, name: str) -> ClusterState:
        """Tell the operator to ignore the cluster until `resume`. The cluster continues to serve requests."""
        return drive(self._core.pause(name))

    def resume(self, name: str) -> ClusterState:
        """Tell the operator to manage a paused cluster again."""
        return drive(self._core.resume(name))

    def evict_leader(self, name: str, pod: str, *, then: Literal["keep", "restart"] = "keep") -> None:
        """Move all region leaders away from the store in `pod`, and keep them away until `allow_leader`.

        `then="restart"` deletes the pod after the last leader has left. The new pod gets leaders again.
        """
        drive(self._core.evict_leader(name, pod, then=then))

    def allow_leader(self, name: str, pod: str) -> None:
        """Allow region leaders on the store in `pod` again."""
        drive(self._core.allow_leader(name, pod))

    def delete(self, name: str, *, delete_data: bool = False) -> None:
        """Delete a cluster and keep its volumes. The operator removes the pods in the background.

        Operator v2 deletes the volume claims, so the reclaim policy of their volumes is first set to Retain. If that is
        not allowed, this raises Forbidden and deletes nothing. A paused cluster is resumed, so that the operator
        removes it. Operator v2 also removes the members from PD, so no cluster can start from these volumes again.

        With `delete_data`, the claims are deleted and no policy is changed: Kubernetes deletes each volume with its
        data, unless the volume's policy is Retain.
        """
        drive(self._core.delete(name, delete_data=delete_data))

    def wait_ready(
        self, name: str, timeout: float = 600.0, *, on_change: Callable[[ClusterState], object] | None = None
    ) -> ClusterState:
        """Wait until a cluster matches its specification, and return its state.

        `on_change` is called with the first state and after every change. Raises NotFound if the cluster does not exist
        or is being deleted, and DeadlineExceeded, whose message says what is missing. Temporary failures of the API
        server do not end the wait.
        """
        return drive(self._core.wait_ready(name, timeout, on_change=on_change))
