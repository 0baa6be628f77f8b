"""Stores tell PD what was written and read in each region, and `doctor` finds a hot one."""

import asyncio
import json
import urllib.request

import pytest

import pytikv
from pytikv.server import serve
from pytikv.server.pd.http.regions import _HOT_FROM
from pytikv.server.raftstore import pd_worker
from pytikv.server.traffic import Traffic
from pytikv.tools.doctor import gather
from tests.support import served_stores
from tests.support.command_line import run, url
from tests.support.serving import Serving
from tests.support.waiting import until, until_async

__all__ = ["run", "url"]

VALUE = b"v" * 1000


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(serve, "REPORT_S", 1e9)
    with Serving("2") as serving:
        yield serving


def page(server, path):
    with urllib.request.urlopen(f"{server.url.replace('tikv', 'http')}/pd/api/v1/{path}") as response:
        return json.load(response)


def reported(server):
    """Return the traffic since the last call."""
    server.server.report_traffic(2.0)
    regions = page(server, "regions")["regions"]
    return Traffic(*(sum(region[name] for region in regions) for name in Traffic._fields))


def test_every_way_to_read_and_write_is_counted(server):
    with server.connect() as raw, pytikv.TransactionClient.connect(server.url) as db:
        writes = {
            "put": lambda: [raw.put(key, VALUE) for key in (b"a", b"b")],
            "batch_put": lambda: raw.batch_put({b"a": VALUE, b"b": VALUE}),
            "commit": lambda: db.run(lambda txn: [txn.put(key, VALUE) for key in (b"a", b"b")]),
        }
        reads = {
            "raw get": lambda: [raw.get(key) for key in (b"a", b"b", b"missing")],
            "raw batch_get": lambda: raw.batch_get([b"a", b"b", b"missing"]),
            "raw scan": lambda: list(raw.scan()),
            "get": lambda: [db.snapshot().get(key) for key in (b"a", b"b", b"missing")],
            "batch_get": lambda: db.snapshot().batch_get([b"a", b"b", b"missing"]),
            "scan": lambda: list(db.snapshot().scan()),
        }
        for name, call in writes.items():
            call()
            traffic = reported(server)
            assert (2000 < traffic.written_bytes < 2400, traffic.read_bytes) == (True, 0), name
        # The second time, gets take the fast path.
        for name, call in [*reads.items()] * 2:
            call()
            traffic = reported(server)
            assert (2000 < traffic.read_bytes < 2100, traffic.read_keys) == (True, 2), name
        raw.delete(b"a")
        raw.batch_delete([b"b", b"c"])
        assert reported(server).written_keys == 3
    assert reported(server) == Traffic()


def test_a_late_report_is_scaled_to_the_interval():
    assert Traffic(900, 500, 30, 10).since(Traffic(100, 100, 10, 10), 8.0) == Traffic(200, 100, 5, 0)


def test_a_server_reports_by_itself(monkeypatch):
    monkeypatch.setattr(serve, "REPORT_S", 0.01)
    monkeypatch.setattr(serve, "_BACKGROUND_S", 0.05)
    with Serving("2") as server, server.connect() as raw:
        until(lambda: raw.put(b"k", VALUE) or any(region.traffic.written_bytes for region in server.server.pd.regions))
        until(lambda: not any(region.traffic.written_bytes for region in server.server.pd.regions))


@pytest.mark.long
def test_the_leader_of_a_replicated_region_reports_traffic_and_its_end(tmp_path, monkeypatch):
    monkeypatch.setattr(pd_worker, "REPORT_S", 1)
    monkeypatch.setattr(pd_worker, "_ALL_S", 1e9)

    async def test(cluster):
        regions = cluster.pd.pd.regions
        async with pytikv.AsyncRawClient.connect(cluster.url) as raw, asyncio.timeout(60):
            while not any(one.traffic.written_bytes and one.traffic.read_bytes and one.interval_s for one in regions):
                await raw.put(b"k", VALUE)
                await raw.get(b"k")
                await asyncio.sleep(0.05)
        await until_async(lambda: not any(one.traffic.written_bytes or one.traffic.read_bytes for one in regions))

    served_stores.run(test, tmp_path)


def read_much(server):
    with server.connect() as raw:
        raw.put(b"k", b"v" * 499_995)
        for _ in range(8):
            raw.get(b"k")
    reported(server)


def test_hot_regions_and_stores_have_rates(server):
    read_much(server)
    ((store_id, store),) = page(server, "hotspot/regions/read")["as_leader"].items()
    assert [(one["flow_bytes"], one["flow_keys"]) for one in store["statistics"]] == [(2_000_000, 4)]
    assert page(server, "hotspot/stores")["bytes-write-rate"] == {store_id: 250_000}


@pytest.mark.long
@pytest.mark.parametrize("is_listed", [True, False])
def test_doctor_finds_a_hot_region_even_if_pd_lists_none(server, run, monkeypatch, is_listed):
    if not is_listed:
        monkeypatch.setitem(_HOT_FROM, "read", (1e18, 1e18))
    read_much(server)
    checks = run("doctor", "--url", server.url, "--json").json()["checks"]
    (check,) = (check for check in checks if check["check"] == "hotspots")
    assert "100% of the read traffic of hot regions: 2.0 MB/s, on store" in json.dumps(check)
    assert "pytikv heat" in json.dumps(check)


def test_doctor_does_not_believe_the_last_figure_of_a_region_on_an_idle_store():
    regions = [{"id": id, "leader": {"store_id": id}, "written_bytes": 600 << 20} for id in (1, 2)]
    found = gather._busy_regions("write", {"regions": regions}, 60.0, {1: 0.0, 2: 50 << 20})
    assert [(one.region_id, one.bytes_rate, one.share) for one in found] == [(2, 10 << 20, 1.0)]
