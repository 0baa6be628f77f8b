"""A runtime whose connections lead to other addresses than those that the cluster advertises.

Everything above the runtime keeps the advertised address: caches, metrics, errors, and the name that TLS verifies. The
option `addresses` and the port-forward of Kubernetes both work this way.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from pytikv.rt.interface import Runtime, StreamProtocol, Transport
from pytikv.rt.tls import TlsContext
from pytikv.settings.addresses import Addresses, locate

if TYPE_CHECKING:
    import ssl


Locate = Callable[[str, int], tuple[str, int]]
"""Returns the host and port at which this machine reaches an advertised host and port. Does not block."""


def with_addresses(rt: Runtime, addresses: Addresses) -> Runtime:
    """Return a runtime like `rt` whose connections follow the option `addresses`."""
    if not addresses:
        return rt
    return cast("Runtime", Redirected(rt, functools.partial(locate, addresses)))


class Redirected:
    """A runtime that connects where `locate` says. Everything else is passed to `rt`."""

    def __init__(self, rt: Runtime, locate: Locate) -> None:
        self._rt = rt
        self._locate = locate

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._rt, name)
        # Some methods are called for each request, so they are looked up once. Other attributes may change.
        if callable(value):
            setattr(self, name, value)
        return value

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> Transport:
        """Like `Runtime.connect`, for an advertised address."""
        if tls is not None:
            tls = TlsForName(tls.context, tls.server_name or host)
        return await self._rt.connect(*self._locate(host, port), protocol, deadline=deadline, tls=tls)


class TlsForName:
    """A `TlsContext` that verifies `server_name` instead of the host that it connects to."""

    def __init__(self, context: Callable[[], ssl.SSLContext], server_name: str | None) -> None:
        self.context = context
        self.server_name = server_name
