"""`ping` of all four clients."""

import asyncio

import pytest

import pytikv
from tests.support.recording_sink import recorder
from tests.support.serving import Serving

pytestmark = pytest.mark.python_version

__all__ = ["recorder"]

BLOCKING = [pytikv.RawClient, pytikv.TransactionClient]


@pytest.mark.parametrize(
    ("cls", "kind", "read"),
    [
        (pytikv.RawClient, "served v1", "RawGet"),
        (pytikv.RawClient, "served v1ttl", "RawGet"),
        (pytikv.RawClient, "served v2", "RawGet"),
        (pytikv.TransactionClient, "served v1", "KvGet"),
        (pytikv.TransactionClient, "served v2", "KvGet"),
    ],
)
def test_each_ping_asks_pd_and_reads_from_one_store(new_place, recorder, cls, kind, read):
    place = new_place(kind)
    with cls.connect(place.url, **place.options) as client:
        client.ping()
        recorder.clear()
        assert client.ping() is None
        (record,) = recorder.ended
    assert record.method == "client_ping"
    assert ("tso", "wait") in [(step.kind, step.name) for step in record.steps]
    assert [step.name for step in record.steps if step.kind == "rpc" and step.name != "Tso"] == [read]


@pytest.mark.parametrize("kind", ["embedded", "served"])
@pytest.mark.parametrize("cls", [pytikv.AsyncRawClient, pytikv.AsyncTransactionClient])
def test_asyncio_clients_obey_the_deadline_and_raise_once_closed(new_place, cls, kind):
    url = new_place(kind).url

    async def main():
        async with cls.connect(url) as client:
            assert await client.ping() is None
            with pytest.raises(pytikv.DeadlineExceeded), pytikv.deadline(0):
                await client.ping()
        with pytest.raises(pytikv.ClientClosed):
            await client.ping()

    asyncio.run(main())


@pytest.mark.own_server("stops the server")
@pytest.mark.parametrize("cls", BLOCKING)
def test_a_cluster_that_is_down_gives_a_retryable_error(cls):
    with Serving("2") as server:
        client = cls.connect(server.url)
        client.ping()
    with client, pytest.raises((pytikv.ConnectionFailed, pytikv.DeadlineExceeded)) as caught:
        client.with_options(timeout=0.03).ping()
    assert caught.value.retryable
    assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
