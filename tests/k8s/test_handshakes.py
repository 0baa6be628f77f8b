"""A cancelled handshake with the Kubernetes API closes its socket, and a failed one raises ConnectionFailed."""

import asyncio
import gc
import socket

import pytest

from pytikv.errors import ConnectionFailed
from pytikv.k8s.kubeconfig import Access
from pytikv.k8s.port_forward import PortForwarder
from pytikv.k8s.transport import AsyncHttp, Request


@pytest.fixture
def silent():
    """A socket that listens and never responds."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(20)
        yield listening


def access_to(listening, proxy=None) -> Access:
    address = f"127.0.0.1:{listening.getsockname()[1]}"
    return Access(
        server=f"https://{address}", namespace="shop", source="a test", verify=False, proxy=proxy and proxy + address
    )


@pytest.mark.long
@pytest.mark.parametrize("proxy", [None, "http://", "socks5://"])
def test_a_request_is_cancelled_at_each_step_of_connecting(silent, proxy, recwarn) -> None:
    async def cancel_after(steps: int) -> None:
        http = AsyncHttp(access_to(silent, proxy))
        task = asyncio.create_task(http.send(Request(path="/version", timeout=20)))
        for _ in range(steps):
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        await http.close()

    for steps in range(30):
        asyncio.run(cancel_after(steps))
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []


def test_a_port_forward_is_closed_during_the_tls_handshake(silent) -> None:
    forwarder = PortForwarder(access_to(silent), "shop")
    with pytest.raises(TimeoutError):
        forwarder.check("orders-pd-0.orders-pd-peer.shop", 2379, timeout=0)
    connection, _ = silent.accept()
    with connection:
        connection.settimeout(20)
        assert connection.recv(1 << 16)
        forwarder.close()
        assert connection.recv(1) == b""


def test_a_socks_proxy_that_hangs_up_fails_the_connection(silent) -> None:
    def hang_up() -> None:
        with silent.accept()[0] as connection:
            connection.recv(1 << 16)

    async def main() -> None:
        http = AsyncHttp(access_to(silent, "socks5://"))
        with pytest.raises(ConnectionFailed, match="cannot reach"):
            await asyncio.gather(asyncio.to_thread(hang_up), http.send(Request(path="/version", timeout=20)))
        await http.close()

    asyncio.run(main())
