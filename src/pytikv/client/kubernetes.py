"""Connections to a cluster in Kubernetes. `pytikv.k8s`, which needs the extra ``k8s``, is loaded only if they are
used."""

import contextlib
import functools
import importlib
from collections.abc import AsyncIterator
from typing import Final, NamedTuple, Protocol

from pytikv.client.connections.redirected import Locate
from pytikv.errors import ConfigError
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import TLS
from pytikv.settings.addresses import locate
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target

_EXTRA: Final = ("httpx2", "httpcore2", "msgspec", "wsproto", "yaml")


class Route(Protocol):
    """The addresses of a cluster, and the connections that are needed to reach the cluster."""

    @property
    def endpoints(self) -> tuple[str, ...]:
        """PD's addresses."""
        ...

    @property
    def tls(self) -> TLS | None:
        """The certificates from Kubernetes, renewed until `close`. None for a cluster without TLS."""
        ...

    def runtime(self, rt: Runtime) -> Runtime:
        """Return a runtime like `rt` whose connections use this route."""
        ...

    def locate(self, host: str, port: int) -> tuple[str, int]:
        """Return where connections to an address lead, for code that opens its own sockets."""
        ...

    def close(self) -> None:
        """Close the route, after its connections. Blocks for a moment. May be called again."""


async def find_route(rt: Runtime, target: Target, config: ClientConfig, deadline: float) -> Route:
    """Find the cluster `target` in Kubernetes. Raises ConfigError, ConnectionFailed, and the errors of `pytikv.k8s`."""
    if target.port_forward and config.addresses:
        raise ConfigError("port_forward and addresses both say how to reach the cluster: remove one of them")
    try:
        reach = importlib.import_module("pytikv.k8s.locate").reach
    except ModuleNotFoundError as error:
        if (error.name or "").partition(".")[0] not in _EXTRA:
            raise
        raise ConfigError(f'k8s:// needs {error.name}: pip install "pytikv[k8s]"') from None
    find = functools.partial(
        reach,
        target.namespace,
        target.name,
        context=target.context,
        port_forward=target.port_forward,
        wants_tls=config.tls is None,
        timeout=max(0.1, deadline - rt.now()),
    )
    route: Route = await rt.run_blocking(find)
    return route


class Plain(NamedTuple):
    """A target that needs no look-up in Kubernetes, with the runtime and options for its clients."""

    rt: Runtime
    target: Target
    config: ClientConfig
    locate: Locate
    """Where to open sockets that do not come from a client."""


@contextlib.asynccontextmanager
async def plain_target(rt: Runtime, target: Target, config: ClientConfig) -> AsyncIterator[Plain]:
    """Replace a `k8s://` target by PD's addresses and its certificates, for code that also connects without a client.

    Raises the errors of `find_route`.
    """
    mapped = functools.partial(locate, config.addresses)
    if target.scheme != "k8s":
        yield Plain(rt, target, config, mapped)
        return
    route = await find_route(rt, target, config, rt.now() + config.timeout)
    try:
        found = Target("tikv", route.endpoints, target.keyspace, port_forward=target.port_forward)
        with_files = config.replace(tls=config.tls or route.tls)
        yield Plain(route.runtime(rt), found, with_files, route.locate if target.port_forward else mapped)
    finally:
        await rt.run_blocking(route.close)
