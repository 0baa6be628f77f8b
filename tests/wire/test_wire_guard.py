"""The guard of all tests notices faults that a retry hides."""

import socket

import pytest

from pytikv.client.connections.rpcs import RAW_GET
from pytikv.testing.server import ServerProcess
from pytikv.wire.http2 import frames


@pytest.fixture(scope="module")
def server():
    with ServerProcess() as process:
        yield process


def store_channel(client):
    cluster = client._core._backend._cluster
    [store] = cluster.stores.entries()
    return cluster.connections.channel(store.address, cluster.rt.now() + 10)


def test_a_healthy_client_has_no_findings(server, wire_guard) -> None:
    for _ in range(2):
        with server.client() as client:
            client.put(b"k", b"v")
    assert wire_guard.findings(set()) == []


def test_a_malformed_command_is_found_although_the_call_succeeds(server, wire_guard) -> None:
    with server.client() as client:
        client.put(b"k", b"v")

        async def post_garbage() -> None:
            assert (await store_channel(client)).post(RAW_GET.slot, b"\xff", float("inf"), lambda _: None)

        client._rt.run(post_garbage())
        assert client.get(b"k") == b"v"
    assert "protocol error: the request is not a RawGetRequest" in wire_guard.findings(set())


def test_an_invalid_frame_of_another_client_is_found_in_the_log(server, wire_guard) -> None:
    with socket.create_connection(("127.0.0.1", int(server.pd_address.rpartition(":")[2])), timeout=10) as peer:
        peer.sendall(frames.PREFACE + frames.settings_frame({}) + frames.window_update_frame(0, 0))
        while peer.recv(4096):
            pass
    [finding] = wire_guard.findings(set())
    assert "WINDOW_UPDATE by zero" in finding


@pytest.mark.parametrize("has_fault", [False, True])
def test_a_reconnect_is_found_unless_a_fault_explains_it(server, wire_guard, has_fault) -> None:
    with server.client() as client:
        client.put(b"k", b"v")
        if has_fault:
            server.pause()
            server.resume()

        async def cut() -> None:
            (await store_channel(client)).transport.socket.shutdown(socket.SHUT_RDWR)

        client._rt.run(cut())
        assert client.get(b"k") == b"v"
    kinds = [finding.partition(":")[0] for finding in wire_guard.findings(set())]
    assert kinds == ([] if has_fault else ["reconnect without a fault"])
