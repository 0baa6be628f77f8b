"""Requests to PD's HTTP API, for what its gRPC services lack.

A request uses the runtime of a connected cluster, so it takes the same route as the other requests, also through a
port-forward of Kubernetes. Each request has a connection of its own, and is sent once. With forwarding it may
go to a follower, which passes it on to the leader.
"""

import contextlib
import http.client
import io
import json
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.client.connections.redirected import TlsForName
from pytikv.client.requests.cluster import Cluster
from pytikv.codec.address import split_address
from pytikv.errors import ConnectionFailed, DeadlineExceeded, Outcome
from pytikv.rt.interface import Future, Transport
from pytikv.rt.tls import load_client_tls
from pytikv.settings.client_config import ClientConfig

_MAX_RESPONSE_BYTES: Final = 16 << 20


async def ask_pd(
    cluster: Cluster, config: ClientConfig, path: str, deadline: float, *, post: object = None, address: str = ""
) -> tuple[int, Any]:
    """Send a GET, or a POST with the JSON of `post`, to PD's leader. Return the status, and the JSON or the text.

    `address` names another server to ask, such as the status port of a store.

    Raises ConnectionFailed and DeadlineExceeded. If a POST was sent, their outcome is UNDETERMINED.
    """
    rt, address = cluster.rt, address or (await cluster.pd.way(deadline)).address
    response = _Response(rt.create_future())
    outcome = Outcome.NOT_APPLIED
    try:
        transport = await rt.connect(*split_address(address), response, deadline=deadline, tls=_tls(cluster, config))
        with contextlib.ExitStack() as stack:
            stack.callback(transport.abort)
            if post is not None:
                outcome = Outcome.UNDETERMINED
            transport.write(_request(address, path, post))
            await rt.wait(response.ended, deadline, transport)
        return response.parse()
    except TimeoutError:
        pass_interrupt()
        raise DeadlineExceeded(f"PD at {address} did not respond to {path} in time", outcome=outcome) from None
    except (OSError, http.client.HTTPException) as error:
        pass_interrupt()
        raise ConnectionFailed(f"the request for {path} to PD at {address} failed: {error}", outcome=outcome) from error


def _request(address: str, path: str, post: object) -> bytes:
    method, body = ("GET", "") if post is None else ("POST", json.dumps(post))
    headers = f"Host: {address}\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    return f"{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode()


def _tls(cluster: Cluster, config: ClientConfig) -> TlsForName | None:
    """Return a context of its own, because that of the cluster selects HTTP/2."""
    files = config.tls
    if files is None and cluster.route is not None:
        files = cluster.route.tls
    if files is None:
        return None
    context = load_client_tls(files).context()
    context.set_alpn_protocols(["http/1.1"])
    # A context that was loaded again after a change of its files would select HTTP/2.
    return TlsForName(lambda: context, config.tls_server_name)


class _Response:
    """A `StreamProtocol` that collects a response until the server closes the connection."""

    def __init__(self, ended: Future[None]) -> None:
        self.ended = ended
        self._data = bytearray()
        self._error: BaseException | None = None

    def connection_made(self, transport: Transport) -> None:
        pass

    def writable(self) -> None:
        pass

    def data_received(self, data: bytes) -> None:
        if len(self._data) + len(data) <= _MAX_RESPONSE_BYTES and not self.ended.done():
            self._data += data
        else:
            self._data.clear()
            self.connection_lost(ConnectionError(f"the response has more than {_MAX_RESPONSE_BYTES >> 20} MiB"))

    def connection_lost(self, error: BaseException | None) -> None:
        if not self.ended.done():
            self._error = error
            self.ended.set_result(None)

    def makefile(self, mode: str) -> io.BytesIO:
        """Return what has arrived. This is all that `http.client` needs of a socket."""
        return io.BytesIO(self._data)

    def parse(self) -> tuple[int, Any]:
        """Return the status and the body. Raises OSError, HTTPException."""
        if not self._data:
            raise ConnectionError(self._error or "it closed the connection without a response")
        with http.client.HTTPResponse(self) as response:  # type: ignore[arg-type]  # it only calls `makefile`
            response.begin()
            body = response.read()
        try:
            return response.status, json.loads(body)
        except ValueError, RecursionError:
            return response.status, body.decode("utf-8", "replace").strip()
