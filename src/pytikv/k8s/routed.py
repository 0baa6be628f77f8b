"""A runtime for connections to one cluster in Kubernetes. Everything else is passed to the underlying runtime.

After a failed handshake, certificates from a secret are renewed at once, and the connection is tried again if they
arrive before its deadline. If there is a port-forward, connections go through it.
"""

from __future__ import annotations

import functools
import socket
import ssl
from typing import Final

from pytikv._interrupts import ignore_timeout
from pytikv.client.connections.redirected import Locate, Redirected
from pytikv.errors import ConfigError, TikvError
from pytikv.k8s.errors import Forbidden
from pytikv.k8s.port_forward import PortForwarder
from pytikv.k8s.secret_tls import SecretTls
from pytikv.rt.interface import Runtime, StreamProtocol, Transport
from pytikv.rt.tls import TlsContext

_CHECK_S: Final = 30.0
_OUTSIDE: Final = "the cluster's names are known only inside Kubernetes: add ?port_forward=1 to the URL"


class Routed(Redirected):
    """A runtime whose connections use `secret` and `forwarder`, if they are given.

    The error for an unknown host name recommends a port-forward.
    """

    def __init__(self, rt: Runtime, locate: Locate, secret: SecretTls | None, forwarder: PortForwarder | None) -> None:
        super().__init__(rt, locate)
        self._secret = secret
        self._forwarder = forwarder

    async def connect(
        self, host: str, port: int, protocol: StreamProtocol, *, deadline: float, tls: TlsContext | None = None
    ) -> Transport:
        if self._forwarder is not None and not self._forwarder.works(host, port):
            await self._check(self._forwarder, host, port, deadline)
        try:
            return await super().connect(host, port, protocol, deadline=deadline, tls=tls)
        except socket.gaierror as error:
            raise socket.gaierror(error.errno, f"{error.strerror} ({_OUTSIDE})") from error
        except ssl.SSLError:
            if not await self._has_fresh_secret(deadline):
                raise
        return await super().connect(host, port, protocol, deadline=deadline, tls=tls)

    async def _has_fresh_secret(self, deadline: float) -> bool:
        """Wait for the next read of the secret, because the servers may have changed their authority."""
        if self._secret is not None:
            with ignore_timeout():
                return await self._rt.wait(self._secret.read_soon(), deadline)
        return False

    async def _check(self, forwarder: PortForwarder, host: str, port: int, deadline: float) -> None:
        """Raise the reason why the API server refuses a port-forward.

        The error is an OSError if trying again may help.
        """
        timeout = min(deadline - self._rt.now(), _CHECK_S)
        try:
            await self._rt.run_blocking(functools.partial(forwarder.check, host, port, timeout))
        except (Forbidden, ConfigError):
            raise
        except TikvError as error:
            raise OSError(f"the port-forward failed: {error}") from error
