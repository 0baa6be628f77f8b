"""A proxy in front of the real API server that lets chosen requests fail, as an overloaded server does."""

import asyncio
import json
import re
import urllib.error
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.kube.api_server import ApiServer
from tests.support.kube.serving import StreamServer

Fault = dict[str, Any]
SILENCE: Fault = {"code": 0}
"""The request gets no response, and its connection stays open."""


class FlakyFront(StreamServer):
    """`fault` gets each request line and returns the Status to respond with, or None to forward the request.

    A Status with ``"executed": True`` replaces the response after the request was forwarded.
    """

    def __init__(self, api: ApiServer, fault: Callable[[str], Fault | None]) -> None:
        super().__init__()
        self._api = api
        self._fault = fault

    def kubeconfig(self, folder: Path, namespace: str) -> Path:
        path = self._api.kubeconfig(folder / "front", namespace=namespace)
        path.write_text(path.read_text().replace(self._api.url, f"http://127.0.0.1:{self.port}"))
        return path

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            method, path, _ = head.split(maxsplit=2)
            headers = {name.lower(): value for name, value in re.findall(r"\r\n([\w-]+): ([^\r]*)", head)}
            body = await reader.readexactly(int(headers.get("content-length", 0)))
            fault = self._fault(f"{method} {path}")
            if fault is SILENCE:
                await reader.read()
                return
            status, data = 0, b""
            if fault is None or fault.get("executed"):
                kind = headers.get("content-type", "application/json")
                status, data = await asyncio.to_thread(self._forward, method, path, body or None, kind)
            if fault is not None:
                status, data = fault["code"], json.dumps(fault).encode()
            writer.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (status, len(data), data))

    def _forward(self, method: str, path: str, body: bytes | None, kind: str) -> tuple[int, bytes]:
        try:
            return 200, self._api.request(method, path, body, kind)
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read()
