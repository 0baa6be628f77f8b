"""Deleting a cluster keeps its data unless the user asks to delete the data, and the output says what happens."""

import json
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from pytikv.errors import ConfigError, InvalidArgument
from pytikv.k8s import AlreadyExists, Cluster, Forbidden, NotFound, OperatorClient, TidbCluster
from pytikv.k8s.resource import PersistentVolume, PersistentVolumeClaim
from pytikv.tools.cli.app import app
from tests.support.kube.api_server import ApiServer
from tests.support.kube.flaky_front import FlakyFront


def add_volume(k8s: OperatorClient, claim: str, labels: dict[str, str], policy: str | None = "Delete") -> None:
    """Create a claim as the operator does. Without a policy, the claim has no volume yet."""
    spec: dict[str, Any] = {"accessModes": ["ReadWriteOnce"]}
    name = f"{k8s.namespace}-{claim}"
    if policy is not None:
        source = {"csi": {"driver": "disks.example.com", "volumeHandle": name}, "capacity": {"storage": "1Gi"}}
        volume = {"metadata": {"name": name}, "spec": {**spec, **source, "persistentVolumeReclaimPolicy": policy}}
        k8s.resources(PersistentVolume).create(PersistentVolume(volume))
        spec["volumeName"] = name
    spec["resources"] = {"requests": {"storage": "1Gi"}}
    raw = {"metadata": {"name": claim, "labels": labels}, "spec": spec}
    k8s.resources(PersistentVolumeClaim).create(PersistentVolumeClaim(raw))


def policy(k8s: OperatorClient, claim: str) -> str:
    volume = k8s.resources(PersistentVolume).get(f"{k8s.namespace}-{claim}")
    return str(volume.raw["spec"]["persistentVolumeReclaimPolicy"])


def claims(k8s: OperatorClient) -> set[str]:
    return {one.name for one in k8s.resources(PersistentVolumeClaim).list() if not one.metadata.deletion_timestamp}


def of_v1(instance: str, component: str) -> dict[str, str]:
    labels = {"managed-by": "tidb-operator", "instance": instance, "component": component}
    return {f"app.kubernetes.io/{name}": value for name, value in labels.items()}


def of_v2(cluster: str) -> dict[str, str]:
    return {"pingcap.com/managed-by": "tidb-operator", "pingcap.com/cluster": cluster}


def test_v2_retains_the_volumes_first(k8s: OperatorClient) -> None:
    k8s.create_tikv_cluster("orders", operator="v2")
    for claim, cluster in (("pd", "orders"), ("tikv", "orders"), ("other", "orders-test")):
        add_volume(k8s, claim, of_v2(cluster))
    add_volume(k8s, "pending", of_v2("orders"), None)
    k8s.delete("orders")
    assert [policy(k8s, claim) for claim in ("pd", "tikv", "other")] == ["Retain", "Retain", "Delete"]
    assert k8s.clusters() == []


@pytest.mark.long
@pytest.mark.parametrize("may_list_claims", [False, True])
def test_v2_is_not_deleted_if_the_volumes_cannot_be_retained(
    api: ApiServer, k8s: OperatorClient, namespace: str, tmp_path: Path, may_list_claims: bool
) -> None:
    k8s.create_tikv_cluster("orders", operator="v2")
    add_volume(k8s, "tikv", of_v2("orders"))
    api.grant(namespace, "core.pingcap.com/*", *["/persistentvolumeclaims"] * may_list_claims)
    with OperatorClient(kubeconfig=api.kubeconfig(tmp_path / "clerk", {"token": "clerk-token"}, namespace)) as clerk:
        with pytest.raises(Forbidden, match=r"was not deleted.*cannot \w+ resource \"persistentvolume.*--delete-data"):
            clerk.delete("orders")
        assert not k8s.cluster("orders").is_deleting
        clerk.delete("orders", delete_data=True)
    assert (k8s.clusters(), policy(k8s, "tikv")) == ([], "Delete")


def test_v1_deletes_only_its_own_claims_and_only_on_request(k8s: OperatorClient) -> None:
    own = {"pd-orders-pd-0": of_v1("orders", "pd"), "tikv-raft-orders-tikv-12": of_v1("orders", "tikv")}
    others = {
        "tidbmonitor-orders-monitor-0": of_v1("orders", "monitor"),
        "tikv-old-orders-tikv-0": of_v1("old-orders", "tikv"),
        "tikv-more-tikv-0": of_v1("orders", "tikv"),
        # The manifest of this claim was copied with the label.
        "tikv-new-orders-tikv-0": of_v1("orders", "tikv"),
        "data-orders-tikv-123456": of_v1("orders", "tikv") | of_v2("orders"),
    }
    for claim, labels in (own | others).items():
        add_volume(k8s, claim, labels, None)
    for delete_data, left in ((False, own | others), (True, others)):
        k8s.create_tikv_cluster("orders", reuse_volumes=True)
        volumes = [{"name": "raft", "storageSize": "1Gi"}]
        k8s.resources(TidbCluster).patch("orders", {"spec": {"tikv": {"storageVolumes": volumes}}})
        k8s.delete("orders", delete_data=delete_data)
        assert claims(k8s) == set(left)


def test_v1_deletes_nothing_without_permission_to_delete_the_claims(
    api: ApiServer, k8s: OperatorClient, tmp_path: Path
) -> None:
    k8s.create_tikv_cluster("orders")
    add_volume(k8s, "pd-orders-pd-0", of_v1("orders", "pd"), None)

    def fault(request: str) -> dict[str, Any] | None:
        return {"code": 403} if request.startswith("DELETE") and "persistentvolumeclaims" in request else None

    with (
        FlakyFront(api, fault) as front,
        OperatorClient(kubeconfig=front.kubeconfig(tmp_path, k8s.namespace)) as clerk,
        pytest.raises(Forbidden),
    ):
        clerk.delete("orders", delete_data=True)
    assert len(k8s.clusters()) == 1


def test_a_new_cluster_starts_on_kept_volumes_only_on_request(k8s: OperatorClient) -> None:
    add_volume(k8s, "tikv-orders-tikv-4", of_v1("orders", "tikv"), None)
    with pytest.raises(InvalidArgument, match=r"claims tikv-orders-tikv-4\. .* pass reuse_volumes=True"):
        k8s.create_tikv_cluster("orders", version="v6.5.12")
    assert k8s.clusters() == []
    k8s.create_tikv_cluster("other")
    k8s.create_tikv_cluster("orders", reuse_volumes=True)
    with pytest.raises(AlreadyExists):
        k8s.create_tikv_cluster("orders")
    # The claim stays for a while after its deletion.
    k8s.delete("orders", delete_data=True)
    k8s.create_tikv_cluster("orders")


def test_the_command_needs_the_option_if_it_may_not_look_for_kept_volumes(
    api: ApiServer, k8s: OperatorClient, tmp_path: Path
) -> None:
    def fault(request: str) -> dict[str, Any] | None:
        return {"code": 403} if "persistentvolumeclaims" in request else None

    with FlakyFront(api, fault) as front:
        runner = CliRunner(env={"KUBECONFIG": str(front.kubeconfig(tmp_path, k8s.namespace))})
        words = ["k8s", "create", "orders"]
        refused = runner.invoke(app, words)
        assert (refused.exit_code, k8s.clusters()) == (1, [])
        assert "add --reuse-volumes" in refused.stderr
        assert runner.invoke(app, [*words, "--reuse-volumes"]).exit_code == 0
    assert len(k8s.clusters()) == 1


@pytest.mark.parametrize("name", [".", "..", "", None, "orders/status", "%2e"])
def test_a_name_never_selects_more_than_one_object(k8s: OperatorClient, api: ApiServer, name: Any) -> None:
    k8s.create_tikv_cluster("orders")
    clusters = k8s.resources(TidbCluster)
    for call in (k8s.delete, k8s.cluster, clusters.delete, clusters.get, lambda name: clusters.patch(name, {})):
        with pytest.raises(InvalidArgument):
            call(name)
    if name:
        with pytest.raises(InvalidArgument, match="namespace"):
            k8s.resources(TidbCluster, namespace=name).list()
    assert [state.name for state in k8s.clusters()] == ["orders"]
    assert json.loads(api.request("GET", f"/api/v1/namespaces/{k8s.namespace}"))["status"]["phase"] == "Active"


def test_only_true_gives_up_the_data(k8s: OperatorClient) -> None:
    k8s.create_tikv_cluster("orders", operator="v2")
    with pytest.raises(InvalidArgument, match="delete_data must be True or False, not 'false'"):
        k8s.delete("orders", delete_data="false")
    assert len(k8s.clusters()) == 1


def test_a_name_that_both_operators_use_is_not_deleted(k8s: OperatorClient) -> None:
    k8s.create_tikv_cluster("orders")
    k8s.resources(Cluster).create(Cluster({"metadata": {"name": "orders"}, "spec": {}}))
    with pytest.raises(InvalidArgument, match="both versions"):
        k8s.delete("orders")
    assert len(k8s.clusters()) == 2


def test_a_pod_with_a_default_kubeconfig_deletes_nothing(
    api: ApiServer, k8s: OperatorClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    k8s.create_tikv_cluster("orders")
    for name, text in (("token", api.TOKEN), ("ca.crt", api.ca.read_text()), ("namespace", k8s.namespace)):
        (tmp_path / name).write_text(text)
    monkeypatch.setattr("pytikv.k8s.kubeconfig.SERVICE_ACCOUNT", tmp_path)
    pod = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(api.port), "HOME": str(tmp_path)}
    for name, value in {**pod, "KUBECONFIG": ""}.items():
        monkeypatch.setenv(name, value)
    (tmp_path / ".kube").mkdir()
    default = api.kubeconfig(tmp_path / ".kube" / "config")
    with OperatorClient() as in_pod, pytest.raises(ConfigError, match=r"was not deleted.*\.kube/config"):
        in_pod.delete("orders")
    default.unlink()
    with OperatorClient() as in_pod:
        in_pod.delete("orders")
    assert k8s.clusters() == []


def test_a_stopped_cluster_must_be_started_before_it_is_deleted(k8s: OperatorClient) -> None:
    k8s.create_tikv_cluster("orders", operator="v2")
    k8s.resources(Cluster).patch("orders", {"spec": {"suspendAction": {"suspendCompute": True}}})
    with pytest.raises(InvalidArgument, match=r"was not deleted.*suspendCompute to false"):
        k8s.delete("orders")
    k8s.resources(Cluster).patch("orders", {"spec": {"suspendAction": {"suspendCompute": False}}})
    k8s.delete("orders")


@pytest.mark.long
def test_a_paused_cluster_is_reported_until_it_is_gone(k8s: OperatorClient, api: ApiServer, kubeconfig: Path) -> None:
    k8s.create_tikv_cluster("orders", operator="v2")
    k8s.resources(Cluster).patch("orders", {"metadata": {"finalizers": ["core.pingcap.com/finalizer"]}})
    k8s.pause("orders")
    environment = {"KUBECONFIG": str(kubeconfig)}
    done = CliRunner().invoke(app, ["k8s", "delete", "orders", "--yes", "--for-good", "--json"], env=environment)
    where = {"namespace": k8s.namespace, "name": "orders", "context": "tests", "server": api.url}
    assert json.loads(done.stdout) == {**where, "deleted": False, "deleting": True}
    state = k8s.cluster("orders")
    assert (state.is_deleting, state.is_paused, state.waits_for) == (True, False, ("the cluster is being deleted",))
    assert "deleting" in CliRunner().invoke(app, ["k8s", "ls"], env=environment).stdout
    with pytest.raises(NotFound, match="is being deleted"):
        k8s.wait_ready("orders", 30)


@pytest.mark.parametrize(
    ("generation", "options", "fate"),
    [
        ("v1", [], "claims are kept"),
        ("v2", ["--for-good"], "set to Retain, but NO CLUSTER CAN START"),
        ("v2", ["--delete-data"], "data will be DELETED"),
    ],
)
def test_the_prompt_names_the_server_and_the_fate_of_the_data(
    api: ApiServer,
    k8s: OperatorClient,
    kubeconfig: Path,
    monkeypatch: pytest.MonkeyPatch,
    generation: Any,
    options: list[str],
    fate: str,
) -> None:
    k8s.create_tikv_cluster("orders", operator=generation)
    monkeypatch.setattr("pytikv.tools.cli.confirmation._is_interactive", lambda: True)
    done = CliRunner().invoke(app, ["k8s", "delete", "orders", *options], "n\n", {"KUBECONFIG": str(kubeconfig)})
    assert fate in done.stderr
    assert f"namespace {k8s.namespace}, using context tests at {api.url}?" in done.stderr
    assert (done.exit_code, len(k8s.clusters())) == (1, 1)
