"""A serializable commit fails exactly if one of the transaction's reads would now give something else."""

import asyncio
import gc
import itertools
import pickle
import random
import weakref

import pytest

import pytikv
from pytikv import InvalidArgument, KeyExists, Outcome, ReadConflict
from pytikv.client.txn.serializable import read_log
from pytikv.client.unfinished import RECORD_PREFIX, RESERVED_PREFIX
from tests.client.txn.serializable.transactions import begin, write
from tests.support.rivals import as_rival

BOTH = pytest.mark.parametrize("pessimistic", [False, True], ids=["optimistic", "pessimistic"])
KEYS = [b"k%02d" % number for number in range(12)]
OUT = b"out"
OUTS = itertools.count()


def commits(txn):
    """Write a key that nobody reads, and return whether the commit succeeds."""
    txn.put(OUT + b"%d" % next(OUTS), b"")
    try:
        txn.commit()
    except ReadConflict:
        assert txn.outcome is Outcome.NOT_APPLIED
        return False
    return True


# --- generated programs -----------------------------------------------------------------------------------------------


def draw_read(rng, prefix):
    """Return a function that reads from a transaction."""
    keys = [prefix + key for key in rng.sample(KEYS, 3)]
    start, end = sorted(keys[:2])
    options = {
        "limit": rng.choice([None, None, 0, 1, 3]),
        "reverse": rng.random() < 0.5,
        "keys_only": rng.random() < 0.3,
        **rng.choice([{}, {"batch_size": 1}, {"batch_size": 2}]),
    }
    taken = rng.choice([None, None, 1, 2])
    return rng.choice(
        [
            lambda txn: txn.get(keys[0]),
            lambda txn: txn.batch_get(keys),
            lambda txn: list(itertools.islice(txn.scan(start, end, **options), taken)),
            lambda txn: list(itertools.islice(txn.scan_prefix(prefix, **options), taken)),
        ]
    )


def draw_program(rng, prefix):
    """Return a function that runs some steps in a transaction and returns what it read, and the keys that it writes."""
    written = [prefix + key for key in rng.sample(KEYS, rng.randint(0, 3))]
    steps = [draw_read(rng, prefix) for _ in range(rng.randint(1, 3))]
    steps += [lambda txn, key=key: txn.put(key, b"own") if key[-1] % 2 else txn.delete(key) for key in written]
    rng.shuffle(steps)
    is_undone = rng.random() < 0.3

    def program(txn):
        with txn.savepoint() as savepoint:
            results = [step(txn) for step in steps]
            if is_undone:
                savepoint.rollback()
        return results

    return program, written


@pytest.mark.long(on_tikv=True)
@BOTH
@pytest.mark.parametrize("kept_bytes", [read_log.KEPT_BYTES, 0], ids=["pairs", "digests"])
def test_a_commit_fails_exactly_if_a_read_would_differ(place, pessimistic, kept_bytes, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    rng, outcomes = random.Random(f"{pessimistic} {kept_bytes} {place.options}"), set()
    with place.connect() as db:
        for number in range(8 if place.has_regions else 150):
            prefix = b"%03d/" % number
            values = [b"", b"a", b"b" * 200, b"c" * 200, None, None]
            write(db, {prefix + key: rng.choice(values) for key in KEYS})
            if place.has_regions and number % 4 == 0:
                place.split(prefix + KEYS[4], prefix + KEYS[8])
            program, written = draw_program(rng, prefix)
            txn = begin(db, pessimistic)
            # The change comes before the program, whose locks would keep it out.
            changed = [prefix + key for key in rng.sample(KEYS, 2) if prefix + key not in written]
            write(db, {key: rng.choice(values) for key in changed})
            again = db.begin()
            expected = program(again)
            again.rollback()
            is_same, has_committed = program(txn) == expected, commits(txn)
            outcomes.add(has_committed)
            assert has_committed == is_same, number
    assert outcomes == {True, False} or place.has_regions


def test_a_scan_that_was_left_early_forgets_the_own_writes_behind_its_end(db):
    write(db, dict.fromkeys(KEYS, b"old"))
    txn = begin(db)
    assert len(list(txn.scan(KEYS[0] + b"\0", KEYS[5]))) == 4
    txn.put(KEYS[2], b"own")
    assert next(txn.scan(KEYS[0], KEYS[5]))[0] == KEYS[0]
    assert commits(txn)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kept_bytes", [read_log.KEPT_BYTES, 600], ids=["pairs", "some digests"])
def test_a_transaction_that_runs_alone_never_conflicts(db, kept_bytes, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", kept_bytes)
    rng = random.Random(kept_bytes)
    for number in range(150):
        prefix = b"%03d/" % number
        write(db, {prefix + key: b"old" for key in rng.sample(KEYS, 9)})
        txn = begin(db, pessimistic=rng.random() < 0.3)
        for _ in range(6):
            draw_program(rng, prefix)[0](txn)
        assert commits(txn), number


# --- scans ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize(("changed", "is_conflict"), [(3, True), (4, True), (5, False), (6, False)])
def test_an_asyncio_scan_covers_the_pairs_that_it_handed_out_and_the_gaps_before(db, reverse, changed, is_conflict):
    keys = KEYS[::-1] if reverse else KEYS
    write(db, dict.fromkeys(keys[::2], b"old"))

    async def main(own):
        txn = await own.begin(isolation="serializable")
        async for key, _ in txn.scan(b"k", b"l", reverse=reverse):
            if key == keys[4]:
                break
        async with own.begin() as other:
            await other.put(keys[changed], b"new")
        await txn.put(OUT, b"")
        await txn.commit()

    # The blocking client runs the coroutines of its asyncio twin.
    if is_conflict:
        with pytest.raises(ReadConflict):
            db._rt.run(main(db._core))
    else:
        db._rt.run(main(db._core))


@pytest.mark.long(on_tikv=True)
def test_pages_that_were_read_ahead_do_not_count(new_place):
    with new_place("served v2").connect() as db:
        write(db, {b"k%05d" % number: b"old" for number in range(6000)})
        for changed, expected in ((b"k02999", False), (b"k03000", True), (b"k05999", True)):
            txn = begin(db)
            assert len(list(itertools.islice(txn.scan(b"k", b"l"), 3000))) == 3000
            write(db, {changed: b"new"})
            assert commits(txn) == expected


def test_a_page_that_is_folded_while_its_scan_goes_on_counts_as_a_whole(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    write(db, dict.fromkeys([b"a1", b"a2", b"b1"], b"old"))
    txn = begin(db)
    outer = txn.scan(b"a", b"b")
    next(outer)
    assert list(txn.scan(b"b", b"c"))
    assert next(outer) == (b"a2", b"old")
    write(db, {b"a2": b"new"})
    assert not commits(txn)


def test_a_digest_notices_two_values_that_swap_places(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    write(db, {b"a1": b"x", b"a2": b"y", b"b1": b""})
    txn = begin(db)
    assert list(txn.scan(b"a", b"b"))
    assert list(txn.scan(b"b", b"c"))
    write(db, {b"a1": b"y", b"a2": b"x"})
    txn.put(OUT, b"")
    with pytest.raises(ReadConflict, match="the range from b'a' to") as caught:
        txn.commit()
    assert (caught.value.key, caught.value.key_range[0]) == (None, b"a")


def test_a_scan_of_all_keys_does_not_conflict_with_the_records_that_it_hides(db, monkeypatch):
    monkeypatch.setattr(read_log, "KEPT_BYTES", 0)
    write(db, {b"": b"", RESERVED_PREFIX + b"a": b"", RESERVED_PREFIX + b"z": b"", RECORD_PREFIX + b"a": b"{}"})
    for reverse in (False, True):
        txn = begin(db)
        assert RECORD_PREFIX + b"a" not in dict(txn.scan(batch_size=1, reverse=reverse))
        assert commits(txn)


def test_a_change_that_was_taken_back_is_no_conflict(db):
    write(db, {b"k": b"old"})
    txn = begin(db)
    assert txn.get(b"k") == b"old"
    write(db, {b"k": b"new"})
    write(db, {b"k": b"old"})
    assert commits(txn)


# --- own writes and locks ---------------------------------------------------------------------------------------------


@BOTH
def test_a_write_that_was_undone_does_not_guard_a_read(db, pessimistic):
    txn = begin(db, pessimistic)
    write(db, {b"k": b"new"})
    with txn.savepoint() as savepoint:
        assert txn.get(b"k") is None
        txn.put(b"k", b"own")
        savepoint.rollback()
    assert not commits(txn)


def test_a_scan_does_not_read_what_lies_below_an_own_write(db):
    txn = begin(db, pessimistic=True)
    write(db, {b"k1": b"new", b"k2": b"new"})
    txn.put(b"k1", b"own")
    txn.delete(b"k2")
    assert list(txn.scan(b"k", b"l")) == [(b"k1", b"own")]
    assert commits(txn)


@pytest.mark.parametrize("cache", [True, False])
@pytest.mark.parametrize("lock", ["put", "lock_keys", "get_for_update", "exists_for_update"])
@pytest.mark.parametrize("reads_first", [True, False])
def test_a_pessimistic_lock_does_not_excuse_a_read_of_an_older_value(db, lock, reads_first, cache):
    take = {"put": lambda txn: txn.put(b"k", b"own"), "lock_keys": lambda txn: txn.lock_keys([b"k"])}.get(
        lock, lambda txn: getattr(txn, lock)(b"k")
    )
    for value, is_same in ((b"old", True), (b"new", False)):
        write(db, {b"k": b"old"})
        txn = begin(db, pessimistic=True, cache=cache)
        write(db, {b"k": value})
        steps = [lambda txn: txn.get(b"k"), take]
        for step in steps if reads_first else steps[::-1]:
            step(txn)
        reads_own_write = lock == "put" and not reads_first
        assert commits(txn) == (is_same or reads_own_write)


def test_reads_for_update_alone_never_conflict(db):
    txn = begin(db, pessimistic=True)
    write(db, {b"k": b"new"})
    assert txn.get_for_update(b"k") == b"new"
    assert commits(txn)


def test_a_transaction_without_writes_does_not_mix_two_moments(db):
    write(db, {b"a": b"1", b"b": b"1"})
    txn = begin(db, pessimistic=True)
    write(db, {b"a": b"2", b"b": b"2"})
    assert (txn.get(b"a"), txn.get_for_update(b"b")) == (b"1", b"2")
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_missing_key_that_gets_no_lock_is_a_read(db):
    txn = begin(db, pessimistic=True)
    assert txn.get_for_update(b"k", only_if_exists=True) is None
    write(db, {b"k": b"new"})
    assert not commits(txn)


@pytest.mark.parametrize(("later", "is_conflict"), [({b"a": b"2", b"b": None}, True), ({b"b": None}, False)])
def test_a_missing_key_is_checked_in_a_transaction_without_any_lock(db, later, is_conflict):
    write(db, {b"a": b"1", b"b": b"1"})
    txn = begin(db, pessimistic=True)
    write(db, later)
    assert (txn.get(b"a"), txn.get_for_update(b"b", only_if_exists=True)) == (b"1", None)
    if is_conflict:
        with pytest.raises(ReadConflict):
            txn.commit()
    else:
        txn.commit()
        assert (txn.outcome, txn.commit_ts) == (Outcome.APPLIED, None)


def test_a_refused_insert_is_a_read(db):
    write(db, {b"k": b"old"})
    txn = begin(db, pessimistic=True)
    with pytest.raises(KeyExists):
        txn.insert(b"k", b"own")
    write(db, {b"k": None})
    assert not commits(txn)


@BOTH
def test_reads_at_a_given_start_ts_are_checked(db, pessimistic):
    write(db, {b"a": b"old", b"b": b"old"})
    then = db.current_timestamp()
    write(db, {b"a": b"new"})
    for key, expected in ((b"a", False), (b"b", True)):
        txn = begin(db, pessimistic, start_ts=then)
        assert txn.get(key) == b"old"
        assert commits(txn) == expected
    txn = begin(db, pessimistic=True, start_ts=then)
    assert txn.get(b"a") == b"old"
    txn.lock_keys([b"a"])
    with pytest.raises(ReadConflict):
        txn.commit()


def test_a_transaction_that_only_reads_never_conflicts(db):
    with begin(db) as txn:
        assert txn.get(b"k") is None
        write(db, {b"k": b"new"})
        assert list(txn.scan()) == []


# --- errors and options -----------------------------------------------------------------------------------------------


@BOTH
def test_the_error_names_the_key_and_nothing_stays_behind(place, pessimistic):
    with place.connect() as db:
        txn = begin(db, pessimistic)
        assert list(txn.scan(b"a", b"c")) == []
        write(db, {b"b": b"secret"})
        txn.put(OUT, b"own")
        with pytest.raises(pytikv.WriteConflict, match=r"from b'a' to b'c' has changed .* at key b'b'") as caught:
            txn.commit()
        error = pickle.loads(pickle.dumps(caught.value))
        assert (type(error), error.code, error.retryable) == (ReadConflict, "ReadConflict", True)
        assert (error.key, error.key_range, error.table, error.start_ts) == (b"b", (b"a", b"c"), None, txn.start_ts)
        assert "secret" not in str(error)
        assert db.run(lambda other: other.get_for_update(OUT), pessimistic=True) is None


def test_run_starts_again_and_advises_a_snapshot(db):
    seen = []

    def count(txn, disturbs):
        seen.append(len(list(txn.scan(b"k", b"l"))))
        if len(seen) <= disturbs:
            with as_rival():
                write(db, {b"k%d" % txn.start_ts: b""})
        txn.put(OUT, b"")

    db.run(count, 2, isolation="serializable")
    assert seen == [0, 1, 2]
    with pytest.raises(ReadConflict, match=r"gave up after 2 attempts in \S+ s; the transaction has read .*snapshot"):
        db.run(count, 100, isolation="serializable", attempts=2)


def skews(db, start):
    """Return whether a transaction of `start` commits although a key that it read has changed."""
    attempts = []

    def work(txn):
        attempts.append(txn.get(b"k"))
        if len(attempts) == 1:
            with as_rival():
                write(db, {b"k": b"%d" % txn.start_ts})
        txn.put(OUT, b"")

    start(work)
    return len(attempts) == 1


def test_the_client_has_the_default(new_place):
    with new_place("embedded").connect(isolation="serializable") as db:
        assert not skews(db, db.run)
        assert skews(db, lambda work: db.run(work, isolation="SI"))
        assert skews(db, db.with_options(isolation="SI").run)
        with pytest.raises(InvalidArgument, match=r"'pipelined' contradicts isolation 'serializable'.*isolation='SI'"):
            db.begin(pipelined=True)


def test_the_url_sets_the_default_of_an_asyncio_client():
    async def main():
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:?isolation=serializable") as db:
            txn = await db.begin()
            await asyncio.gather(txn.get(b"a"), txn.batch_get([b"b", b"c"]))
            await db.run(lambda other: other.put(b"c", b""))
            await txn.put(OUT, b"")
            with pytest.raises(ReadConflict, match="key b'c' has changed"):
                await txn.commit()

    asyncio.run(main())


def test_a_snapshot_has_no_such_level(db):
    with pytest.raises(InvalidArgument, match="must be one of 'SI', 'RC', 'RCCheckTS'"):
        db.snapshot(isolation="serializable")


def test_an_ended_transaction_is_freed_without_the_collector(db):
    write(db, {b"k": b""})
    gc.disable()
    try:
        txn = begin(db)
        next(txn.scan())
        assert commits(txn)
        alive = weakref.ref(txn._core)
        del txn
        assert alive() is None
    finally:
        gc.enable()
