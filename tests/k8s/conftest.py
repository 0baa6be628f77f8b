"""One API server for the session; a namespace, a kubeconfig and clients for each test."""

import json
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pytikv.k8s import OperatorClient
from tests.support.kube.api_server import HOME, PATIENCE_S, ApiServer, program
from tests.support.kube.crds_v2 import KINDS, crd
from tests.support.kube.simulated_operator import SimulatedOperator

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
V1 = ("tidbclusters", "tidbmonitors")


def pytest_itemcollected(item: pytest.Function) -> None:
    """The API server needs many seconds to start, so all tests that use it are long."""
    if "api" in item.fixturenames:
        item.add_marker(pytest.mark.long, append=False)


# The servers use CPU time even when they are idle, so they must not outlive the tests of this package.
@pytest.fixture(scope="package")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """A Kubernetes API server that knows the resources of both generations of TiDB Operator."""
    missing = [name for name in ("kube-apiserver", "etcd") if program(name) is None]
    if missing:
        pytest.skip(f"{' and '.join(missing)} not installed: run `make kube`")
    if not (HOME / "crds").is_dir():
        pytest.skip("the CRDs of TiDB Operator are missing, Go makes them: run `make kube`")
    server = ApiServer(tmp_path_factory.mktemp("kube"))
    try:
        server.start()
        for plural in V1:
            text = (HOME / "crds" / f"pingcap.com_{plural}.yaml").read_bytes()
            server.request("POST", CRDS, text, "application/yaml")
        for kind in KINDS:
            server.request("POST", CRDS, json.dumps(crd(kind)).encode())
        _wait_established(server)
        yield server
    finally:
        server.close()


def _is_established(crd: dict[str, Any]) -> bool:
    conditions = crd.get("status", {}).get("conditions") or ()
    return any(one["type"] == "Established" and one["status"] == "True" for one in conditions)


def _wait_established(server: ApiServer) -> None:
    end = time.monotonic() + PATIENCE_S
    while not all(map(_is_established, json.loads(server.request("GET", CRDS))["items"])):
        assert time.monotonic() < end, server.log()
        # There is no event to wait for in another process.
        time.sleep(0.2)


@pytest.fixture
def namespace(api: ApiServer) -> str:
    """A new namespace for this test."""
    namespace = f"t{uuid.uuid4().hex[:12]}"
    api.request("POST", "/api/v1/namespaces", json.dumps({"metadata": {"name": namespace}}).encode())
    return namespace


@pytest.fixture
def kubeconfig(api: ApiServer, namespace: str, tmp_path: Path) -> Path:
    """The administrator's kubeconfig, with the test's namespace."""
    return api.kubeconfig(tmp_path / "kubeconfig", namespace=namespace)


@pytest.fixture
def k8s(kubeconfig: Path) -> Iterator[OperatorClient]:
    """The administrator's client."""
    with OperatorClient(kubeconfig=kubeconfig) as client:
        yield client


@pytest.fixture
def operator(api: ApiServer, namespace: str) -> SimulatedOperator:
    """The test's operator, which acts only when the test tells it to."""
    return SimulatedOperator(api, namespace)
