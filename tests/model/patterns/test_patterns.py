"""Single patterns: with both kinds of clients, their errors, and clock skew."""

import asyncio
import contextlib
import dataclasses
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import pytikv
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec.tuples import decode, encode
from pytikv.errors import InvalidArgument, WriteConflict, WrongType
from pytikv.model import Sequence, StaleRow, Table
from pytikv.model.patterns import Counter, Lease, LeaseLost
from tests.support.cases import each_pair
from tests.support.expiry import Clock


@dataclasses.dataclass
class Page:
    id: int
    text: str
    version: int = 0


PAGES = Table("page", Page, key="id", revision="version")


def test_blocking(db: pytikv.TransactionClient) -> None:
    counter, sequence, lease = Counter("c", shards=4), Sequence("s", block=3), Lease("l")
    for amount in (3, -1, 10**30):
        counter.add_now(db, amount)
    with db.begin() as txn:
        counter.add(txn)
        assert counter.value(txn) == 3 + 10**30
    assert [sequence.next(db), sequence.next_many(db, 5), sequence.next(db)] == [1, [2, 3, 4, 5, 6], 7]
    assert lease.acquire(db)
    assert not Lease("l").acquire(db)
    with db.begin() as txn:
        lease.guard(txn)
    lease.renew(db)
    lease.release(db)
    assert lease.token == 0


def test_asyncio(new_place) -> None:
    async def run() -> None:
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            counter, sequence, lease = Counter("c"), Sequence("s", first=100), Lease("l", owner="me")
            await counter.add_now(db, 3)
            async with db.begin() as txn:
                await counter.add(txn, 2)
            assert await counter.value(db.snapshot()) == 5
            taken = await asyncio.gather(*(sequence.next(db) for _ in range(250)))
            assert sorted(taken) == list(range(100, 350))
            assert await lease.acquire(db)
            async with db.begin(pessimistic=True) as txn:
                await lease.guard(txn)
                await PAGES.put(txn, Page(1, "a"))
            await lease.renew(db)
            await lease.release(db)
            assert await PAGES.get(db, 1) == Page(1, "a", 1)

    asyncio.run(run())


def test_a_version_is_written_once(db: pytikv.TransactionClient) -> None:
    with db.begin() as txn:
        first = PAGES.put(txn, Page(1, "a"))
    with db.begin() as txn:
        PAGES.put(txn, dataclasses.replace(first, text="b"))
        with pytest.raises(
            StaleRow, match="has version 2 now, but the record has version 1: read the row again"
        ) as caught:
            PAGES.put(txn, first)
        assert (caught.value.stored, caught.value.table, caught.value.field) == (2, "page", "version")
        with pytest.raises(StaleRow, match="the row of table 'page' was deleted"):
            PAGES.put(txn, Page(2, "x", 7))
        with pytest.raises(StaleRow, match="has version 2"):
            PAGES.put(txn, Page(1, "new"))
    with db.begin() as txn:
        assert PAGES.get(txn, 1) == Page(1, "b", 2)


def test_ids_of_threads(db: pytikv.TransactionClient) -> None:
    sequence = Sequence("s", block=7)
    taken: list[list[int]] = [[] for _ in range(4)]

    def take(ids: list[int]) -> None:
        ids.extend(sequence.next(db) for _ in range(60))

    threads = [threading.Thread(target=take, args=(ids,)) for ids in taken]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    together = [one for ids in taken for one in ids]
    assert sorted(together) == list(range(1, 241))
    assert all(ids == sorted(ids) for ids in taken)


@pytest.mark.parametrize("count", [1, 3, 25])
def test_concurrent_callers_share_a_block(store: Any, count: int) -> None:
    node, sequence = store.node(), Sequence("s", block=10)

    async def take_at_once() -> list[int]:
        db = Client(node).made
        taken = await node.rt.gather(*(sequence.next_many(db, count) for _ in range(20)))
        return [one for ids in taken for one in ids]

    assert sorted(store.run(take_at_once(), node)) == list(range(1, 20 * count + 1))


def test_ids_of_two_stores(new_place, db: pytikv.TransactionClient) -> None:
    """A block that one store reserved is not used in another, where a second program would get the same ids."""
    ours, theirs = Sequence("s", block=5), Sequence("s", block=5)
    with pytikv.TransactionClient.connect(new_place().url) as other:
        assert [ours.next(db), ours.next(other), theirs.next(other), ours.next(other), ours.next(db)] == [1, 1, 6, 2, 2]


# --- leases and time --------------------------------------------------------------------------------------------------


class Client:
    """The part of a client that a lease needs: `run` on a simulated node."""

    def __init__(self, node: Any) -> None:
        class Connection:
            def add(self, client: Any) -> None:
                return

        self.made = AsyncTransactionClient(Connection(), node, is_owner=False)  # type: ignore[arg-type]
        self.made._observe(None)


def test_a_lease_ends_by_the_clusters_clock(store: Any) -> None:
    """The clocks of the clients do not matter."""
    one, other = store.node(), store.node()
    one.rt.clock_skew, other.rt.clock_skew = -3600.0, 3600.0

    async def run() -> None:
        mine, others = Client(one).made, Client(other).made
        lease, rival = Lease("l", ttl_s=10, owner="one"), Lease("l", ttl_s=10, owner="other")
        assert await lease.acquire(mine)
        await one.rt.sleep(9)
        assert not await other.do(rival.acquire(others))
        await lease.renew(mine)
        await one.rt.sleep(9)
        assert not await other.do(rival.acquire(others))
        await one.rt.sleep(2)
        with pytest.raises(LeaseLost, match="lease 'l' is not held: it expired") as ended:
            await lease.renew(mine)
        assert ended.value.token == lease.token == 1
        assert await other.do(rival.acquire(others))
        assert rival.token == 2
        txn = await one.begin()
        with pytest.raises(LeaseLost, match=r"lease 'l' is held by other \(token 2\)") as lost:
            await lease.guard(txn)
        assert lost.value.token == 2
        await txn.rollback()
        await lease.release(mine)  # no effect, because it now belongs to another owner
        assert not await lease.acquire(mine)
        await other.do(rival.release(others))
        assert await lease.acquire(mine)
        assert lease.token == 3

    store.run(run(), one)


def test_the_holder_acquires_its_lease_again(store: Any) -> None:
    """As a job does that runs every few seconds on one of several machines."""
    one, other = store.node(), store.node()

    async def run() -> None:
        mine, others = Client(one).made, Client(other).made
        lease, rival = Lease("l", ttl_s=10), Lease("l", ttl_s=10)
        for number in range(1, 6):
            assert await lease.acquire(mine)
            assert not await other.do(rival.acquire(others))
            assert (lease.token, rival.token) == (number, 0)
            await one.rt.sleep(6)
        await one.rt.sleep(6)
        assert await other.do(rival.acquire(others))
        assert not await lease.acquire(mine)
        assert (lease.token, rival.token) == (0, 6)

    store.run(run(), one)


MODES = [{}, {"pessimistic": True, "isolation": "SI"}, {"causal": True}, {"pessimistic": True, "isolation": "RC"}]


@each_pair(
    pytest.mark.parametrize("options", MODES, ids=str),
    pytest.mark.parametrize("writes", [False, True]),
    pytest.mark.parametrize(
        ("events", "error"),
        [
            ("wait guard", None),
            ("wait wait guard", LeaseLost),
            ("guard wait wait", LeaseLost),
            ("guard wait renew wait renew wait", None),
            ("wait renew wait guard", None),
            ("guard release", LeaseLost),
            ("guard release rival", WriteConflict),
            ("guard wait wait rival", WriteConflict),
            ("wait wait rival guard", LeaseLost),
            ("guard acquire guard", (WriteConflict, LeaseLost)),
            ("guard other", None),
        ],
    ),
)
def test_a_guarded_transaction_commits_exactly_if_the_lease_was_held_throughout(
    store: Any, events: str, error: Any, writes: bool, options: dict[str, Any]
) -> None:
    """The guard is in nobody's way: neither of the holder's other calls, nor of a rival after the expiry."""
    one = store.node()

    async def run() -> None:
        db, lease, rival = Client(one).made, Lease("l", ttl_s=3), Lease("l", ttl_s=3)
        assert await lease.acquire(db)
        steps = {
            "wait": lambda: one.rt.sleep(2),
            "guard": lambda: lease.guard(txn),
            "renew": lambda: lease.renew(db),
            "release": lambda: lease.release(db),
            "acquire": lambda: lease.acquire(db),
            "rival": lambda: rival.acquire(db),
            "other": lambda: db.run(lease.guard, **options),
        }
        with contextlib.nullcontext() if error is None else pytest.raises(error):
            async with db.begin(**options) as txn:
                await txn.batch_put({b"work": b"done"} if writes else {})
                for event in events.split():
                    assert await steps[event]() is not False
        assert await one.read(b"work") == [b"done" if writes and error is None else None]

    store.run(run(), one)


def test_a_guard_refuses_a_snapshot_from_before_the_acquisition(db: pytikv.TransactionClient) -> None:
    lease = Lease("l", ttl_s=600)
    with db.begin() as txn:
        assert lease.acquire(db)
        with pytest.raises(LeaseLost, match="acquired after this transaction began"):
            lease.guard(txn)


def test_run_commits_a_transaction_during_which_the_holder_acquired_again(db: pytikv.TransactionClient) -> None:
    lease, tokens = Lease("l", ttl_s=600), []

    def work(txn):
        if not tokens:
            assert lease.acquire(db)
        tokens.append(lease.token)
        lease.guard(txn)

    assert lease.acquire(db)
    db.run(work)
    assert tokens == [lease.token]
    lease.release(db)
    with pytest.raises(LeaseLost, match=r"is not held\."):
        db.run(lease.guard)


def test_a_lease_is_one_row_that_other_releases_read_and_write(db: pytikv.TransactionClient) -> None:
    lease, key = Lease("l", ttl_s=600, owner="me"), encode(("~lease", "l"))
    assert lease.acquire(db)
    db.run(lease.guard)
    lease.renew(db)
    [(found, value)] = db.snapshot().scan_prefix(key)
    token, end_ms, owner = decode(value)
    assert (found, token, owner) == (key, 1, "me")
    txn = db.begin()
    lease.guard(txn)
    db.run(lambda other: other.put(key, encode((2, end_ms, "another release"))))
    with pytest.raises(WriteConflict):
        txn.commit()


# --- counters with locks ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", MODES, ids=str)
def test_a_counter_has_a_value_that_existed_plus_the_own_additions(store: Any, options: dict[str, Any]) -> None:
    one = store.node()

    async def run() -> None:
        db = Client(one).made
        for number in range(12):
            counter = Counter(f"c{number}", shards=1 + number % 3)
            txn = await db.begin(**options)
            for amount in (40, -30):
                await counter.add(db, amount)
            assert await counter.value(txn) == (10 if options.get("isolation") == "RC" else 0)
            await counter.add(txn, 1)
            async with txn.savepoint() as savepoint:
                await counter.add(txn, 2)
                savepoint.rollback()
            assert await counter.value(txn) == (11 if txn.is_pessimistic else 1)
            await txn.rollback()

    store.run(run(), one)


@pytest.mark.long(on_tikv=True)
def test_a_transaction_adds_to_one_shard_and_transactions_use_all(db: pytikv.TransactionClient) -> None:
    """With two shards, transactions could lock them in different orders."""
    counter, head = Counter("c", shards=4), encode(("~counter", "c"))
    for _ in range(100):
        with db.begin(pessimistic=True) as txn:
            before = set(txn.scan_prefix(head))
            for _ in range(4):
                counter.add(txn)
            assert len(set(txn.scan_prefix(head)) - before) == 1
    assert len(list(db.snapshot().scan_prefix(head))) == 4
    assert counter.value(db) == 400


# --- bad input --------------------------------------------------------------------------------------------------------


def test_bad_input(db: pytikv.TransactionClient) -> None:
    untyped: Any = Counter("c")
    with db.begin() as txn:
        for amount in (1.5, "1", True, None):
            with pytest.raises(WrongType, match="amount must be an int"):
                untyped.add(txn, amount)
        with pytest.raises(WrongType, match="first argument must be a transaction client, not Transaction"):
            untyped.add_now(txn)
    with pytest.raises(WrongType, match="first argument must be a transaction or a snapshot, not str"):
        untyped.add("db")
    for write in (untyped.add, Lease("l").guard):
        with pytest.raises(WrongType, match="a snapshot is read-only"):
            write(db.snapshot())  # type: ignore[call-overload]
    for make in (Counter, Sequence, Lease):
        with pytest.raises(WrongType, match="must be a non-empty str, not ''"):
            make("")
        with pytest.raises(WrongType, match="prefix must be bytes, not str"):
            make("x", prefix="p")  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="shards"):
        Counter("c", shards=0)
    with pytest.raises(InvalidArgument, match="block"):
        Sequence("s", block=0)
    with pytest.raises(InvalidArgument, match=r"ttl_s must be 0.1 to 86400 seconds, not 0"):
        Lease("l", ttl_s=0)
    with pytest.raises(LeaseLost, match="is not held"):
        Lease("l").renew(db)


def test_a_release_that_failed_can_be_repeated(tikv_db):
    lease = Lease("repeated", ttl_s=3600)
    assert lease.acquire(tikv_db)
    with pytest.raises(pytikv.DeadlineExceeded), pytikv.deadline(0):
        lease.release(tikv_db)
    lease.release(tikv_db)
    assert lease.token == 0
    assert Lease("repeated").acquire(tikv_db)


def test_a_held_lease_that_another_thread_acquires_is_refused(tikv_db):
    lease = Lease("shared", ttl_s=3600)
    assert lease.acquire(tikv_db)
    assert lease.acquire(tikv_db)
    with ThreadPoolExecutor(1) as other:
        with pytest.raises(InvalidArgument, match="its own Lease"):
            other.submit(lease.acquire, tikv_db).result()
        lease.release(tikv_db)
        assert lease.acquire(tikv_db)


def test_a_held_lease_that_another_task_acquires_is_refused():
    async def main():
        lease = Lease("shared", ttl_s=3600)
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            assert await lease.acquire(db)
            assert await lease.acquire(db)
            with pytest.raises(InvalidArgument, match="its own Lease"):
                await asyncio.create_task(lease.acquire(db))

    asyncio.run(main())


@pytest.mark.own_server("stops PD's clock")
@pytest.mark.parametrize("ttl_s", [0.1, 86_400])
def test_a_lease_takes_the_limits_that_its_error_names(db: pytikv.TransactionClient, ttl_s: float) -> None:
    clock = Clock(db)
    assert Lease("l", ttl_s=ttl_s).acquire(db)
    clock.now = ttl_s - 0.01
    assert not Lease("l").acquire(db)
    clock.now = ttl_s + 0.01
    assert Lease("l").acquire(db)


def test_a_counter_adds_one_by_default_and_takes_the_limits_of_its_shards(db):
    Counter("c", shards=1).add(db)
    Counter("c", shards=1024).add_now(db)
    assert Counter("c").value(db) == 2
    with pytest.raises(InvalidArgument, match="shards"):
        Counter("c", shards=1025)
    for amount in (True, 1.5):
        with pytest.raises(WrongType, match="amount must be an int"):
            Counter("c").add_now(db, amount)


def test_a_released_lease_has_no_token_and_did_not_expire(db):
    lease = Lease("l")
    assert lease.token == 0
    lease.acquire(db)
    Lease("l").release(db)
    with pytest.raises(LeaseLost, match="held by another program"):
        Lease("l").renew(db)
    lease.release(db)
    assert lease.token == 0
    with pytest.raises(LeaseLost, match=r"is not held\. Acquire"):
        lease.renew(db)


@pytest.mark.own_server("stops PD's clock")
def test_a_lease_ends_exactly_ten_seconds_after_it_was_acquired_or_renewed(db):
    clock, first, second = Clock(db), Lease("l"), Lease("l")
    assert first.acquire(db)
    clock.now = 9.9995
    assert not second.acquire(db)
    clock.now = 10
    assert (second.acquire(db), first.token, second.token) == (True, 1, 2)
    clock.now = 15
    second.renew(db)
    clock.now = 24.9995
    txn = db.begin()
    second.guard(txn)
    clock.now = 25
    with pytest.raises(LeaseLost, match="ended before the commit"):
        txn.commit()
    with pytest.raises(LeaseLost, match="is not held: it expired"):
        second.renew(db)
    with ThreadPoolExecutor(1) as other:
        assert other.submit(second.acquire, db).result()


def test_a_former_holder_cannot_release_the_lease_of_the_next_one(db):
    first, second = Lease("l", ttl_s=3600), Lease("l", ttl_s=3600, owner="Ann")
    first.release(db)
    assert list(db.snapshot().scan()) == []
    first.acquire(db)
    former = pickle.loads(pickle.dumps(first))
    first.release(db)
    second.acquire(db)
    former.release(db)
    with pytest.raises(LeaseLost, match=r"held by Ann \(token 2\)\. Acquire"):
        former.renew(db)


def test_a_lease_refuses_a_time_that_is_no_number_or_too_long():
    for ttl_s in (True, "10", 86_400.5):
        with pytest.raises(InvalidArgument, match="ttl_s must be"):
            Lease("l", ttl_s=ttl_s)


@pytest.mark.parametrize("options", [{}, {"pessimistic": True}], ids=str)
def test_a_transaction_that_has_not_added_sees_the_counter_as_of_its_start(db, options):
    counter = Counter("c")
    counter.add(db)
    with db.begin(**options) as txn:
        assert counter.value(txn) == 1
        db.run(counter.add)
        assert counter.value(txn) == 1


@pytest.mark.parametrize("method", ["add", "add_now", "value"])
def test_a_counter_refuses_the_client_inside_a_transaction(db, method):
    counter = Counter("c")
    call = getattr(counter, method)
    with pytest.raises(pytikv.InvalidArgument, match=r"counter.* was given the client inside a transaction"):
        db.run(lambda _: call(db))
    assert counter.value(db) == 0
    with pytest.warns(UserWarning, match="was given the client"):
        db.run(lambda _: call(db.with_options(strict=False)))
    assert counter.value(db) == (method != "value")
