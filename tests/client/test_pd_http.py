"""Requests to PD's HTTP API: unusual responses, and the route of a cluster in Kubernetes."""

import contextlib
import socket
import types
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.client import keyspaces, kubernetes, pd_http
from pytikv.cluster.certificates import certificate_files, write_certificates
from pytikv.errors import Outcome
from pytikv.rt.caller import CallerRuntime
from tests.support.serving import Serving

pytestmark = [
    pytest.mark.own_server("scripted responses, and our server with certificates"),
    pytest.mark.python_version,
]

OK = b"HTTP/1.1 200 OK\r\n"


def ask(response, post=None):
    """Send a request to a server that returns these bytes and closes the connection."""

    def respond():
        connection, _ = listener.accept()
        with connection:
            request = b""
            while not request.endswith(b"\r\n\r\n" if post is None else b"}"):
                request += connection.recv(4096) or b"}"
            connection.sendall(response)

    async def way(deadline):
        return types.SimpleNamespace(address=f"127.0.0.1:{listener.getsockname()[1]}")

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(60)
        pool.submit(respond)
        with contextlib.closing(CallerRuntime()) as rt:
            cluster = types.SimpleNamespace(rt=rt, pd=types.SimpleNamespace(way=way), route=None)
            return rt.run(pd_http.ask_pd(cluster, pytikv.ClientConfig(), "/path", rt.now() + 60, post=post))


def test_chunks_and_text():
    assert ask(OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\n[1\r\n1\r\n]\r\n0\r\n\r\n") == (200, [1])
    assert ask(b"HTTP/1.1 404 Not Found\r\n\r\nno such page\n") == (404, "no such page")


@pytest.mark.parametrize("response", [b"", b"nonsense\r\n", OK + b"Content-Length: 9\r\n\r\n[1]", OK + b"\r\n" * 600])
@pytest.mark.parametrize(("post", "outcome"), [(None, Outcome.NOT_APPLIED), ({"a": 1}, Outcome.UNDETERMINED)])
def test_a_broken_or_huge_response_leaves_a_change_open(response, post, outcome, monkeypatch):
    monkeypatch.setattr(pd_http, "_MAX_RESPONSE_BYTES", 1000)
    with pytest.raises(pytikv.ConnectionFailed, match=r"/path to PD at 127\.0\.0\.1") as caught:
        ask(response, post)
    assert caught.value.outcome is outcome


@pytest.mark.long
def test_a_cluster_in_kubernetes_uses_the_certificates_of_its_route(tmp_path, monkeypatch):
    async def find_route(rt, target, config, deadline):
        return types.SimpleNamespace(
            endpoints=(server.url.removeprefix("tikv://"),),
            tls=files,
            runtime=lambda rt: rt,
            close=lambda: None,
        )

    write_certificates(str(tmp_path))
    files = pytikv.TLS(**certificate_files(str(tmp_path)))
    monkeypatch.setattr(kubernetes, "find_route", find_route)
    with Serving("2", tls=files) as server:
        keyspaces.create_keyspace("k8s://shop/orders", "new")
        assert [one.name for one in keyspaces.list_keyspaces("k8s://shop/orders")] == ["DEFAULT", "new"]
