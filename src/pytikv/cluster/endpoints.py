"""Reads the HTTP endpoints of PD and stores for a local cluster."""

from __future__ import annotations

import http.client
import json
import ssl
from collections.abc import Sequence
from typing import Any

from pytikv.cluster.certificates import certificate_files
from pytikv.cluster.errors import ClusterError
from pytikv.codec.address import split_address

_TIMEOUT_S = 3.0
_NO_LEADER = "ErrRedirect"
"""In the errors of a real PD that cannot pass a request on to its leader. Source: PD pkg/errs/errno.go."""


class Pages:
    """Sends requests to servers on this machine, never through a proxy. `certificates`: the folder for TLS."""

    def __init__(self, certificates: str = "") -> None:
        self._tls: ssl.SSLContext | None = None
        if files := certificate_files(certificates):
            self._tls = ssl.create_default_context(cafile=files["ca"])
            self._tls.load_cert_chain(files["cert"], files["key"])

    def ask(self, address: str, path: str, method: str = "GET", body: object = None) -> tuple[int, Any]:
        """Return the status and the body of a response: parsed if it is JSON, otherwise as text. Raises OSError."""
        host, port = split_address(address)
        connection: http.client.HTTPConnection
        if self._tls is None:
            connection = http.client.HTTPConnection(host, port, timeout=_TIMEOUT_S)
        else:
            connection = http.client.HTTPSConnection(host, port, timeout=_TIMEOUT_S, context=self._tls)
        try:
            connection.request(method, path, None if body is None else json.dumps(body))
            answer = connection.getresponse()
            data = answer.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"{address} does not answer HTTP requests: {error!r}") from error
        finally:
            connection.close()
        try:
            return answer.status, json.loads(data)
        except ValueError:
            return answer.status, data.decode("utf-8", "replace").strip()

    def pd(self, addresses: Sequence[str], path: str, method: str = "GET", body: object = None) -> Any:
        """Return the JSON of an endpoint of PD's API, from the first member that responds.

        Raises ClusterError if none responds, or with PD's error message.
        """
        why, refusal = "there is none", None
        for address in addresses:
            try:
                status, answer = self.ask(address, f"/pd/api/v1/{path}", method, body)
            except OSError as error:
                why = str(error)
                continue
            if status < 500:
                if status >= 400:
                    raise ClusterError(f"PD refused the request: {answer}")
                return answer
            why = f"{address} answered {status}: {answer}"
            # PD also uses status 500 for requests that it cannot fulfil.
            if status == 500 and _NO_LEADER not in str(answer):
                refusal = answer
        if refusal is not None:
            raise ClusterError(f"PD refused the request: {refusal}")
        raise ClusterError(f"PD does not answer: {why}", retryable=True)
