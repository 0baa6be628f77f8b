"""Local clusters that released versions wrote still start, with all their data.

`samples/format-1.tar.gz` is the folder of a cluster from commit 447a041, without its logs. It has three stores with
API v2, the keyspace `orders`, and two regions. `store-3` was stopped before the last write, which it must get from the
Raft log of the others.

`samples/cluster-0.7.0.json` is the `cluster.json` of a stopped cluster of that version, whose members all have `inner`.

Never write a sample again: add a new sample for each new format.
"""

import json
import shutil
import tarfile
from pathlib import Path

import pytest

import pytikv
from pytikv.cluster import LocalCluster
from tests.backup.running import command

SAMPLES = Path(__file__).with_name("samples")


@pytest.mark.long
@pytest.mark.process
def test_a_cluster_of_format_1_starts(home_of_clusters):
    with tarfile.open(SAMPLES / "format-1.tar.gz") as sample:
        sample.extraction_filter = getattr(tarfile, "data_filter", None)
        sample.extractall(home_of_clusters)
    with LocalCluster(name="shop") as cluster:
        assert sorted(store.id for store in cluster.stores) == [1, 4, 5]
        assert "region-split-keys = 5000" in (home_of_clusters / "shop/store-1/config.toml").read_text()
        assert sorted(region["id"] for region in cluster.launcher.regions()["regions"]) == [2, 8]
        # The raw keys are in region 8.
        cluster.transfer_leader(8, cluster.server("store-3"))
        with cluster.client() as client:
            assert dict(client.scan()) == {b"raw": b"value", b"late": b"missed by store-3"}
        with pytikv.TransactionClient.connect(f"{cluster.url}/orders") as db:
            assert db.snapshot().get(b"order") == b"1"
        with pytikv.TransactionClient.connect(cluster.url) as db:
            with db.begin() as txn:
                txn.put(b"a", txn.get(b"a") + b" again")
            assert dict(db.snapshot().scan()) == {b"a": b"left again", b"z": b"right" * 100}


def test_a_stopped_cluster_of_0_7_is_listed(home_of_clusters):
    (home_of_clusters / "shop").mkdir(parents=True)
    shutil.copy(SAMPLES / "cluster-0.7.0.json", home_of_clusters / "shop/cluster.json")
    listed = json.loads(command("cluster", "ps", "--json").stdout)
    assert listed == {"name": "shop", "running": False, "url": "tikv://127.0.0.1:21023", "stores": 1}
