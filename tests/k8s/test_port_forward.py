"""Connections to pods through the API server, which forwards them to a kubelet."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from pytikv.k8s.kubeconfig import find_access
from pytikv.k8s.port_forward import PortForwarder
from tests.k8s.logins import login
from tests.support.kube.api_server import ApiServer
from tests.support.kube.fake_kubelet import FakeKubelet, add_pod, add_service
from tests.support.kube.serving import StreamServer


class Echo(StreamServer):
    """Sends back what it receives."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


@pytest.fixture
def kubelet(api: ApiServer, namespace: str, tmp_path: Path) -> Iterator[FakeKubelet]:
    with Echo() as echo, FakeKubelet(api, tmp_path, {20160: echo.port}) as running:
        running.register(api, namespace)
        yield running


@pytest.fixture
def pod(api: ApiServer, namespace: str, kubelet: FakeKubelet) -> str:
    """A ready pod on the kubelet's node, behind the service `orders-pd`."""
    add_pod(api, namespace, "orders-tikv-0", {"component": "pd"}, "10.1.2.3")
    add_service(api, namespace, "orders-pd", {"component": "pd"}, port=2379, target=20160)
    return "orders-tikv-0"


@pytest.fixture
def forwarder(kubeconfig: Path, namespace: str) -> Iterator[PortForwarder]:
    made = PortForwarder(find_access(kubeconfig=kubeconfig), namespace)
    yield made
    made.close()


def exchange(address: tuple[str, int], data: bytes) -> bytes:
    """Send data and return the same number of bytes, or nothing if the connection is closed."""
    with socket.create_connection(address, timeout=20) as connection:
        connection.sendall(data)
        answer = b""
        while len(answer) < len(data) and (more := connection.recv(1 << 16)):
            answer += more
    return answer


@pytest.mark.long
def test_addresses_of_the_cluster(
    pod: str, forwarder: PortForwarder, namespace: str, kubelet: FakeKubelet, caplog: pytest.LogCaptureFixture
) -> None:
    data = bytes(range(256)) * 4000
    for host, port in (
        (f"{pod}.orders-tikv-peer.{namespace}.svc", 20160),
        (f"{pod}.orders.{namespace}", 20160),
        (f"orders-pd.{namespace}", 2379),
        (f"orders-pd.{namespace}.svc.cluster.local", 2379),
        ("orders-pd", 2379),
        ("10.1.2.3", 20160),
    ):
        assert exchange(forwarder.address(host, port), data) == data, host
        assert forwarder.address(host, port) == forwarder.address(host, port)
    assert set(kubelet.asked) == {f"/portForward/{namespace}/{pod}"}
    assert exchange(forwarder.address(f"{pod}.orders-tikv-peer.{namespace}.svc", 1), b"hello") == b""
    assert "nobody listens there" in caplog.text
    assert exchange(forwarder.address(f"orders-tidb.{namespace}", 4000), b"hello") == b""
    assert 'services "orders-tidb" not found' in caplog.text


def test_a_login_program_with_a_certificate(api: ApiServer, pod: str, namespace: str, tmp_path: Path) -> None:
    pair = api.authority.issue("anna", organisation="system:masters")
    user = login(tmp_path, "v1", {"clientCertificateData": pair.cert.decode(), "clientKeyData": pair.key.decode()})
    forwarder = PortForwarder(find_access(kubeconfig=api.kubeconfig(tmp_path / "config", user)), namespace)
    try:
        assert exchange(forwarder.address("orders-pd", 2379), b"hello") == b"hello"
    finally:
        forwarder.close()
