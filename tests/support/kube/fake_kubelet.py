"""A kubelet that supports only port-forward: it passes the data for a pod to a local port."""

import asyncio
import json
import ssl
import struct
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import wsproto
from wsproto.events import AcceptConnection, BytesMessage, CloseConnection, Ping, Request

from tests.support.kube.api_server import ApiServer
from tests.support.kube.serving import StreamServer


class FakeKubelet(StreamServer):
    """`ports` maps a pod's port to the local port that serves instead."""

    def __init__(self, api: ApiServer, folder: Path, ports: Mapping[int, int]) -> None:
        cert, key = api.authority.issue("kubelet", ["127.0.0.1"]).write(folder, "kubelet")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        super().__init__(context)
        self.ports = dict(ports)
        self.asked: list[str] = []

    def register(self, api: ApiServer, name: str) -> None:
        """Register this kubelet as a node of the API server."""
        api.request("POST", "/api/v1/nodes", json.dumps({"metadata": {"name": name}}).encode())
        status = {
            "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": self.port}},
        }
        body = json.dumps({"status": status}).encode()
        api.request("PATCH", f"/api/v1/nodes/{name}/status", body, "application/merge-patch+json")

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = wsproto.WSConnection(wsproto.ConnectionType.SERVER)
        connection.receive_data(await reader.readuntil(b"\r\n\r\n"))
        (request,) = connection.events()
        assert isinstance(request, Request)
        url = urlsplit(request.target)
        self.asked.append(url.path)
        port = int(parse_qs(url.query)["port"][0])
        writer.write(connection.send(AcceptConnection(subprotocol=request.subprotocols[0])))
        for channel in (0, 1):
            writer.write(connection.send(BytesMessage(bytes([channel]) + struct.pack("<H", port))))
        if port not in self.ports:
            writer.write(connection.send(BytesMessage(b"\x01nobody listens there")))
            await writer.drain()
            return
        await self._join(connection, reader, writer, self.ports[port])

    async def _join(
        self, connection: wsproto.WSConnection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int
    ) -> None:
        there, back = await asyncio.open_connection("127.0.0.1", port)

        async def answer() -> None:
            while data := await there.read(1 << 15):
                writer.write(connection.send(BytesMessage(b"\x00" + data)))
                await writer.drain()
            writer.write(connection.send(CloseConnection(1000)))

        answering = asyncio.create_task(answer())
        is_start = True  # of a message, which begins with the channel
        try:
            while data := await reader.read(1 << 15):
                connection.receive_data(data)
                for event in connection.events():
                    if isinstance(event, Ping):
                        writer.write(connection.send(event.response()))
                    elif isinstance(event, BytesMessage):
                        back.write(bytes(event.data)[is_start:])
                        is_start = event.message_finished
        finally:
            answering.cancel()
            back.transport.abort()


def add_pod(api: ApiServer, namespace: str, name: str, labels: Mapping[str, str], ip: str = "10.1.2.3") -> None:
    """Create a ready pod. Its node has the same name as the namespace."""
    pods = f"/api/v1/namespaces/{namespace}/pods"
    spec = {"nodeName": namespace, "containers": [{"name": "main", "image": "pingcap/tikv"}]}
    api.request("POST", pods, json.dumps({"metadata": {"name": name, "labels": labels}, "spec": spec}).encode())
    status = {"podIP": ip, "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    body = json.dumps({"status": status}).encode()
    api.request("PATCH", f"{pods}/{name}/status", body, "application/merge-patch+json")


def add_service(api: ApiServer, namespace: str, name: str, labels: Mapping[str, str], port: int, target: int) -> None:
    """Create a service for the pods with these labels."""
    spec = {"selector": labels, "ports": [{"port": port, "targetPort": target}]}
    body = json.dumps({"metadata": {"name": name}, "spec": spec}).encode()
    api.request("POST", f"/api/v1/namespaces/{namespace}/services", body)
