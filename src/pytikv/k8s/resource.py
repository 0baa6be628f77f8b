"""Objects of the Kubernetes API. To use another kind, define a class:

class Deployment(Resource, api_version="apps/v1"):
    "A set of equal pods."
"""

from typing import Any, ClassVar, Self

from pytikv.k8s.fields import Field, Many, Part, View


class Metadata(View):
    """The metadata of an object."""

    name = Field(str)
    namespace = Field(str)
    labels = Field(dict[str, str])
    annotations = Field(dict[str, str])
    uid = Field(str)
    generation = Field(int)
    resource_version = Field(str)
    creation_timestamp = Field(str)
    deletion_timestamp = Field(str)


class Condition(View):
    """One aspect of an object's state; `status` is "True", "False" or "Unknown"."""

    type = Field(str)
    status = Field(str)
    reason = Field(str)
    message = Field(str)
    last_transition_time = Field(str)

    @property
    def is_true(self) -> bool:
        """Whether `status` is "True", not "False" or "Unknown"."""
        return self.status == "True"


class Resource(View):
    """An object of the API: a typed view of its JSON form (`raw`).

    A subclass sets `api_version`, and also `kind` and `plural` if they differ from the class's name.
    """

    api_version: ClassVar[str] = ""
    kind: ClassVar[str] = ""
    plural: ClassVar[str] = ""
    is_namespaced: ClassVar[bool] = True

    metadata = Part(Metadata)

    def __init_subclass__(
        cls,
        api_version: str | None = None,
        kind: str | None = None,
        plural: str | None = None,
        is_namespaced: bool | None = None,
        **options: Any,
    ) -> None:
        super().__init_subclass__(**options)
        if api_version is not None:
            cls.api_version = api_version
            cls.kind = kind or cls.__name__
            cls.plural = plural or cls.kind.lower() + "s"
        if is_namespaced is not None:
            cls.is_namespaced = is_namespaced

    def __init__(self, raw: dict[str, Any] | None = None, /, **fields: Any) -> None:
        super().__init__({} if raw is None else raw, **fields)
        self.raw.setdefault("apiVersion", self.api_version)
        self.raw.setdefault("kind", self.kind)

    @classmethod
    def named(cls, name: str, **fields: Any) -> Self:
        """Return a new object with this name, which can be created or applied."""
        made = cls(**fields)
        made.metadata.name = name
        return made

    @property
    def name(self) -> str:
        """The object's name, or an empty string."""
        return self.metadata.name or ""

    @property
    def namespace(self) -> str:
        """The object's namespace, or an empty string."""
        return self.metadata.namespace or ""

    @classmethod
    def full_name(cls) -> str:
        """Return the name of the resource with its group, such as ``tidbclusters.pingcap.com``."""
        group, _, _ = cls.api_version.rpartition("/")
        return f"{cls.plural}.{group}" if group else cls.plural


class Secret(Resource, api_version="v1"):
    """A secret. `data` contains base64 text by key."""

    data = Field(dict[str, str])
    string_data = Field(dict[str, str])
    type = Field(str)

    def __repr__(self) -> str:
        return f"Secret({self.namespace}/{self.name})"


class PodStatus(View):
    """State of a pod."""

    phase = Field(str)
    pod_ip = Field(str, "podIP")
    conditions = Many(Condition)

    @property
    def is_ready(self) -> bool:
        """Whether the pod is ready to serve requests."""
        return any(one.type == "Ready" and one.is_true for one in self.conditions)


class Pod(Resource, api_version="v1"):
    """A pod."""

    spec = Field(dict[str, Any])
    status = Part(PodStatus)


class Service(Resource, api_version="v1"):
    """A service with its selector and ports."""


class PersistentVolumeClaim(Resource, api_version="v1"):
    """The request of a pod for a volume."""


class PersistentVolume(Resource, api_version="v1", is_namespaced=False):
    """A volume. When its claim is deleted, its reclaim policy decides about the data."""
