"""`delete_range` and `delete_prefix` of a transaction. The simulation of serializable transactions runs them too."""

import asyncio
import contextlib
import dataclasses
import itertools

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.keys import Subspace
from pytikv.model import Table
from tests.support.recording_sink import recorder
from tests.support.rivals import as_rival

pytestmark = pytest.mark.python_version

__all__ = ["recorder"]

KEYS = [bytes(key) for size in (1, 2) for key in itertools.product(b"\0a\xfe", repeat=size)]
SOME_KEYS = st.lists(st.sampled_from(KEYS), max_size=6)
BOUNDS = st.sampled_from([None, b"", *KEYS])


@dataclasses.dataclass
class Note:
    id: int
    title: str


def store(db, keys):
    db.run(lambda txn: txn.batch_put(dict.fromkeys(keys, b"stored")))


def keys_in(reader):
    return [key for key, _ in reader.scan()]


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(SOME_KEYS, SOME_KEYS, SOME_KEYS, st.tuples(BOUNDS, BOUNDS) | st.sampled_from(KEYS), st.booleans())
def test_exactly_the_stored_and_own_keys_of_the_range_are_deleted(db, stored, put, deleted, target, pessimistic):
    db.run(lambda txn: txn.batch_delete(KEYS))
    store(db, stored)
    present = sorted({*stored, *put} - {*deleted})
    with db.begin(pessimistic=pessimistic) as txn:
        txn.batch_put(dict.fromkeys(put, b"own"))
        txn.batch_delete(deleted)
        if isinstance(target, bytes):
            txn.delete_prefix(target)
            left = [key for key in present if not key.startswith(target)]
        else:
            start, end = sorted(target) if all(target) else (target[0], target[1] or None)
            txn.delete_range(start, end)
            left = [key for key in present if key < (start or b"") or (end and key >= end)]
        assert keys_in(txn) == left
        assert keys_in(db.snapshot()) == sorted({*stored})
    assert keys_in(db.snapshot()) == left


def test_a_range_may_have_many_pages_and_regions(new_place):
    place = new_place("served")
    with place.connect() as db:
        store(db, [b"a", *(b"d/%03d" % number for number in range(600)), b"e"])
        place.split(b"d/100", b"d/400")
        db.run(lambda txn: txn.delete_prefix(b"d/"))
        assert keys_in(db.snapshot()) == [b"a", b"e"]


def test_a_savepoint_undoes_the_deletes_and_a_later_put_stays(db):
    store(db, [b"d/1", b"e/1"])
    with db.begin() as txn:
        with txn.savepoint() as savepoint:
            txn.delete_prefix(b"e/")
            savepoint.rollback()
        txn.insert(b"d/2", b"own")
        txn.delete_prefix(b"d/")
        txn.insert(b"d/1", b"again")
    assert dict(db.snapshot().scan()) == {b"d/1": b"again", b"e/1": b"stored"}


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("new_key", [b"d/0", b"d/2"])
@pytest.mark.parametrize("isolation", ["serializable", "SI"])
def test_a_concurrent_insert_survives_only_without_serializability(db, isolation, new_key, pessimistic):
    store(db, [b"d/1"])
    attempts = []

    def delete(txn):
        attempts.append(txn)
        txn.delete_prefix(b"d/")
        if len(attempts) == 1:
            with as_rival(), db.begin() as rival:
                rival.put(new_key, b"new")

    db.run(delete, isolation=isolation, pessimistic=pessimistic)
    expected = (2, []) if isolation == "serializable" else (1, [new_key])
    assert (len(attempts), keys_in(db.snapshot())) == expected


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("count", [9, 12], ids=["with the earlier writes", "alone"])
def test_too_many_keys_are_refused_and_none_is_deleted(db, count, pessimistic):
    keys = [b"d/%08d" % number for number in range(count)]
    store(db, keys)
    with db.begin(max_txn_bytes=100, pessimistic=pessimistic) as txn:
        txn.put(b"e", bytes(30))
        with pytest.raises(pytikv.TransactionTooLarge, match="Nothing was deleted: use several transactions"):
            txn.delete_prefix(b"d/")
    assert keys_in(db.snapshot()) == [*keys, b"e"]


def test_the_scan_ends_at_the_size_limit(db, recorder):
    store(db, [b"d/%03d" % number for number in range(900)])
    recorder.clear()
    with db.begin(max_txn_bytes=100) as txn, pytest.raises(pytikv.TransactionTooLarge):
        txn.delete_prefix(b"d/")
    assert recorder.methods().count("txn_scan") == 1


def test_wrong_calls_are_refused(db):
    with db.begin() as txn:
        with pytest.raises(pytikv.InvalidArgument, match="empty prefix"):
            txn.delete_prefix(b"")
        with pytest.raises(pytikv.WrongType, match="prefix must be bytes, not Subspace"):
            txn.delete_prefix(Subspace(("d",)))
        with pytest.raises(pytikv.WrongType, match="end must be bytes"):
            txn.delete_range(b"a", "b")
    with pytest.raises(pytikv.InvalidArgument, match="committed"):
        txn.delete_prefix(b"d/")
    with pytest.raises(pytikv.InvalidArgument, match="read-only"):
        db.snapshot().delete_range(b"a", b"b")
    with pytest.raises(AttributeError, match=r"call txn\.delete_prefix"):
        db.delete_prefix(b"d/")


def test_a_pipelined_transaction_is_refused(db):
    with db.begin(pipelined=True, isolation="SI") as txn, pytest.raises(pytikv.InvalidArgument, match="batch_delete"):
        txn.delete_range(b"a", b"b")


@pytest.mark.parametrize("style", ["tuple", "text"])
def test_each_key_of_a_declared_table_is_protected(db, style):
    notes = Table(f"guarded{style}", Note, key="id", index=["title"], keys=style, prefix=b"tenant/")
    notes.put(db, Note(1, "tea"))
    of_table = [key for key, _ in db.snapshot().scan_prefix(b"tenant/")]
    assert len(of_table) >= 3
    store(db, [b"tenant/own"])
    with db.begin() as txn:
        for bounds in [(b"tenant/", None), *((key, key + b"\0") for key in of_table)]:
            with pytest.raises(pytikv.InvalidArgument, match=f"table '{notes.name}'.* Nothing was deleted"):
                txn.delete_range(*bounds)
        txn.delete_prefix(b"tenant/own")
    assert [key for key, _ in db.snapshot().scan_prefix(b"tenant/")] == of_table

    with pytest.warns(UserWarning, match=f"keys of table '{notes.name}'"):
        db.with_options(strict=False).run(lambda txn: txn.delete_prefix(b"tenant/"))
    assert list(db.snapshot().scan_prefix(b"tenant/")) == []


def test_a_table_without_keys_in_the_range_is_no_obstacle(db):
    notes = Table("unused_note", Note, key="id")
    store(db, [b"a"])
    db.run(lambda txn: txn.delete_range(None, None))
    assert keys_in(db.snapshot()) == []
    assert notes.get(db, 1) is None


def test_the_calls_of_other_tasks_come_before_or_after_the_whole_delete(new_place):
    place = new_place("served")

    async def main():
        async with pytikv.connect_async(place.url) as db:
            await db.run(lambda txn: txn.batch_put({b"d/1": b"old", b"d/2": b"old"}))
            async with db.begin() as txn:
                await asyncio.gather(txn.delete_prefix(b"d/"), txn.put(b"d/2", b"new"))
            return [pair async for pair in db.snapshot().scan()]

    assert asyncio.run(main()) == [(b"d/2", b"new")]


def test_a_locked_key_leaves_all_keys_of_a_pessimistic_delete(db):
    store(db, [b"d/1", b"d/2"])
    with db.begin(pessimistic=True) as txn:
        with as_rival(), db.begin(pessimistic=True) as rival:
            rival.lock_keys([b"d/2"])
            with as_rival(), contextlib.suppress(pytikv.LockTimeout, pytikv.DeadlineExceeded), pytikv.deadline(0.02):
                txn.delete_prefix(b"d/")
        assert keys_in(txn) == [b"d/1", b"d/2"]
        txn.rollback()


@pytest.mark.parametrize("way", ["delete_prefix", "batch_delete"])
def test_a_pessimistic_write_of_many_keys_is_one_lock_call(recorder, db, way):
    keys = [b"d/%d" % number for number in range(20)]
    store(db, keys)
    with db.begin(pessimistic=True) as txn:
        getattr(txn, way)(b"d/" if way == "delete_prefix" else keys)
    assert recorder.methods().count("txn_lock") == 1
    assert keys_in(db.snapshot()) == []


def test_a_range_in_place_of_its_start_gets_a_hint(db):
    with pytest.raises(pytikv.WrongType, match=r"as in scan\(\*space.range\(\)\)"):
        db.run(lambda txn: txn.delete_range(Subspace(("app",)).range(), None))
