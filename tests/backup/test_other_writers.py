"""A restore or a copy never mixes with other data, and never overwrites it."""

import concurrent.futures
import json
import math

import pytest

import pytikv
from pytikv.backup import RangeChanged, TakenOver, backup, copy, restore, unfinished
from pytikv.backup.store import marking, writer
from pytikv.backup.store.marking import Markers
from pytikv.client.handover import connect_for_admin
from tests.support.older_tikv import OWN_REGIONS
from tests.support.rivals import as_rival

pytestmark = pytest.mark.usefixtures("small_parts")


def write(data, url, kind, key, value):
    if kind == "txn":
        return data.put(url, {key: value})
    with connect_for_admin(pytikv.RawClient, url) as kv:
        return kv.delete(key) if value is None else kv.put(key, value)


@pytest.fixture(params=["restore", "copy"])
def run(request, data, folder):
    """Return a function that writes 40 pairs of one kind into a store."""
    source = data.filled(txn=38, raw=40)
    if request.param == "restore":
        backup(source, folder)
    function, origin = (restore, folder) if request.param == "restore" else (copy, source)
    return lambda target, kind, **options: function(origin, target, kind=kind, jobs=1, **options)


CHANGES = {
    "a key ahead": {b"key_0036+": b"theirs"},
    "a key of the source": {b"key_0036": b"theirs"},
    "a key after the last": {b"\xff" * 4: b"theirs"},
    "a value behind": {b"key_0001": b"theirs"},
    "one key for another": {b"key_0001": None, b"key_0001+": b"theirs"},
}
# Both commands check their target with the same code, so they take turns. Each change meets both kinds of data.
each_change = pytest.mark.parametrize(
    ("run", "kind", "change"),
    [
        pytest.param(run, kind, change, id=f"{run}-{kind}-{name}")
        for number, (name, change) in enumerate(CHANGES.items())
        for run, kind in zip(["copy", "restore"] if number % 2 else ["restore", "copy"], ["txn", "raw"], strict=True)
    ],
    indirect=["run"],
)


@each_change
def test_a_change_between_two_runs_is_refused_before_any_write(data, run, kind, change):
    target = data.new("?api_version=1")
    with pytest.raises(KeyboardInterrupt):
        run(target, kind, on_progress=data.stop_after(10))
    for key, value in change.items():
        write(data, target, kind, key, value)
    before = getattr(data, kind)(target)
    with pytest.raises(RangeChanged, match=r"has changed since .* --start-over") as caught:
        run(target, kind)
    assert caught.value.outcome is pytikv.Outcome.NOT_APPLIED
    assert getattr(data, kind)(target) == before


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("run", "kind"), [("restore", "txn"), ("copy", "raw")], indirect=["run"])
def test_a_change_during_a_run_stays_and_fails_the_run(data, run, kind):
    for change in CHANGES.values():
        target, pending = data.new(), dict(change)

        def disturb(report, target=target, pending=pending):
            while report.pairs >= 10 and pending:
                write(data, target, kind, *pending.popitem())

        with pytest.raises(RangeChanged, match="--start-over"):
            run(target, kind, on_progress=disturb)
        assert {key: getattr(data, kind)(target).get(key) for key in change} == change
        assert unfinished(target)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("run", "query", "flag"),
    [
        ("restore", "", "start_over"),
        ("restore", "?api_version=1", "replace"),
        ("copy", "", "replace"),
        ("copy", "?api_version=1", "start_over"),
    ],
    indirect=["run"],
)
def test_a_transaction_that_was_suspended_before_its_commit_writes_nothing(data, run, monkeypatch, query, flag):
    """The successor writes another range, so only the marker can stop the first run."""
    target, lock_keys, calls = data.new(query), pytikv.Transaction.lock_keys, iter(range(1000))
    if flag == "replace":
        data.put(target, {b"key_0030": b"in the way"})

    def suspend(txn, keys):
        if next(calls) == 1:
            with as_rival():
                run(target, "txn", prefix=b"key_0037", start_over=True)
                data.put(target, {b"later": b"1"})
        lock_keys(txn, keys)

    monkeypatch.setattr(pytikv.Transaction, "lock_keys", suspend)
    with pytest.raises(TakenOver):
        run(target, "txn", **{flag: True})
    assert data.txn(target) == {b"key_0037": b"value 37", b"later": b"1"}


@pytest.mark.parametrize(("run", "kind"), [("restore", "raw"), ("copy", "txn")], indirect=["run"])
def test_a_run_that_wakes_up_after_its_successor_writes_nothing(data, run, kind):
    target, emptied = data.new("?api_version=1"), []

    def suspend(_):
        run(target, kind)
        for key in getattr(data, kind)(target):
            write(data, target, kind, key, None)
            emptied.append(key)

    with pytest.raises(TakenOver):
        run(target, kind, on_progress=suspend)
    assert (len(emptied), getattr(data, kind)(target), unfinished(target)) == (40, {}, [])


@pytest.mark.long(on_tikv=True)
@pytest.mark.process
def test_raw_writes_end_with_their_lease_and_a_successor_outwaits_it(data, keyspaces, folder, monkeypatch, clock):
    target, batch_put = keyspaces(), pytikv.RawClient.batch_put
    backup(data.filled(txn=0, raw=5), folder)
    monkeypatch.setattr(marking, "RAW_LEASE_S", 1000)
    clock.install(writer)

    def suspend(kv, pairs):
        monkeypatch.setattr(pytikv.RawClient, "batch_put", batch_put)
        # A thread of its own, because the deadline of the first run must not apply.
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            pool.submit(restore, folder, target).result()
            pool.submit(write, data, target, "raw", b"key_0000", b"later").result()
        # The first run's deadline, if it has one, comes closer by the time that the successor has waited.
        with pytikv.deadline(math.inf, reserve=clock.now):
            batch_put(kv, pairs)

    monkeypatch.setattr(pytikv.RawClient, "batch_put", suspend)
    with pytest.raises(TakenOver):
        restore(folder, target, jobs=1)
    assert clock.now >= 1000
    assert data.raw(target)[b"key_0000"] == b"later"


@pytest.mark.parametrize("kind", ["txn", "raw"])
def test_a_marker_of_the_first_format_is_continued(data, run, kind):
    target = data.new("?api_version=1")
    with pytest.raises(KeyboardInterrupt):
        run(target, kind, on_progress=data.stop_after(10))
    [marker] = unfinished(target)
    first_fields = [
        "operation",
        "source",
        "spans",
        "identity",
        "ts",
        "run",
        "done",
        "txn_pairs",
        "raw_pairs",
        "payload",
        "expiring",
        "expired",
    ]
    held = json.loads(getattr(data, kind)(target)[marker.key])
    write(data, target, kind, marker.key, json.dumps({name: held[name] for name in first_fields}).encode())
    assert run(target, kind).continued
    assert len(getattr(data, kind)(target)) == 40


@pytest.mark.long(on_tikv=True)
@pytest.mark.needs(OWN_REGIONS)
def test_a_run_that_was_killed_while_it_deleted_is_not_continued(data, run, monkeypatch):
    target = data.filled(raw=0)
    monkeypatch.setattr("pytikv.client.txn.admin.range_deletes._MOST_PAIRS", 50)
    with monkeypatch.context() as patch:
        transact, calls = Markers.transact, iter(range(2))
        patch.setattr(Markers, "transact", lambda *args: 1 / 0 if next(calls, None) is None else transact(*args))
        with pytest.raises(ZeroDivisionError):
            run(target, "txn", replace=True)
    assert len(data.txn(target)) == 152 + 1
    with pytest.raises(pytikv.TikvError, match="stopped while it deleted keys"):
        run(target, "txn")
    assert run(target, "txn", replace=True).pairs == len(data.txn(target)) == 40


def test_a_run_that_is_overtaken_just_before_it_removes_its_marker_does_not_succeed(data, monkeypatch):
    source, target, remove = data.filled(txn=1, raw=0), data.new(), Markers.remove

    def suspend(*arguments):
        monkeypatch.setattr(Markers, "remove", remove)
        copy(source, target, start_over=True)
        remove(*arguments)

    monkeypatch.setattr(Markers, "remove", suspend)
    with pytest.raises(TakenOver, match="was deleted"):
        copy(source, target)
    assert (data.txn(target), unfinished(target)) == (data.txn(source), [])
