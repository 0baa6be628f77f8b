"""What tools need to work on a whole store: a second client, its identity, its regions, and TTLs in bulk."""

import asyncio

import pytest

import pytikv
from pytikv.client.keyspaces import create_keyspace
from tests.support.serving import Serving

pytestmark = pytest.mark.python_version


@pytest.fixture(params=["1ttl", "2"])
def served(request):
    with Serving(request.param) as server:
        yield server.url


def test_a_client_is_a_target_for_every_class():
    async def read(like):
        async with pytikv.AsyncTransactionClient.connect(like) as db:
            return await db.snapshot().get(b"k"), db.cluster_id

    with pytikv.TransactionClient.connect("embedded://:memory:like?keyspace=a&timeout=7", gc_interval=60) as db:
        db.run(lambda txn: txn.put(b"k", b"v"))
        assert asyncio.run(read(db)) == (b"v", db.cluster_id)
        with pytikv.RawClient.connect(db, priority="low") as kv:
            config = kv.config
            assert (config.keyspace, config.timeout, config.priority, config.gc_interval) == ("a", 7, "low", None)
            assert kv.url == db.url == "embedded://:memory:like"
        assert db.snapshot().get(b"k") == b"v"
    with pytest.raises(pytikv.ClientClosed):
        pytikv.RawClient.connect(db)


def test_the_url_of_a_client_leads_to_its_keyspace():
    with Serving("2") as server:
        for name in ("shop", "blog"):
            create_keyspace(server.url, name)
        with pytikv.RawClient.connect(f"{server.url}/blog") as blog:
            for target, options in [
                (f"{server.url}/shop", {}),
                (f"{server.url}?keyspace=shop", {}),
                (server.url, {"keyspace": "shop"}),
                (blog, {"keyspace": "shop"}),
            ]:
                with pytikv.RawClient.connect(target, **options) as kv:
                    assert kv.url == f"{server.url}/shop"


@pytest.mark.own_server("about the embedded store")
def test_a_private_store_has_no_second_client(tikv, tikv_db):
    assert tikv.cluster_id != tikv_db.cluster_id
    assert tikv.region_ranges(b"a") == [(b"a", b"")]
    with (
        pytikv.RawClient.connect("embedded://:memory:") as private,
        pytest.raises(pytikv.ConfigError, match="belongs to one client"),
    ):
        pytikv.RawClient.connect(private)


@pytest.mark.long
def test_raw_regions_are_split_and_listed(served):
    with pytikv.RawClient.connect(served) as kv:
        assert len(kv.split([b"m", b"d", b""])) == 2
        assert kv.split([b"d", b"m"]) == []
        assert kv.region_ranges(b"", b"n") == [(b"", b"d"), (b"d", b"m"), (b"m", b"n")]
        assert kv.region_ranges()[-1].end_key == b""
        assert kv.region_ranges(b"c", b"m") == [(b"c", b"d"), (b"d", b"m")]
        assert kv.region_ranges(b"c", b"c") == []


def test_ttls_of_many_keys(served, tikv):
    with pytikv.RawClient.connect(served) as remote:
        for kv in (remote, tikv):
            kv.batch_put([(b"a", b"1", 1000), (b"z", b"2", None)])
            ttls = kv.batch_get_ttl([b"z", b"missing", b"a"])
            assert list(ttls.items()) == [(b"z", None), (b"a", pytest.approx(1000, abs=30))]
