"""The clients of the Kubernetes API while it closes connections, refuses or is silent. A small server replaces it."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import queue
import ssl
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from pytikv.client.kubernetes import plain_target
from pytikv.errors import ConnectionFailed, Outcome, TikvError
from pytikv.k8s import OperatorClient, Secret, locate
from pytikv.k8s.locate import reach
from pytikv.rt.aio import AioRuntime
from pytikv.rt.tls import load_client_tls
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.tools.doctor.gather import certificates
from pytikv.tools.doctor.site import open_site
from tests.support.kube.certificates import Authority
from tests.support.kube.serving import StreamServer
from tests.support.serving import Serving
from tests.support.waiting import until

Response = tuple[int, dict[str, Any]] | None


class Api(StreamServer):
    """`respond` gets each request line. None closes the connection."""

    def __init__(self, respond: Callable[[str], Response], context: ssl.SSLContext | None = None) -> None:
        super().__init__(context)
        self._respond = respond
        self.requests: list[str] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            self.requests.append(head.decode().partition(" HTTP")[0])
            response = await asyncio.to_thread(self._respond, self.requests[-1])
            if response is None:
                return
            data = json.dumps(response[1]).encode()
            head = b"HTTP/1.1 %d -\r\nRetry-After: 0\r\nContent-Length: %d" % (response[0], len(data))
            writer.write(head + b"\r\n\r\n" + data)


@pytest.fixture
def api_at(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Api]]:
    """Start a server, and make it that of the kubeconfig."""
    monkeypatch.setattr("pytikv.k8s.transport._RETRY_S", 0.0)
    monkeypatch.setattr("pytikv.k8s.transport._PAUSES_AFTER_CLOSE_S", (0.0,) * 3)

    def start(respond: Callable[[str], Response], context: ssl.SSLContext | None = None, **cluster: str) -> Api:
        server = stack.enter_context(Api(respond, context))
        cluster["server"] = f"{'https' if context else 'http'}://127.0.0.1:{server.port}"
        clusters, contexts = [{"name": "c", "cluster": cluster}], [{"name": "c", "context": {"cluster": "c"}}]
        (tmp_path / "config").write_text(
            json.dumps({"current-context": "c", "contexts": contexts, "clusters": clusters})
        )
        monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
        return server

    with contextlib.ExitStack() as stack:
        yield start


def named(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name}}


@pytest.mark.parametrize("fault", [None, (500, {}), (502, {}), (504, {})])
def test_a_read_is_repeated_but_no_write_that_may_have_been_executed(api_at, fault: Response) -> None:
    responses = [fault, fault, (200, named("a")), fault]
    server = api_at(lambda _: responses.pop(0))
    with OperatorClient() as k8s:
        assert k8s.resources(Secret).get("a").name == "a"
        with pytest.raises(TikvError) as caught:
            k8s.resources(Secret).delete("a")
    assert (caught.value.outcome, len(server.requests)) == (Outcome.UNDETERMINED, 4)


def test_a_server_that_closes_every_connection_ends_the_read(api_at) -> None:
    server = api_at(lambda _: None)
    with OperatorClient() as k8s, pytest.raises(ConnectionFailed, match="broke"):
        k8s.resources(Secret).get("a")
    assert len(server.requests) == 4


def test_a_list_whose_pages_expire_starts_again(api_at) -> None:
    def respond(request: str) -> Response:
        if "continue=" in request:
            return 410, {"reason": "Expired", "code": 410}
        if "limit=" in request:
            return 200, {"metadata": {"continue": "next"}, "items": [named("deleted")]}
        return 200, {"metadata": {}, "items": [named("a"), named("b")]}

    server = api_at(respond)
    with OperatorClient() as k8s:
        assert [one.name for one in k8s.resources(Secret).list(labels="app")] == ["a", "b"]
    assert all("labelSelector=app" in request for request in server.requests)


def test_an_intermediate_authority_is_enough(api_at, tmp_path: Path) -> None:
    issuing = Authority("issuing", Authority("root"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*issuing.issue("api", ["127.0.0.1"]).write(tmp_path, "api"))
    api_at(
        lambda _: (200, named("a")), context, **{"certificate-authority-data": base64.b64encode(issuing.pem).decode()}
    )
    with OperatorClient() as k8s:
        assert k8s.resources(Secret).get("a").name == "a"


# --- certificates in a secret -----------------------------------------------------------------------------------------


class Objects:
    """A cluster of operator v2 with TLS, and its secret."""

    def __init__(self, authority: Authority, address: str = "127.0.0.1:1") -> None:
        self.authority, self.address = authority, address
        self.pair = authority.issue("client")
        self.responds = threading.Event()
        self.responds.set()
        self.waiting = queue.Queue[str]()

    def __call__(self, request: str) -> Response:
        if not self.responds.is_set():
            self.waiting.put(request)
            self.responds.wait(60)
        if "/secrets/" in request:
            fields = {"ca.crt": self.authority.pem, "tls.crt": self.pair.cert, "tls.key": self.pair.key}
            return 200, {**named("s"), "data": {key: base64.b64encode(data).decode() for key, data in fields.items()}}
        if "/clusters/" in request:
            status = {"pd": f"https://{self.address}"}
            return 200, {**named("orders"), "spec": {"tlsCluster": {"enabled": True}}, "status": status}
        return 404, {"reason": "NotFound"}


def test_no_key_is_on_the_disk_while_a_client_is_open(api_at, tmp_path: Path, monkeypatch) -> None:
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    api_at(Objects(Authority()))
    with contextlib.closing(reach("shop", "orders")) as route:
        load_client_tls(route.tls).context()
        assert list(temporary.iterdir()) == []
        assert "PRIVATE" not in repr(route.tls) + repr(route.tls.read())


def test_the_connections_of_long_commands_follow_the_secret(api_at, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(locate, "_LOOK_AGAIN_S", 0.01)
    objects = Objects(Authority("old"))
    api_at(objects)

    async def main() -> None:
        async with (
            contextlib.AsyncExitStack() as stack,
            plain_target(rt := AioRuntime(), Target("k8s", namespace="shop", name="orders"), ClientConfig()) as plain,
        ):
            stack.push_async_callback(rt.close)
            tls = load_client_tls(plain.config.replace(gc_interval=None).tls)
            assert tls.context() is tls.context()
            objects.authority = Authority("renewed")
            await asyncio.to_thread(until, lambda: "renewed" in str(tls.context().get_ca_certs()))

    asyncio.run(main())


def test_a_secret_that_cannot_be_used_does_not_replace_the_old_one(api_at, caplog: pytest.LogCaptureFixture) -> None:
    objects = Objects(Authority())
    api_at(objects)
    with contextlib.closing(reach("shop", "orders")) as route:
        before = route.tls.read()
        objects.pair = objects.pair._replace(key=objects.authority.issue("other").key)
        read = route.secret.read_soon()
        until(read.done)
        assert route.tls.read() == before
    assert "TLS key tls.key does not belong to cert tls.crt" in caplog.text


def test_the_collector_may_close_a_client_in_a_thread_that_holds_its_lock(api_at, monkeypatch) -> None:
    monkeypatch.setattr(locate, "_CLOSE_S", 0.0)
    api_at(Objects(Authority()))
    route = reach("shop", "orders")

    def interrupted() -> None:
        with route.secret._lock:
            route.close()

    (thread := threading.Thread(target=interrupted, daemon=True)).start()
    thread.join(10)
    assert not thread.is_alive()


def test_a_renewal_is_loaded_once_the_temporary_folder_works_again(api_at, tmp_path: Path, monkeypatch) -> None:
    objects = Objects(Authority())
    api_at(objects)
    with contextlib.closing(reach("shop", "orders")) as route:
        tls = load_client_tls(route.tls)
        before = tls.context()
        objects.pair = objects.authority.issue("renewed")
        until(route.secret.read_soon().done)
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "later"))
        assert tls.context() is before
        (tmp_path / "later").mkdir()
        assert tls.context() is not before


@pytest.mark.long
def test_the_doctor_connects_with_the_secret_and_reads_its_expiry(api_at, tmp_path: Path) -> None:
    authority = Authority()
    cert, key = authority.issue("server", ["127.0.0.1"]).write(tmp_path, "server")

    async def main() -> Any:
        async with (
            contextlib.AsyncExitStack() as stack,
            plain_target(rt := AioRuntime(), Target("k8s", namespace="shop", name="orders"), ClientConfig()) as plain,
        ):
            stack.push_async_callback(rt.close)
            site = await open_site(*plain)
            try:
                assert (site.raw_error, site.txn_error) == ("", "")
                return await certificates(site, rt.now() + 30)
            finally:
                await site.close()

    with Serving(tls=pytikv.TLS(cert=str(cert), key=str(key))) as server:
        api_at(Objects(authority, server.url.removeprefix("tikv://")))
        assert asyncio.run(main()).own_expires_at is not None


@pytest.mark.long
def test_new_connections_to_tikv_do_not_wait_for_a_silent_api(api_at, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(locate, "_LOOK_AGAIN_S", 0.01)
    authority = Authority()
    cert, key = authority.issue("server", ["127.0.0.1"]).write(tmp_path, "server")
    with Serving(tls=pytikv.TLS(cert=str(cert), key=str(key))) as server:
        objects = Objects(authority, server.url.removeprefix("tikv://"))
        api_at(objects)
        with pytikv.RawClient.connect("k8s://shop/orders", timeout=50) as kv:
            kv.put(b"k", b"v")
            objects.responds.clear()
            try:
                objects.waiting.get(timeout=20)
                cluster = kv._core._backend._cluster
                for store in cluster.stores.entries():
                    cluster.pool.forget(store.address)
                with pytikv.deadline(20):
                    assert kv.get(b"k") == b"v"
                assert objects.waiting.empty()
            finally:
                objects.responds.set()
