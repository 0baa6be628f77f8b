"""TiDB Operator from Python: create and manage TiKV clusters in Kubernetes. Needs the extra ``k8s``.

    from pytikv.k8s import OperatorClient

    with OperatorClient(namespace="shop") as k8s:
        k8s.create_tikv_cluster("orders", tikv=3, storage="100Gi")
        k8s.wait_ready("orders")

To read and write data, connect clients to ``k8s://shop/orders``.
"""

try:
    from pytikv.k8s.blocking import OperatorClient, Resources
    from pytikv.k8s.cache import Change
    from pytikv.k8s.client import AsyncOperatorClient
    from pytikv.k8s.errors import AlreadyExists, ApiError, Conflict, Expired, Forbidden, Invalid, NotFound, Unauthorized
    from pytikv.k8s.fields import View
    from pytikv.k8s.informer import AsyncInformer, Informer
    from pytikv.k8s.resource import Metadata, Pod, Resource, Secret
    from pytikv.k8s.resources import ALL_NAMESPACES, AsyncResources, Event
    from pytikv.k8s.state import ClusterState, ComponentState
    from pytikv.k8s.v1 import PdSpec, TidbCluster, TidbClusterSpec, TidbMonitor, TidbMonitorSpec, TikvSpec
    from pytikv.k8s.v2 import Cluster, PDGroup, TiDBGroup, TiKVGroup
except ModuleNotFoundError as error:
    if (error.name or "").partition(".")[0] not in ("httpx2", "msgspec", "yaml"):
        raise
    text = f'pytikv.k8s needs {error.name}: pip install "pytikv[k8s]"'
    raise ModuleNotFoundError(text, name=error.name) from None

__all__ = [
    "ALL_NAMESPACES",
    "AlreadyExists",
    "ApiError",
    "AsyncInformer",
    "AsyncOperatorClient",
    "AsyncResources",
    "Change",
    "Cluster",
    "ClusterState",
    "ComponentState",
    "Conflict",
    "Event",
    "Expired",
    "Forbidden",
    "Informer",
    "Invalid",
    "Metadata",
    "NotFound",
    "OperatorClient",
    "PDGroup",
    "PdSpec",
    "Pod",
    "Resource",
    "Resources",
    "Secret",
    "TiDBGroup",
    "TiKVGroup",
    "TidbCluster",
    "TidbClusterSpec",
    "TidbMonitor",
    "TidbMonitorSpec",
    "TikvSpec",
    "Unauthorized",
    "View",
]
