"""Watches of a simulated server, with TiKV's intervals in virtual time. The witness checks what they deliver."""

import tempfile

import pytest

import pytikv
from pytikv.client.regions.features import safe_for_watch_instead
from pytikv.client.txn import watching
from pytikv.client.watch import remote, spill
from pytikv.client.watch.changes import RESTORE_SOURCE
from pytikv.client.watch.frontier import Frontier
from pytikv.proto.kvrpcpb_pb2 import PrewriteRequest
from pytikv.server import serve
from pytikv.server.feed import errors
from pytikv.server.feed.stream import FeedStream
from pytikv.wire.errors import MessageTooLarge, Status
from tests.client.watch.conftest import told
from tests.client.watch.watched import PREFIX
from tests.support.feed_calls import mutation, rows_of

both_orders = pytest.mark.parametrize("ordered", [True, False])


@both_orders
@pytest.mark.tikv(None, "6.5")
def test_nothing_is_missed_through_splits_errors_and_cut_streams(play, ordered):
    async def test(scene):
        faults = [
            lambda: scene.split(PREFIX + b"m"),
            lambda: scene.end_subscriptions(errors.congested(1)),
            lambda: scene.world.network.break_connections("main"),
            lambda: scene.end_subscriptions(errors.server_is_busy("scans")),
            lambda: scene.split(PREFIX + b"c"),
            lambda: scene.end_subscriptions(errors.not_leader(1, None)),
            lambda: scene.end_subscriptions(None),
        ]
        async with scene.db.watch(ordered=ordered) as watch:
            for number, fault in enumerate(faults):
                start_ts, _ = scene.prewrite([(PREFIX + key, b"%d" % number * 300) for key in (b"a", b"z")])
                scene.set(b"d", b"%d" % number)
                await scene.rt.sleep(0.7)
                fault()
                last = scene.commit([PREFIX + b"a", PREFIX + b"z"], start_ts)
                await scene.rt.sleep(0.7)
            assert len(await scene.up_to(watch, last)) == 3 * len(faults)

    play(test)


@both_orders
@pytest.mark.parametrize("first", ["source", "target"])
def test_nothing_is_missed_or_repeated_through_a_merge(play, ordered, first):
    async def test(scene):
        scene.split(PREFIX + b"m")
        async with scene.db.watch(ordered=ordered) as watch:
            await scene.rt.sleep(1)
            # The lock keeps the left region behind the right one, whose changes the merged region then sends again.
            start_ts, _ = scene.prewrite([(PREFIX + b"a", b"1" * 300)])
            scene.set(b"z", b"1")
            await scene.rt.sleep(1.2)
            gone = scene.merge(PREFIX + b"m")
            for queue in sorted(scene.hub.queues, key=lambda one: (one.region_id == gone) is (first == "target")):
                queue.end(errors.epoch_not_match([]))
                scene.set(b"b", b"%d" % queue.region_id)
                scene.set(b"y", b"%d" % queue.region_id)
                await scene.rt.sleep(0.3)
            assert len(await scene.up_to(watch, scene.commit([PREFIX + b"a"], start_ts))) == 6
            assert len(scene.hub.queues) == 1

    play(test)


def test_a_cluster_that_cannot_be_reached_shows_in_lag_and_is_caught_up(play):
    async def test(scene):
        async with scene.db.watch() as watch:
            await scene.up_to(watch, scene.set(b"a"))
            scene.world.network.partition(["main"], ["server"])
            last = scene.set(b"b")
            assert await watch.poll(5) is None
            assert watch.lag.reason == "unavailable"
            assert await watch.poll(35) is None
            assert (watch.lag.reason, round(watch.lag.seconds, -1)) == ("unavailable", 40)
            scene.world.network.heal()
            assert told(await scene.up_to(watch, last, 30)) == [(b"b", b"v", None)]
            assert watch.lag.reason == "none"
            assert watch.lag.seconds < 1.5

    play(test)


@pytest.mark.breaks_connections
@pytest.mark.parametrize("is_scanning", [False, True])
def test_a_stream_that_falls_silent_is_replaced(play, monkeypatch, is_scanning):
    receive, links = remote._Link.receive, []

    async def lose_messages(link, deadline):
        links.append(link)
        while True:
            message = await receive(link, deadline)
            if link is not links[0] or not (is_scanning or len(links) > 3):
                return message

    async def test(scene):
        async with scene.db.watch() as watch:
            await scene.rt.sleep(5)
            assert len(await scene.up_to(watch, scene.set(b"a"), 35 if is_scanning else 12)) == 1

    monkeypatch.setattr(remote._Link, "receive", lose_messages)
    play(test)


def test_the_locks_of_dead_clients_are_resolved_and_those_of_running_ones_are_not(play):
    async def test(scene):
        async with scene.db.watch(start=b"b") as watch:
            committed, _ = scene.prewrite([(PREFIX + b"a", b"1"), (PREFIX + b"b", b"1")])
            scene.commit([PREFIX + b"a"], committed)
            for number in range(20):
                scene.prewrite([(PREFIX + b"dead%d" % number, b"1")])
            assert told(await scene.up_to(watch, scene.set(b"c"), 8)) == [(b"b", b"1", None), (b"c", b"v", None)]
            running, put = scene.ts(), [mutation(PREFIX + b"slow", b"1")]
            request = PrewriteRequest(mutations=put, primary_lock=put[0].key, start_version=running, lock_ttl=60_000)
            scene.execute("KvPrewrite", request)
            assert await watch.poll(30) is None
            assert (watch.lag.reason, watch.lag.detail) == ("lock", f"the transaction {running} has locked b'slow'")
            assert len(await scene.up_to(watch, scene.commit([PREFIX + b"slow"], running))) == 1

    play(test)


def test_a_region_that_is_reported_together_with_a_locked_one_is_not_taken_for_stuck(play, monkeypatch):
    messages = FeedStream._resolved_messages

    def like_tikv(stream, resolved):
        # TiKV reports the lowest timestamp of eight or more regions for all of them.
        lowest = min(ts for _, ts in resolved)
        return messages(stream, [(subscription, lowest) for subscription, _ in resolved])

    async def test(scene):
        scene.split(PREFIX + b"m")
        async with scene.db.watch() as watch:
            await scene.rt.sleep(1)
            running, put, subscribed = scene.ts(), [mutation(PREFIX + b"slow", b"1")], list(scene.hub.queues)
            request = PrewriteRequest(mutations=put, primary_lock=put[0].key, start_version=running, lock_ttl=60_000)
            scene.execute("KvPrewrite", request)
            assert await watch.poll(5) is None
            assert watch.lag.detail == f"the transaction {running} has locked b'slow'"
            assert await watch.poll(25) is None
            assert list(scene.hub.queues) == subscribed
            assert len(await scene.up_to(watch, scene.commit([PREFIX + b"slow"], running))) == 1

    monkeypatch.setattr(FeedStream, "_resolved_messages", like_tikv)
    play(test)


def lose_lock(scene, key):
    commit_ts = scene.set(key)
    scene.prewrite([(PREFIX + b"a", b"lost"), (PREFIX + key, b"lost")], commit_ts)
    scene.rollback([PREFIX + b"a", PREFIX + key], commit_ts)


@pytest.mark.parametrize("saw_the_lock", [True, False])
def test_a_lock_that_the_store_counts_after_its_removal_does_not_stop_the_watch(play, saw_the_lock):
    async def test(scene):
        async with scene.db.watch(b"other"):
            await scene.rt.sleep(1)
            if not saw_the_lock:
                lose_lock(scene, b"b")
            async with scene.db.watch() as watch:
                await scene.rt.sleep(1)
                if saw_the_lock:
                    lose_lock(scene, b"b")
                last, subscribed = scene.set(b"c"), list(scene.hub.queues)
                await scene.until(lambda: watch.lag.detail.endswith("a lock that is gone"))
                assert len(await scene.up_to(watch, last)) == 1 + saw_the_lock
                assert (list(scene.hub.queues) == subscribed) is saw_the_lock
                await scene.up_to(watch, scene.set(b"d"))
                # The store has forgotten the lock.
                subscribed = list(scene.hub.queues)
                assert await watch.poll(20) is None
                assert (list(scene.hub.queues), watch.lag.reason) == (subscribed, "none")

    play(test)


def test_a_transaction_outside_the_range_does_not_hide_a_lost_lock(play):
    async def test(scene):
        async with scene.db.watch(b"order_") as watch:
            await scene.rt.sleep(1)
            put = [mutation(PREFIX + b"import", b"1")]
            lock = {"primary_lock": put[0].key, "start_version": scene.ts(), "lock_ttl": 600_000}
            scene.execute("KvPrewrite", PrewriteRequest(mutations=put, **lock))
            lose_lock(scene, b"order_1")
            assert len(await scene.up_to(watch, scene.set(b"order_2"), 8)) == 2

    play(test)


@pytest.mark.parametrize(("version", "is_resolved"), [("7.5.7", True), ("8.5.7", False)])
def test_locks_outside_the_range_are_resolved_only_if_the_store_counts_them(play, version, is_resolved):
    async def test(scene):
        scene.report_version(version)
        async with scene.db.watch(b"order_") as watch:
            await scene.rt.sleep(1)
            scene.prewrite([(PREFIX + b"import", b"1")])
            scene.prewrite([(PREFIX + b"order_1", b"1")])
            await scene.up_to(watch, scene.set(b"order_2"), 8)
            assert (not await scene.db.list_locks()) is is_resolved

    play(test)


def test_the_lock_of_a_dead_client_is_not_blamed_on_the_store(play):
    async def test(scene):
        async with scene.db.watch() as watch:
            await scene.rt.sleep(1)
            # The rollback of these locks leaves a lost one, so the store stands still after it.
            scene.prewrite([(PREFIX + b"a", b"dead"), (PREFIX + b"b", b"dead")], scene.set(b"b"))
            last, reasons = scene.set(b"c"), set()
            while watch.resume_ts < last:
                await watch.poll(0.05)
                reasons.add(watch.lag.reason)
            assert reasons == {"none", "lock"}

    play(test)


@pytest.mark.long
def test_many_lost_locks_from_before_a_watch_cost_one_warning_and_no_more_delay_than_one(play, caplog):
    async def test(scene):
        async with scene.db.watch(b"other"):
            await scene.rt.sleep(1)
            for number in range(8):
                lose_lock(scene, b"order_%d" % number)
            async with scene.db.watch(b"order_") as watch:
                await scene.up_to(watch, scene.set(b"order_new"))
                for _ in range(20):
                    assert len(await scene.up_to(watch, scene.set(b"order_new"), 4)) == 1
                assert watch.lag.reason == "none"

    play(test)
    assert caplog.text.count("is stuck although no lock") == 1


def test_a_lost_lock_from_before_the_safe_point_does_not_end_the_watch(play):
    async def test(scene):
        async with scene.db.watch(b"other"):
            await scene.rt.sleep(1)
            lose_lock(scene, b"order_1")
            await scene.rt.sleep(2)
            scene.server.pd.advance_txn_safe_point(scene.ts())
            async with scene.db.watch(b"order_") as watch:
                for _ in range(3):
                    assert len(await scene.up_to(watch, scene.set(b"order_2"))) == 1

    play(test)


@pytest.mark.long
def test_a_watch_advances_and_tells_the_reason_while_no_remedy_reaches_the_lock(play, monkeypatch):
    async def in_vain(backend, locks):
        pass

    async def test(scene):
        async with scene.db.watch(b"other"):
            await scene.rt.sleep(1)
            commit_ts = scene.set(b"b")
            scene.prewrite([(PREFIX + b"a", b"lost"), (PREFIX + b"b", b"lost")], commit_ts)
            scene.rollback([PREFIX + b"a", PREFIX + b"b"], commit_ts)
            async with scene.db.watch() as watch:
                for number in range(5):
                    # This transaction is open during several searches for locks, and the watch must not pass it.
                    running, put = scene.ts(), [mutation(PREFIX + b"slow", b"%d" % number)]
                    lock = {"primary_lock": put[0].key, "start_version": running, "lock_ttl": 60_000}
                    scene.execute("KvPrewrite", PrewriteRequest(mutations=put, **lock))
                    scene.set(b"quick")
                    assert await watch.poll(3 + 2 * number) is None
                    assert watch.lag.reason == "lock"
                    assert len(await scene.up_to(watch, scene.commit([PREFIX + b"slow"], running), 7)) == 2

    monkeypatch.setattr(watching, "record_rollbacks", in_vain)
    play(test)


@both_orders
@pytest.mark.tikv(None, "6.5")
def test_a_slow_reader_is_unsubscribed_and_catches_up_within_its_buffer(play, ordered, tikv_profile):
    is_old = tikv_profile is not None

    async def test(scene):
        scene.split(PREFIX + b"3")
        async with scene.db.watch(ordered=ordered, buffer_bytes=20_000) as watch:
            feed, count, end = watch._feed, 0, scene.rt.now() + 60
            for number in range(120):
                last = scene.set(b"%d" % (number % 7), b"%03d" % number * 100)
                await scene.rt.sleep(0.05)
            await scene.rt.sleep(3)
            assert (watch.lag.reason, bool(scene.hub.queues)) == ("reader", is_old)
            while watch.resume_ts < last:
                assert feed._frontier.held + feed.inbox.unread <= 20_000
                assert scene.rt.now() < end
                count += await watch.poll(0.5) is not None
            assert count == 120

    play(test)


@pytest.mark.long
@both_orders
@pytest.mark.parametrize("has_disk", [True, False])
def test_the_stores_send_a_backlog_once_if_there_is_a_temporary_file(play, monkeypatch, tmp_path, ordered, has_disk):
    take, received = Frontier.take, []

    def count_rows(frontier, part, rows):
        received.append(len(rows))
        take(frontier, part, rows)

    async def test(scene):
        scene.split(PREFIX + b"3")
        start_ts = scene.ts()
        for number in range(300):
            scene.set(b"%d" % (number * 7 % 50), b"%d" % number)
        async with scene.db.watch(start_ts=start_ts, ordered=ordered, buffer_bytes=10_000) as watch:
            # The reader is slow, and the writes go on.
            for number in range(300):
                assert await watch.poll(10) is not None
                if number % 4 == 0:
                    last = scene.set(b"new%d" % number)
                    await scene.rt.sleep(0.05)
            assert len(await scene.up_to(watch, last)) == 75
        assert (sum(received) < 600) is has_disk

    monkeypatch.setattr(Frontier, "take", count_rows)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path if has_disk else tmp_path / "missing"))
    play(test)


def test_uncommitted_writes_over_the_buffer_make_the_watch_wait_until_they_are_resolved(play):
    async def test(scene):
        async with scene.db.watch(buffer_bytes=5000) as watch:
            scene.prewrite([(PREFIX + b"%d" % number, b"v" * 1000) for number in range(9)])
            last = scene.set(b"a")
            assert await watch.poll(2.5) is None
            assert watch.lag.reason == "lock"
            assert told(await scene.up_to(watch, last)) == [(b"a", b"v", None)]

    play(test)


@pytest.mark.breaks_connections
def test_the_error_for_a_transaction_beyond_the_temporary_file_says_what_helps(play, monkeypatch):
    def no_room(**options):
        raise OSError("no space left on device")

    async def test(scene):
        start_ts = scene.ts()
        scene.put(*[(PREFIX + b"%d" % number, bytes(1000)) for number in range(400)])
        async with scene.db.watch(start_ts=start_ts, ordered=False, buffer_bytes=4096) as watch:
            with pytest.raises(pytikv.WatchBroken, match=r"file, which may take 16384 bytes\. Raise buffer_bytes$"):
                await watch.poll(30)
        monkeypatch.setattr(tempfile, "TemporaryFile", no_room)
        async with scene.db.watch(start_ts=start_ts, ordered=False, buffer_bytes=4096) as watch:
            with pytest.raises(pytikv.WatchBroken, match=r"more than 4096 bytes.* or make room for a temporary file"):
                await watch.poll(30)

    monkeypatch.setattr(spill, "BUFFERS_IN_FILE", 4)
    play(test)


@pytest.fixture
def delay_looks(monkeypatch):
    """Return a function that makes the next looks for restores take `seconds`."""
    look = watching._History.last_restore

    def delay(scene, seconds):
        async def delayed(history, start_key, end_key):
            await scene.rt.sleep(seconds)
            return await look(history, start_key, end_key)

        monkeypatch.setattr(watching._History, "last_restore", delayed)

    return delay


def small_and_oversized(scene):
    """The small change has the source of restores, so it waits for a look."""
    _, response = scene.prewrite([(PREFIX + b"z", b"small")], txn_source=RESTORE_SOURCE, try_one_pc=True)
    return response.one_pc_commit_ts, scene.put(*[(PREFIX + b"%d" % number, bytes(2000)) for number in range(20)])


@pytest.mark.parametrize("look_s", [0, 0.4, 1.1, 2.5, 6])
@pytest.mark.parametrize("is_live", [True, False])
def test_an_error_follows_the_changes_that_wait_for_a_look(play, delay_looks, look_s, is_live):
    async def test(scene):
        async with scene.db.watch(buffer_bytes=4096) as watch:
            await scene.rt.sleep(1.3 if is_live else 0)
            delay_looks(scene, look_s)
            _, oversized = small_and_oversized(scene)
            assert told([await watch.poll(30)]) == [(b"z", b"small", None)]
            with pytest.raises(pytikv.WatchBroken, match=f"committed at {oversized}") as caught:
                await watch.poll(30)
            assert caught.value.resume_ts == oversized - 1

    play(test)


def test_a_failed_look_for_restores_is_repeated_and_explains_the_lag(play, monkeypatch):
    async def unreachable(*_):
        raise pytikv.ConnectionFailed("no route")

    async def test(scene):
        async with scene.db.watch() as watch:
            with monkeypatch.context() as patch:
                patch.setattr(watching._History, "last_restore", unreachable)
                scene.prewrite([(PREFIX + b"a", b"1")], txn_source=RESTORE_SOURCE, try_one_pc=True)
                ts = scene.set(b"b")
                assert await watch.poll(5) is None
                assert (watch.lag.reason, "no route" in watch.lag.detail) == ("unavailable", True)
            assert [change.key for change in await scene.up_to(watch, ts)] == [b"a", b"b"]
            assert watch.lag.reason != "unavailable"

    play(test)


def test_an_error_waits_for_a_look_only_until_the_timeout(play, delay_looks):
    async def test(scene):
        async with scene.db.watch(buffer_bytes=4096) as watch:
            delay_looks(scene, 1000)
            small, _ = small_and_oversized(scene)
            with pytest.raises(pytikv.WatchBroken, match="too large") as caught:
                await watch.poll(15)
            assert caught.value.resume_ts < small

    play(test, timeout=10)


def test_a_watch_closes_at_once_while_its_error_waits_for_a_look(play, delay_looks):
    async def test(scene):
        async with scene.db.watch(buffer_bytes=4096) as watch:
            delay_looks(scene, 1000)
            small_and_oversized(scene)
            assert await watch.poll(5) is None
            closing_at = scene.rt.now()
        assert scene.rt.now() - closing_at < 0.1

    play(test, timeout=10)


def test_a_commit_over_max_message_bytes_comes_from_a_scan_or_ends_the_watch(play, monkeypatch):
    receive = remote._Link.receive

    async def one_message_for_a_live_commit(link, deadline):
        message = await receive(link, deadline)
        if not oversized and any(row.value == b"large" for row in rows_of([message])):
            oversized.append(message)
            raise link._error(MessageTooLarge(Status.RESOURCE_EXHAUSTED, "90 MB"))
        return message

    async def test(scene):
        async with scene.db.watch() as watch:
            await scene.rt.sleep(1)
            assert len(await scene.up_to(watch, last := scene.set(b"a", b"large"))) == 1
            assert oversized
            commit_ts = scene.set(b"b", b"v" * 100_000)
            with pytest.raises(pytikv.WatchBroken, match="raise the option max_message_bytes") as caught:
                await watch.poll(30)
            assert last <= caught.value.resume_ts < commit_ts

    oversized = []
    monkeypatch.setattr(remote._Link, "receive", one_message_for_a_live_commit)
    play(test, max_message_bytes=65_536)


@both_orders
def test_a_collection_that_passes_an_unsubscribed_part_ends_the_watch_without_a_hole(play, ordered):
    async def test(scene):
        async with scene.db.watch(ordered=ordered) as watch:
            await scene.up_to(watch, scene.set(b"a", b"1"))
            scene.world.network.partition(["main"], ["server"])
            scene.world.network.break_connections("main")
            scene.set(b"a", b"2")
            safe_point = scene.set(b"a", b"3")
            scene.server.pd.advance_txn_safe_point(safe_point)
            scene.txn.gc_step(safe_point)
            scene.world.network.heal()
            for _ in range(2):
                with pytest.raises(pytikv.SnapshotTooOld, match=f"has reached {safe_point}"):
                    await watch.poll(30)

    play(test)


def test_a_barrier_is_renewed_while_the_watch_is_open_and_expires_afterwards(play):
    async def test(scene):
        def collect():
            return scene.server.pd.advance_txn_safe_point(scene.ts()).new

        async with scene.db.watch(keep="mailer", keep_ttl=10) as watch:
            first, second = scene.set(b"a"), scene.set(b"b")
            changes = await scene.up_to(watch, second)
            await scene.rt.sleep(25)
            assert collect() == watch.start_ts
            await watch.done(changes[0])
            await watch.done(changes[1])
            assert collect() == first
            await scene.rt.sleep(1.6)
            assert collect() == second
        await scene.rt.sleep(8)
        assert collect() == second
        await scene.rt.sleep(4)
        assert collect() > second

    play(test)


@pytest.mark.breaks_watches
def test_a_change_below_the_resolved_timestamp_ends_the_watch(play):
    async def test(scene):
        async with scene.db.watch() as watch:
            late = scene.ts(), scene.ts()
            await scene.up_to(watch, scene.set(b"a"))
            scene.prewrite([(PREFIX + b"b", b"v")], late[0])
            scene.commit([PREFIX + b"b"], *late)
            with pytest.raises(pytikv.WatchBroken, match=f"a change at {late[1]} came after"):
                await watch.poll(5)

    play(test)


def test_a_version_that_a_watch_can_crash_is_refused_also_when_it_appears_later(play):
    async def test(scene):
        async with scene.db.watch() as watch:
            await scene.up_to(watch, scene.set(b"a"))
            scene.report_version("8.5.3")
            scene.world.network.break_connections("main")
            with pytest.raises(pytikv.UnsupportedByServer, match=r"can crash TiKV 8\.5\.3 .* use TiKV 8\.5\.4"):
                await watch.poll(30)
        with pytest.raises(pytikv.UnsupportedByServer, match="any_version"):
            await scene.db.watch()
        assert not scene.hub.queues
        async with scene.db.watch(any_version=True) as watch:
            assert len(await scene.up_to(watch, scene.set(b"b"))) == 1

    play(test)


def test_the_versions_that_a_watch_can_crash():
    crashing = [
        "",
        "5.4.3",
        "6.0.0",
        "7.1.6",
        "v7.5.5",
        "8.3.0",
        "8.4.0",
        "8.5.0",
        "8.5.3",
        "9.0.0-alpha",
        "9.0.0-beta.1",
    ]
    safe = ["6.5.12", "7.1.5", "7.5.4", "7.5.6", "8.1.2", "8.2.0", "8.5.4", "8.5.7", "9.0.0-beta.2", "9.0.0", "6.1.0"]
    assert [version for version in crashing + safe if safe_for_watch_instead(version, "8e964719")] == crashing
    assert safe_for_watch_instead("9.0.0-beta.2", "2029ff019ce689acc113f3bd886b08f861da0fbf")
    assert not safe_for_watch_instead("9.0.0-beta.2", "Unknown git hash")
    assert not safe_for_watch_instead("8.5.0", "")


def test_two_tasks_that_enter_a_watch_at_once_start_one_feed(play):
    async def test(scene):
        watch = scene.db.watch()
        await scene.rt.gather(watch.__aenter__(), watch.__aenter__())
        assert len(await scene.up_to(watch, scene.set(b"a"))) == 1
        assert len(scene.hub.queues) == 1
        await watch.close()

    play(test)


def test_a_store_without_the_service_is_named(play, monkeypatch):
    async def test(scene):
        async with scene.db.watch() as watch:
            with pytest.raises(pytikv.UnsupportedByServer, match="server:20160 has no change-data service"):
                await watch.poll(5)

    monkeypatch.setattr(serve, "feed_routes", lambda *_: {})
    play(test)
