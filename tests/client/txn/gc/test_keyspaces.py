"""The collections and barriers of one keyspace do not take away the history that another one keeps."""

import pytest

import pytikv
from pytikv.client.txn.gc import life_times
from pytikv.errors import ConnectionFailed
from tests.support.gc_cluster import Cluster, play

__all__ = ["play"]

DAY = 86_400


async def barriers(db):
    return {one.name: one.ts for one in await db._backend.gc_barriers(db._deadline())}


def test_a_barrier_belongs_to_its_keyspace(play):
    async def main(cluster: Cluster):
        prod, staging = await cluster.connect("a"), await cluster.connect("b")
        position = await prod.current_timestamp()
        # Earlier releases stored the name as it was given.
        await prod._backend.set_gc_barrier("mailer", position - 1, DAY, prod._deadline())
        await prod.set_gc_barrier("mailer", position, DAY)
        await staging.set_gc_barrier("mailer", position + 1, DAY)
        assert await barriers(prod) == {"mailer": position - 1, "mailer@a": position, "mailer@b": position + 1}
        await staging.delete_gc_barrier("mailer")
        assert await barriers(prod) == {"mailer": position - 1, "mailer@a": position}

    play(main)


@pytest.mark.own_server("the test needs two keyspaces of one store")
def test_the_watch_of_another_keyspace_does_not_move_the_barrier():
    url = "embedded://:memory:environments"
    with pytikv.connect(url) as prod, pytikv.connect(url, keyspace="staging") as staging:
        position = prod.current_timestamp()
        prod.watch(start_ts=position, keep="mailer").close()
        prod.run(lambda txn: txn.put(b"order", b"paid"))
        with staging.watch(keep="mailer"):
            assert staging.gc(0).blocker == "mailer@DEFAULT"
        with prod.watch(start_ts=position, keep="mailer") as changes:
            assert next(iter(changes)).key == b"order"


def test_the_life_time_of_a_client_survives_the_collections_of_another_keyspace(play):
    async def main(cluster: Cluster):
        shop = await cluster.connect("a", gc_interval=DAY, gc_life_time=3000)
        await shop.run(lambda txn: txn.put(b"price", b"5"))
        before = await shop.current_timestamp()
        await shop.run(lambda txn: txn.put(b"price", b"wrong"))
        cache = await cluster.connect("b")
        await cluster.here.sleep(2000)
        assert "pytikv-life-time-3000s" in (await cache.gc()).blocker
        assert await shop.snapshot(before).get(b"price") == b"5"
        # The barrier moves on between the client's own collections.
        await cluster.here.sleep(1000 + life_times.PROTECT_EVERY_S)
        assert (await cache.gc()).safe_point > before

    play(main)


def test_the_barrier_follows_a_failure_soon_and_is_not_set_beside_tidb(play, caplog):
    async def main(cluster: Cluster):
        db, responses = await cluster.connect("a"), [ConnectionFailed("PD is down"), True, False]

        async def has_tidb(deadline):
            if isinstance(response := responses.pop(0), Exception):
                raise response
            return response

        db._backend.has_tidb = has_tidb
        task = cluster.here.spawn(life_times.protect_regularly(db._backend, DAY), name="protect")
        await cluster.here.sleep(60)
        assert (responses, await barriers(db)) == ([False], {})
        await cluster.here.sleep(life_times.PROTECT_EVERY_S)
        assert list(await barriers(db)) == ["pytikv-life-time-86400s"]
        task.cancel()

    play(main)
    assert "could not be set: PD is down" in caplog.text
