"""The example shop: its own tests, its documented command, and two workers on a cluster that loses a leader."""

import contextlib
import json
import re
import shlex
import shutil
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import httpx2
import pytest

from pytikv.cluster import LocalCluster
from tests.project.examples.running import environment
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

GUIDE = (ROOT / "docs" / "howto" / "service.md").read_text()
ADA = {"email": "ada@example.org", "password": "analytical engine"}
PATIENCE_S = 90


@contextlib.contextmanager
def serving(folder, *, workers=1, **variables):
    """Run the guide's command on a free port. Yield an HTTP client and the path of the log."""
    command = shlex.split(re.search(r"^uvicorn .*", GUIDE, re.MULTILINE)[0])
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    command += ["--host", "127.0.0.1", "--port", str(port), "--workers", str(workers)]
    log = folder / "log"
    with (
        log.open("w") as file,
        subprocess.Popen(
            [sys.executable, "-m", *command], cwd=ROOT, env=environment(**variables), stderr=file
        ) as server,
        httpx2.Client(
            base_url=f"http://127.0.0.1:{port}",
            timeout=30,
            trust_env=False,
            verify=False,  # The requests use no TLS, so loading certificates would only take time.
            # A new connection for each request spreads the requests over the workers.
            limits=httpx2.Limits(max_keepalive_connections=0),
        ) as shop,
    ):
        try:
            until(lambda: log.read_text().count("startup complete") == workers or "Traceback" in log.read_text(), 60)
            until(lambda: "Uvicorn running" in log.read_text() or "Traceback" in log.read_text())
            assert "Traceback" not in log.read_text(), log.read_text()
            yield shop, log
        finally:
            server.terminate()
            try:
                server.wait(60)
            finally:
                server.kill()
    assert log.read_text().count("shutdown complete") == workers
    assert "Traceback" not in log.read_text(), log.read_text()


def all_orders(shop):
    found, params = [], {"limit": 10}
    while True:
        page = shop.get("/orders", params=params).raise_for_status().json()
        found += page["rows"]
        if page["cursor"] is None:
            return found
        params["cursor"] = page["cursor"]


@pytest.mark.long(on_tikv=True)
def test_a_copy_passes_its_own_tests(real_binaries, tmp_path):
    shutil.copytree(ROOT / "examples" / "shop", tmp_path / "shop")
    command = [sys.executable, "-m", "pytest", "-q", "shop"]
    command += [f"--pytikv-binaries={real_binaries}"] if real_binaries else []
    # A user who follows the guide has none of these plugins, and loading them is slow.
    command += [f"-pno:{name}" for name in ("hypothesispytest", "xdist", "xdist.looponfail", "timeout", "platformdirs")]
    done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_guide_shows_real_code():
    source = "".join(path.read_text() for path in (ROOT / "examples" / "shop").glob("*.py"))
    excerpts = re.findall(r"^```py\b.*?\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
    assert excerpts
    for excerpt in excerpts:
        assert " ".join(excerpt.split()) in " ".join(source.split())


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_requests_of_the_guide_on_the_embedded_store(tmp_path):
    script, output = re.search(r"```sh\n(SHOP=.*?)```\s+```text[^\n]*\n(.*?)```", GUIDE, re.DOTALL).groups()
    with serving(tmp_path) as (shop, _):
        script = script.replace("http://127.0.0.1:8000", str(shop.base_url).rstrip("/"))
        assert ":8000" not in script
        done = subprocess.run(
            ["sh", "-euc", script], env=environment(no_proxy="127.0.0.1"), capture_output=True, text=True, check=True
        )
    assert re.fullmatch(re.escape("".join(output.split())).replace(r"\.\.\.", ".*"), "".join(done.stdout.split()))


def leader_of_the_data(cluster):
    # Transactional keys of the default keyspace begin with these bytes.
    key = "7800000001"
    regions = cluster.launcher.regions()["regions"]
    (region,) = (one for one in regions if one["start_key"] <= key and (key < one["end_key"] or not one["end_key"]))
    return cluster.leader(region["id"])


def post_credentials(shop, path):
    """Retry after status 503, because on a busy machine the password hash can outlast the request's deadline."""
    responses = []

    def is_served():
        responses.append(shop.post(path, json=ADA))
        return responses[-1].status_code != 503

    until(is_served, PATIENCE_S)
    return responses[-1].raise_for_status().json()


class Buyers:
    """Threads that buy lamps, and repeat each request until they know its result."""

    def __init__(self, shop):
        self._shop = shop
        self.bought = {}
        self.stop = threading.Event()

    def run(self, quantity):
        while not self.stop.is_set():
            id, status = str(uuid4()), 503
            while status in (503, 504):
                status = self._shop.put(f"/orders/{id}", json={"sku": "lamp", "quantity": quantity}).status_code
            assert status == 200
            self.bought[id] = quantity


@pytest.mark.long(on_tikv=True)
def test_stock_and_orders_add_up_although_a_leader_is_killed_under_load(real_binaries, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    (metrics := tmp_path / "metrics").mkdir()
    with (
        LocalCluster(api_version="2", binaries=real_binaries) as cluster,
        serving(tmp_path, workers=2, PYTIKV_URL=cluster.url, PROMETHEUS_MULTIPROC_DIR=str(metrics)) as (shop, log),
    ):
        post_credentials(shop, "/customers")
        shop.headers["Authorization"] = "Bearer " + post_credentials(shop, "/logins")["token"]
        buyers = Buyers(shop)
        with ThreadPoolExecutor(4) as pool:
            threads = [pool.submit(buyers.run, quantity) for quantity in (1, 1, 2, 3)]

            def wait_for_more(count):
                wanted = len(buyers.bought) + count
                until(lambda: len(buyers.bought) >= wanted or any(thread.done() for thread in threads), PATIENCE_S)

            try:
                wait_for_more(12)
                leader_of_the_data(cluster).kill()
                wait_for_more(12)
            finally:
                buyers.stop.set()
        for thread in threads:
            thread.result()

        until(lambda: log.read_text().count('"order confirmed"') >= len(buyers.bought), PATIENCE_S)
        until(lambda: {order["status"] for order in all_orders(shop)} == {"confirmed"}, PATIENCE_S)
        orders = all_orders(shop)
        assert sorted((order["id"], order["quantity"]) for order in orders) == sorted(buyers.bought.items())
        stock = {product["sku"]: product["stock"] for product in shop.get("/products").json()["rows"]}
        assert stock == {"desk": 5, "lamp": 1000 - sum(buyers.bought.values())}
        assert 'method="txn_commit"' in shop.get("/metrics/").text

    lines = [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]
    assert all(line["trace_id"] for line in lines if line["message"].startswith("PUT"))
    confirmed = [line["order"] for line in lines if line["message"] == "order confirmed"]
    assert set(confirmed) == set(buyers.bought)
    assert "UnsupportedByServer" not in log.read_text(), "the job must watch, and not only start again"
    # Only an interruption of the job may repeat a confirmation.
    assert len(confirmed) - len(set(confirmed)) <= log.read_text().count("confirming orders failed")
    conflicts = [line for line in lines if line["logger"] == "pytikv" and line.get("error_code") == "WriteConflict"]
    assert all("gave up" in line["message"] for line in conflicts)
