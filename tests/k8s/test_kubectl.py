"""Each form of a kubeconfig logs in as the same user with pytikv and with the real kubectl."""

import asyncio
import base64
import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from pytikv.errors import ConfigError
from pytikv.k8s import OperatorClient
from tests.k8s.logins import ask
from tests.support.kube.api_server import ApiServer, program
from tests.support.kube.serving import StreamServer, join

Json = dict[str, Any]
LOGIN = {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "interactiveMode": "Never"}


@pytest.fixture(autouse=True)
def folder(api: ApiServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in a folder with a token file, a certificate and a login program. All three log in as `clerk`."""
    monkeypatch.chdir(tmp_path)
    Path("token").write_text("clerk-token\n")
    api.authority.issue("clerk").write(tmp_path, "clerk")
    output = {"apiVersion": LOGIN["apiVersion"], "kind": "ExecCredential", "status": {"token": "clerk-token"}}
    write_login(f"echo '{json.dumps(output)}'")


def write_login(script: str) -> None:
    Path("login").write_text(f"#!/bin/sh\n{script}\n")
    Path("login").chmod(0o755)


def config(api: ApiServer, user: Json | None = None, **cluster: Any) -> Json:
    ca = base64.encodebytes(api.authority.pem).decode()
    cluster = {"server": api.url, "certificate-authority-data": ca.replace("\n", ""), **cluster}
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "tests",
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": "u", "user": user or {"token": api.TOKEN}}],
        "contexts": [{"name": "tests", "context": {"cluster": "c", "user": "u"}}],
    }


def users(api: ApiServer, content: str | bytes) -> set[str]:
    """Return the users that the API server recognizes when both clients use this file."""
    kubectl = program("kubectl")
    if kubectl is None:
        pytest.skip("kubectl is not installed: run `make kube`")
    Path("config").write_bytes(content.encode() if isinstance(content, str) else content)
    command = [kubectl, "--kubeconfig=config", "auth", "whoami", "--output=jsonpath={.status.userInfo.username}"]
    # KUBERNETES_MASTER replaces the address that kubectl tries if it finds no server in the file.
    environment = {"HOME": str(Path.cwd()), "KUBERNETES_MASTER": api.url}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    with OperatorClient(kubeconfig="config") as k8s:
        return {done.stdout, ask(k8s)}


def with_ca(api: ApiServer, change: Callable[[bytes], object]) -> str:
    ca = change(base64.encodebytes(api.authority.pem))
    return str(yaml.safe_dump(config(api, None, **{"certificate-authority-data": ca})))


ENCODINGS: dict[str, Callable[[ApiServer], str | bytes]] = {
    "wrapped base64": lambda api: with_ca(api, bytes.decode),
    "!!binary": lambda api: with_ca(api, bytes),
    "JSON with tabs": lambda api: json.dumps(config(api), indent="\t"),
    "UTF-16 with CRLF": lambda api: yaml.safe_dump(config(api)).replace("\n", "\r\n").encode("utf-16"),
    "a second document": lambda api: yaml.safe_dump(config(api)) + "---\n",
    "a date as a name": lambda api: yaml.safe_dump(config(api)).replace("tests", "2026-01-01"),
    "empty values": lambda api: yaml.safe_dump(
        config(api, {"token": api.TOKEN, "tokenFile": "", "exec": None}, **{"proxy-url": "", "tls-server-name": ""})
    ),
}


@pytest.mark.parametrize("form", ENCODINGS)
def test_encodings(api: ApiServer, form: str) -> None:
    assert users(api, ENCODINGS[form](api)) == {"admin"}


ADMIN = {"token": ApiServer.TOKEN}
LOGINS: dict[str, tuple[Json, str]] = {
    "a relative login command": ({"exec": LOGIN}, "clerk"),
    "a token wins over exec": ({**ADMIN, "exec": LOGIN}, "admin"),
    "a certificate wins over exec": (
        {"client-certificate": "clerk.crt", "client-key": "clerk.key", "exec": {**LOGIN, "command": "./missing"}},
        "clerk",
    ),
    "a token file wins over a token": ({**ADMIN, "tokenFile": "token"}, "clerk"),
    "a token replaces a missing token file": ({**ADMIN, "tokenFile": "missing"}, "admin"),
    "impersonation": ({**ADMIN, "as": "ben", "as-uid": "7", "as-user-extra": {"example.com/team": ["a"]}}, "ben"),
    "OpenID Connect": (
        {
            "auth-provider": {
                "name": "oidc",
                "config": {"client-id": "k8s", "idp-issuer-url": "ISSUER", "id-token": ApiServer.ID_TOKEN},
            }
        },
        "olga",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("form", LOGINS)
def test_logins(api: ApiServer, form: str) -> None:
    user, name = LOGINS[form]
    content = yaml.safe_dump(config(api, user)).replace("ISSUER", api.url)
    assert users(api, content) == {name}


class Socks(StreamServer):
    """A SOCKS5 proxy that forwards everything to one port."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self._target = port
        self.connections = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        _, methods = await reader.readexactly(2)
        await reader.readexactly(methods)
        writer.write(b"\x05\x00")
        assert await reader.readexactly(10) == b"\x05\x01\x00\x01\x7f\x00\x00\x01" + self._target.to_bytes(2)
        writer.write(b"\x05\x00\x00\x01" + bytes(6))
        self.connections += 1
        await join(reader, writer, self._target)


@pytest.mark.long
def test_a_socks_proxy(api: ApiServer) -> None:
    with Socks(api.port) as proxy:
        content = config(api, None, **{"proxy-url": f"socks5://127.0.0.1:{proxy.port}"})
        assert users(api, yaml.safe_dump(content)) == {"admin"}
    assert proxy.connections >= 2


def test_the_user_sees_what_a_login_program_prints(api: ApiServer, capfd: pytest.CaptureFixture[str]) -> None:
    write_login("echo 'enter the code 1234' >&2; echo 'timed out' >&2; exit 3")
    Path("config").write_text(yaml.safe_dump(config(api, {"exec": LOGIN})))
    with OperatorClient(kubeconfig="config") as k8s, pytest.raises(ConfigError, match="failed with exit code 3"):
        ask(k8s)
    assert capfd.readouterr().err == "enter the code 1234\ntimed out\n"
