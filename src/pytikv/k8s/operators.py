"""The operations on a cluster. `k8s.operator_v1` and `k8s.operator_v2` implement them for each TiDB Operator."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, ClassVar, Literal, Protocol, TypeVar

from pytikv.k8s.plan import Plan
from pytikv.k8s.resource import Resource
from pytikv.k8s.resources import AsyncResources
from pytikv.k8s.state import ClusterState

R = TypeVar("R", bound=Resource)
Generation = Literal["v1", "v2"]


class _Resources(Protocol):
    """The signature of `AsyncOperatorClient.resources`."""

    def __call__(self, kind: type[R], *, namespace: str | None = None) -> AsyncResources[R]: ...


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
    async def create(self, plan: Plan) -> None:
        """Create a cluster. Raises AlreadyExists."""

    @abstractmethod
    async def scale(self, name: str, pd: int | None, tikv: int | None) -> None:
        """Change the number of members and stores. None keeps the number."""

    @abstractmethod
    async def upgrade(self, name: str, version: str) -> None: ...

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
