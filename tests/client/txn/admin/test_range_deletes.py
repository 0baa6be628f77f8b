"""`db.delete_range` runs ordinary transactions, and `unsafe_destroy_range` harms nothing outside its range."""

import asyncio
import contextlib
import functools
import itertools
import random
import types

import pytest

import pytikv
from pytikv.backup import backup, copy, restore
from pytikv.backup.store.stores import delete_first
from pytikv.calls.outcome import counted
from pytikv.client.txn.admin import range_deletes
from pytikv.client.txn.admin.deletion_notes import decode_note
from pytikv.client.txn.backend.background import Background
from pytikv.client.unfinished import DELETION_NOTE_PREFIX, RECORD_PREFIX, RESERVED_PREFIX
from tests.jobs.order_jobs import elsewhere
from tests.support.txn_world import Fault, error_of, simulated

CALLS = ["delete_range", "unsafe_destroy_range"]


def put(db, pairs):
    db.run(lambda txn: txn.batch_put(pairs))


def stored(db, start=None):
    return dict(db.snapshot().scan(start))


# --- delete_range -----------------------------------------------------------------------------------------------------


def test_the_keys_go_in_steps_and_their_history_stays(db, place, monkeypatch):
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 4)
    pairs = {b"k%02d" % number: b"v" * 10 * (number + 1) for number in range(40)}
    db.split([b"k10", b"k20"])
    put(db, pairs)
    before, told = db.current_timestamp(), []
    db.delete_range(b"k05", b"k35", on_progress=told.append)
    assert stored(db) == {key: value for key, value in pairs.items() if not b"k05" <= key < b"k35"}
    assert dict(db.snapshot(before).scan()) == pairs
    assert told[-1] == pytikv.Progress(regions=3 if place.has_regions else 1, items=30, position=None)
    assert len({progress.items for progress in told}) >= 8
    assert stored(db, RESERVED_PREFIX) == {}


def test_reserved_keys_stay_unless_the_range_begins_among_them(db):
    notes = {DELETION_NOTE_PREFIX + b"1": b"{}"}
    reserved = {RESERVED_PREFIX + name: b"{}" for name in (b"marker", b"record/1", b"running/step/1")} | notes
    put(db, {b"a": b"1", **reserved, b"\xff" * 9: b"2"})
    db.delete_range(None, None)
    assert (db.snapshot().get(b"a"), stored(db, RESERVED_PREFIX)) == (None, reserved)
    db.delete_range(RESERVED_PREFIX, None)
    assert stored(db, RESERVED_PREFIX) == notes


def test_a_backup_of_an_earlier_moment_undoes_the_delete(db, tmp_path):
    put(db, {b"a": b"1", b"b": b"2"})
    before = db.current_timestamp()
    db.delete_range(None, None)
    backup(db, tmp_path, kind="txn", at=before)
    restore(tmp_path, db)
    assert stored(db) == {b"a": b"1", b"b": b"2"}


async def filled(node, count):
    keys = [b"k%03d" % number for number in range(count)]
    async with node.begin() as txn:
        await txn.batch_put(dict.fromkeys(keys, b"v"))
    await Background.of(node).wait_until_idle(node.rt.now() + 10)
    node.steps = []
    return keys


@simulated
async def test_no_scan_returns_to_deleted_keys(node, monkeypatch):
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 10)
    await filled(node, 100)
    await range_deletes.delete_range(node, b"k", b"l")
    last, *steps = node.requests("KvScan")
    assert (last.reverse, last.limit) == (True, 1)
    starts = [request.start_key for request in steps]
    assert starts == sorted(set(starts))
    node.steps = []
    await range_deletes.delete_range(node, b"k", b"l")
    assert node.names() == ["timestamp", "KvScan"]


@pytest.mark.parametrize(("appended", "last_key"), [(1, "stays"), (10, "stays"), (1, "is consumed")])
@simulated
async def test_a_delete_does_not_follow_a_writer_that_appends(node, monkeypatch, appended, last_key):
    """The writer appends at the end of the first of two regions, before each step."""

    async def append_and_delete(txn, start, *limits):
        assert len(written) < 10 * appended, "the delete does not end"
        if start < b"m":
            keys = [b"k9%03d" % (len(written) + number) for number in range(appended)]
            written.extend(keys)
            async with node.begin() as other:
                await other.batch_put(dict.fromkeys(keys, b"v"))
                await other.delete(b"l")
        return await delete_step(txn, start, *limits)

    written, delete_step = [], range_deletes.delete_first
    node.store.split(b"m")
    keys = await filled(node, 10)
    await write(node, [b"l", b"z"] if last_key == "is consumed" else [b"z"])
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 4)
    monkeypatch.setattr(range_deletes, "delete_first", append_and_delete)
    await range_deletes.delete_range(node, b"k", b"zz")
    assert await node.read(*keys, b"z", written[-1]) == [None] * 11 + [b"v"]


def test_steps_shrink_beside_updates_and_grow_again(monkeypatch):
    """Among the first 20 keys, another client updates the last key of each attempt that has more than two."""

    async def delete_beside_an_update(txn, start, *limits):
        keys = await delete_step(txn, start, *limits)
        sizes.append(len(keys))
        assert sizes[:3] != [32] * 3, "the steps do not shrink"
        if len(keys) > 2 and start < b"k020":
            elsewhere(put, other, {keys[-1]: b"new"})
        return keys

    sizes, delete_step, url = [], range_deletes.delete_first, "embedded://:memory:updated"
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 32)
    monkeypatch.setattr(range_deletes, "delete_first", delete_beside_an_update)
    with pytikv.connect(url) as db, pytikv.connect(url) as other:
        put(db, {b"k%03d" % number: b"v" for number in range(200)})
        db.delete_range(b"k", b"l")
        assert stored(db) == {}
    assert (sizes[:4], sizes[-3:-1]) == ([32, 8, 2, 4], [32, 32])


@simulated
async def test_regions_are_emptied_at_the_same_time(node):
    node.store.split(b"k010", b"k020", b"k030")
    await filled(node, 40)
    await range_deletes.delete_range(node, b"k", b"l")
    assert [name for name in node.names() if name != "timestamp"][:4] == ["KvScan"] * 4


@pytest.mark.parametrize("name", ["KvScan", "KvPrewrite"])
@pytest.mark.parametrize(("nth", "outcome"), [(0, pytikv.Outcome.NOT_APPLIED), (3, pytikv.Outcome.UNDETERMINED)])
@simulated
async def test_a_failed_delete_can_be_repeated(node, monkeypatch, name, nth, outcome):
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 3)
    keys = await filled(node, 10)
    node.faults = [Fault(name, "fail", nth)]
    error = await error_of(counted(range_deletes.delete_range, node, b"k", b"l", attempts=1))
    assert error.outcome is outcome
    await range_deletes.delete_range(node, b"k", b"l")
    assert await node.read(*keys) == [None] * 10


def test_a_range_is_deleted_in_transactions_of_a_mebibyte(db):
    put(db, {b"a": bytes(2**20 - 2), b"b": b"", b"c": b"", b"d": b""})
    assert [db.run(delete_first, b"a", b"d") for _ in range(3)] == [[b"a", b"b"], [b"c"], []]


@pytest.mark.parametrize("seed", range(8))
def test_a_step_of_a_range_delete_ends_at_its_first_limit(db, monkeypatch, seed):
    monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 7)
    monkeypatch.setattr(range_deletes, "_MOST_BYTES", 100)
    draw = random.Random(seed)
    pairs = {b"k" + bytes(n): bytes(draw.choice([1, 1, 1, 20, 150])) for n in range(20)}
    put(db, pairs)
    *left, end = pairs
    while left:
        sizes = itertools.accumulate(len(key) + len(pairs[key]) for key in left)
        count = min(7, sum(size < 100 for size in sizes) + 1)
        assert db.run(delete_first, b"k", end) == left[:count]
        del left[:count]
    assert list(dict(db.snapshot().scan_prefix(b"k"))) == [end]


@simulated
async def test_a_step_of_a_range_delete_reads_no_more_large_values_than_it_deletes(node, monkeypatch):
    monkeypatch.setattr(range_deletes, "_MOST_BYTES", 1000)
    async with node.begin() as txn:
        await txn.batch_put({b"k%02d" % n: bytes(400) for n in range(20)})
    async with node.begin() as txn:
        keys = await range_deletes.delete_first(txn, b"k", b"l")
    assert len(keys) == sum(request.limit for request in node.requests("KvScan")) == 3


# --- unsafe_destroy_range ---------------------------------------------------------------------------------------------


async def destroy(node, start, end):
    async def send_to_all_stores(rpc, request, call):
        node.steps.append((rpc.name, request))
        return [("one", node.store.storage.execute(rpc.name, request).response)]

    node.send_to_all_stores = send_to_all_stores
    await range_deletes.unsafe_destroy_range(node, start, end)


async def write(node, keys, **options):
    async with node.begin(one_pc=False, **options) as txn:
        await txn.batch_put(dict.fromkeys(keys, b"v"))


async def until_locked(store, count):
    while store.locks() != count:
        await store.driver.sleep(0.001)


@pytest.mark.parametrize(("async_commit", "destroyed"), [(False, b"a"), (True, b"a"), (True, b"m")])
@simulated
async def test_a_commit_of_a_dead_client_stays_whole_outside_the_range(node, store, async_commit, destroyed):
    """Only `destroyed` is committed, so its record alone proves the commit."""
    keys, dying = [b"a", b"m", b"z"], store.node()
    store.split(b"m", b"z")
    wire_key = node.codec.encode_key(destroyed)
    dying.faults = [Fault("KvCommit", "drop request", when=lambda request: wire_key not in request.keys)]
    await dying.do(write(dying, keys, async_commit=async_commit))
    await until_locked(store, 2)
    store.world.crash(dying.name)
    await destroy(node, destroyed, destroyed + b"\0")
    assert await node.read(*keys) == [None if key == destroyed else b"v" for key in keys]


@simulated
async def test_the_background_commits_of_the_client_end_first(node, store):
    store.split(b"m")
    node.faults = [Fault("KvCommit", "drop request", nth) for nth in (1, 2)]
    await write(node, [b"a", b"m"], async_commit=False)
    await destroy(node, b"m", b"n")
    await node.rt.sleep(30)
    assert "KvCommit" not in node.names()[node.names().index("KvScanLock") :]
    assert await node.read(b"a", b"m") == [b"v", None]


@pytest.mark.parametrize(("start", "end", "is_used"), [(b"a", b"b", True), (b"m", b"n", True), (b"b", b"m", False)])
@simulated
async def test_a_running_transaction_is_never_rolled_back(node, store, start, end, is_used):
    other = store.node()
    txn = await other.do(other.begin(pessimistic=True))
    await other.do(txn.put(b"a", b"v"))
    await other.do(txn.put(b"m", b"v"))
    if is_used:
        error = await error_of(destroy(node, start, end))
        assert (type(error), error.outcome) == (pytikv.KeyLocked, pytikv.Outcome.NOT_APPLIED)
        assert "UnsafeDestroyRange" not in node.names()
    else:
        await destroy(node, start, end)
    await other.do(txn.commit())
    assert await node.read(b"a", b"m") == [b"v", b"v"]


@simulated
async def test_a_transaction_that_commits_during_the_wait_stays_whole_outside_the_range(node, store):
    """Its lock on `a` appears after the search has passed that region."""

    async def commit_later():
        await other.rt.sleep(2)
        await txn.put(b"a", b"v")
        await txn.commit()

    store.split(b"m")
    other, wire_key = store.node(), node.codec.encode_key(b"a")
    other.faults = [Fault("KvCommit", "die before", when=lambda request: wire_key in request.keys)]
    txn = await other.do(other.begin(pessimistic=True, one_pc=False, async_commit=False))
    await other.do(txn.put(b"m", b"v"))
    other.rt.spawn(commit_later(), name="commit")
    await destroy(node, b"m", b"n")
    assert await node.read(b"a", b"m") == [b"v", None]


@pytest.mark.parametrize("how", ["cancelled", "deadline", "ctrl-c"])
def test_a_call_that_is_cut_short_leaves_its_second_note(new_place, monkeypatch, how):
    async def destroy_slowly(backend, request, call):
        moments.append(await backend.timestamp(call.backoffer.deadline))
        if how == "ctrl-c":
            raise KeyboardInterrupt
        if how == "cancelled":
            asyncio.current_task().cancel()
        await backend.rt.sleep(max(0.0, min(call.backoffer.deadline - backend.rt.now(), 2)))
        raise pytikv.DeadlineExceeded("the stores are slow")

    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url) as db:
            with pytest.raises(asyncio.CancelledError):
                await asyncio.create_task(db.unsafe_destroy_range(b"a", b"b"))

    moments, place = [], new_place("served v2")
    monkeypatch.setattr(range_deletes, "destroy_in_stores", destroy_slowly)
    if how == "cancelled":
        asyncio.run(main())
    else:
        limit = pytikv.deadline(2) if how == "deadline" else contextlib.nullcontext()
        with place.connect() as db, pytest.raises((KeyboardInterrupt, pytikv.DeadlineExceeded)), limit:
            db.unsafe_destroy_range(b"a", b"b")
    with place.connect() as db:
        assert max(decode_note(key).ts for key in stored(db, DELETION_NOTE_PREFIX)) > moments[0]


@pytest.mark.parametrize("kind", ["embedded v1", "served v1"])
@pytest.mark.parametrize("raw_key", [b"b", b"c9", b"d"])
def test_raw_keys_of_api_v1_are_not_destroyed(new_place, kind, raw_key, monkeypatch):
    """The stores would remove `d` too, because it sorts before the encoded form of the end."""
    place, pairs = new_place(kind), {b"c%03d" % number: bytes(300) for number in range(300)}
    with place.connect() as db, place.connect_raw() as kv:
        monkeypatch.setattr(range_deletes, "_MOST_PAIRS", 100)
        db.split([b"bb", b"c150"])
        put(db, pairs)
        kv.batch_put({b"a": b"1", raw_key: b"1", b"e": b"1"})
        with pytest.raises(pytikv.InvalidArgument, match=f"raw keys such as {raw_key!r}"):
            db.unsafe_destroy_range(b"b", b"d")
        assert (stored(db), kv.get(raw_key)) == (pairs, b"1")
        kv.delete(raw_key)
        db.unsafe_destroy_range(b"b", b"d")
        assert (stored(db), list(kv.batch_get([b"a", b"e"]))) == ({}, [b"a", b"e"])


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("beyond", [{}, {b"\xff" * 9: b"2"}])
def test_a_scan_passes_all_records_with_one_request(new_place, reverse, beyond):
    async def count(rpc, proceed):
        sent.append(rpc.name)
        return await proceed(rpc)

    sent, shown = [], {b"a": b"1", **beyond}
    with new_place("served v2", unsplit=True).connect(interceptors=(count,)) as db:
        put(db, shown | {RECORD_PREFIX + b"%03d" % number: b"{}" for number in range(300)})
        found = list(db.snapshot().scan(reverse=reverse, batch_size=1))
    assert found == sorted(shown.items(), reverse=reverse)
    # One for each shown key, one for the records, and one that finds the end.
    assert sent.count("KvScan") <= len(shown) + 2


# --- TiDB -------------------------------------------------------------------------------------------------------------

TIDB = {
    b"mBootstra\xffpKey\0\0\0\0\xfb\0\0\0\0\0\0\0s": b"220",
    b"mDBs\0\0\0\0\0\xfa\0\0\0\0\0\0\0h": b"{}",
    b"mmetadata\xffLock\0\0\0\0\xfb\0\0\0\0\0\0\0s": b"1",
    b"t\x80\0\0\0\0\0\0\x70_r\x80\0\0\0\0\0\0\x01": b"row",
}
OWN = {b"app/1": b"1", b"messages/1": b"1", b"tenant/1": b"1"}


@pytest.mark.parametrize("call", CALLS)
def test_the_keys_of_tidb_are_refused_and_their_neighbours_are_not(new_place, call):
    with new_place("embedded v1").connect() as db:
        put(db, TIDB | OWN)
        for start, end in [(b"a", b"z"), *((key, key + b"\0") for key in TIDB)]:
            with pytest.raises(pytikv.InvalidArgument, match="TiDB uses this cluster"):
                getattr(db, call)(start, end)
        for key in OWN:
            getattr(db, call)(key[:-1], key[:-2] + b"0")
        assert stored(db) == TIDB


@pytest.mark.parametrize(("kind", "skipped"), [("embedded v1", 1), ("embedded v2", 0)])
def test_such_keys_are_ordinary_without_tidb_or_in_a_keyspace(new_place, kind, skipped):
    with new_place(kind).connect() as db:
        put(db, dict(list(TIDB.items())[skipped:]))
        db.delete_range(None, None)
        assert stored(db) == {}


@pytest.mark.parametrize("operation", [restore, copy])
def test_replace_does_not_delete_the_keys_of_tidb(new_place, tmp_path, operation):
    with pytikv.connect("embedded://:memory:") as origin, new_place("embedded v1").connect() as db:
        put(origin, {b"app/2": b"2"})
        backup(origin, tmp_path / "saved")
        source = tmp_path / "saved" if operation is restore else origin
        put(db, TIDB | OWN)
        with pytest.raises(pytikv.InvalidArgument, match="TiDB uses this cluster"):
            operation(source, db, replace=True)
        assert stored(db) == TIDB | OWN
        operation(source, db, prefix=b"app/", replace=True)
        assert stored(db).keys() ^ (TIDB | OWN).keys() == {b"app/1", b"app/2"}


# --- empty values -----------------------------------------------------------------------------------------------------


@pytest.fixture(params=["raw", "transaction", *CALLS])
def deleting(request):
    """An object with the method `delete_range` of one kind, and with `keys`."""
    pairs = dict.fromkeys([b"a", b"m", b"\xff\xff"], b"1")
    if request.param == "raw":
        with pytikv.RawClient.connect("embedded://:memory:") as kv:
            kv.batch_put(pairs)
            yield types.SimpleNamespace(delete_range=kv.delete_range, keys=lambda: list(dict(kv.scan())))
        return
    with pytikv.connect("embedded://:memory:") as db:
        put(db, pairs)
        in_transaction = functools.partial(db.run, pytikv.Transaction.delete_range)
        yield types.SimpleNamespace(
            delete_range=getattr(db, request.param, in_transaction), keys=lambda: list(stored(db))
        )


def test_only_none_means_no_end(deleting):
    for start, end, text in [(b"b", b"", "empty"), (None, b"", "empty"), (b"", b"", "empty"), (b"z", b"a", "above")]:
        with pytest.raises(pytikv.InvalidArgument, match=text):
            deleting.delete_range(start, end)
    deleting.delete_range(b"m", b"m")
    assert len(deleting.keys()) == 3
    deleting.delete_range(b"b", None)
    assert deleting.keys() == [b"a"]


def test_the_last_prefix_can_be_deleted():
    pairs = {b"\xfe": b"1", b"\xff": b"1", b"\xff\xff": b"1"}
    with pytikv.RawClient.connect("embedded://:memory:") as kv, pytikv.connect("embedded://:memory:") as db:
        kv.batch_put(pairs)
        put(db, pairs)
        kv.delete_prefix(b"\xff")
        db.run(pytikv.Transaction.delete_prefix, b"\xff")
        assert dict(kv.scan()) == stored(db) == {b"\xfe": b"1"}


@pytest.mark.parametrize("operation", [restore, copy])
@pytest.mark.parametrize("name", ["prefix", "end"])
def test_replace_refuses_an_empty_limit(tmp_path, operation, name):
    with pytest.raises(pytikv.InvalidArgument, match=f"{name} is empty"):
        operation(f"embedded://{tmp_path}/a", f"embedded://{tmp_path}/b", replace=True, **{name: b""})
