"""Simulates TiDB Operator: writes the status that it would write, without the library under test."""

import json
from typing import Any

from tests.support.kube.api_server import ApiServer

MERGE = "application/merge-patch+json"
NOW = "2026-01-01T00:00:00Z"


class SimulatedOperator:
    """Manages the objects of one namespace, but only when the test tells it to."""

    def __init__(self, api: ApiServer, namespace: str) -> None:
        self._api = api
        self._namespace = namespace

    def path(self, group: str, plural: str, name: str) -> str:
        return f"/apis/{group}/v1alpha1/namespaces/{self._namespace}/{plural}/{name}"

    # --- v1 ---

    def write_v1(self, name: str, **status: Any) -> None:
        """Change parts of a TidbCluster's status. In v1 the status is not a subresource."""
        path = self.path("pingcap.com", "tidbclusters", name)
        self._api.request("PATCH", path, json.dumps({"status": status}).encode(), MERGE)

    def settle_v1(self, name: str, pd_url: str = "") -> None:
        """Make a TidbCluster's status match its specification."""
        found = json.loads(self._api.request("GET", self.path("pingcap.com", "tidbclusters", name)))
        spec = found["spec"]
        before = found.get("status", {}).get("tikv", {}).get("stores", {})
        pd, tikv = ({"replicas": 0, "version": None, **spec.get(part, {})} for part in ("pd", "tikv"))
        members = {f"{name}-pd-{n}": self._member(name, n, pd_url) for n in range(pd["replicas"])}
        stores: dict[str, Any] = {str(n + 4): self._store(name, n) for n in range(tikv["replicas"])}
        stores |= {store: None for store in before if store not in stores}
        self.write_v1(
            name,
            clusterID="7",
            pd={"phase": "Normal", "members": members, "image": self._image(spec, pd), **self._pods(pd)},
            tikv={"phase": "Normal", "stores": stores, "image": self._image(spec, tikv), **self._pods(tikv)},
            conditions=[{"type": "Ready", "status": "True", "reason": "Ready", "message": "up and running"}],
        )

    def _member(self, name: str, number: int, url: str) -> dict[str, Any]:
        member = f"{name}-pd-{number}"
        address = url or f"http://{member}.{name}-pd-peer.{self._namespace}.svc:2379"
        return {"name": member, "id": str(number + 1), "clientURL": address, "health": True}

    def _store(self, name: str, number: int) -> dict[str, Any]:
        pod = f"{name}-tikv-{number}"
        host = f"{pod}.{name}-tikv-peer.{self._namespace}.svc"
        return {"id": str(number + 4), "podName": pod, "ip": host, "leaderCount": 1, "state": "Up"}

    @staticmethod
    def _pods(part: dict[str, Any]) -> dict[str, Any]:
        return {"synced": True, "statefulSet": dict.fromkeys(("replicas", "readyReplicas"), part["replicas"])}

    @staticmethod
    def _image(spec: dict[str, Any], part: dict[str, Any]) -> str:
        return f"{part.get('baseImage', '')}:{part['version'] or spec['version']}"

    # --- v2 ---

    def settle_v2(self, name: str, pd_url: str = "") -> None:
        """Make the status of a Cluster's groups match their specifications."""
        url = pd_url or f"http://{name}-pd.{self._namespace}:2379"
        found = json.loads(self._api.request("GET", self.path("core.pingcap.com", "clusters", name)))
        self._write_v2("clusters", name, {"id": "7", "pd": url, "observedGeneration": found["metadata"]["generation"]})
        for plural in ("pdgroups", "tikvgroups"):
            self.settle_group(plural, name)

    def settle_group(self, plural: str, name: str) -> None:
        path = self.path("core.pingcap.com", plural, name)
        if plural == "pdgroups":
            self._api.request("PATCH", path, b'{"spec": {"bootstrapped": true}}', MERGE)
        found = json.loads(self._api.request("GET", path))
        replicas = found["spec"]["replicas"]
        condition = {"status": "True", "reason": "Fine", "message": "", "lastTransitionTime": NOW}
        status = {
            "observedGeneration": found["metadata"]["generation"],
            "version": found["spec"]["template"]["spec"]["version"],
            "selector": "",
            **dict.fromkeys(("replicas", "readyReplicas", "currentReplicas", "updatedReplicas"), replicas),
            "conditions": [{"type": kind, **condition} for kind in ("Ready", "Synced")],
        }
        self._write_v2(plural, name, status)

    def _write_v2(self, plural: str, name: str, status: dict[str, Any]) -> None:
        path = self.path("core.pingcap.com", plural, name) + "/status"
        self._api.request("PATCH", path, json.dumps({"status": status}).encode(), MERGE)
