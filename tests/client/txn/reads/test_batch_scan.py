"""`batch_scan` of snapshots and transactions."""

import contextlib
import random

import pytest

from pytikv import InvalidArgument, KeyLocked, ReadConflict, WrongType
from pytikv.client.connections import rpcs
from pytikv.client.txn.backend.key_batches import send_to_key
from pytikv.client.unfinished import RECORD_PREFIX
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.model_drivers import DRIVERS
from tests.support.places import place
from tests.support.rivals import as_rival
from tests.support.round_trips import simulate, trips_of

__all__ = ["place"]

KEYS = [b"%02d" % number for number in range(40)]
STORED = {key: b"stored " + key for key in KEYS[::2]}
BORDERS = [b"10", b"21", b"30"]


def expected(pairs, ranges, *, each_limit, reverse, keys_only):
    ordered = sorted(((key, b"" if keys_only else value) for key, value in pairs.items()), reverse=reverse)
    return [
        [pair for pair in ordered if (start or b"") <= pair[0] < (end or b"\xff")][:each_limit] for start, end in ranges
    ]


def drawn(rng):
    ranges = [sorted(rng.sample(KEYS, 2)) for _ in range(rng.randrange(5))]
    ranges = [(rng.choice([start, start, None]), rng.choice([end, end, None])) for start, end in ranges]
    options = {"each_limit": rng.choice([0, 1, 3, 100]), "reverse": rng.random() < 0.5, "keys_only": rng.random() < 0.3}
    return ranges, options


@pytest.mark.parametrize("driver", DRIVERS)
def test_the_result_is_that_of_sorted_lists(place, driver):
    rng = random.Random(1)
    with contextlib.closing(DRIVERS[driver](place.url)) as client:
        db, do = client.db, client.do
        do(db.split(BORDERS))
        do(db.run(lambda txn: txn.batch_put(STORED)))
        for kind in ({}, {"isolation": "SI"}, {"isolation": "RC", "pessimistic": True}):
            txn, seen = client.begin(**kind), dict(STORED)
            for key in rng.sample(KEYS, 8):
                ranges, options = drawn(rng)
                assert do(txn.batch_scan(ranges, **options)) == expected(seen, ranges, **options)
                assert do(db.snapshot().batch_scan(ranges, **options)) == expected(STORED, ranges, **options)
                if seen.pop(key, None):
                    do(txn.delete(key))
                else:
                    seen[key] = b"own"
                    do(txn.put(key, b"own"))
            do(txn.rollback())


@pytest.mark.parametrize(("isolation", "trips"), [(None, 1), ("serializable", 1), ("SI", 1), ("RC", 2)])
def test_all_ranges_take_one_round_trip(isolation, trips):
    """There are more ranges than `batch_concurrency`, and the transactions have deleted the first pair of some."""

    async def work(db, rt):
        await db.split([b"1", b"2", b"3"])
        await db.run(lambda txn: txn.batch_put({key + end: b"v" for key in KEYS for end in (b"a", b"b", b"c")}))
        ranges = [(key, key + b"z") for key in KEYS]
        async with db.snapshot() if isolation is None else db.begin(isolation=isolation) as reader:
            if isolation is not None:
                await reader.batch_delete([key + b"a" for key in KEYS[::2]])
            return await trips_of(rt, reader.batch_scan(ranges, each_limit=2))

    assert simulate(work, batch_concurrency=4) == trips


@pytest.mark.parametrize("kind", ["snapshot", "begin"])
def test_read_committed_reads_all_ranges_at_one_timestamp(kind):
    async def work(db, rt):
        async with getattr(db, kind)(isolation="RC") as reader:
            timestamp, asked = db._backend.timestamp, []
            db._backend.timestamp = lambda deadline: asked.append(deadline) or timestamp(deadline)
            await reader.batch_scan([(b"a", b"b"), (b"c", b"d"), (b"e", b"f")], each_limit=1)
            return len(asked)

    assert simulate(work) == 1


@pytest.mark.parametrize(
    ("changed", "conflicts"),
    [
        (b"00", True),
        (b"01", True),  # a gap before the last pair
        (b"02", True),  # the last pair within the limit
        (b"03", False),  # beyond the limit
        (b"15", False),  # between the ranges
        (b"21", True),  # the rest of a range that had fewer pairs than the limit
        (b"55", True),  # an empty range
    ],
)
def test_a_serializable_commit_checks_exactly_what_was_read(db, changed, conflicts):
    db.run(lambda txn: txn.batch_put(STORED))
    txn = db.begin()
    txn.batch_scan([(b"00", b"10"), (b"20", b"22"), (b"50", b"60")], each_limit=2)
    txn.put(b"result", b"1")
    with as_rival():
        db.put(changed, b"changed")
    with pytest.raises(ReadConflict) if conflicts else contextlib.nullcontext():
        txn.commit()
    assert (db.get(b"result") is None) == conflicts


async def with_locks(db, keys, ttl_ms):
    """Store the pairs in several regions, and leave locks like a client that stops after its prewrite."""
    await db.split(BORDERS)
    await db.run(lambda txn: txn.batch_put(STORED))
    await db.snapshot().batch_get(STORED)
    backend, start_ts = db._backend, await db.current_timestamp()
    wire_keys = list(map(backend.codec.encode_key, keys))
    for key in wire_keys:
        mutations = [kvrpcpb.Mutation(op=kvrpcpb.Put, key=key, value=b"never")]
        request = kvrpcpb.PrewriteRequest(
            mutations=mutations, primary_lock=wire_keys[0], start_version=start_ts, lock_ttl=ttl_ms
        )
        await send_to_key(backend, rpcs.KV_PREWRITE, key, request, backend.call())


@pytest.mark.parametrize("kind", ["snapshot", "begin"])
def test_the_locks_of_a_dead_transaction_are_resolved_in_all_ranges(kind):
    ranges, options = [(b"00", b"15"), (b"20", None)], {"each_limit": 9, "reverse": False, "keys_only": False}

    async def work(db, rt):
        await with_locks(db, [b"02", b"11", b"24", b"33"], ttl_ms=500)
        async with getattr(db, kind)() as reader:
            return await reader.batch_scan(ranges, **options)

    assert simulate(work) == expected(STORED, ranges, **options)


def test_a_lock_that_stays_fails_the_call_but_not_the_transaction():
    async def work(db, rt):
        await with_locks(db, [b"26"], ttl_ms=600_000)
        async with db.begin() as txn:
            ranges = [(b"00", b"10"), (b"22", b"30")]
            with pytest.raises(KeyLocked):
                await txn.batch_scan(ranges, each_limit=3)
            return await txn.batch_scan(ranges, each_limit=2, keys_only=True)

    assert simulate(work) == [[(b"00", b""), (b"02", b"")], [(b"22", b""), (b"24", b"")]]


def test_the_records_of_restores_are_hidden_as_in_scan(db):
    db.run(lambda txn: txn.batch_put({b"a": b"1", RECORD_PREFIX + b"x": b"record"}))
    for reverse in (False, True):
        assert db.snapshot().batch_scan([(None, None)], each_limit=1, reverse=reverse) == [[(b"a", b"1")]]
        with db.begin() as txn:
            assert txn.batch_scan([(None, None)], each_limit=5, reverse=reverse) == [[(b"a", b"1")]]


@pytest.mark.parametrize(
    ("ranges", "options", "error"),
    [
        (b"ab", {}, WrongType),
        ([b"ab"], {}, WrongType),
        ([("a", "b")], {}, WrongType),
        ([(b"a", b"b")], {"each_limit": -1}, InvalidArgument),
        ([(b"b", b"a")], {"reverse": True}, InvalidArgument),
    ],
)
def test_bad_arguments_are_refused(db, ranges, options, error):
    with db.begin() as txn:
        for reader in (txn, db.snapshot()):
            with pytest.raises(error):
                reader.batch_scan(ranges, **{"each_limit": 1, **options})


def test_an_ended_transaction_refuses_it(db):
    with db.begin() as txn:
        pass
    with pytest.raises(InvalidArgument):
        txn.batch_scan([], each_limit=1)
