"""Cuts the client of a scene off from a store, so that another store forwards its requests."""

from tests.simulation.fleet import store_name


def refuse(scene, number):
    scene.world.network.refuse(["client"], [store_name(number)])


def drop(scene, number):
    scene.world.network.partition(["client"], [store_name(number)])


def store_of(kv, number=1):
    return kv._connection.backend._cluster.stores.entry(number)


def forwarder_of(kv):
    return int(store_of(kv).forwarder.removeprefix("store-")[0])


async def forwarded(scene, cut=refuse, **options):
    """Return a client that reaches store 1, the leader of the key "a", through another store."""
    kv = await scene.connect(forwarding=True, **options)
    await kv.put(b"a", b"1")
    cut(scene, 1)
    assert await kv.get(b"a") == b"1"
    assert store_of(kv).forwarder
    return kv
