"""When readers trust their cached safe point, and when they ask PD."""

import math

import pytest

import pytikv
from pytikv.client.txn.backend.interface import GcState
from pytikv.client.txn.gc.visibility import NOTICE_S, Visibility
from pytikv.types import Timestamp
from tests.support.scripted_store import store, world

__all__ = ["store", "world"]


def test_the_safe_point_is_refreshed_every_ten_seconds_while_there_are_reads(world, store):
    async def body():
        asked = []
        store.fault = lambda *_: asked.append(int(store.rt.now() - began))
        began = store.rt.now()
        for _ in range(25):
            Visibility.of(store).allows(5)
            await store.rt.sleep(1.001)
        await store.rt.sleep(100)
        assert asked == [0, 10, 20]

    world.run(body())


def test_without_pd_only_young_timestamps_are_read_once_the_safe_point_is_stale(world, store):
    async def body():
        visibility, deadline = Visibility.of(store), store.rt.now() + 200
        store.safe_points = GcState(5, 0)
        await visibility.refresh(deadline)
        store.fault = lambda *_: pytikv.ConnectionFailed("PD is down")
        await store.rt.sleep(89.5)
        assert [visibility.allows(ts) for ts in (4, 5)] == [False, True]
        await visibility.ensure(5, deadline)
        await store.rt.sleep(1)
        assert not visibility.allows(5)
        await visibility.ensure(store.now_ts(ago_ms=1999), deadline)
        for ts in (store.now_ts(ago_ms=2000), 5):
            with pytest.raises(pytikv.ConnectionFailed):
                await visibility.ensure(ts, deadline)
        with pytest.raises(pytikv.SnapshotTooOld):
            await visibility.ensure(4, deadline)

    world.run(body())


@pytest.mark.parametrize("has_read_before", [False, True])
def test_a_reader_asks_again_after_its_machine_was_suspended(world, store, has_read_before):
    async def body():
        visibility, deadline, read_ts = Visibility.of(store), store.rt.now() + 200, store.now_ts()
        store.rt.clock_skew = Timestamp(read_ts).physical_ms / 1000 - store.rt.time()
        if has_read_before:
            await visibility.refresh(deadline)
        # Only the wall clock counts that time.
        store.rt.clock_skew += NOTICE_S
        store.safe_points = GcState(read_ts + 1, read_ts + 1)
        assert not visibility.allows(read_ts)
        with pytest.raises(pytikv.SnapshotTooOld):
            await visibility.ensure(read_ts, deadline)
        assert visibility.allows(read_ts + 1)

    world.run(body())


def test_an_answer_from_before_a_suspension_is_not_trusted(world, store):
    async def body():
        visibility, gc_state = Visibility.of(store), store.gc_state

        async def answer_and_suspend(deadline):
            state, store.gc_state = await gc_state(deadline), gc_state
            store.rt.clock_skew += NOTICE_S
            store.safe_points = GcState(6, 6)
            return state

        store.gc_state = answer_and_suspend
        with pytest.raises(pytikv.SnapshotTooOld):
            await visibility.ensure(5, store.rt.now() + 200)

    world.run(body())


def test_only_a_later_safe_point_restarts_the_wait_for_readers(world, store):
    async def body():
        visibility, began, ends = Visibility.of(store), store.rt.now(), []
        for safe_point in (0, 1, 1, 0, 2):
            visibility.tell(safe_point)
            ends.append(visibility.notice_ends_at - began)
            await store.rt.sleep(1)
        assert ends == pytest.approx([-math.inf, 101, 101, 101, 104])

    world.run(body())


def test_an_interrupted_refresh_does_not_prevent_the_next(world, store):
    def interrupt(coroutine, name):
        del store.rt.spawn
        coroutine.close()
        raise KeyboardInterrupt

    async def body():
        store.rt.spawn = interrupt
        with pytest.raises(KeyboardInterrupt):
            Visibility.of(store).allows(5)
        await store.rt.sleep(11)
        Visibility.of(store).allows(5)
        await store.rt.sleep(1)
        assert Visibility.of(store).allows(5)

    world.run(body())
