"""How a watch uses its streams, on a simulated server."""

import pytest

from pytikv.client.watch import remote
from pytikv.proto import cdcpb_pb2 as cdcpb
from pytikv.server.feed.stream import FeedStream
from tests.client.watch.watched import PREFIX


@pytest.mark.breaks_connections
def test_ending_one_subscription_does_not_silence_the_others_on_tikv_7_3(play, monkeypatch):
    process = FeedStream._process

    def like_tikv_7_3(stream, request, message):
        if request.HasField("deregister"):
            request.region_id, message = 0, cdcpb.ChangeDataEvent()
        process(stream, request, message)

    async def test(scene):
        scene.report_version("7.3.0")
        scene.split(PREFIX + b"m")
        async with scene.db.watch() as watch:
            await scene.up_to(watch, scene.set(b"a"))
            subscriptions = watch._feed._subscriptions
            subscriptions.end(next(iter(subscriptions.of.values())))
            assert len(await scene.up_to(watch, scene.set(b"z"), 5)) == 1

    monkeypatch.setattr(FeedStream, "_process", like_tikv_7_3)
    play(test)


@pytest.mark.parametrize("unknown", [b"\x22\x00", b"\x42\x00"], ids=["admin", "long_txn"])
def test_events_of_other_kinds_are_ignored(play, monkeypatch, unknown):
    receive = remote._Link.receive

    async def with_other_events(link, deadline):
        message = await receive(link, deadline)
        for event in list(message.events):
            message.events.add(region_id=event.region_id, request_id=event.request_id).MergeFromString(unknown)
        return message

    async def test(scene):
        async with scene.db.watch() as watch:
            for key in (b"a", b"b"):
                assert [change.key for change in await scene.up_to(watch, scene.set(key))] == [key]

    monkeypatch.setattr(remote._Link, "receive", with_other_events)
    play(test)


@pytest.mark.long
def test_an_ordered_watch_reads_a_steady_trickle_ten_times_a_second(play, monkeypatch):
    rest, rests = remote._Link._rest, []

    async def counted(link):
        rests.append(link)
        await rest(link)

    async def test(scene):
        async with scene.db.watch() as watch:
            for _ in range(200):
                last = scene.set(b"a")
                await scene.rt.sleep(0.01)
            assert len(await scene.up_to(watch, last, 1.3)) == 200
            assert len(rests) < 60

    monkeypatch.setattr(remote._Link, "_rest", counted)
    play(test)
