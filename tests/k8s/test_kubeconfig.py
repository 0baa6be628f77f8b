"""Address of the API and credentials, read from files."""

import os
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import yaml

from pytikv.errors import ConfigError
from pytikv.k8s import kubeconfig
from pytikv.k8s.kubeconfig import Access, find_access
from tests.support.windows import posix_only


def find_with(environment: dict[str, str], service_account: Path | None = None, **options: Any) -> Access:
    """Find the access with only these environment variables."""
    account = service_account or kubeconfig.SERVICE_ACCOUNT
    with (
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch.object(kubeconfig, "SERVICE_ACCOUNT", account),
    ):
        return find_access(**options)


def write(path: Path, **changes: Any) -> Path:
    content: dict[str, Any] = {
        "current-context": "prod",
        "clusters": [{"name": "c", "cluster": {"server": "https://kube:6443/", "certificate-authority": "ca.pem"}}],
        "users": [{"name": "u", "user": {"token": "hunter2"}}],
        "contexts": [
            {"name": "prod", "context": {"cluster": "c", "user": "u", "namespace": "shop"}},
            {"name": "lost", "context": {"cluster": "gone", "user": "u"}},
        ],
    }
    path.write_text(yaml.safe_dump(content | changes))
    (path.parent / "ca.pem").write_text("PEM")
    return path


def oidc(token: str) -> dict[str, Any]:
    return {"auth-provider": {"name": "oidc", "config": {"id-token": token}}}


def test_the_current_context(tmp_path: Path) -> None:
    access = find_access(kubeconfig=write(tmp_path / "config"))
    assert (access.server, access.namespace, access.ca, access.token) == ("https://kube:6443", "shop", "PEM", "hunter2")
    assert "hunter2" not in repr(access)


def test_several_files_are_merged(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    first = write(tmp_path / "a" / "config", clusters=None, users=[{"name": "u", "user": {"token": "first"}}])
    second = write(tmp_path / "config", **{"current-context": "lost"})
    paths = {"KUBECONFIG": os.pathsep.join(map(str, [first, tmp_path / "missing", second]))}
    access = find_with(paths)
    assert (access.server, access.token) == ("https://kube:6443", "first")


@posix_only("Windows has no /dev/fd")
def test_a_pipe_is_not_skipped(tmp_path: Path) -> None:
    other = write(tmp_path / "config")
    reading, writing = os.pipe()
    with open(reading), open(writing, "w") as pipe:
        pipe.write("users: [{name: u, user: {token: piped}}]")
        pipe.close()
        assert find_with({"KUBECONFIG": f"/dev/fd/{reading}:{other}"}).token == "piped"


def test_a_pod_uses_its_service_account(tmp_path: Path) -> None:
    for name, text in (("token", "t"), ("ca.crt", "PEM"), ("namespace", "shop\n")):
        (tmp_path / name).write_text(text)
    pod = {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "443"}
    access = find_with(pod, service_account=tmp_path)
    assert (access.server, access.namespace, access.token_file) == ("https://[fd00::1]:443", "shop", tmp_path / "token")
    assert find_with(pod, service_account=tmp_path, kubeconfig=write(tmp_path / "c")).token == "hunter2"


def test_a_pod_obeys_kubeconfig(tmp_path: Path) -> None:
    for name in ("token", "ca.crt"):
        (tmp_path / name).write_text("of the pod")
    pod = {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
    access = find_with({**pod, "KUBECONFIG": str(write(tmp_path / "c"))}, service_account=tmp_path)
    assert (access.server, access.context, access.is_in_pod) == ("https://kube:6443", "prod", False)
    assert find_with({**pod, "KUBECONFIG": ""}, service_account=tmp_path).is_in_pod
    with pytest.raises(ConfigError, match=r"no kubeconfig at .*typo; to use the pod's service account"):
        find_with({**pod, "KUBECONFIG": str(tmp_path / "typo")}, service_account=tmp_path)


@pytest.mark.parametrize(
    ("cluster", "is_sent"),
    [
        ({"server": "http://kube:8080"}, False),
        ({"server": "http://127.0.0.1:8080", "proxy-url": "http://proxy:3128"}, False),
        ({"server": "http://127.0.0.1:8080"}, True),
        ({"server": "http://[::1]:8080"}, True),
        ({"server": "https://kube", "proxy-url": "http://proxy:3128"}, True),
    ],
)
def test_credentials_never_leave_the_machine_unencrypted(
    tmp_path: Path, cluster: dict[str, str], is_sent: bool, caplog: pytest.LogCaptureFixture
) -> None:
    login = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": "login"}}
    for user in ({"token": "t"}, {"tokenFile": "t"}, {"username": "u", "password": "p"}, login):
        path = write(tmp_path / "c", clusters=[{"name": "c", "cluster": cluster}], users=[{"name": "u", "user": user}])
        access = find_access(kubeconfig=path)
        assert any([access.token, access.token_file, access.basic, access.login]) == is_sent
    assert ("no credentials are sent" in caplog.text) != is_sent


@pytest.mark.parametrize(
    ("context", "changes", "message"),
    [
        ("prd", {}, r"no context 'prd'; did you mean 'prod'\?"),
        ("lost", {}, "no cluster 'gone'; it has c"),
        (None, {"current-context": ""}, "no current context: name one; it has lost, prod"),
        (None, {"clusters": [{"name": "c", "cluster": {"server": 5}}]}, r"Expected `str`, got `int` - at `\$.clusters"),
        (None, {"clusters": [{"name": "c", "cluster": {"server": "kube"}}]}, "must be a URL, not 'kube'"),
        (
            None,
            {"users": [{"name": "u", "user": {"client-key-data": "?"}}]},
            "client-key-data is not PEM text in base64",
        ),
        (None, {"users": [{"name": "u", "user": {"client-key": "ca.pem"}}]}, "must be given together"),
        (None, {"users": [{"name": "u", "user": {"client-key": "none.pem"}}]}, "none.pem: No such file"),
        (None, {"users": [{"name": "u", "user": {"auth-provider": {}}}]}, "exec plugin"),
        (None, {"users": [{"name": "u", "user": oidc("e30.eyJleHAiOjF9.x")}]}, "id-token is missing or has expired"),
        (None, {"users": [{"name": "u", "user": oidc("no claims")}]}, "id-token is missing or has expired"),
    ],
)
def test_faults_are_named(tmp_path: Path, context: str | None, changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        find_access(context, write(tmp_path / "config", **changes))


def test_no_kubeconfig(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"no kubeconfig at .*missing, and no service account"):
        find_with({"KUBECONFIG": str(tmp_path / "missing")})
    broken = tmp_path / "broken"
    broken.write_text("token: [hunter2")
    with pytest.raises(ConfigError, match=r"is not YAML: .* in line 1") as caught:
        find_access(kubeconfig=broken)
    assert "hunter2" not in str(caught.value)
