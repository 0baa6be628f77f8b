"""How jobs are cut into parts, and how fast their turns are handed out. The clock is simulated."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.jobs import splitting
from pytikv.jobs.parts import JobPart, units_left
from pytikv.jobs.splitting import Within, parts_between, refine, split_by_region
from pytikv.jobs.stored import limit_job, list_jobs
from tests.jobs.counting import SPANS, call, fill, job_of
from tests.support.two_clients import simulated

LETTERS = [bytes([letter]) for letter in b"abcdefgh"]


@given(
    st.sets(st.sampled_from(LETTERS)), st.booleans(), st.sampled_from([b"", *LETTERS]), st.sampled_from([b"", *LETTERS])
)
def test_within_has_the_keys_of_both(borders, is_open, start, end):
    def holds(low, high, key):
        return low <= key and (not high or key < high)

    ends = sorted(borders) + [b""] * is_open
    spans = list(zip(ends[::2], ends[1::2], strict=False))
    found = [key for low, high in Within(spans, start, end) for key in LETTERS if holds(low, high, key)]
    assert found == [key for key in LETTERS if holds(start, end, key) and any(holds(*span, key) for span in spans)]


def test_each_region_with_keys_of_the_spans_gives_a_part(new_place):
    place = new_place("served v2", unsplit=True)
    place.split(b"b", b"bb", b"cc", b"x")
    with place.connect() as db:
        parts = call(db, split_by_region, [(b"a", b"aa"), (b"ab", b"b"), (b"c", b"d"), (b"e", b"")])
    assert [(part.start, part.end) for part in parts] == [(b"a", b"c"), (b"c", b"cc"), (b"cc", b"x"), (b"x", b"")]


def test_too_many_regions_are_joined(monkeypatch):
    monkeypatch.setattr(splitting, "MAX_PARTS", 3)
    assert [(part.start, part.end) for part in parts_between(LETTERS)] == [(b"a", b"d"), (b"d", b"g"), (b"g", b"h")]


@pytest.mark.parametrize("least", [1, 4, 25, 100])
def test_refined_parts_cover_the_rest_and_know_their_sizes(db, monkeypatch, least):
    monkeypatch.setattr(splitting, "_FINE_PARTS", 16)
    keys = fill(db)
    begun = JobPart(0, b"a", b"d", position=keys[9], counts={"rows": 10})
    parts = call(db, refine, SPANS, [begun], least)
    assert all(one.end == other.start for one, other in itertools.pairwise(parts))
    assert (parts[0].position, parts[-1].end, len(parts)) == (keys[9], b"d", {1: 13, 4: 13, 25: 2, 100: 1}[least])
    assert [part.size for part in parts] == [sum(part.start <= key < part.end for key in keys) for part in parts]
    assert units_left(parts, "rows") == 50


@pytest.mark.parametrize("count", [33, 64, 1000])
def test_a_long_list_of_spans_is_refined_without_a_scan(db, monkeypatch, count):
    monkeypatch.setattr(splitting.ParallelReads, "scan", None)
    spans = [(b"k%04d" % at, b"k%04d\0" % at) for at in range(count)]
    parts = call(db, refine, spans, [JobPart(0, b"k", b"l")], 256)
    assert 16 < len(parts) <= 32
    assert [span for part in parts for span in Within(spans, *part.rest)] == spans


@pytest.mark.long
def test_a_running_job_follows_a_new_rate_and_tells_its_speed():
    async def test(rt, db, other):
        async with db.begin() as txn:
            await txn.batch_put({b"a%03d" % at: b"0" for at in range(200)})

        async def steer():
            await rt.sleep(10)
            (status,) = await list_jobs(other)
            assert 35 <= status.units <= 45
            assert status.speed == pytest.approx(4, abs=0.5)
            assert status.seconds_left == pytest.approx(40, abs=6)
            await limit_job(other, "count", 40)

        began = rt.now()
        await rt.gather(job_of(db, rate=4, jobs=3).run(), steer())
        assert rt.now() - began == pytest.approx(14.5, abs=1.5)

    simulated(test)
