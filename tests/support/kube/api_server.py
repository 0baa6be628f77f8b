"""A real kube-apiserver with its etcd, as child processes on free loopback ports."""

import base64
import contextlib
import json
import os
import shutil
import ssl
import subprocess
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from tests.support.kube.certificates import Authority
from tests.support.paths import ROOT
from tests.support.ports import free_port

HOME = ROOT / ".cache" / "kube"
PATIENCE_S = 500.0
"""The limit of each wait. It only ends a hang: beside other work, a start can take minutes."""


def program(name: str) -> str | None:
    """Return the path of `kube-apiserver`, `etcd` or `kubectl`, or None if it is not installed."""
    return shutil.which(name, path=f"{HOME / 'env' / 'bin'}{os.pathsep}{os.environ['PATH']}")


def _base64(data: str | bytes) -> str:
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


class ApiServer:
    """`start`, `kill` and `stop` affect the API server. The data stays in etcd until `close`."""

    TOKEN = "token-of-the-administrator"
    ID_TOKEN = "e30.eyJleHAiOjQxMDI0NDQ4MDB9.x"
    """A token of the user `olga` in the format of OpenID Connect. It expires in 2100."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority("kubernetes")
        self.port, self.etcd_port, peer_port = free_port(), free_port(), free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.ca = folder / "ca.crt"
        self.ca.write_bytes(self.authority.pem)
        self.tokens = folder / "tokens.csv"
        self.tokens.write_text(f'{self.TOKEN},admin,1,"system:masters"\nclerk-token,clerk,2\n{self.ID_TOKEN},olga,3\n')
        hosts = ["127.0.0.1", "localhost", "kubernetes.example"]
        self._cert, self._key = self.authority.issue("kubernetes", hosts).write(folder, "server")
        self._log = open(folder / "log", "w+b")  # noqa: SIM115  # closed by close()
        self._context = ssl.create_default_context(cafile=self.ca)
        self._process: subprocess.Popen[bytes] | None = None
        client, peer = f"http://127.0.0.1:{self.etcd_port}", f"http://127.0.0.1:{peer_port}"
        self._etcd = self._run(
            "etcd",
            f"--data-dir={folder / 'etcd'}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
            "--unsafe-no-fsync",
            "--max-txn-ops=10000",
            "--max-request-bytes=33554432",
            "--log-level=error",
        )

    def _run(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        path = program(name)
        assert path is not None
        return subprocess.Popen([path, *arguments], stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log)

    def launch(self) -> None:
        """Start the process without waiting for it."""
        self._process = self._run(
            "kube-apiserver",
            f"--etcd-servers=http://127.0.0.1:{self.etcd_port}",
            f"--secure-port={self.port}",
            "--bind-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.folder}",
            f"--tls-cert-file={self._cert}",
            f"--tls-private-key-file={self._key}",
            f"--client-ca-file={self.ca}",
            f"--service-account-key-file={self._key}",
            f"--service-account-signing-key-file={self._key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--authorization-mode=RBAC",
            f"--token-auth-file={self.tokens}",
            f"--kubelet-client-certificate={self._cert}",
            f"--kubelet-client-key={self._key}",
            f"--kubelet-certificate-authority={self.ca}",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--disable-admission-plugins=ServiceAccount",
            "--feature-gates=WatchList=false",  # it needs an etcd of 3.4.25 or later
        )

    def start(self) -> None:
        """Start the process and wait until it is ready."""
        self.launch()
        end = time.monotonic() + PATIENCE_S
        while not self._is_ready():
            assert self._process is not None
            assert self._process.poll() is None, self.log()
            assert time.monotonic() < end, self.log()
            time.sleep(0.1)  # no event to wait for in another process

    def _is_ready(self) -> bool:
        with contextlib.suppress(urllib.error.URLError, ConnectionError):
            try:
                return self.request("GET", "/readyz") == b"ok"
            except urllib.error.HTTPError as response:
                response.close()
        return False

    def request(self, method: str, path: str, body: bytes | None = None, kind: str = "application/json") -> bytes:
        """Send a request as the administrator, without the library under test."""
        headers = {"Authorization": f"Bearer {self.TOKEN}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body, headers, method=method)
        with urllib.request.urlopen(request, timeout=PATIENCE_S, context=self._context) as answer:
            found: bytes = answer.read()
        return found

    def grant(self, namespace: str, *resources: str, names: Sequence[str] = ()) -> None:
        """Give the user `clerk` all permissions for resources such as `GROUP/PLURAL`, and wait until they apply."""
        parts = [one.split("/", 1) for one in resources]
        rights = {"verbs": ["*"], "resourceNames": names}
        rules = [{"apiGroups": [group], "resources": [plural], **rights} for group, plural in parts]
        name = {"name": f"clerk-{uuid.uuid4().hex}"}
        path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}"
        self.request("POST", f"{path}/roles", json.dumps({"metadata": name, "rules": rules}).encode())
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", **name}
        binding = {"metadata": name, "roleRef": role, "subjects": [{"kind": "User", "name": "clerk"}]}
        self.request("POST", f"{path}/rolebindings", json.dumps(binding).encode())
        wanted = {"namespace": namespace, "verb": "get", "group": parts[0][0], "resource": parts[0][1]}
        wanted["name"] = names[0] if names else ""
        review = json.dumps({"spec": {"user": "clerk", "resourceAttributes": wanted}}).encode()
        end, path = time.monotonic() + PATIENCE_S, "/apis/authorization.k8s.io/v1/subjectaccessreviews"
        while not json.loads(self.request("POST", path, review))["status"]["allowed"]:
            assert time.monotonic() < end, self.log()

    def store(self, objects: Mapping[str, bytes]) -> None:
        """Write objects directly into etcd, by their paths below /registry. This is fast for thousands of objects."""
        puts = [
            {"requestPut": {"key": _base64(f"/registry/{path}"), "value": _base64(objects[path])}} for path in objects
        ]
        assert self._ask_etcd("txn", {"success": puts})["succeeded"]

    def forget(self, prefix: str) -> None:
        """Delete everything below a path in etcd."""
        first = f"/registry/{prefix}"
        ends = {"key": _base64(first), "range_end": _base64(first[:-1] + chr(ord(first[-1]) + 1))}
        self._ask_etcd("deleterange", ends)

    def _ask_etcd(self, method: str, body: dict[str, Any]) -> dict[str, Any]:
        url = f"http://127.0.0.1:{self.etcd_port}/v3/kv/{method}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=PATIENCE_S) as answer:
            found: dict[str, Any] = json.load(answer)
        return found

    def kill(self) -> None:
        """Kill the API server, as in a crash."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(PATIENCE_S)

    def close(self) -> None:
        self.kill()
        self._etcd.kill()
        self._etcd.wait(PATIENCE_S)
        self._log.close()

    def log(self) -> str:
        return (self.folder / "log").read_bytes()[-3000:].decode(errors="replace")

    def kubeconfig(self, path: Path, user: dict[str, Any] | None = None, namespace: str = "default") -> Path:
        """Write a kubeconfig with one context, `tests`."""
        content = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "tests",
            "clusters": [{"name": "c", "cluster": {"server": self.url, "certificate-authority": str(self.ca)}}],
            "users": [{"name": "u", "user": user or {"token": self.TOKEN}}],
            "contexts": [{"name": "tests", "context": {"cluster": "c", "user": "u", "namespace": namespace}}],
        }
        path.write_text(yaml.safe_dump(content))
        return path
