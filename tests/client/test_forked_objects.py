"""What a client has handed out before a fork stays with the parent, and the child cannot disturb it."""

import dataclasses
import datetime
import gc
import threading
import warnings

import pytest

import pytikv
from pytikv.client.txn.for_tables.barrier import HeldBarrier
from pytikv.client.txn.writes.heartbeat import Heartbeats
from pytikv.model import Sequence, Sweeper, Table
from pytikv.model.patterns import Lease
from pytikv.model.schema.catalog.leases import _Connection
from tests.client.watch.conftest import QUICK
from tests.support.cases import only
from tests.support.every_call import ITEMS, KEYS, LONG, MANY, Clients, Item, prepare, run_now
from tests.support.forking import either_fork, forked, start_child
from tests.support.waiting import until

pytestmark = pytest.mark.python_version

__all__ = ["either_fork"]

after_a_plain_call = only("either_fork", "untold")
"""The child begins with a call of the client. After that, both kinds of fork are the same."""

EXIT = (SystemExit, SystemExit(), None)
"""The arguments of `__exit__` when a worker ends with `sys.exit`."""


@pytest.fixture
def db(new_place):
    with new_place("served v2", feed=QUICK).connect() as client:
        yield client


@pytest.fixture
def clients(db):
    with pytikv.RawClient.connect(db) as kv:
        run_now(prepare(Clients(kv, db)))
        yield Clients(kv, db)


def assert_refused(*uses):
    for use in uses:
        with pytest.raises(pytikv.ClientClosed, match="fork"):
            use()


def reads_of(reader):
    return [
        lambda: reader.get(b"a"),
        lambda: reader.batch_get(KEYS),
        lambda: list(reader.scan()),
        lambda: list(reader.scan_prefix(b"s")),
        lambda: ITEMS.get(reader, 1),
        lambda: ITEMS.select(size=1).all(reader),
    ]


@after_a_plain_call
@pytest.mark.parametrize(
    "options",
    [{}, {"pessimistic": True}, {"pipelined": True, "isolation": "SI", "flush_keys": 1, "flush_bytes": 1}],
    ids=["optimistic", "pessimistic", "pipelined"],
)
def test_a_transaction(db, options):
    def child():
        # The transaction does not move to the client's new connection.
        db.current_timestamp()
        assert_refused(
            *reads_of(txn)[:2],
            lambda: txn.put(b"mine", b"child"),
            lambda: txn.insert(b"mine", b"child"),
            lambda: txn.delete(b"mine"),
            lambda: txn.batch_put({b"mine": b"child"}),
            lambda: txn.lock_keys([b"mine"]),
            lambda: txn.get_for_update(b"mine"),
            lambda: ITEMS.put(txn, Item(1, 1)),
            txn.commit,
            lambda: txn.__exit__(None, None, None),
        )
        txn.rollback()
        txn.__exit__(*EXIT)
        db.close()

    value = repr(options).encode()
    with db.begin(**options) as txn:
        txn.put(b"mine", value)
        txn.get(b"a")
        forked(child)
    assert db.snapshot().get(b"mine") == value


def test_a_transaction_is_dropped_without_a_warning(db):
    def child():
        with warnings.catch_warnings(record=True, action="always") as caught:
            held.clear()
            gc.collect(0)
        return [str(warning.message) for warning in caught]

    held = [db.begin(pessimistic=True)]
    held[0].put(b"dropped", b"parent")
    assert forked(child) == []
    held[0].commit()


def hold_in_another_thread(lock, work):
    """Return the result of `work` in a child that is forked while another thread holds `lock`."""
    is_held, is_forked = threading.Event(), threading.Event()

    def hold():
        with lock:
            is_held.set()
            is_forked.wait()

    thread = threading.Thread(target=hold)
    thread.start()
    is_held.wait()
    try:
        result = start_child(work)
    finally:
        is_forked.set()
        thread.join()
    return result()


def test_a_child_leaves_a_transaction_whose_heartbeat_was_being_started(db):
    with db.begin(pessimistic=True) as txn:
        txn.get_for_update(b"held")
        hold_in_another_thread(Heartbeats.of(db._core._backend)._lock, lambda: txn.__exit__(*EXIT))


@pytest.mark.long(on_tikv=True)
@after_a_plain_call
def test_snapshots_and_scans(clients):
    db, snapshot = clients.db, clients.db.snapshot()
    with db.begin() as txn:
        scans = [reader.scan_prefix(b"s", batch_size=LONG) for reader in (clients.kv, snapshot, txn)]
        firsts = [[next(scan) for _ in range(5)] for scan in scans]
        rows = ITEMS.select(size=2).iter(db.snapshot())

        def child():
            assert db.snapshot().get(b"a") == clients.kv.get(b"a") == b"1"
            assert_refused(*reads_of(snapshot), *reads_of(txn), lambda: list(rows))
            assert_refused(*(lambda scan=scan: list(scan) for scan in scans))

        forked(child)
        assert [dict([*first, *scan]) for first, scan in zip(firsts, scans, strict=True)] == [MANY] * 3
        assert [row.id for row in rows] == [2, 5]


@after_a_plain_call
def test_batches(clients):
    def child():
        # Until a fork is noticed, a batch buffers writes, and only refuses to send them.
        assert clients.kv.get(b"batch") is None
        assert_refused(
            lambda: raw.put(b"batch", b"child"),
            lambda: raw.delete(b"batch"),
            raw.flush,
            lambda: rows.put(ITEMS, Item(50, 8)),
            lambda: rows.delete(ITEMS, 50),
            rows.flush,
            lambda: raw.__exit__(None, None, None),
        )
        raw.__exit__(*EXIT)
        rows.__exit__(*EXIT)
        assert (clients.kv.get(b"batch"), ITEMS.get(clients.db, 50)) == (None, None)

    with clients.kv.batch() as raw, clients.db.batch() as rows:
        raw.put(b"batch", b"parent")
        rows.put(ITEMS, Item(50, 7))
        forked(child)
    assert (clients.kv.get(b"batch"), ITEMS.get(clients.db, 50)) == (b"parent", Item(50, 7))


@pytest.mark.long(on_tikv=True)
def test_a_watch(db):
    def child():
        assert_refused(watch.poll, watch.done, lambda: next(watch), lambda: next(watch.transactions()))
        watch.close()
        with db.watch(b"watched") as own:
            db.run(lambda txn: txn.put(b"watched 3", b"child"))
            return own.poll(20).key

    with db.watch(b"watched") as watch:
        db.run(lambda txn: txn.batch_put({b"watched 1": b"1", b"watched 2": b"2"}))
        assert watch.poll(20).key == b"watched 1"
        assert forked(child) == b"watched 3"
        assert [watch.poll(20).key for _ in range(2)] == [b"watched 2", b"watched 3"]


@after_a_plain_call
def test_a_barrier(db, monkeypatch):
    def child():
        deleted = []
        monkeypatch.setattr(type(db._last_core), "delete_gc_barrier", lambda _, name: deleted.append(name))
        db.current_timestamp()
        assert_refused(lambda: barrier.__exit__(None, None, None))
        barrier.__exit__(ValueError, ValueError(), None)
        return deleted

    with (barrier := HeldBarrier(db, "forks")):
        assert forked(child) == []


def test_a_lease(db):
    held, free = Lease("held", ttl_s=600), Lease("free", ttl_s=600)

    def child():
        assert_refused(lambda: held.renew(db), lambda: held.release(db), lambda: db.run(held.guard))
        assert held.token == 0
        assert (held.acquire(db), free.acquire(db)) == (False, True)
        held.release(db)
        free.renew(db)

    assert held.acquire(db)
    forked(child)
    held.renew(db)
    assert not free.acquire(db)


def test_reserved_ids(db):
    ids = Sequence("forks")
    first = ids.next(db)
    in_children = [hold_in_another_thread(ids.blocks._lock, lambda: ids.next_many(db, 2)) for _ in range(2)]
    assert in_children == [[first + 100, first + 101], [first + 200, first + 201]]
    assert ids.next(db) == first + 1


def test_a_table_reads_its_catalog_again(db):
    @dataclasses.dataclass
    class Note:
        id: int
        tag: str

    old, new = Table("note", Note, key="id"), Table("note", Note, key="id", index=["tag"])

    def child():
        assert _Connection not in db._core._backend.shared
        old.put(db, Note(2, "child"))
        return [note.id for note in new.select(tag="child").iter(db)]

    new.put(db, Note(1, "parent"))
    old.get(db, 1)
    assert forked(child) == [2]


@dataclasses.dataclass
class Login:
    id: int
    until: datetime.datetime


def test_a_sweeper(db):
    logins, unswept = (Table(name, Login, key="id", expires="until") for name in ("login", "unswept"))
    swept = []
    running, later = (Sweeper(db, [one], on_sweep=lambda table, _: swept.append(table)) for one in (logins, unswept))

    def child():
        running.__exit__(*EXIT)
        with later:
            until(lambda: unswept in swept)

    with running:
        until(lambda: swept)
        forked(child)
        assert not Lease("sweep login", prefix=logins.schema.prefix).acquire(db)
