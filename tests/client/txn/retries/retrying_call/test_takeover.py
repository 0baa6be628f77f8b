"""The prewrites that take over the locks of a retry or check a range lock key. They also run on real TiKV."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import AssertionFailed, KeyExists, KeyLocked, ReadConflict, WriteConflict
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries import plan
from pytikv.client.txn.retries.retrying_call import RetryingCall
from pytikv.client.txn.serializable.range_lock_keys import range_lock_key, stand_in_for
from pytikv.client.txn.writes import retry_locks
from pytikv.client.txn.writes.cleanup import release_locks
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.places import EMBEDDED
from tests.support.rivals import as_rival
from tests.support.waiting import until

RANGE_LOCK_KEY = range_lock_key(b"seat/", b"seat0")
PROTOCOLS = pytest.mark.parametrize(
    "protocol", [{}, {"one_pc": False}, {"one_pc": False, "async_commit": False}], ids=["1PC", "async", "2PC"]
)


class Scene:
    """A client whose requests are noted, and a rival."""

    def __init__(self, place, stack):
        self.place, self.prewrites, self.locks = place, [], []
        self.written_during_wait = []
        """Keys that the rival writes after a retry has got its id, and before it gets its first lock."""
        options = {"interceptors": (self._note,)} if place.has_regions else {}
        self.db = stack.enter_context(place.connect(timeout=60, **options))
        self.rival = stack.enter_context(place.connect(timeout=60))

    async def _note(self, rpc, proceed):
        if rpc.name == "KvPrewrite":
            self.prewrites.append(kvrpcpb.PrewriteRequest.FromString(rpc.request))
        if rpc.name == "KvPessimisticLock":
            self.locks.append(kvrpcpb.PessimisticLockRequest.FromString(rpc.request))
            if self.written_during_wait:
                # A blocking call cannot run inside another one of the same thread.
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(self.write, self.written_during_wait.pop()).result()
        return await proceed(rpc)

    def wire(self, key):
        return backend_of(core_of(self.db)).codec.encode_key(key)

    def write(self, *keys):
        with as_rival(), self.rival.begin() as txn:
            txn.batch_put(dict.fromkeys(keys, b"rival"))

    def is_locked(self, key):
        with as_rival(), self.rival.begin(pessimistic=True) as txn:
            try:
                txn.lock_keys([key], wait=0)
            except KeyLocked:
                return True
            txn.rollback()
        return False

    def lose_lock(self, txn, key):
        """Remove a lock without a trace, as a new leader does."""
        core, own_id = core_of(self.rival), txn.id
        runtime_of(self.rival).run(
            release_locks(backend_of(core), [self.wire(key)], own_id, TxnOptions().write_context())
        )

    def with_locks(self, keys, work, **options):
        """Call `work` in a last attempt that has locked `keys`. The first of them is the primary."""
        attempts = []

        def attempt(txn):
            attempts.append(txn)
            if len(attempts) == 3:
                return work(txn)
            txn.batch_put(dict.fromkeys(keys, b""))
            raise WriteConflict("planted", key=keys[0])

        self.db.run(attempt, attempts=3, **options)
        return attempts[-1]

    def assert_stored(self, pairs):
        """Check all data, and that no lock is left."""
        assert dict(self.rival.snapshot().scan()) == pairs
        until(lambda: not any(map(self.is_locked, [b"a", b"b", b"c", RANGE_LOCK_KEY])), 10)


@pytest.fixture
def scene(request, new_place, monkeypatch):
    # A slow machine must not let the locks expire, or make an attempt too slow for them.
    monkeypatch.setattr(retry_locks, "TTL_MS", 120_000)
    monkeypatch.setattr(plan, "LONGEST_LOCKING_S", 120)
    with contextlib.ExitStack() as stack:
        yield Scene(new_place(getattr(request, "param", "served")), stack)


BOTH_STORES = pytest.mark.parametrize("scene", ["served", pytest.param("embedded", marks=EMBEDDED)], indirect=True)


# --- the locks --------------------------------------------------------------------------------------------------------


@BOTH_STORES
@PROTOCOLS
def test_the_commit_takes_over_the_locks_and_releases_those_that_it_does_not_need(scene, protocol):
    def work(txn):
        assert [scene.is_locked(key) for key in (b"a", b"b", b"c")] == [True, True, False]
        txn.batch_put({b"a": b"new", b"c": b"new"})

    scene.with_locks([b"a", b"b"], work, **protocol)
    scene.assert_stored({b"a": b"new", b"c": b"new"})


def test_such_a_commit_keeps_its_one_phase_and_names_its_timestamps(scene):
    txn = scene.with_locks([b"b", b"a"], lambda txn: txn.batch_put({b"a": b"", b"b": b"", b"c": b""}))
    [prewrite] = scene.prewrites
    assert prewrite.try_one_pc
    assert list(prewrite.pessimistic_actions) == [prewrite.DO_PESSIMISTIC_CHECK] * 2 + [prewrite.DO_CONSTRAINT_CHECK]
    assert {lock.start_version for lock in scene.locks} == {prewrite.start_version}
    assert max(lock.for_update_ts for lock in scene.locks) <= prewrite.for_update_ts
    assert prewrite.start_version < prewrite.for_update_ts == txn.start_ts < txn.commit_ts


@PROTOCOLS
def test_the_primary_of_the_locks_decides_the_commit_even_if_it_is_not_written(scene, protocol):
    scene.write(b"b")
    scene.place.split(b"b")
    scene.with_locks([b"b", b"a"], lambda txn: txn.put(b"a", b"new"), **protocol)
    assert {request.primary_lock for request in scene.locks + scene.prewrites} == {scene.wire(b"b")}
    operations = {mutation.key: mutation.op for request in scene.prewrites for mutation in request.mutations}
    assert operations == {scene.wire(b"a"): kvrpcpb.Put, scene.wire(b"b"): kvrpcpb.Lock}
    scene.assert_stored({b"a": b"new", b"b": b"rival"})


@pytest.mark.parametrize("is_written", [False, True], ids=["only read", "written at last"])
@pytest.mark.parametrize("is_divided", [False, True])
def test_a_reader_has_a_stand_in_as_its_primary_and_leaves_no_record_on_its_row(scene, is_divided, is_written):
    if is_divided:
        scene.place.split(b"b")
    with as_rival():
        older = scene.rival.begin()
    attempts = []

    def attempt(txn):
        attempts.append(txn.get(b"b"))
        txn.put(b"a", b"new")
        if len(attempts) < 3:
            raise WriteConflict("planted", key=b"b")
        assert scene.is_locked(b"b")
        if is_written:
            txn.put(b"b", b"new")

    scene.db.run(attempt, attempts=3, isolation="serializable")
    assert {request.primary_lock for request in scene.locks + scene.prewrites} == {scene.wire(stand_in_for(b"b"))}
    with pytest.raises(WriteConflict) if is_written else contextlib.nullcontext(), older:
        older.put(b"b", b"older")
    scene.assert_stored({b"a": b"new", b"b": b"new" if is_written else b"older"})


@pytest.mark.parametrize("protocol", [{"one_pc": False}, {"isolation": "serializable", "one_pc": False}])
def test_the_locks_of_such_a_commit_are_as_short_as_those_of_other_optimistic_ones(scene, protocol):
    scene.with_locks([b"a"], lambda txn: txn.put(b"a", txn.get(b"b") or b""), **protocol)
    [prewrite] = scene.prewrites
    elapsed_ms = scene.db.current_timestamp().physical_ms - pytikv.Timestamp(prewrite.start_version).physical_ms
    assert prewrite.lock_ttl < 10_000 + elapsed_ms


@BOTH_STORES
@pytest.mark.parametrize("end", ["nothing", "rollback", "error"])
def test_an_attempt_without_a_commit_releases_its_locks(scene, end):
    def work(txn):
        if end != "nothing":
            txn.put(b"a", b"new")
        if end == "rollback":
            txn.rollback()
        if end == "error":
            raise LookupError

    with contextlib.suppress(LookupError):
        assert scene.with_locks([b"a", b"b"], work).commit_ts is None
    scene.assert_stored({})


# --- what a store does not check for a locked key ---------------------------------------------------------------------


@BOTH_STORES
@pytest.mark.parametrize("is_deleted_again", [False, True])
@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("key", [b"a", b"b", b"c"], ids=["primary", "locked", "not locked"])
def test_an_insert_fails_exactly_if_its_key_exists(scene, key, exists, is_deleted_again):
    def work(txn):
        txn.put(b"d", b"new")
        txn.insert(key, b"new")
        if is_deleted_again:
            txn.delete(key)

    if not exists:
        scene.with_locks([b"a", b"b"], work)
        scene.assert_stored({b"d": b"new"} | ({} if is_deleted_again else {key: b"new"}))
        return
    scene.write(key)
    with pytest.raises(KeyExists) as caught:
        scene.with_locks([b"a", b"b"], work)
    assert caught.value.key == key
    scene.assert_stored({key: b"rival"})


@pytest.mark.parametrize("level", ["fast", "strict"])
def test_a_false_assertion_about_a_locked_key_fails(scene, level):
    def work(txn):
        txn.put(b"a", b"new")
        txn.assert_exists(b"a")

    with pytest.raises(AssertionFailed):
        scene.with_locks([b"a"], work, assertions=level)
    scene.assert_stored({})


# --- conflicts --------------------------------------------------------------------------------------------------------


@BOTH_STORES
@PROTOCOLS
def test_a_key_without_a_lock_conflicts_as_in_any_optimistic_commit(scene, protocol):
    def work(txn):
        txn.batch_put({b"a": b"new", b"c": b"new"})
        scene.write(b"c")

    with pytest.raises(WriteConflict) as caught:
        scene.with_locks([b"a"], work, **protocol)
    assert caught.value.key == b"c"
    scene.assert_stored({b"c": b"rival"})


@PROTOCOLS
@pytest.mark.parametrize("is_divided", [False, True])
def test_a_key_that_was_written_during_the_wait_and_then_read_is_no_conflict(scene, protocol, is_divided):
    if is_divided:
        scene.place.split(b"b")
    scene.written_during_wait.append(b"c")
    scene.with_locks([b"a"], lambda txn: txn.batch_put({b"a": b"", b"b": b"", b"c": txn.get(b"c") + b"!"}), **protocol)
    scene.assert_stored({b"a": b"", b"b": b"", b"c": b"rival!"})


@PROTOCOLS
@pytest.mark.parametrize("fault", [WriteConflict, KeyExists])
def test_such_a_key_hides_no_conflict_and_no_duplicate(scene, protocol, fault):
    def work(txn):
        txn.batch_put({b"a": b"new", b"c": b"new"})
        if fault is KeyExists:
            txn.insert(b"b", b"new")
        else:
            txn.put(b"b", b"new")
            scene.write(b"c")

    scene.written_during_wait.append(b"b")
    with pytest.raises(fault) as caught:
        scene.with_locks([b"a"], work, **protocol)
    assert caught.value.key == (b"b" if fault is KeyExists else b"c")
    scene.assert_stored({b"b": b"rival"} | ({} if fault is KeyExists else {b"c": b"rival"}))


@BOTH_STORES
def test_the_prewrite_neither_waits_for_a_foreign_lock_nor_ends_its_transaction(scene):
    with scene.rival.begin(pessimistic=True) as other:
        other.put(b"c", b"rival")
        with as_rival(), pytest.raises(WriteConflict) as caught:
            scene.with_locks([b"a"], lambda txn: txn.batch_put({b"a": b"new", b"c": b"new"}))
        assert (caught.value.key, caught.value.conflict_start_ts) == (b"c", other.start_ts)
        assert scene.is_locked(b"c")
    scene.assert_stored({b"c": b"rival"})


@PROTOCOLS
@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("key", [b"a", b"b"], ids=["primary", "secondary"])
def test_a_lost_lock_is_a_conflict_only_if_its_key_was_written(scene, key, is_written, protocol):
    def work(txn):
        txn.batch_put({b"a": b"new", b"b": b"new"})
        scene.lose_lock(txn, key)
        if is_written:
            scene.write(key)

    with pytest.raises(WriteConflict) if is_written else contextlib.nullcontext():
        scene.with_locks([b"a", b"b"], work, **protocol)
    scene.assert_stored({key: b"rival"} if is_written else {b"a": b"new", b"b": b"new"})


# --- range lock keys ----------------------------------------------------------------------------------------------


def book(txn, prefix=b"seat/"):
    txn.put(prefix + b"%d" % len(list(txn.scan_prefix(prefix))), b"")


def test_a_commit_without_a_conflict_only_checks_its_range_lock_key(scene):
    scene.db.run(book, isolation="serializable")
    [prewrite] = scene.prewrites
    operations = [(mutation.key, mutation.op) for mutation in prewrite.mutations]
    assert operations == [(scene.wire(RANGE_LOCK_KEY), kvrpcpb.CheckNotExists), (scene.wire(b"seat/0"), kvrpcpb.Put)]
    assert not scene.locks


@BOTH_STORES
def test_commits_that_share_only_a_range_lock_key_do_not_conflict(scene):
    def narrow(txn):
        assert not list(txn.scan(b"seat/", b"seat/5"))
        txn.put(b"seat/1", b"")
        attempts.append(txn)
        if len(attempts) == 1:
            with as_rival():
                scene.rival.run(wide, isolation="serializable")

    def wide(txn):
        assert not list(txn.scan_prefix(b"seat/"))
        txn.put(b"seat/9", b"")

    attempts = []
    scene.db.run(narrow, isolation="serializable")
    assert len(attempts) == 1


@BOTH_STORES
def test_a_retry_locks_its_range_lock_key_and_an_older_booking_then_fails_at_its_prewrite(scene, monkeypatch):
    def locking(txn):
        book(txn)
        has_locked.append(scene.is_locked(RANGE_LOCK_KEY))
        if len(has_locked) < 3:
            scene.write(b"seat/rival %d" % len(has_locked))

    def older(txn):
        txn.put(b"seat/older", b"%d" % len(list(txn.scan_prefix(b"seat/"))))
        if not has_locked:
            with as_rival():
                scene.rival.run(locking, isolation="serializable")

    def noting(call, error, *more):
        conflicts.append(error.with_traceback(None))
        return conflict_of(call, error, *more)

    has_locked, conflicts, conflict_of = [], [], RetryingCall.conflict_of
    monkeypatch.setattr(RetryingCall, "conflict_of", noting)
    scene.db.run(older, isolation="serializable")
    assert has_locked == [False, False, True]
    # The error names the range, which the program knows.
    assert (conflicts[-1].key, conflicts[-1].key_range) == (None, (b"seat/", b"seat0"))
    assert "other transactions are changing the range" in str(conflicts[-1])


@BOTH_STORES
@pytest.mark.parametrize("use", ["stored", "stored in another region", "written", "deleted"])
@pytest.mark.parametrize("losses", [0, 2])
def test_a_key_of_the_program_at_a_range_lock_key_fails_no_commit(scene, use, losses):
    def work(txn):
        assert not list(txn.scan(b"seat/5", b"seat0"))
        txn.put(b"seat/7", b"new")
        if use == "written":
            txn.put(RANGE_LOCK_KEY, b"new")
        if use == "deleted":
            txn.delete(RANGE_LOCK_KEY)
        attempts.append(txn)
        if len(attempts) <= losses:
            raise ReadConflict("planted", key_range=(b"seat/5", b"seat0"))

    attempts = []
    scene.write(RANGE_LOCK_KEY)
    if use == "stored in another region" and scene.place.has_regions:
        scene.place.split(b"seat/5")
    scene.db.run(work, isolation="serializable")
    assert len(attempts) == losses + 1
    left = {"written": {RANGE_LOCK_KEY: b"new"}, "deleted": {}}.get(use, {RANGE_LOCK_KEY: b"rival"})
    scene.assert_stored({b"seat/7": b"new"} | left)


@BOTH_STORES
@pytest.mark.parametrize("losses", [0, 2])
def test_a_range_of_the_longest_keys_has_a_range_lock_key_too(scene, losses):
    # A store accepts 8,192 bytes, of which each ninth is a marker. API v2 has a prefix of four.
    prefix, attempts = b"k" * (8192 // 9 * 8 - 6), []

    def work(txn):
        book(txn, prefix)
        attempts.append(txn)
        if len(attempts) <= losses:
            raise ReadConflict("planted", key=prefix)

    scene.db.run(work, isolation="serializable")
    assert len(attempts) == losses + 1
    scene.assert_stored({prefix + b"0": b""})
