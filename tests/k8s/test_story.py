"""The Kubernetes examples work together: their commands, variables and probes, on one cluster with API v2.

Every server listens on 127.0.0.1. The pods' own URL reaches the cluster through the option `addresses`.
"""

import contextlib
import gzip
import json
import subprocess
import uuid

import httpx2
import pytest
from moto.server import ThreadedMotoServer

from pytikv.client.regions.features import safe_for_watch_instead
from pytikv.cluster import LocalCluster
from pytikv.k8s.plan import DEFAULT_VERSION
from tests.support.kube.pods import (
    POD_EXAMPLES,
    WHEELS,
    build_image,
    containers_of,
    expanded,
    instructions,
    template_of,
    variables_of,
)
from tests.support.ports import free_port
from tests.support.waiting import until

PATIENCE_S = 300
ADA = {"email": "ada@example.org", "password": "analytical engine"}


def test_a_new_cluster_can_be_watched():
    assert not safe_for_watch_instead(DEFAULT_VERSION.removeprefix("v"), "0" * 40)


def test_the_image_has_a_user_that_kubernetes_knows_not_to_be_root():
    assert int(dict(instructions())["USER"]) > 0


@pytest.mark.parametrize("name", POD_EXAMPLES)
def test_the_pods_need_no_rights_and_listen_where_they_are_scraped(name):
    template, containers = template_of(name), containers_of(name)
    assert template["spec"]["automountServiceAccountToken"] is False
    assert variables_of(containers[0], "pod")["PYTIKV_URL"] == "tikv://orders-pd.shop:2379"
    if port := template.get("metadata", {}).get("annotations", {}).get("prometheus.io/port"):
        command = " ".join(containers[0].get("command") or json.loads(dict(instructions())["CMD"]))
        assert f"0.0.0.0:{port}" in command.replace(" --port ", ":")


def test_two_pods_of_the_follower_have_different_logs():
    (container,) = containers_of("follow")
    assert variables_of(container, "a")["FOLDER"] != variables_of(container, "b")["FOLDER"]


class Pod:
    """A pod of an example. Its ports are replaced by a free one, and its volumes by folders."""

    def __init__(self, node, example):
        self.node, self.example = node, example
        self.name = f"{example}-{uuid.uuid4().hex[:5]}"
        self.template, self.port = template_of(example), str(free_port())
        self.annotations = self.template.get("metadata", {}).get("annotations", {})
        self.container = containers_of(example)[-1]
        self.log = node.folder / f"{self.name}.log"

    def spawn(self, container, command=None):
        variables, image = variables_of(container, self.name), self.node.image
        words = [expanded(word, variables) for word in command or container.get("command") or image.command]
        words = list(map(self._local, words))
        for source in container.get("envFrom", ()):
            variables |= self.node.secrets[source["secretRef"]["name"]]
        variables |= {"PATH": image.path, "HOME": str(self.node.folder), "PYTIKV_ADDRESSES": self.node.addresses}
        with self.log.open("ab") as log:
            process = subprocess.Popen(words, cwd=image.folder, env=variables, stdout=log, stderr=log)
        self.node.stack.enter_context(process)
        self.node.stack.callback(process.kill)
        return process

    def _local(self, word):
        host, colon, last = word.rpartition(":")
        if last == self.annotations.get("prometheus.io/port"):
            word = host + colon + self.port
        return word.replace("0.0.0.0", "127.0.0.1").replace("/export/", f"{self.node.folder}/")

    def complete(self):
        for container in containers_of(self.example):
            assert self.spawn(container).wait(PATIENCE_S) == 0, self.log.read_text()

    def start(self):
        self.process = self.spawn(self.container)
        if "startupProbe" in self.container:
            until(lambda: self.passes("startupProbe"), PATIENCE_S)
        return self

    def passes(self, kind):
        assert self.process.poll() is None, self.log.read_text()
        probe = self.container[kind]
        if "exec" in probe:
            return self.spawn(self.container, probe["exec"]["command"]).wait(PATIENCE_S) == 0
        assert probe["httpGet"]["port"] == self.container["ports"][0]["name"]
        with contextlib.suppress(httpx2.TransportError):
            return self.request("GET", probe["httpGet"]["path"]).is_success
        return False

    def request(self, method, path, **options):
        return self.node.http.request(method, f"http://127.0.0.1:{self.port}{path}", **options)

    def scrape(self):
        return self.request("GET", self.annotations.get("prometheus.io/path", "/metrics")).text

    def stop(self):
        self.process.terminate()
        return self.process.wait(PATIENCE_S)


class Node:
    """What the pods share: the image, the cluster, and a bucket."""

    def __init__(self, stack, folder, binaries):
        self.stack, self.folder = stack, folder
        self.image = build_image(folder)
        self.http = stack.enter_context(httpx2.Client(trust_env=False, timeout=PATIENCE_S))
        cluster = stack.enter_context(LocalCluster(1, 2, binaries, timeout=PATIENCE_S))
        self.addresses = f"orders-pd.shop:2379={cluster.pd.address}"
        s3 = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
        s3.start()
        stack.callback(s3.stop)
        endpoint = f"http://127.0.0.1:{s3.get_host_and_port()[1]}"
        self.http.put(f"{endpoint}/backups").raise_for_status()
        keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_DEFAULT_REGION": "us-east-1"}
        self.secrets = {"backup-s3": keys | {"AWS_ENDPOINT_URL": endpoint, "AWS_EC2_METADATA_DISABLED": "true"}}


def buy_a_desk(shop):
    def send(method, path, **options):
        # On a slow machine, a request can exceed the shop's deadline. Its caller should then repeat it.
        for _ in range(20):
            response = shop.request(method, path, **options)
            if response.status_code not in (503, 504):
                break
        return response

    send("POST", "/customers", json=ADA)
    token = send("POST", "/logins", json=ADA).raise_for_status().json()["token"]
    order = str(uuid.uuid4())
    send(
        "PUT", f"/orders/{order}", json={"sku": "desk"}, headers={"Authorization": f"Bearer {token}"}
    ).raise_for_status()
    return order


@pytest.mark.skipif(not WHEELS.is_dir(), reason="the packages of the Dockerfile are missing: run `make kube`")
@pytest.mark.process
@pytest.mark.long(on_tikv=True)
@pytest.mark.timeout(1500)
def test_from_an_empty_cluster_to_a_shop_with_backups(real_binaries, tmp_path):
    with contextlib.ExitStack() as stack:
        node = Node(stack, tmp_path, real_binaries)
        old_follower = Pod(node, "follow").start()
        early_export = Pod(node, "job")
        assert early_export.spawn(early_export.container).wait(PATIENCE_S) != 0

        Pod(node, "apply").complete()
        shop = Pod(node, "deployment").start()
        assert shop.passes("readinessProbe")
        assert shop.passes("livenessProbe")
        Pod(node, "finish").complete()
        order = buy_a_desk(shop)
        assert "pytikv_build_info" in shop.scrape()
        collector = Pod(node, "maintain").start()

        Pod(node, "job").complete()
        assert json.loads(gzip.decompress((tmp_path / "orders.jsonl.gz").read_bytes()))["id"] == order
        Pod(node, "backup").complete()

        # A rolling update, in which both pods run for a while.
        new_follower = Pod(node, "follow").start()
        assert old_follower.passes("startupProbe")
        assert "tikv_follower_lag_seconds{" in old_follower.scrape()
        assert old_follower.stop() == 0, old_follower.log.read_text()
        assert new_follower.passes("startupProbe")

        until(lambda: "safe point" in collector.log.read_text(), PATIENCE_S)
        assert collector.passes("livenessProbe")
        assert "pytikv_maintain_active{" in collector.scrape()
        assert collector.stop() == 0
        assert " failed: " not in collector.log.read_text()
        shop.stop()
        assert "Traceback" not in shop.log.read_text()
