"""The copies of reads with which the other replicas of a slow store are measured."""

import dataclasses

import pytest

from pytikv.types import Peer, Store


def slow_leader(model, value=b"v"):
    """Read until the times of the leader are suspicious. Return the requests to the other stores."""

    def delay(address, name, request):
        model.rt.clock += 0.5 if address.startswith("store1") else 0.001

    model.data[b"k"], model.fault = value, delay
    kv = model.client(replica_read="prefer_leader")
    model.rt.run(model.cluster.stores.refresh_all(model.rt.now() + 1))
    for _ in range(3):
        kv.get(b"k")
    return {address[:6]: request for address, _, request in model.calls if not address.startswith("store1")}


def test_each_follower_of_a_slow_leader_gets_one_copy_as_a_replica_read(model):
    copies = slow_leader(model)
    assert model.addresses() == ["store1"] * 3 + ["store2", "store3"]
    assert all(copy.context.replica_read and not copy.context.stale_read for copy in copies.values())
    assert [model.cluster.stores.entry(one).pace.latency_s for one in (1, 2)] == pytest.approx([0.5, 0.001])


# The request has three bytes, and the response three beside its value.
@pytest.mark.parametrize(("size", "counts"), [(16_378, True), (16_379, False)])
def test_only_reads_of_up_to_sixteen_kibibytes_count(make_model, size, counts):
    assert bool(slow_leader(make_model(2), bytes(size))) is counts


@pytest.mark.parametrize("reason", ["witness", "down", "tiflash", "unreachable"])
def test_a_replica_that_cannot_serve_reads_gets_no_copy(model, reason):
    async def stores(deadline):
        labels = {2: (("engine", "tiflash"),)} if reason == "tiflash" else {}
        return [Store(one, f"store{one}:20160", labels=labels.get(one, ())) for one in model.store_ids]

    model.get_all_stores = stores
    region = model.regions[0].meta()
    first, second, third = region.peers
    if reason == "witness":
        region = dataclasses.replace(region, peers=(first, Peer(second.id, 2, is_witness=True), third))
    elif reason == "down":
        region = dataclasses.replace(region, down_peer_ids=frozenset([second.id]))
    elif reason == "unreachable":
        model.refused.add("store2:20160")
    model.regions[0].meta = lambda: region
    assert list(slow_leader(model)) == ["store3"]
