"""The stream to PD's leader is kept between calls and closed after a while."""

from typing import Any

from pytikv.client.connections.pool import ConnectionPool, PoolSettings
from pytikv.client.pd.client import PdClient


def test_the_stream_is_kept_between_uses(fakes, with_pd) -> None:
    cluster = fakes.cluster()

    async def main(pd, rt):
        await pd.tso.get(rt.now() + 5)
        kept = pd.tso._stream._idle[0]
        await pd.tso.get(rt.now() + 5)
        assert pd.tso._stream._idle == [kept]

    with_pd(cluster.endpoints, main)


def test_a_stream_that_was_idle_for_long_is_replaced(fakes, with_pd) -> None:
    """A firewall may have dropped the idle connection, and a request on it would run into its timeout."""
    cluster = fakes.cluster()

    async def main(pd, rt):
        await pd.tso.get(rt.now() + 5)
        stream: Any = pd.tso._stream
        old = stream._idle[0]
        stream._heard_at -= 61
        await pd.tso.get(rt.now() + 5)
        assert stream._idle != [old]
        assert old.stream.done

    with_pd(cluster.endpoints, main)


def test_an_idle_client_has_nothing_open(fakes, run) -> None:
    cluster = fakes.cluster()

    async def main(rt: Any) -> None:
        pool = ConnectionPool(rt, PoolSettings(idle_timeout_s=0.2))
        pd = PdClient(rt, pool, cluster.endpoints)
        try:
            await pd.connect(rt.now() + 5)
            await pd.tso.get(rt.now() + 5)
            until = rt.now() + 5
            # This call's own connection may stay open. Another thread closes the stream, then its connection.
            while (pd.tso._stream._idle or pool.open_connections > 1) and rt.now() < until:
                await rt.sleep(0.01)
            assert pd.tso._stream._idle == []
            assert pool.open_connections <= 1
            await pd.tso.get(rt.now() + 5)
        finally:
            pd.close()
            await pool.close()

    run(main)
