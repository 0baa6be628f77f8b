"""Every `ttl` accepts a timedelta."""

from datetime import timedelta

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import pytikv
from pytikv.client.arguments import check_barrier_ttl, check_ttl

HOUR = timedelta(hours=1)


def with_writer(kv, ttl):
    with kv.batch() as batch:
        batch.put(b"k", b"1", ttl=ttl)


def with_expire(kv, ttl):
    kv.put(b"k", b"1")
    kv.expire(b"k", ttl)


WRITES = {
    "put": lambda kv, ttl: kv.put(b"k", b"1", ttl=ttl),
    "add": lambda kv, ttl: kv.add(b"k", b"1", ttl=ttl),
    "compare_and_swap": lambda kv, ttl: kv.compare_and_swap(b"k", None, b"1", ttl=ttl),
    "increment": lambda kv, ttl: kv.increment(b"k", ttl=ttl),
    "batch_put": lambda kv, ttl: kv.batch_put({b"k": b"1"}, ttl=ttl),
    "triple": lambda kv, ttl: kv.batch_put([(b"k", b"1", ttl)]),
    "batch": with_writer,
    "expire": with_expire,
}


@given(st.timedeltas(min_value=timedelta.resolution))
@example(timedelta.resolution)
@example(timedelta.max)
@example(HOUR)
def test_a_timedelta_is_rounded_up_to_whole_seconds(ttl):
    seconds, microseconds = check_ttl(ttl), ttl // timedelta.resolution
    assert (seconds - 1) * 10**6 < microseconds <= seconds * 10**6
    assert check_barrier_ttl("ttl", ttl) == seconds


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_every_write_takes_a_positive_timedelta(new_place, write):
    with new_place().connect_raw() as kv:
        for ttl in (timedelta(0), -timedelta.resolution, -HOUR):
            with pytest.raises(pytikv.InvalidArgument, match="ttl must be"):
                write(kv, ttl)
        write(kv, HOUR)
        assert 3000 < kv.get_ttl(b"k") <= 3600


def test_barriers_take_a_positive_timedelta(db):
    ts = db.current_timestamp()
    with pytest.raises(pytikv.InvalidArgument, match="ttl must be"):
        db.set_gc_barrier("report", ts, timedelta(0))
    with pytest.raises(pytikv.InvalidArgument, match="keep_ttl must be"):
        db.watch(keep="reader", keep_ttl=-HOUR)
    db.set_gc_barrier("report", ts, HOUR)
    with db.watch(keep="reader", keep_ttl=2 * HOUR):
        barriers = db._rt.run(db._core._backend.gc_barriers(db._core._deadline()))
    hours = {barrier.name.partition("@")[0]: round(barrier.ttl_s / 3600) for barrier in barriers}
    assert (hours["report"], hours["reader"]) == (1, 2)
    for name in ("report", "reader"):
        db.delete_gc_barrier(name)
