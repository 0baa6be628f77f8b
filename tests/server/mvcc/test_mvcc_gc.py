"""Garbage collection: which versions it removes, and that reads from the safe point on do not change."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.codec import memcomparable
from pytikv.server.engine.interface import CF_DEFAULT, CF_WRITE, Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.mvcc.gc import gc_step
from pytikv.server.mvcc.keys import data_key, split_data_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Write, WriteType
from pytikv.server.mvcc.scanner import SNAPSHOT
from tests.support.mvcc_model import Model

PUT, DELETE, LOCK, ROLLBACK = WriteType.PUT, WriteType.DELETE, WriteType.LOCK, WriteType.ROLLBACK


def collect(engine: Engine, safe_point: int, limit: int) -> int:
    start: bytes | None = b""
    deleted = 0
    for steps in itertools.count():
        if start is None:
            return deleted
        assert steps < 200, "it gets nowhere"
        batch, start = gc_step(engine.snapshot(), start, limit, safe_point)
        assert len(batch) <= 2 * limit
        before = sum(1 for _ in engine.scan(CF_WRITE))
        engine.write(batch)
        deleted += before - sum(1 for _ in engine.scan(CF_WRITE))
    raise AssertionError


@pytest.mark.parametrize(
    ("versions", "safe_point", "gone"),
    [
        ([(60, ROLLBACK), (50, LOCK), (40, PUT), (30, DELETE), (20, PUT), (10, PUT)], 12, []),
        ([(60, ROLLBACK), (50, LOCK), (40, PUT), (30, DELETE), (20, PUT), (10, PUT)], 22, [10]),
        ([(60, ROLLBACK), (50, LOCK), (40, PUT), (30, DELETE), (20, PUT), (10, PUT)], 32, [20, 10, 30]),
        ([(60, ROLLBACK), (50, LOCK), (40, PUT), (30, DELETE), (20, PUT), (10, PUT)], 60, [60, 50, 30, 20, 10]),
        ([(30, DELETE)], 30, [30]),
        ([(30, DELETE)], 29, []),
        ([(30, LOCK)], 30, [30]),
        ([(30, PUT)], 99, []),
    ],
)
def test_removed_versions(versions: list[tuple[int, WriteType]], safe_point: int, gone: list[int]) -> None:
    engine = MemoryEngine()
    for ts, kind in versions:
        engine.put(CF_WRITE, data_key(memcomparable.encode(b"k"), ts), Write(kind, ts - 1, b"v").encode())
    batch, _ = gc_step(engine, b"", 100, safe_point)
    assert [split_data_key(key)[1] for _, _, key, _ in batch.modifies] == gone


@pytest.mark.parametrize("limit", [2, 3, 100])
def test_a_key_with_more_versions_than_a_step(engine: Engine, limit: int) -> None:
    model = Model()
    for ts in range(2, 60, 2):
        kind = DELETE if ts in (40, 58) else PUT
        engine.write(model.write(b"k", ts, Write(kind, ts - 1), b"long" * 100))
    engine.write(model.write(b"l", 10, Write(PUT, 9), b"short"))
    assert collect(engine, 41, limit) == 20
    left = [split_data_key(stored)[1] for stored, _ in engine.scan(CF_WRITE)]
    assert left == [58, 56, 54, 52, 50, 48, 46, 44, 42, 10]
    assert [split_data_key(stored)[1] for stored, _ in engine.scan(CF_DEFAULT)] == [55, 53, 51, 49, 47, 45, 43, 41]
    collect(engine, 100, limit)
    assert [split_data_key(stored)[1] for stored, _ in engine.scan(CF_WRITE)] == [10]
    assert list(engine.scan(CF_DEFAULT)) == []


def test_a_delete_is_removed_after_the_versions_it_hides() -> None:
    engine = MemoryEngine()
    model = Model()
    for ts in (2, 4, 6):
        engine.write(model.write(b"k", ts, Write(PUT, ts - 1), b"v"))
    engine.write(model.write(b"k", 8, Write(DELETE, 7)))
    start: bytes | None = b""
    while start is not None:
        batch, start = gc_step(engine.snapshot(), start, 2, 9)
        engine.write(batch)
        assert MvccReader(engine).get(memcomparable.encode(b"k"), 9) is None
    assert list(engine.scan(CF_WRITE)) == []


def test_a_damaged_record_stops_only_its_key(engine: Engine) -> None:
    model = Model()
    for ts in range(2, 20, 2):
        engine.write(model.write(b"k", ts, Write(PUT, ts - 1), b"v"))
        engine.write(model.write(b"l", ts, Write(PUT, ts - 1), b"v"))
    engine.put(CF_WRITE, data_key(memcomparable.encode(b"k"), 18), b"?")
    engine.put(CF_WRITE, b"short", b"P\x01")
    assert collect(engine, 99, 3) == 8
    batch, _ = gc_step(engine.snapshot(), b"", 100, 99)
    assert len(batch) == 0


def test_a_range_and_a_limit(engine: Engine) -> None:
    model = Model()
    for key in (b"a", b"b", b"c"):
        for ts in (2, 4):
            engine.write(model.write(key, ts, Write(PUT, ts - 1), b"v"))
    batch, _ = gc_step(engine.snapshot(), memcomparable.encode(b"b"), 100, 9, memcomparable.encode(b"c"))
    assert [split_data_key(key)[0][:1] for _, _, key, _ in batch.modifies] == [b"b"]
    with pytest.raises(ValueError, match="at least"):
        gc_step(engine.snapshot(), b"", 1, 9)


@pytest.mark.long
@given(
    st.lists(
        st.tuples(
            st.sampled_from([b"a", b"b"]), st.integers(1, 40), st.sampled_from(WriteType), st.sampled_from([1, 300])
        ),
        max_size=40,
    ),
    st.integers(0, 45),
    st.integers(2, 12),
)
def test_reads_from_the_safe_point_on_do_not_change(
    records: list[tuple[bytes, int, WriteType, int]], safe_point: int, limit: int
) -> None:
    engine = MemoryEngine()
    model = Model()
    for key, ts, kind, size in records:
        engine.write(model.write(key, ts, Write(kind, ts if kind is ROLLBACK else ts - 1), b"%d" % ts * size))
    collect(engine, safe_point, limit)
    for key in (b"a", b"b"):
        for ts in range(safe_point, 46):
            reader = MvccReader(engine.snapshot())
            assert reader.get(memcomparable.encode(key), ts, ts) == model.read(key, ts, SNAPSHOT)
    # No garbage is left: each key has at most one record up to the safe point, a PUT.
    below = [split_data_key(stored) for stored, _ in engine.scan(CF_WRITE)]
    for key in (b"a", b"b"):
        old = [ts for at, ts in below if at == memcomparable.encode(key) and ts <= safe_point]
        assert len(old) <= 1
        assert all(model.writes[key][ts][0].write_type is PUT for ts in old)
