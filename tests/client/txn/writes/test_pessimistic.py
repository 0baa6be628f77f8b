"""Pessimistic locks: values, waits, conflicts, deadlocks, fair locking and release."""

from typing import Any

import pytest

import pytikv
from pytikv.client.txn.backend.background import Background
from pytikv.errors import (
    Deadlock,
    InvalidArgument,
    KeyExists,
    KeyLocked,
    LockTimeout,
    Outcome,
    TransactionAborted,
)
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from tests.support.txn_world import Fault, Node, Store, error_of, simulated


async def write(node: Node, **pairs: bytes) -> Any:
    async with node.begin() as txn:
        for name, value in pairs.items():
            await txn.put(name.encode(), value)
    return txn


async def holder(node: Node, *keys: bytes) -> Any:
    """Return a transaction that has locked these keys."""
    txn = await node.begin(pessimistic=True)
    await txn.lock_keys(keys)
    return txn


# --- values and conflicts ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fair", [False, True], ids=["plain", "fair"])
def test_locking_returns_the_newest_value(store: Store, fair: bool) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, a=b"1")
        txn = await node.begin(pessimistic=True, fair_locking=fair)
        await write(node, a=b"2")
        # The value comes from the snapshot.
        assert await txn.get(b"a") == b"1"
        assert await txn.get_for_update(b"a") == b"2"
        assert await txn.get_for_update(b"none") is None
        await txn.put(b"a", b"3")
        # The value comes from the transaction's own write.
        assert await txn.get_for_update(b"a") == b"3"
        await txn.commit()
        assert await node.read(b"a", b"none") == [b"3", None]
        locks = node.requests("KvPessimisticLock")
        again = [request for request in locks if request.mutations[0].key.endswith(b"a") and request.for_update_ts]
        # Without fair locking, a conflict needs a second request.
        assert len(again) == (1 if fair else 2)

    store.run(run(), node)


def test_a_store_that_gives_no_reason_for_a_conflict(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """TiKV before 6.3 does not have this field."""
    node = store.node()
    serve = node._serve

    async def without_reason(*args: Any) -> Any:
        answer = await serve(*args)
        for error in getattr(answer, "errors", ()):
            error.conflict.ClearField("reason")
        return answer

    async def run() -> None:
        await write(node, a=b"1")
        txn = await node.begin(pessimistic=True)
        await write(node, a=b"2")
        monkeypatch.setattr(node, "_serve", without_reason)
        assert await txn.get_for_update(b"a") == b"2"
        await txn.rollback()

    store.run(run(), node)


def test_prewrites_name_the_versions_of_fair_locks(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True, fair_locking=True)
        other = await write(node, a=b"2")
        assert await txn.get_for_update(b"a") == b"2"
        await txn.put(b"a", b"3")
        # This key is locked without a conflict.
        await txn.put(b"b", b"3")
        await txn.insert(b"c", b"3")
        await txn.commit()
        (prewrite,) = [request for request in node.requests("KvPrewrite") if request.for_update_ts]
        assert prewrite.for_update_ts >= other.commit_ts
        assert [(c.index, c.expected_for_update_ts) for c in prewrite.for_update_ts_constraints] == [
            (0, other.commit_ts),
            (1, prewrite.for_update_ts),
            (2, prewrite.for_update_ts),
        ]

    store.run(run(), node)


def test_a_store_without_force_lock_mode(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """TiKV before 6.6 ignores the field and locks in the normal way."""
    node = store.node()
    serve = node._serve

    async def as_usual(name: str, place: Any, request: Any, *rest: Any) -> Any:
        request = type(request).FromString(request.SerializeToString())
        if name == "KvPessimisticLock":
            request.ClearField("wake_up_mode")
        return await serve(name, place, request, *rest)

    async def run() -> None:
        await write(node, a=b"1")
        txn = await node.begin(pessimistic=True, fair_locking=True)
        await write(node, a=b"2")
        monkeypatch.setattr(node, "_serve", as_usual)
        assert await txn.get_for_update(b"a") == b"2"
        await txn.put(b"a", b"3")
        await txn.put(b"b", b"3")
        await txn.commit()
        assert await node.read(b"a", b"b") == [b"3", b"3"]

    store.run(run(), node)


def test_locking_without_conflicts_takes_one_request(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True)
        assert await txn.get_for_update(b"a") is None
        await txn.put(b"a", b"1")
        assert node.names() == ["timestamp", "KvPessimisticLock"]
        await txn.commit()
        assert node.names() == ["timestamp", "KvPessimisticLock", "timestamp", "KvPrewrite"]

    store.run(run(), node)


def test_many_keys_over_regions_come_back_in_order(store: Store) -> None:
    store.split(b"b", b"c")
    node = store.node()

    async def run() -> None:
        await write(node, a=b"1", b=b"2", d=b"4")
        async with node.begin(pessimistic=True) as txn:
            found = await txn.batch_get_for_update([b"d", b"c", b"b", b"a", b"d"])
            assert list(found.items()) == [(b"d", b"4"), (b"b", b"2"), (b"a", b"1")]
            await txn.delete(b"b")
            assert await txn.batch_get_for_update([b"b", b"a"]) == {b"a": b"1"}
        first = node.requests("KvPessimisticLock")[0]
        # The primary is locked first.
        assert [m.key for m in first.mutations] == [store.codec.encode_key(b"a")]
        assert await node.read(b"a", b"b", b"d") == [b"1", None, b"4"]

    store.run(run(), node)


def test_existence_without_values(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, a=b"1" * 100)
        async with node.begin(pessimistic=True) as txn:
            assert await txn.exists_for_update(b"a")
            assert not await txn.exists_for_update(b"b")
            assert await txn.exists_for_update(b"a")  # already known
            await txn.delete(b"a")
            assert not await txn.exists_for_update(b"a")
        assert not any(request.return_values for request in node.requests("KvPessimisticLock"))
        async with node.begin() as optimistic:
            assert not await optimistic.exists_for_update(b"a")

    store.run(run(), node)


def test_keys_that_do_not_exist_can_be_left_unlocked(store: Store) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        await write(node, b=b"2", d=b"4")
        txn = await node.begin(pessimistic=True)
        found = await txn.batch_get_for_update([b"a", b"b", b"c", b"d"], only_if_exists=True)
        assert found == {b"b": b"2", b"d": b"4"}
        assert store.locks() == 2
        # These keys are not locked.
        await other.do(write(other, a=b"1", c=b"3"))
        await txn.put(b"b", b"5")
        await txn.commit()
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0
        assert await node.read(b"a", b"b", b"c", b"d") == [b"1", b"5", b"3", b"4"]
        alone = await node.begin(pessimistic=True)
        assert await alone.get_for_update(b"none", only_if_exists=True) is None
        # This key becomes the primary instead.
        assert await alone.get_for_update(b"b") == b"5"
        await alone.rollback()
        assert store.locks() == 0

    store.run(run(), node)


def test_inserts_know_at_once(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, a=b"1")
        txn = await node.begin(pessimistic=True)
        with pytest.raises(KeyExists):
            await txn.insert(b"a", b"2")
        await txn.insert(b"b", b"2")
        assert await txn.get_for_update(b"a") == b"1"
        with pytest.raises(KeyExists):
            # The key is known to exist since it was locked.
            await txn.insert(b"a", b"2")
        await txn.lock_keys([b"c"])
        # The key was locked without a read, so the check needs a request.
        await txn.insert(b"c", b"3")
        await txn.commit()
        assert await node.read(b"a", b"b", b"c") == [b"1", b"2", b"3"]

    store.run(run(), node)


def test_counting_under_locks_loses_nothing(store: Store) -> None:
    node = store.node()

    async def add(txn: Any) -> None:
        found = await txn.get_for_update(b"n")
        await txn.put(b"n", b"%d" % (int(found or b"0") + 1))
        await txn.commit()

    async def run() -> None:
        counters = [await node.begin(pessimistic=True) for _ in range(8)]
        await node.rt.gather(*map(add, counters))
        assert await node.read(b"n") == [b"8"]

    store.run(run(), node)


# --- waiting ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fair", [False, True], ids=["plain", "fair"])
def test_waits(store: Store, fair: bool) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        held = await node.begin(pessimistic=True)
        await held.put(b"a", b"1")
        txn = await node.begin(pessimistic=True, fair_locking=fair)
        await txn.put(b"own", b"1")
        began = node.rt.now()
        error = await error_of(txn.lock_keys([b"a"], wait=0))
        assert isinstance(error, KeyLocked)
        assert (error.key, error.lock_ts) == (b"a", held.start_ts)
        assert node.rt.now() - began < 0.02
        # The waits are below the store's limit of 1 s, above that limit, and above the client's timeout.
        for seconds in (0.3, 2.5, 12.0):
            began = node.rt.now()
            error = await error_of(txn.get_for_update(b"a", wait=seconds))
            assert isinstance(error, LockTimeout)
            assert (error.key, error.lock_ts) == (b"a", held.start_ts)
            assert error.outcome is Outcome.NOT_APPLIED
            assert node.rt.now() - began == pytest.approx(seconds, abs=0.1)
        began = node.rt.now()
        error = await error_of(txn.put(b"a", b"2"))
        assert isinstance(error, LockTimeout)
        # The wait ends with the client's timeout.
        assert node.rt.now() - began == pytest.approx(10, abs=0.3)
        await held.commit()
        # The transaction is still usable.
        assert await txn.get_for_update(b"a") == b"1"
        await txn.put(b"a", b"2")
        await txn.commit()
        assert await other.read(b"a", b"own") == [b"2", b"1"]

    store.run(run(), node)


@pytest.mark.parametrize("fair", [False, True], ids=["plain", "fair"])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_waiter_continues_when_the_lock_is_released(store: Store, fair: bool, end: str) -> None:
    node = store.node()

    async def run() -> None:
        await write(node, a=b"0")
        held = await node.begin(pessimistic=True)
        await held.put(b"a", b"1")
        txn = await node.begin(pessimistic=True, fair_locking=fair)
        found: list[bytes | None] = []

        async def wait() -> None:
            found.append(await txn.get_for_update(b"a"))

        task = node.rt.spawn(wait(), name="waiter")
        await node.rt.sleep(2.2)
        assert not task.done()
        began = node.rt.now()
        await getattr(held, end)()
        while not task.done():
            await node.rt.sleep(0.001)
        assert node.rt.now() - began < 0.1
        assert found == [b"1" if end == "commit" else b"0"]
        await txn.rollback()

    store.run(run(), node)


@pytest.mark.long
@pytest.mark.parametrize("others", [(), (b"m",), (b"a", b"m", b"z")], ids=["alone", "one more", "several"])
@pytest.mark.parametrize("border", [None, b"n"], ids=["one region", "two regions"])
def test_writers_of_a_hot_key_take_turns(store: Store, others: tuple[bytes, ...], border: bytes | None) -> None:
    """A writer that has just committed could otherwise lock the key again before those that wait."""
    nodes = [store.node() for _ in range(4)]
    waits: list[float] = []
    commits = [0] * len(nodes)
    end_s = store.world.now + 2.0
    if border:
        store.split(border)

    async def add(node: Node, number: int) -> None:
        while store.world.now < end_s and min(commits) <= 20:
            began = node.rt.now()
            async with node.begin(pessimistic=True) as txn:
                found = (await txn.batch_get_for_update([*others, b"n"])).get(b"n")
                waits.append(node.rt.now() - began)
                for key in (*others, b"n"):
                    await txn.put(key, b"%d" % (int(found or b"0") + 1))
            commits[number] += 1

    async def run() -> None:
        await nodes[0].rt.gather(*(node.do(add(node, number)) for number, node in enumerate(nodes)))
        assert await nodes[0].read(*others, b"n") == [b"%d" % sum(commits)] * (len(others) + 1)
        assert max(waits) < 0.1
        assert min(commits) > 20

    store.run(run(), nodes[0])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["insert", "only_if_exists"])
def test_conditional_locks_on_a_hot_key_take_turns(store: Store, kind: str) -> None:
    nodes = [store.node() for _ in range(4)]
    waits: list[float] = []
    commits = [0] * len(nodes)
    end_s = store.world.now + 2.0

    async def use(node: Node, number: int) -> None:
        while store.world.now < end_s and min(commits) <= 20:
            began = node.rt.now()
            async with node.begin(pessimistic=True) as txn:
                if kind == "insert":
                    await txn.insert(b"n", b"1")
                    await txn.delete(b"n")
                else:
                    found = await txn.get_for_update(b"n", only_if_exists=True)
                    await txn.put(b"n", b"%d" % (int(found or b"-1") + 1))
                waits.append(node.rt.now() - began)
            commits[number] += 1

    async def run() -> None:
        if kind == "only_if_exists":
            await write(nodes[0], n=b"0")
        await nodes[0].rt.gather(*(node.do(use(node, number)) for number, node in enumerate(nodes)))
        assert await nodes[0].read(b"n") == ([b"%d" % sum(commits)] if kind == "only_if_exists" else [None])
        assert max(waits) < 0.1
        assert min(commits) > 20

    store.run(run(), nodes[0])


@pytest.mark.filterwarnings("ignore:transaction .* was neither:ResourceWarning")
def test_a_dead_holder_is_not_waited_for_longer_than_its_ttl(store: Store) -> None:
    dead, node = store.node(), store.node(timeout=60)

    async def run() -> None:
        left = await dead.do(holder(dead, b"a"))
        assert left.is_open
        store.world.crash(dead.name)
        began = node.rt.now()
        txn = await node.begin(pessimistic=True)
        await txn.lock_keys([b"a"])
        assert 18 < node.rt.now() - began < 22
        await txn.rollback()

    store.run(run(), node)


@pytest.mark.parametrize("fair", [False, True], ids=["plain", "fair"])
@pytest.mark.filterwarnings("ignore:transaction .* was neither:ResourceWarning")
def test_locks_of_crashed_clients_are_found_soon(store: Store, fair: bool) -> None:
    """A store reports one lock at a time, after waiting for it. This must not take a second for each lock."""
    dead, node = store.node(), store.node()

    async def run() -> None:
        keys = [b"%d" % n for n in range(5)]
        left = [await dead.do(holder(dead, key)) for key in keys]
        assert all(one.is_open for one in left)
        store.world.crash(dead.name)
        await node.rt.sleep(25)
        async with node.begin(pessimistic=True, fair_locking=fair) as txn:
            for alike in (keys[:1], keys[1:]):
                began = node.rt.now()
                await txn.lock_keys(alike)
                assert node.rt.now() - began < 0.15 * len(alike)
        live = await node.begin(pessimistic=True)
        await live.put(b"live", b"1")
        asked = len(node.requests("KvPessimisticLock"))
        waiting = await node.begin(pessimistic=True, fair_locking=fair)
        assert isinstance(await error_of(waiting.lock_keys([b"live"], wait=3.05)), LockTimeout)
        # The client asks again after 0.1 s, and then once a second.
        assert len(node.requests("KvPessimisticLock")) - asked == 4
        await live.rollback()
        await waiting.rollback()

    store.run(run(), node)


def test_a_lock_whose_response_was_lost(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        node.faults = [Fault("KvPessimisticLock", "drop answer", 0), Fault("KvPessimisticLock", "drop request", 2)]
        async with node.begin(pessimistic=True) as txn:
            await txn.put(b"a", b"1")
            await txn.put(b"b", b"2")
        assert await node.read(b"a", b"b") == [b"1", b"2"]

    store.run(run(), node)


def test_locks_that_never_respond_leave_no_doubt_and_no_locks(store: Store) -> None:
    node = store.node(timeout=1)

    async def run() -> None:
        txn = await node.begin(pessimistic=True)
        node.faults = [Fault("KvPessimisticLock", "drop answer")]
        error = await error_of(txn.put(b"a", b"1"))
        # A lock writes no data.
        assert error.outcome is Outcome.NOT_APPLIED
        node.faults = []
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0
        await txn.put(b"a", b"2")
        await txn.commit()
        assert await node.read(b"a") == [b"2"]

    store.run(run(), node)


# --- deadlocks --------------------------------------------------------------------------------------------------------


def test_a_deadlock_names_its_cycle_and_is_broken(store: Store) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        first, second = await holder(node, b"a"), await holder(node, b"b")
        ends: dict[str, Any] = {}

        async def want(name: str, txn: Any, key: bytes) -> None:
            try:
                await txn.put(key, name.encode())
                await txn.commit()
                ends[name] = "committed"
            except Deadlock as error:
                ends[name] = error
                await txn.rollback()

        tasks = [
            node.rt.spawn(want("first", first, b"b"), name="first"),
            node.rt.spawn(want("second", second, b"a"), name="second"),
        ]
        while not all(task.done() for task in tasks):
            await node.rt.sleep(0.01)
        assert node.rt.now() > 0
        victims = [error for error in ends.values() if error != "committed"]
        assert len(victims) == 1
        (error,) = victims
        assert error.retryable
        assert error.outcome is Outcome.NOT_APPLIED
        edges = [(entry.txn, entry.wait_for_txn, entry.key) for entry in error.wait_chain]
        circle = {(int(first.start_ts), int(second.start_ts), b"b"), (int(second.start_ts), int(first.start_ts), b"a")}
        assert set(edges) == circle
        assert list(ends.values()).count("committed") == 1
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0
        assert await other.read(b"a", b"b") in ([None, b"first"], [b"second", None])

    store.run(run(), node)


# --- giving back ------------------------------------------------------------------------------------------------------


def test_a_failed_call_releases_its_locks(store: Store) -> None:
    store.split(b"b", b"c")
    node, other = store.node(), store.node()

    async def run() -> None:
        held = await holder(node, b"b")
        txn = await node.begin(pessimistic=True)
        await txn.lock_keys([b"mine"])
        assert isinstance(await error_of(txn.lock_keys([b"a", b"b", b"c"], wait=0)), KeyLocked)
        await Background.of(node).drain(node.rt.now() + 5)
        # These are the locks of the holder and of the earlier call.
        assert store.locks() == 2
        await other.do(write(other, a=b"1", c=b"3"))
        await held.rollback()
        found = await txn.batch_get_for_update([b"a", b"b", b"c"])
        assert found == {b"a": b"1", b"c": b"3"}
        await txn.put(b"b", b"2")
        await txn.commit()
        assert await other.read(b"a", b"b", b"c") == [b"1", b"2", b"3"]

    store.run(run(), node)


def test_a_late_release_does_not_reach_a_lock_that_was_taken_again(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        held = await holder(node, b"b")
        node.faults = [Fault("KVPessimisticRollback", "drop request", n) for n in range(3)]
        txn = await node.begin(pessimistic=True)
        assert isinstance(await error_of(txn.lock_keys([b"a", b"b"], wait=0)), KeyLocked)
        # The release of the failed call has not arrived yet.
        await txn.put(b"a", b"1")
        await Background.of(node).drain(node.rt.now() + 10)
        assert "KVPessimisticRollback" in node.names()
        assert store.locks() == 2
        await txn.commit()
        assert await node.read(b"a") == [b"1"]
        await held.rollback()

    store.run(run(), node)


def test_rollback_releases_all_and_savepoints_keep_their_locks(store: Store) -> None:
    store.split(b"b")
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True)
        with txn.savepoint() as block:
            await txn.put(b"a", b"1")
            await txn.put(b"b", b"1")
            block.rollback()
        assert await txn.get(b"a") is None
        assert store.locks() == 2
        await txn.rollback()
        assert store.locks() == 0
        async with node.begin(pessimistic=True) as again:
            with again.savepoint() as block:
                await again.put(b"a", b"1")
                block.rollback()
            await again.put(b"c", b"1")
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0
        assert await node.read(b"a", b"c") == [None, b"1"]

    store.run(run(), node)


def test_a_cancelled_block_releases_locks_in_the_background(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        async def body() -> None:
            async with node.begin(pessimistic=True) as txn:
                await txn.put(b"a", b"1")
                await node.rt.sleep(100)

        task = node.rt.spawn(body(), name="body")
        await node.rt.sleep(1)
        assert store.locks() == 1
        task.cancel()
        await node.rt.sleep(0.1)
        assert task.done()
        assert store.locks() == 0

    store.run(run(), node)


def test_a_lock_that_is_taken_after_its_release_is_released_again(store: Store) -> None:
    """The store does not know that nobody waits for the response any more."""
    node = store.node()

    async def lock() -> None:
        async with node.begin(pessimistic=True) as txn:
            await txn.lock_keys([b"a"])

    async def run() -> None:
        node.faults = [Fault("KvPessimisticLock", 0.08)]
        with pytest.raises(TimeoutError):
            await node.rt.with_deadline(lock(), node.rt.now() + 0.05)
        assert store.locks() == 0
        await node.rt.sleep(0.1)
        assert store.locks() == 1
        await node.rt.sleep(0.2)
        assert store.locks() == 0

    store.run(run(), node)


def keep_abandoned_requests(node: Node) -> None:
    """Keep a request in the store's queue after its caller has gone, as TiKV does."""

    async def wait(waiting: Any) -> Any:
        node.rt.call_at(node.rt.now() + waiting.deadline_s, waiting.expire)
        return await node.rt.wait(waiting.answer, None)

    node._wait = wait  # type: ignore[method-assign]  # only this client's requests stay


@pytest.mark.parametrize("waiters", [1, 6])
@pytest.mark.parametrize("held_s", [0.55, 0.7, 1.0])
def test_cancelled_waiters_do_not_keep_a_busy_key(store: Store, waiters: int, held_s: float) -> None:
    node = store.node()
    keep_abandoned_requests(node)

    async def lock() -> None:
        async with node.begin(pessimistic=True, fair_locking=True) as txn:
            await txn.lock_keys([b"a"])

    async def give_up() -> None:
        with pytest.raises(TimeoutError):
            await node.rt.with_deadline(lock(), node.rt.now() + 0.5)

    async def run() -> None:
        slow = await holder(node, b"a")
        await node.rt.gather(node.rt.sleep(held_s), *(give_up() for _ in range(waiters)))
        await slow.rollback()
        began = node.rt.now()
        await lock()
        assert node.rt.now() - began < 0.03 * (waiters + 1)
        await node.rt.sleep(3)
        sent = len(node.steps)
        await node.rt.sleep(3)
        assert (len(node.steps), store.locks()) == (sent, 0)

    store.run(run(), node)


@pytest.mark.parametrize("others", [(), (b"b", b"z")], ids=["alone", "with other keys"])
@pytest.mark.parametrize("asked", ["value", "existence", "insert"])
@pytest.mark.parametrize("cause", ["option", "conflict"])
def test_a_lock_that_a_cancelled_call_gets_later_hides_no_commit(
    store: Store, cause: str, asked: str, others: tuple[bytes, ...]
) -> None:
    """In force-lock mode, the store grants such a lock above the transaction's for_update_ts."""
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True, fair_locking=cause == "option")
        await txn.lock_keys([b"a"])
        if cause == "conflict":
            async with node.begin() as deleting:
                await deleting.delete(b"k")
        # The request in force-lock mode is delayed until another transaction has committed.
        forced = 2 if cause == "conflict" else 1
        repeats = Fault("KvPessimisticLock", "drop request", when=lambda request: request.wake_up_mode)
        node.faults = [Fault("KvPessimisticLock", 0.5, forced), repeats]
        with pytest.raises(TimeoutError):
            await node.rt.with_deadline(txn.get_for_update(b"k"), node.rt.now() + 0.05)
        node.faults = []
        await txn.lock_keys([b"c"])
        await write(node, k=b"new")
        await node.rt.sleep(0.5)
        assert store.locks() == 3

        if asked == "insert":
            with pytest.raises(KeyExists):
                await txn.insert(b"k", b"mine")
        elif asked == "existence":
            assert await txn.exists_for_update(b"k")
        assert await txn.batch_get_for_update([*others, b"k"]) == {b"k": b"new"}
        await txn.put(b"k", b"newer")
        await txn.commit()
        assert await node.read(b"k") == [b"newer"]

    store.run(run(), node)


@pytest.mark.parametrize("served", [False, True])
def test_a_cancelled_rollback_continues_in_the_background(store: Store, served: bool) -> None:
    node = store.node()
    tasks: list[Any] = []

    def cancel() -> None:
        tasks[0].cancel()

    async def run() -> None:
        async def body() -> None:
            async with node.begin(pessimistic=True) as txn:
                await txn.put(b"a", b"1")
                raise KeyError("the block failed")

        node.faults = [Fault("KVPessimisticRollback", ("after", cancel) if served else cancel, 0)]
        tasks.append(node.rt.spawn(body(), name="body"))
        await node.rt.sleep(1)
        assert node.names().count("KVPessimisticRollback") == 2
        assert store.locks() == 0

    store.run(run(), node)


def test_locks_that_were_lost_end_the_transaction(store: Store) -> None:
    """After the primary was rolled back, the transaction can still acquire locks, but not commit."""
    node = store.node()

    async def run() -> None:
        txn = await node.begin(pessimistic=True)
        await txn.put(b"a", b"1")
        key = store.codec.encode_key(b"a")
        store.storage.execute(
            "KvCheckTxnStatus",
            kvrpcpb.CheckTxnStatusRequest(
                primary_key=key, lock_ts=txn.start_ts, current_ts=(1 << 64) - 1, rollback_if_not_exist=True
            ),
        )
        error = await error_of(txn.commit())
        assert isinstance(error, TransactionAborted)
        assert txn.outcome is Outcome.NOT_APPLIED
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0
        assert await node.read(b"a") == [None]

    store.run(run(), node)


# --- shared locks -----------------------------------------------------------------------------------------------------


def test_shared_locks_let_each_other_pass_and_keep_writers_out(store: Store) -> None:
    node, other = store.node(), store.node()

    async def run() -> None:
        await write(node, parent=b"1")
        one, two = await node.begin(pessimistic=True), await node.begin(pessimistic=True)
        for txn, child in ((one, b"child 1"), (two, b"child 2")):
            with pytest.raises(InvalidArgument, match="first lock cannot be shared"):
                await txn.lock_keys([b"parent"], shared=True)
            await txn.put(child, b"1")
            await txn.lock_keys([b"parent"], shared=True)
            # The second call has no effect.
            await txn.lock_keys([b"parent"], shared=True)
            with pytest.raises(InvalidArgument, match="shared"):
                await txn.put(b"parent", b"2")
        writer = await node.begin(pessimistic=True)
        assert isinstance(await error_of(writer.lock_keys([b"parent"], wait=0)), KeyLocked)
        await one.commit()
        assert isinstance(await error_of(writer.lock_keys([b"parent"], wait=0.2)), LockTimeout)
        await two.commit()
        await writer.put(b"parent", b"3")
        await writer.commit()
        assert await other.read(b"parent", b"child 1", b"child 2") == [b"3", b"1", b"1"]
        await Background.of(node).drain(node.rt.now() + 5)
        assert store.locks() == 0

    store.run(run(), node)


def test_shared_locks_need_a_pessimistic_transaction(store: Store) -> None:
    node = store.node()

    async def run() -> None:
        txn = await node.begin()
        with pytest.raises(InvalidArgument, match="pessimistic"):
            await txn.lock_keys([b"a"], shared=True)
        with pytest.raises(InvalidArgument, match="pessimistic"):
            await txn.get_for_update(b"a", only_if_exists=True)

    store.run(run(), node)


def test_a_region_splits_while_keys_are_locked(store: Store) -> None:
    node = store.node()
    node.faults = [Fault("KvPessimisticLock", lambda: store.split(b"b", b"c"), 1)]

    async def run() -> None:
        await write(node, a=b"1", b=b"2", c=b"3")
        async with node.begin(pessimistic=True) as txn:
            found = await txn.batch_get_for_update([b"a", b"b", b"c"])
            assert found == {b"a": b"1", b"b": b"2", b"c": b"3"}
            await txn.delete(b"b")
        assert await node.read(b"a", b"b", b"c") == [b"1", None, b"3"]

    store.run(run(), node)


# --- what the requests say --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("chosen_ms", "ttl_ms"), [(None, 120_000), (500, 100_500)])
@simulated
async def test_a_lock_request_asks_only_for_what_its_call_needs(node, chosen_ms, ttl_ms):
    await node.rt.sleep(7)
    async with node.begin(pessimistic=True, lock_ttl_ms=chosen_ms) as txn:
        await node.rt.sleep(100)
        await txn.put(b"a", b"1")
        await txn.get_for_update(b"b", wait=0)
        await txn.exists_for_update(b"c")
        await txn.get_for_update(b"d", only_if_exists=True)
    sent = node.requests("KvPessimisticLock")
    assert [{field.name for field, value in one.ListFields() if value is True} for one in sent] == [
        {"is_first_lock"},
        {"return_values"},
        {"check_existence"},
        {"return_values", "lock_only_if_exists"},
    ]
    assert [one.wait_timeout for one in sent] == [100, -1, 100, 100]
    for one in sent:
        assert (one.min_commit_ts, one.wake_up_mode) == (txn.start_ts + 1, kvrpcpb.WakeUpModeNormal)
        assert one.lock_ttl == pytest.approx(ttl_ms, abs=10)


@simulated
async def test_fair_locking_is_for_single_exclusive_locks(node):
    async with node.begin(pessimistic=True, fair_locking=True) as txn:
        await txn.lock_keys([b"a", b"b"])
        await txn.lock_keys([b"c"])
        await txn.lock_keys([b"d"], shared=True)
    sent = node.requests("KvPessimisticLock")
    assert [one.wake_up_mode == kvrpcpb.WakeUpModeForceLock for one in sent] == [False, False, True, False]
    assert not any(one.is_first_lock for one in sent)


@simulated
async def test_a_store_queues_a_lock_briefly_at_first_and_then_for_half_of_rpc_timeout(node):
    node.config = node.config.replace(rpc_timeout=1.0)
    holder, txn = await node.begin(pessimistic=True), await node.begin(pessimistic=True)
    async with holder, txn:
        await holder.put(b"a", b"1")
        node.steps.clear()
        assert (await error_of(txn.lock_keys([b"a"], wait=1))).lock_ts == holder.start_ts
    assert [one.wait_timeout for one in node.requests("KvPessimisticLock")] == [100, 500, pytest.approx(400, abs=10)]


@pytest.mark.parametrize(("seconds", "waited"), [(2.0, 1.9), (0.2, 0.15)])
@simulated
async def test_a_wait_ends_in_time_to_name_the_holder(node, seconds, waited):
    node.config = node.config.replace(timeout=seconds)
    await node.rt.sleep(7)
    holder, txn = await node.begin(pessimistic=True), await node.begin(pessimistic=True)
    async with holder, txn:
        await holder.put(b"a", b"1")
        began = node.rt.now()
        assert (await error_of(txn.lock_keys([b"a"]))).lock_ts == holder.start_ts
        assert node.rt.now() - began == pytest.approx(waited, abs=0.005)


@simulated
async def test_a_newer_version_ends_a_wait_that_is_over_but_not_a_call_without_waits(node):
    async with node.begin(pessimistic=True) as hasty, node.begin(pessimistic=True) as txn:
        async with node.begin() as writer:
            await writer.put(b"a", b"1")
        with pytest.raises(pytikv.LockTimeout, match="others kept writing"):
            await hasty.lock_keys([b"a"], wait=0.0001)
        assert await txn.get_for_update(b"a", wait=0) == b"1"
        node.steps.clear()
        await txn.lock_keys([b"b"])
        assert node.names() == ["KvPessimisticLock"]


@pytest.mark.parametrize(("cache", "reads"), [(True, 1), (False, 2)])
@simulated
async def test_the_values_of_held_keys_are_kept_as_far_as_the_cache_allows(node, monkeypatch, cache, reads):
    monkeypatch.setattr("pytikv.client.txn.writes.pessimistic.CACHE_BYTES", 5)
    pairs = {b"a": b"", b"b": b"123", b"c": b"456"}
    async with node.begin() as txn:
        await txn.batch_put(pairs)
    async with node.begin(pessimistic=True, cache=cache) as txn:
        await txn.lock_keys([*pairs, b"missing"])
        assert await txn.batch_get_for_update([*pairs, b"missing"]) == pairs
        node.steps.clear()
        assert await txn.exists_for_update(b"c")
        assert [await txn.get_for_update(key) for key in (b"a", b"c", b"missing")] == [b"", b"456", None]
        assert node.names() == ["KvGet"] * reads


@simulated
async def test_a_lock_that_arrives_after_the_block_is_released(node):
    txn = await node.begin(pessimistic=True)

    async def leave():
        await node.rt.sleep(0.0001)
        await txn.__aexit__(ValueError, ValueError(), None)

    error, _ = await node.rt.gather(error_of(txn.put(b"a", b"1")), leave())
    assert "ended while it locked keys" in str(error)
    await node.rt.sleep(15)
    assert node.store.locks() == 0
    assert not node.requests("KvTxnHeartBeat")


@simulated
async def test_a_failed_rollback_is_repeated_in_the_background(node):
    node.faults = [Fault("KVPessimisticRollback", "fail", 0)]
    txn = await node.begin(pessimistic=True)
    await txn.put(b"a", b"1")
    await txn.rollback()
    await node.rt.sleep(1)
    assert node.store.locks() == 0


@pytest.mark.parametrize("fields", [{"results": [{}, {}]}, {"values": [b"1"]}, {"not_founds": [False]}])
@simulated
async def test_a_response_that_does_not_match_its_keys_is_an_error(node, fields):
    node.respond("KvPessimisticLock", kvrpcpb.PessimisticLockResponse(**fields))
    async with node.begin(pessimistic=True) as txn:
        with pytest.raises(pytikv.ServerError):
            await txn.get_for_update(b"a")


@pytest.mark.parametrize(("silent_ms", "is_checked"), [(0, True), (1, False), (299, False), (300, True)])
@simulated
async def test_a_holder_that_has_just_shown_life_is_not_checked(node, silent_ms, is_checked):
    async with node.begin(pessimistic=True) as holder, node.begin(pessimistic=True) as txn:
        await holder.put(b"a", b"1")
        key = node.codec.encode_key(b"a")
        lock = kvrpcpb.LockInfo(key=key, primary_lock=key, lock_version=holder.start_ts, lock_ttl=20_000)
        lock.duration_to_last_update_ms = silent_ms
        node.respond("KvPessimisticLock", kvrpcpb.PessimisticLockResponse(errors=[{"locked": lock}]))
        with pytest.raises(pytikv.KeyLocked, match="wait=0"):
            await txn.lock_keys([b"a"], wait=0)
        assert node.names().count("KvPessimisticLock") == 2
        assert [one.caller_start_ts for one in node.requests("KvCheckTxnStatus")] == [0] * is_checked


@simulated
async def test_a_prewrite_names_only_the_fair_locks_that_were_granted(node):
    async with node.begin(pessimistic=True, fair_locking=True) as txn:
        await txn.put(b"a", b"1")
        assert await txn.get_for_update(b"b", only_if_exists=True) is None
        await txn.batch_put({b"c": b"1", b"d": b"1"})
        assert not await txn.exists_for_update(b"e")
    assert [one.index for one in node.requests("KvPrewrite")[0].for_update_ts_constraints] == [0, 3]
