"""Local clusters: PD and stores as processes on this machine, to test how an application handles their failures."""

from pytikv.cluster.asynchronous import AsyncLocalCluster, AsyncLocalServer, AsyncLocalStore
from pytikv.cluster.errors import ClusterError
from pytikv.cluster.local import LocalCluster
from pytikv.cluster.servers import LocalServer, LocalStore

__all__ = [
    "AsyncLocalCluster",
    "AsyncLocalServer",
    "AsyncLocalStore",
    "ClusterError",
    "LocalCluster",
    "LocalServer",
    "LocalStore",
]
