"""Connects to pods from outside Kubernetes, through the API server like `kubectl port-forward`.

`PortForwarder.address` returns a local port for an address inside the cluster. Each connection to this port opens a
separate WebSocket to the pod. The pod is looked up for each connection, so that a replaced pod is found again. One
thread serves all connections. A local connection can only be closed, without a reason, so `check` asks the API server
first.

Supported are the addresses that PD and the operators return: ``POD.SERVICE.NAMESPACE...``, ``SERVICE.NAMESPACE...``
(one ready pod of the service), and the IP address of a pod.

Source of the protocol: kubelet pkg/cri/streaming/portforward/websocket.go (``v4.channel.k8s.io``). Each message begins
with a channel number, 0 for data and 1 for errors. The first message of a channel contains the port.
"""

import asyncio
import concurrent.futures
import contextlib
import ipaddress
import logging
import socket
from collections.abc import AsyncGenerator, Coroutine, Sequence
from typing import Any, Final, NamedTuple

from httpx2 import Response, websockets

from pytikv.errors import ConnectionFailed, TikvError
from pytikv.k8s.kubeconfig import Access
from pytikv.k8s.loop_thread import LoopThread
from pytikv.k8s.resource import Pod, Resource, Service
from pytikv.k8s.resources import AsyncResources, Selector
from pytikv.k8s.transport import AsyncHttp, Request, arguments, refusal, translated
from pytikv.rt import interruptible
from pytikv.rt.forks import in_child
from pytikv.rt.locks import OuterMutex

logger: Final = logging.getLogger("pytikv")


_PROTOCOL: Final = "v4.channel.k8s.io"
_TIMEOUT_S: Final = 10.0
_CHUNK_BYTES: Final = 1 << 16
_MESSAGE_BYTES: Final = 1 << 20
_DATA, _ERROR = 0, 1


class _Target(NamedTuple):
    """What an address refers to: a pod by name, a ready pod of a service, or a pod by IP address."""

    namespace: str
    pod: str = ""
    service: str = ""
    ip: str = ""


def _target(host: str, namespace: str) -> _Target:
    try:
        return _Target(namespace, ip=str(ipaddress.ip_address(host)))
    except ValueError:
        parts = host.split(".")
    if len(parts) > 2 and parts[2] != "svc":
        return _Target(parts[2], pod=parts[0])
    return _Target(parts[1] if len(parts) > 1 else namespace, service=parts[0])


class PortForwarder:
    """Local ports that are forwarded to the cluster of `access`. Close it after use. Thread-safe."""

    def __init__(self, access: Access, namespace: str) -> None:
        """`namespace` is used for addresses that have no namespace."""
        self._http = AsyncHttp(access)
        self._http.client.event_hooks["response"].append(_read_refusal)
        self._namespace = namespace
        self._lock = OuterMutex()
        self._ports: dict[tuple[str, int], int] = {}
        self._working: set[tuple[str, int]] = set()
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closed = False
        self._thread = LoopThread(self._serve(), "pytikv-port-forward")

    def address(self, host: str, port: int) -> tuple[str, int]:
        """Return the local address that is forwarded to `host:port` in the cluster. Does not wait for the cluster."""
        with self._lock:
            if self._is_closed:
                raise ConnectionFailed("the port-forward is closed")
            local = self._ports.get((host, port))
            if local is None:
                listening = socket.create_server(("127.0.0.1", 0))
                in_child(listening, type(listening).close)
                local = self._ports[host, port] = listening.getsockname()[1]
                self._thread.call(self._start, self._accept(listening, host, port))
            return "127.0.0.1", local

    def works(self, host: str, port: int) -> bool:
        """Return whether the last attempt to forward to `host:port` succeeded."""
        return (host, port) in self._working

    def check(self, host: str, port: int, timeout: float) -> None:
        """Open and close a connection to `host:port`. Blocks. Raises the error of the API, or TimeoutError."""
        done: concurrent.futures.Future[None] = concurrent.futures.Future()
        with self._lock:
            if self._is_closed:
                raise ConnectionFailed("the port-forward is closed")
            self._thread.call(self._start, self._check(host, port, done))
        interruptible.wait_for_all([done], timeout)
        done.result(0)

    def close(self) -> None:
        """Close all connections and end the thread. Can be called repeatedly."""
        with self._lock:
            self._is_closed = True
        self._thread.stop()

    # --- in the thread ------------------------------------------------------------------------------------------------

    async def _serve(self) -> None:
        try:
            await asyncio.get_running_loop().create_future()  # until `close`
        finally:
            for server in self._servers:
                server.close()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            await self._http.close()

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _check(self, host: str, port: int, done: concurrent.futures.Future[None]) -> None:
        try:
            async with _websocket(self._http, await self._request(host, port)):
                self._working.add((host, port))
            done.set_result(None)
        except Exception as error:
            done.set_exception(error)
        finally:
            if not done.done():
                done.set_exception(ConnectionFailed("the port-forward is closed"))

    async def _accept(self, listening: socket.socket, host: str, port: int) -> None:
        def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._start(self._connected(reader, writer, host, port))

        self._servers.append(await asyncio.start_server(connected, sock=listening))

    async def _connected(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, port: int
    ) -> None:
        try:
            await self._forward(reader, writer, host, port)
            writer.close()
            await writer.wait_closed()
        except (TikvError, OSError, websockets.HTTPXWSException) as error:
            self._working.discard((host, port))
            # These errors know nothing of rows, so the log keeps their whole text.
            logger.warning("port-forward to %s:%s failed: %s", host, port, str(error))
        finally:
            writer.transport.abort()

    async def _request(self, host: str, port: int) -> Request:
        pod, port = await self._find(_target(host, self._namespace), port)
        path = f"/api/v1/namespaces/{pod.namespace}/pods/{pod.name}/portforward"
        return Request(path=path, params={"ports": str(port)}, timeout=_TIMEOUT_S)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, port: int) -> None:
        async with _websocket(self._http, await self._request(host, port)) as session:
            parts = [asyncio.create_task(_send(reader, session)), asyncio.create_task(_receive(session, writer))]
            try:
                await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for part in parts:
                    part.cancel()
                results = await asyncio.gather(*parts, return_exceptions=True)
        # Errors are raised outside the session, which would wrap them in an exception group.
        for error in results:
            if isinstance(error, Exception):
                raise error

    async def _find(self, target: _Target, port: int) -> tuple[Pod, int]:
        if target.pod:
            return Pod({"metadata": {"name": target.pod, "namespace": target.namespace}}), port
        if target.ip:
            return await self._ready_pod(target, fields={"status.podIP": target.ip}), port
        spec = (await self._resources(Service, target.namespace).get(target.service)).raw["spec"]
        return await self._ready_pod(target, labels=spec.get("selector")), _target_port(spec.get("ports", ()), port)

    async def _ready_pod(self, target: _Target, labels: Selector = None, fields: Selector = None) -> Pod:
        pods = await self._resources(Pod, target.namespace).list(labels=labels, fields=fields)
        ready = next((pod for pod in pods if pod.status.is_ready), None)
        if ready is None:
            what = f"service {target.service}" if target.service else f"address {target.ip}"
            raise ConnectionFailed(f"{what} in namespace {target.namespace} has no ready pod")
        return ready

    def _resources[R: Resource](self, kind: type[R], namespace: str) -> AsyncResources[R]:
        return AsyncResources(self._http, kind, namespace, _TIMEOUT_S)


def _target_port(ports: Sequence[dict[str, Any]], port: int) -> int:
    """Return the pod's port for a port of its service. If the target port is a name, return the service's port."""
    found = next((one.get("targetPort") for one in ports if one.get("port") == port), None)
    return found if isinstance(found, int) else port


async def _read_refusal(response: Response) -> None:
    """Read the body of a refused upgrade, because httpx2 closes the response before it raises the error."""
    if response.status_code != 101:
        await response.aread()


@contextlib.asynccontextmanager
async def _websocket(http: AsyncHttp, request: Request) -> AsyncGenerator[websockets.AsyncWebSocketSession]:
    options = arguments(http.access, request)
    opening = http.client.websocket(
        request.path,
        subprotocols=[_PROTOCOL],
        max_message_size_bytes=_MESSAGE_BYTES,
        **{name: options[name] for name in ("params", "timeout", "extensions")},
    )
    async with contextlib.AsyncExitStack() as stack:
        with translated(http.access, request):
            try:
                session = await stack.enter_async_context(opening)
            except websockets.WebSocketUpgradeError as error:
                raise refusal(http.access, error.response, error.response.content) from None
        yield session


async def _send(reader: asyncio.StreamReader, session: websockets.AsyncWebSocketSession) -> None:
    while data := await reader.read(_CHUNK_BYTES):
        await session.send_bytes(bytes([_DATA]) + data)


async def _receive(session: websockets.AsyncWebSocketSession, writer: asyncio.StreamWriter) -> None:
    begun: set[int] = set()
    with contextlib.suppress(websockets.WebSocketDisconnect):
        while True:
            message = await session.receive_bytes()
            channel, data = message[0], message[1:]
            if channel not in begun:
                begun.add(channel)
                data = data[2:]
            if channel == _ERROR and data:
                raise ConnectionFailed(data.decode(errors="replace").strip())
            writer.write(data)
            await writer.drain()
