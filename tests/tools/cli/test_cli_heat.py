"""`pytikv heat` and `pytikv table split` on servers."""

import dataclasses
import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys

import pytest

import pytikv
from pytikv.codec import api
from pytikv.codec.tuples import encode
from pytikv.model import Table
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server import serve
from pytikv.server.pd.state.region_map import RegionMap
from pytikv.server.pd.state.regions import RegionInfo, RegionTree
from pytikv.server.traffic import Traffic
from pytikv.tools.heat import recording
from tests.support.serving import Serving
from tests.support.waiting import until

OWN = pytest.mark.own_server("the test decides when the store reports its traffic")


@dataclasses.dataclass
class Order:
    id: int
    day: int
    text: str = "x" * 200


@pytest.fixture(autouse=True)
def no_reports_by_time(monkeypatch):
    monkeypatch.setattr(serve, "REPORT_S", 1e9)


def heat(run, place, url=None):
    """Return the result for the traffic since the last call."""
    place.server.server.report_traffic(2.0)
    done = run("heat", "--url", url or place.url, "--json")
    assert done.code == 0, done.err
    return done.json()


def hot(result, kind):
    return next(one for one in result["hottest"] if one["kind"] == kind)


def write(db, table, ids):
    db.run(lambda txn: table.put_many(txn, [Order(id, id * 7 % 10) for id in ids]))


@OWN
@pytest.mark.long
@pytest.mark.parametrize("kind", ["served v2", "served v1"])
def test_following_the_advice_spreads_a_hot_end(run, new_place, kind):
    place, prefix = new_place(kind), b"-my app's `\xff/"
    orders, users = Table("order", Order, key="id", index=["day"], prefix=prefix), Table("user", Order, key="id")
    with place.connect() as db:
        write(db, users, [1])
        write(db, orders, range(50))
        first = hot(heat(run, place), "written")
        assert (first["shape"], first["label"]) == ("shared", "user, order")
        for command in re.search("`(.*)`", first["advice"])[1].split("; "):
            assert run(*shlex.split(command)[1:], "--url", place.url, env={"PYTIKV_TABLES": ""}).code == 0
        db.split([prefix + encode(("order", 0, 25))])
        write(db, orders, range(50, 100))
        second = hot(heat(run, place), "written")
        assert (second["shape"], second["label"]) == ("end", "order (rows)")
        assert "the keys from 25 to the end" in second["finding"]
        assert "`shards=16`" in second["advice"]

        sharded = Table("order2", Order, key="id", index=["day"], shards=16)
        write(db, sharded, range(100))
        assert run("table", "split", "order2", "--url", place.url).out == "order2: 33 new regions\n"
        assert run("table", "split", "order2", "--url", place.url, "--json").json()["new_regions"] == []
        write(db, sharded, range(100, 300))
        third = hot(heat(run, place), "written")
        assert (third["shape"], third["label"], third["advice"]) == ("spread", "order2 (rows)", "")


@pytest.mark.long
@OWN
def test_one_round_of_advice_finds_the_hot_table_among_many(run, new_place):
    place = new_place("served v2")
    tables = [Table(name, Order, key="id") for name in "abcde"] + [Table("e", Order, key="id", prefix=b"old/")]
    with pytikv.TransactionClient.connect(place.other_keyspace("shop")) as db:
        for table in tables:
            write(db, table, range(20))
        place.server.server.report_traffic(2.0)
        done = run("heat", "--url", place.url)
        assert "`PYTIKV_KEYSPACE=shop pytikv table split`" in done.out
        assert "the same --url" in done.err
        done = run("table", "split", env={"PYTIKV_URL": place.url, "PYTIKV_KEYSPACE": "shop"})
        assert done.out.splitlines() == [f"{name}: 2 new regions" for name in [*"abcde", "old/e"]]
        write(db, tables[-1], range(50))
    assert hot(heat(run, place), "written")["label"] == "shop: old/e (rows)"


@pytest.mark.long
@OWN
def test_keyspaces_indexes_raw_keys_and_other_keys_are_named(run, new_place):
    place = new_place("served v2")
    shop, orders = place.other_keyspace("shop"), Table("order", Order, key="id", index=["day"], keys="text")
    with pytikv.TransactionClient.connect(shop) as db, place.connect_raw() as raw:
        write(db, orders, range(100))
        db.run(lambda txn: txn.put(b"zone/1", b"x" * 50_000))
        assert run("table", "split", "order", env={"PYTIKV_URL": place.url, "PYTIKV_KEYSPACE": "shop"}).code == 0
        heat(run, place)
        raw.put(b"k", b"x" * 90_000)
        db.snapshot().get(b"zone/1")
        orders.select(day=3).all(db)
        everything, only_shop = heat(run, place), run("heat", "--url", shop, "--json").json()
    assert hot(everything, "written")["label"].startswith("DEFAULT")
    assert "raw keys" in hot(everything, "written")["label"]
    assert hot(only_shop, "read")["label"] == "shop: other keys (such as zone/1)"
    labels = {one["label"] for one in only_shop["columns"][0]["ranges"]}
    assert {"shop: order (index day)", "shop: order (rows)"} <= labels
    assert not any("DEFAULT" in label for label in labels)
    assert (everything["heartbeat_seconds"], everything["notes"]) == (2, [])


@OWN
def test_tables_behind_many_other_keys_are_found_by_their_borders(run, new_place, monkeypatch):
    monkeypatch.setattr("pytikv.model.upkeep.discovery.MAX_OTHER_KEYS", 2)
    place, orders = new_place("served v2"), Table("order", Order, key="id", prefix=b"z")
    with place.connect() as db:
        db.run(lambda txn: [txn.put(b"a%d" % n, b"v") for n in range(5)])
        write(db, orders, [1])
        run("table", "split", "order", "--prefix", "z", "--url", place.url)
        write(db, orders, range(50))
    result = heat(run, place)
    assert hot(result, "written")["parts"] == [{"keyspace": "DEFAULT", "table": "order", "index": None}]
    assert "may have no label" in result["notes"][0]


@OWN
def test_a_range_whose_keys_are_gone_is_named_by_its_keyspace(run, new_place):
    place = new_place("served v2")
    with pytikv.RawClient.connect(place.other_keyspace("cache")) as raw:
        raw.split([b"a", b"b"])
        raw.put(b"a1", b"x" * 5000)
        raw.delete(b"a1")
    written = hot(heat(run, place), "written")
    assert written["label"] == "cache: raw keys"
    assert written["finding"].endswith("the keys from a up to b.")


@OWN
def test_a_cluster_without_transactions(run, new_place):
    place = new_place("served v1ttl")
    with place.connect_raw() as raw:
        raw.split([b"m", b"o"])
        raw.put(b"n", b"x" * 1999)
    written = hot(heat(run, place), "written")
    assert (written["bytes_per_second"], written["start_key"]) == (1000, "m")
    assert "the keys from m up to o." in written["finding"]


@OWN
@pytest.mark.tikv("6.5")
def test_a_pd_that_lists_neither_keyspaces_nor_buckets(run, new_place, monkeypatch):
    regions = recording._regions

    async def with_buckets(*args):
        async for start, end, region in regions(*args):
            yield start, end, region | {"buckets": [region["start_key"], region["end_key"]]}

    monkeypatch.setattr(recording, "_regions", with_buckets)
    place = new_place("served v2")
    with place.connect_raw() as raw:
        # With the four bytes of the keyspace, these are 2,000 bytes.
        raw.put(b"n", b"x" * 1995)
    assert hot(heat(run, place), "written")["bytes_per_second"] == 1000


def test_a_sample_that_fails_leaves_a_gap(run, new_place, monkeypatch, tmp_path):
    sample, attempts = recording.sample, itertools.count()

    async def sometimes(*args):
        attempt = next(attempts)
        if attempt == 1:
            raise pytikv.errors.ConnectionFailed("reset by the test")
        if attempt == 3:
            raise KeyboardInterrupt
        return await sample(*args)

    monkeypatch.setattr(recording, "sample", sometimes)
    words = "--for", "600", "--every", "0.1", "--html", str(tmp_path / "heat.html"), "--json"
    result = run("heat", "--url", new_place("served v2").url, *words).json()
    assert [column["samples"] for column in result["columns"]] == [1, 0, 1]
    assert "reset by the test" in result["notes"][-1]
    assert "reset by the test" in (tmp_path / "heat.html").read_text()


def test_wrong_usage(run, new_place, tmp_path):
    url = new_place("served v2").url
    for words, message in [
        ([], "an embedded store has no regions"),
        (["--url", url, "--html", str(tmp_path / "missing" / "heat.html")], "cannot be written"),
        (["--url", url, "--for", "nan"], "Invalid value for '--for'"),
        (["--url", re.sub(r"(?<=\d)(/.*)?$", "/nowhere", url, count=1)], "could not load keyspace 'nowhere'"),
    ]:
        done = run("heat", *words)
        assert (done.code, message in done.err) == (2, True), done.err


@OWN
@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_the_live_view_ends_with_the_advice_and_the_page(new_place, tmp_path, ending):
    place, path, seen = new_place("served v2"), tmp_path / "heat.html", bytearray()
    with place.connect() as db:
        write(db, Table("order", Order, key="id", index=["day"]), range(50))
    place.server.server.report_traffic(2.0)
    screen, terminal = os.openpty()
    # Tests that run as a background job would pass on that SIGINT is ignored.
    program = "import signal; signal.signal(2, signal.default_int_handler); from pytikv.tools.cli import main; main()"
    command = [sys.executable, "-c", program, "heat", "--url", place.url, "--html", str(path)]
    env = os.environ | {"TERM": "xterm-256color", "COLUMNS": "100", "LINES": "30"}

    def shows(text):
        seen.extend(os.read(screen, 1 << 16))
        return text in seen

    try:
        with subprocess.Popen(command, stdout=terminal, stderr=terminal, env=env) as process:
            try:
                until(lambda: shows(b"order (index day, rows)"), 60)
            finally:
                process.send_signal(ending)
            until(lambda: shows(b"the page is in"), 60)
    finally:
        os.close(screen)
        os.close(terminal)
    assert process.returncode == 0
    assert b"pytikv table split order" in seen
    assert "index day" in path.read_text()


@pytest.mark.long
@pytest.mark.process
@pytest.mark.own_server("the regions exist only in PD")
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory from /proc")
def test_a_hundred_thousand_regions_take_less_than_200_mb(monkeypatch):
    codec = api.v2(0, is_raw=True)
    borders = [b"", *(codec.region_key(codec.encode_key(b"session/%032d" % n)) for n in range(99_999)), b""]
    program = (
        "import atexit, sys; from pytikv.tools.cli import main; "
        "atexit.register(lambda: print(open('/proc/self/status').read(), file=sys.stderr)); main()"
    )
    peers, tree = [metapb.Peer(id=n, store_id=n) for n in (1, 2, 3)], RegionTree()
    for n, (start, end) in enumerate(itertools.pairwise(borders)):
        region = metapb.Region(id=n + 1, start_key=start, end_key=end, peers=peers)
        traffic = Traffic(read_bytes=n % 997, written_bytes=1 << 20 if n == 77_777 else 0)
        tree.put(RegionInfo(region, peers[0], traffic=traffic))
    # Only the pages of a sample have these regions, so that clients still find the store.
    scan = RegionMap.scan
    monkeypatch.setattr(
        RegionMap, "scan", lambda *args: tree.scan(*args[1:]) if args[3:] == (recording._PAGE,) else scan(*args)
    )
    with Serving("2") as server:
        command = [sys.executable, "-c", program, "heat", "--url", server.url, "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
    result = json.loads(done.stdout)
    assert (result["regions"], hot(result, "written")["region_id"]) == (100_000, 77_778)
    assert int(re.search(r"VmHWM:\s+(\d+) kB", done.stderr)[1]) < 200_000


@OWN
def test_the_search_for_names_does_not_make_a_table_look_hot(run, new_place):
    place = new_place("served v2")
    with place.connect() as db:
        write(db, Table("order", Order, key="id"), range(300))
    heat(run, place)
    assert hot(heat(run, place), "read")["bytes_per_second"] < 1024
