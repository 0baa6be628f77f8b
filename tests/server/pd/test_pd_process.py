"""A PD process with stores that join by gRPC and execute its orders, also over restarts."""

import asyncio

import pytest

from pytikv.errors import ConfigError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.config import PdProcessConfig, gather_config
from pytikv.server.pd.scheduling.cluster_view import Schedule
from pytikv.wire.errors import RpcError, Status


def voters(cluster, region_id: int) -> set[int]:
    return {peer.store_id for peer in cluster.regions[region_id].peers if peer.role == metapb.Voter}


def test_three_stores_join_and_share_the_first_region(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(3)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: voters(cluster, region_id) == set(stores))
        _, shown = await cluster.http("stores")
        assert [one["store"]["state_name"] for one in shown["stores"]] == ["Up"] * 3
        assert (await cluster.http("regions/check/miss-peer"))[1]["count"] == 0
        # Requested orders are sent in the same way.
        wanted = {"name": "transfer-leader", "region_id": region_id, "to_store_id": stores[2]}
        assert await cluster.http("operators", "POST", wanted) == (200, "The operator is created.")
        await cluster.until(lambda: cluster.leaders[region_id] == stores[2])

    run(body)


def test_scattered_regions_are_led_by_different_stores(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(3)]
        (whole,) = cluster.regions
        await cluster.until(lambda: voters(cluster, whole) == set(stores))
        await cluster.until(lambda: cluster.leaders[whole] == stores[0])
        region = cluster.regions[whole]
        for region_id, start, end in ((whole, b"", b"h"), (901, b"h", b"p"), (902, b"p", b"")):
            part = metapb.Region.FromString(region.SerializeToString())
            part.id, part.start_key, part.end_key = region_id, start, end
            part.region_epoch.version += 2
            cluster.regions[region_id], cluster.leaders[region_id] = part, stores[0]
        cluster.report(stores[0])
        await cluster.until(lambda: len(cluster.process.pd.regions) == 3)
        answer = await cluster.call("ScatterRegion", regions_id=[whole, 901, 902, 999], group="g")
        assert (answer.finished_percentage, list(answer.failed_regions_id)) == (75, [999])
        await cluster.until(lambda: set(cluster.leaders.values()) == set(stores))
        for region_id in (whole, 901, 902):
            for _ in range(500):
                if (await cluster.call("GetOperator", region_id=region_id)).status == pdpb.SUCCESS:
                    break
                await asyncio.sleep(0.02)
            else:
                pytest.fail("the region is still being scattered")
        assert (await cluster.call("GetOperator", region_id=999)).header.error.type == pdpb.REGION_NOT_FOUND

    run(body)


def test_a_restart_keeps_the_cluster(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(3)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: voters(cluster, region_id) == set(stores))
        cluster_id, pd = cluster.cluster_id, cluster.process.pd
        last_id, last_ts = pd.ids.last, pd.get_ts()
        await cluster.stop()
        await cluster.start()
        pd = cluster.process.pd
        assert cluster.cluster_id == cluster_id
        assert pd.alloc_id() > last_id
        assert pd.get_ts() > last_ts
        assert {store.meta.id for store in pd.stores.all()} == set(stores)
        assert pd.regions.search(b"k").meta.id == region_id
        # No store has reported yet.
        _, shown = await cluster.http("stores")
        assert {one["store"]["state_name"] for one in shown["stores"]} == {"Disconnected"}

    run(body)


def test_a_store_is_removed_when_another_can_replace_it(run):
    async def body(cluster):
        stores = [await cluster.join() for _ in range(2)]
        (region_id,) = cluster.regions
        await cluster.until(lambda: voters(cluster, region_id) == set(stores))
        status, text = await cluster.http(f"store/{stores[0]}", "DELETE")
        assert (status, "need 2" in text) == (400, True)
        stores.append(await cluster.join())
        assert (await cluster.http(f"store/{stores[0]}", "DELETE"))[0] == 200
        removed = (await cluster.http(f"store/{stores[0]}"))[1]["store"]
        assert (removed["state"] > 0, removed["state_name"] in ("Offline", "Tombstone")) == (True, True)
        assert (await cluster.beat(stores[0])).state == metapb.Removing
        await cluster.until(lambda: voters(cluster, region_id) == set(stores[1:]))
        await cluster.until(lambda: cluster.process.pd.stores.get(stores[0]).meta.state == metapb.Tombstone)
        assert (await cluster.beat(stores[0])).header.error.type == pdpb.STORE_TOMBSTONE
        assert [one["store"]["id"] for one in (await cluster.http("stores"))[1]["stores"]] == stores[1:]

    run(body, schedule=Schedule(max_replicas=2))


def test_rejected_store_requests(run):
    async def body(cluster):
        early = await cluster.call("PutStore", store=cluster.store(1))
        assert early.header.error.type == pdpb.NOT_BOOTSTRAPPED
        half = metapb.Region(id=2, start_key=b"a", peers=[metapb.Peer(id=3, store_id=1)])
        refused = await cluster.call("Bootstrap", store=cluster.store(1), region=half)
        assert "all keys" in refused.header.error.message
        first = await cluster.join()
        second = await cluster.call("Bootstrap", store=cluster.store(9), region=cluster.regions.copy().popitem()[1])
        assert second.header.error
        # A copy of its data directory was started: the older process gets an error.
        await cluster.call("PutStore", store=metapb.Store(id=first, address="127.0.0.1:99", start_timestamp=200))
        assert "two processes" in (await cluster.beat(first)).header.error.message
        split = await cluster.call("AskBatchSplit", region=half, split_count=0)
        assert split.header.error.type == pdpb.INVALID_VALUE
        cluster.cluster_id += 1
        with pytest.raises(RpcError) as caught:
            await cluster.call("StoreHeartbeat")
        assert caught.value.status == Status.FAILED_PRECONDITION

    run(body)


# --- configuration ----------------------------------------------------------------------------------------------------


def test_a_configuration_file_of_a_real_pd(tmp_path, caplog):
    file = tmp_path / "pd.toml"
    file.write_text(
        'name = "a"\nclient-urls = "http://127.0.0.1:1"\nlease = 3\n'
        '[schedule]\nmax-store-down-time = "1h30m"\nmerge-schedule-limit = 8\n'
        '[replication]\nmax-replicas = 5\nlocation-labels = ["zone", "host"]\n'
    )
    config = gather_config(str(file), {"name": "b"})
    assert (config.name, config.client_urls, config.directory) == ("b", ("http://127.0.0.1:1",), "default.b")
    assert config.schedule == Schedule(max_replicas=5, location_labels=("zone", "host"), max_store_down_s=5400)
    assert "lease, schedule.merge-schedule-limit" in caplog.text


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[replication]\nmax-replica = 3\n", ("pd.toml:2", "'replication.max-replicas'")),
        ("[schedule]\nmax-store-down-time = 30\n", ("max-store-down-time", "30m")),
        ("[replication]\nmax-replicas = 0\n", ("from 1 to 100",)),
        ("name = 5\n", ("name", "string")),
        ("name = \n", ("pd.toml",)),
        ("name = 'caf\xe9'\n", ("pd.toml is not valid TOML", "utf-8")),
    ],
)
def test_errors_of_configuration_files(tmp_path, text, words):
    file = tmp_path / "pd.toml"
    file.write_bytes(text.encode("latin-1"))
    with pytest.raises(ConfigError) as caught:
        gather_config(str(file), {})
    assert all(word in str(caught.value) for word in words), caught.value


@pytest.mark.parametrize(
    ("options", "word"),
    [
        ({"client_urls": ("127.0.0.1:2379",)}, "http://HOST:PORT"),
        ({"client_urls": ("https://127.0.0.1:2379",)}, "http://HOST:PORT"),
        ({"client_urls": ()}, "empty"),
        ({"client_urls": ("http://0.0.0.0:2379",)}, "other machines"),
        ({"client_urls": ("http://0.0.0.0:2379",), "insecure": True}, "advertise"),
    ],
)
def test_invalid_configurations(options, word):
    with pytest.raises(ConfigError, match=word):
        PdProcessConfig(**options).check()
