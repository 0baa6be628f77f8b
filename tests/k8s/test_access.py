"""How clients reach the API server (logins, certificates, a proxy, a service account), and what the server refuses."""

import asyncio
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from pytikv.errors import ConfigError, ConnectionFailed, DeadlineExceeded, ServerError
from pytikv.k8s import AsyncOperatorClient, Forbidden, OperatorClient, Resource, TidbCluster, Unauthorized
from tests.k8s.logins import Review, ask, login
from tests.support.kube.api_server import ApiServer
from tests.support.kube.serving import StreamServer, join
from tests.support.waiting import until


class Namespace(Resource, api_version="v1", is_namespaced=False):
    """A namespace."""


class Backup(Resource, api_version="pingcap.com/v1alpha1"):
    """The tests' API server does not know this kind."""


@pytest.mark.parametrize("version", ["v1", "v1beta1"])
def test_a_login_program_runs_again_when_its_token_is_refused(api: ApiServer, tmp_path: Path, version: str) -> None:
    user = login(tmp_path, version, {"token": "expired"}, {"token": api.TOKEN})
    with OperatorClient(kubeconfig=api.kubeconfig(tmp_path / "config", user)) as k8s:
        assert k8s.resources(Namespace).get("default").name == "default"
        k8s.resources(Namespace).list()
    assert (tmp_path / "runs").read_text() == "2"


def test_a_login_program_may_return_a_certificate(api: ApiServer, tmp_path: Path) -> None:
    old, new = (api.authority.issue(name, organisation="system:masters") for name in ("old", "new"))
    end = "2020-01-01T00:00:00Z"
    user = login(
        tmp_path,
        "v1",
        {"clientCertificateData": old.cert.decode(), "clientKeyData": old.key.decode(), "expirationTimestamp": end},
        {"clientCertificateData": new.cert.decode(), "clientKeyData": new.key.decode()},
    )

    async def who() -> list[str]:
        async with AsyncOperatorClient(kubeconfig=api.kubeconfig(tmp_path / "config", user)) as k8s:
            return [await ask_async(k8s) for _ in range(2)]

    assert asyncio.run(who()) == ["old", "new"]


async def ask_async(k8s: AsyncOperatorClient) -> str:
    return str((await k8s.resources(Review).create(Review())).raw["status"]["userInfo"]["username"])


def test_a_client_certificate_and_acting_as_another(api: ApiServer, tmp_path: Path) -> None:
    cert, key = api.authority.issue("anna", organisation="system:masters").write(tmp_path, "anna")
    user = {"client-certificate": str(cert), "client-key": str(key)}
    with OperatorClient(kubeconfig=api.kubeconfig(tmp_path / "config", user)) as k8s:
        assert ask(k8s) == "anna"
    with OperatorClient(kubeconfig=api.kubeconfig(tmp_path / "config", {**user, "as": "ben"})) as k8s:
        assert ask(k8s) == "ben"


class Proxy(StreamServer):
    """An HTTP proxy that supports only CONNECT and forwards everything to one port."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self._target = port
        self.asked: list[str] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        self.asked.append(head.split()[1].decode())
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await join(reader, writer, self._target)


@pytest.fixture
def proxy(api: ApiServer) -> Iterator[Proxy]:
    with Proxy(api.port) as running:
        yield running


def test_a_proxy_and_another_server_name(api: ApiServer, proxy: Proxy, tmp_path: Path) -> None:
    path = api.kubeconfig(tmp_path / "config")
    content = yaml.safe_load(path.read_text())
    cluster = content["clusters"][0]["cluster"]
    cluster |= {"server": "https://elsewhere:6443", "proxy-url": f"http://127.0.0.1:{proxy.port}"}
    path.write_text(yaml.safe_dump(content))
    with OperatorClient(kubeconfig=path) as k8s, pytest.raises(ConnectionFailed, match="elsewhere"):
        ask(k8s)
    cluster["tls-server-name"] = "kubernetes.example"
    path.write_text(yaml.safe_dump(content))
    with OperatorClient(kubeconfig=path) as k8s:
        assert ask(k8s) == "admin"
    assert set(proxy.asked) == {"elsewhere:6443"}


def test_a_pod_with_few_rights(
    api: ApiServer, k8s: OperatorClient, namespace: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    accounts = f"/api/v1/namespaces/{namespace}/serviceaccounts"
    api.request("POST", accounts, b'{"metadata": {"name": "app"}}')
    answer = api.request("POST", f"{accounts}/app/token", b'{"spec": {"expirationSeconds": 600}}')
    (tmp_path / "token").write_text(json.loads(answer)["status"]["token"])
    (tmp_path / "ca.crt").write_bytes(api.ca.read_bytes())
    (tmp_path / "namespace").write_text(namespace)
    monkeypatch.setattr("pytikv.k8s.kubeconfig.SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(api.port))
    with OperatorClient() as pod:
        assert pod.namespace == namespace
        assert ask(pod) == f"system:serviceaccount:{namespace}:app"
        with pytest.raises(Forbidden, match=f'cannot list resource "tidbclusters" .* namespace "{namespace}"'):
            pod.resources(TidbCluster).list()
        (tmp_path / "token").write_text("expired")
        with pytest.raises(Unauthorized, match=f"service account in {tmp_path}.* have expired") as caught:
            pod.clusters()
        assert isinstance(caught.value, ConfigError)


def test_a_missing_definition_names_the_operator(k8s: OperatorClient) -> None:
    with pytest.raises(ConfigError, match=r"no backups\.pingcap\.com .* install TiDB Operator 1\.6"):
        k8s.resources(Backup).list()


def test_nobody_responds(tmp_path: Path, api: ApiServer) -> None:
    with socket.socket() as silent:
        # The socket is bound, but does not listen.
        silent.bind(("127.0.0.1", 0))
        port = silent.getsockname()[1]
        path = api.kubeconfig(tmp_path / "config")
        path.write_text(path.read_text().replace(api.url, f"https://127.0.0.1:{port}"))
        with OperatorClient(kubeconfig=path) as k8s, pytest.raises(ConnectionFailed, match=f"cannot reach .*:{port}: "):
            k8s.clusters()


class Portal(StreamServer):
    """Responds to every request with an HTML page, like a proxy that requires a login."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 14\r\n\r\n<html></html>\n")


def why_not_synced(informer) -> str:
    with pytest.raises(DeadlineExceeded) as raised:
        informer.wait_synced(0)
    return str(raised.value)


@pytest.mark.long
def test_a_response_that_is_not_kubernetes(tmp_path: Path) -> None:
    config = tmp_path / "config"
    with Portal() as portal:
        cluster = {"name": "c", "cluster": {"server": f"http://127.0.0.1:{portal.port}"}}
        context = {"name": "x", "context": {"cluster": "c"}}
        config.write_text(yaml.safe_dump({"current-context": "x", "clusters": [cluster], "contexts": [context]}))
        with OperatorClient(kubeconfig=config) as k8s:
            for call in (
                k8s.clusters,
                k8s.resources(TidbCluster).list,
                lambda: k8s.resources(TidbCluster).get("x"),
                lambda: list(k8s.resources(TidbCluster).watch(timeout=120)),
            ):
                with pytest.raises(ServerError, match="is not from the Kubernetes API"):
                    call()
            with k8s.informer(TidbCluster) as informer:
                until(lambda: "is not from the Kubernetes API" in why_not_synced(informer), 120)
