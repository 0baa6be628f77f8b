"""HTTP requests and TLS certificates for the doctor, with blocking sockets that run in a thread.

The client's own connections use HTTP/2 and do not keep certificates. Responses are limited to `_MAX_ANSWER_BYTES`.
Errors are OSError (including `ssl.SSLError`) and ValueError.
"""

from __future__ import annotations

import functools
import http.client
import json
import socket
import ssl
from typing import Any, Final

from pytikv.client.connections.redirected import Locate
from pytikv.rt.tls import load_client_tls
from pytikv.settings import addresses
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import split_endpoint

_MAX_ANSWER_BYTES: Final = 16 << 20


class Sockets:
    """Connects to advertised addresses as a client with `config` does. `locate` replaces its option `addresses`."""

    def __init__(self, config: ClientConfig, locate: Locate | None = None) -> None:
        self._config = config
        self._locate = locate or functools.partial(addresses.locate, config.addresses)

    def get_json(self, address: str, path: str, timeout_s: float) -> Any:
        """Return the JSON at `path` of a server. Raises OSError, or ValueError for an invalid response."""
        connection = http.client.HTTPConnection(*split_endpoint(address), timeout=timeout_s)
        try:
            connection.sock = self._open(address, timeout_s)
            connection.request("GET", path, headers={"Host": address})
            answer = connection.getresponse()
            body = answer.read(_MAX_ANSWER_BYTES)
            if answer.status != 200:
                raise ValueError(f"GET {path} at {address}: HTTP status {answer.status}")
            return json.loads(body)
        except http.client.HTTPException as error:
            raise ValueError(f"GET {path} at {address}: not an HTTP answer ({type(error).__name__})") from error
        finally:
            connection.close()

    def peer_certificate(self, address: str, timeout_s: float) -> tuple[float, list[str]]:
        """Verify the certificate at `address`. Return its expiry in Unix seconds and its names."""
        with self._open(address, timeout_s) as connection:
            assert isinstance(connection, ssl.SSLSocket)
            shown: Any = connection.getpeercert()
        return ssl.cert_time_to_seconds(shown["notAfter"]), [name for _, name in shown.get("subjectAltName", ())]

    def _open(self, address: str, timeout_s: float) -> socket.socket:
        host, port = split_endpoint(address)
        connection = socket.create_connection(self._locate(host, port), timeout_s)
        if self._config.tls is None:
            return connection
        try:
            context = load_client_tls(self._config.tls).context()
            # The context may be changed, because it is not shared.
            context.set_alpn_protocols(["http/1.1"])
            return context.wrap_socket(connection, server_hostname=self._config.tls_server_name or host)
        except BaseException:
            connection.close()
            raise
