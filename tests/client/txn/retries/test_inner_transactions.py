"""A retry never repeats an inner commit that made it fail, and no transaction waits forever for its own block."""

import asyncio
import contextlib
import contextvars
import dataclasses
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv import Outcome
from pytikv.model import Ref, Sequence, Table, UniqueViolation
from pytikv.model.patterns import Counter, Lease
from pytikv.model.references import guards
from tests.support.cases import each_pair, each_value
from tests.support.every_call import done, inside
from tests.support.retrying import LEVELS, MODES, STORES, TWINS, places, play
from tests.support.rivals import as_rival

__all__ = ["places"]

CLASH = r"conflicts with one that was begun inside its own block.* those of 1 transaction that was begun inside"
ENDLESS = r"a wait would never end\. Neither has committed"
REPEATED = "repeats a transaction that was begun inside its block"


@dataclasses.dataclass
class Account:
    id: int | None
    balance: int


def accounts_of(program, **options):
    return Table("account", Account, key="id", prefix=program.prefix, **options)


# --- ways to open an inner transaction, which adds 10 to a key --------------------------------------------------------


async def by_run(program, name, **options):
    await program.add_alone(name, 10, **options)


async def by_begin(program, name, **options):
    async with inside(program.db.begin(**options)) as txn:
        await program.add(txn, name, 10)


async def without_a_block(program, name, **options):
    txn = await done(program.db.begin(**options))
    try:
        await program.add(txn, name, 10)
        await done(txn.commit())
    finally:
        if txn.is_open:
            await done(txn.rollback())


async def by_a_view(program, name, **options):
    await program.add_alone(name, 10, program.db.with_options(timeout=20), **options)


async def by_a_second_client(program, name, **options):
    await program.add_alone(name, 10, await program.connect(), **options)


async def on_the_third_level(program, name, **options):
    await done(program.db.run(program.function(lambda txn: by_run(program, name, **options))))


async def by_gather(program, name, **options):
    await asyncio.gather(by_run(program, name, **options), asyncio.sleep(0))


async def by_wait_for(program, name, **options):
    await asyncio.wait_for(by_run(program, name, **options), 60)


async def by_a_task_group(program, name, **options):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(by_run(program, name, **options))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def by_a_task(program, name, **options):
    await asyncio.create_task(by_run(program, name, **options))


HELPERS = pytest.mark.parametrize(
    "helper", [by_run, by_begin, without_a_block, by_a_view, by_a_second_client, on_the_third_level]
)
TASKS = pytest.mark.parametrize("helper", [by_gather, by_wait_for, by_a_task_group, by_a_task])
INNER_MODES = pytest.mark.parametrize("inner_locks", [False, True], ids=["inner optimistic", "inner pessimistic"])


# --- conflicts and waits ----------------------------------------------------------------------------------------------


def overtaken_by(helper, inner_locks=False, **options):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await helper(program, b"balance", pessimistic=inner_locks)

        with pytest.raises(pytikv.WriteConflict, match=CLASH) as caught:
            await program.retried(order, attempts=None, **options)
        assert (caught.value.retryable, caught.value.outcome) == (False, Outcome.UNDETERMINED)
        assert (program.attempts, await program.number(b"balance")) == (2, 10)

    return script


def waited_for_by(helper, inner_locks=False, **options):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await helper(program, b"balance", pessimistic=inner_locks)

        with pytest.raises(pytikv.LockTimeout if inner_locks else pytikv.KeyLocked, match=ENDLESS) as caught:
            await program.retried(order, attempts=None, pessimistic=True, **options)
        assert (caught.value.retryable, caught.value.outcome) == (False, Outcome.NOT_APPLIED)
        assert (program.attempts, await program.number(b"balance")) == (1, 0)
        await program.add_alone(b"balance", 1, pessimistic=True)

    return script


@each_pair(HELPERS, TWINS, STORES, MODES, INNER_MODES, LEVELS)
def test_a_transaction_that_meets_its_inner_one_applies_it_at_most_once(
    places, helper, twin, kind, pessimistic, inner_locks, isolation
):
    script = (waited_for_by if pessimistic else overtaken_by)(helper, inner_locks, isolation=isolation)
    play(script, places[kind], twin)


@each_pair(TASKS, STORES, MODES, INNER_MODES)
def test_a_task_that_the_block_awaits_is_part_of_the_block(places, helper, kind, pessimistic, inner_locks):
    script = (waited_for_by if pessimistic else overtaken_by)(helper, inner_locks)
    play(script, places[kind], "asyncio")


@each_value(TWINS, STORES)
def test_a_transaction_that_runs_once_says_what_was_applied(places, twin, kind):
    async def script(program):
        with pytest.raises(pytikv.WriteConflict, match=CLASH) as caught:  # noqa: PT012 (the commit raises)
            async with inside(program.db.begin()) as txn:
                await program.add(txn, b"balance", 1)
                await by_run(program, b"balance")
        assert caught.value.retryable
        assert (txn.outcome, await program.number(b"balance")) == (Outcome.NOT_APPLIED, 10)

    play(script, places[kind], twin)


@each_value(TWINS, STORES)
def test_an_outer_transaction_does_not_wait_for_the_lock_of_an_inner_one(places, twin, kind):
    async def script(program):
        async def order(txn):
            async with inside(program.db.begin(pessimistic=True)) as inner:
                await program.add(inner, b"balance", 10)
                await program.add(txn, b"balance", 1)

        with pytest.raises(pytikv.LockTimeout, match=ENDLESS):
            await program.retried(order, pessimistic=True)
        assert (program.attempts, await program.number(b"balance")) == (1, 0)

    play(script, places[kind], twin)


@each_value(TWINS, STORES)
def test_a_clash_on_the_second_level_is_not_retried_on_the_first(places, twin, kind):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await by_run(program, b"balance")

        with pytest.raises(pytikv.WriteConflict, match=CLASH):
            await program.retried(lambda txn: done(program.db.run(program.function(order))))
        assert (program.attempts, await program.number(b"balance")) == (1, 10)

    play(script, places[kind], twin)


@each_pair(HELPERS, TWINS, LEVELS)
def test_an_inner_transaction_may_create_a_missing_key(places, helper, twin, isolation):
    async def script(program):
        async def order(txn):
            if not await program.number(b"balance"):
                await helper(program, b"balance")
            await program.add(txn, b"balance", 1)

        await program.retried(order, isolation=isolation)
        assert (program.attempts, await program.number(b"balance")) == (2, 11)

    play(script, places["embedded"], twin)


@each_pair(pytest.mark.parametrize("use", ["get", "scan", "put"]), TWINS, MODES)
def test_an_inner_transaction_may_store_the_same_values_again(places, use, twin, pessimistic):
    async def script(program):
        pairs = {program.prefix + b"user1": b"Ann", program.prefix + b"user2": b"Bob"}

        async def order(txn):
            await done(program.db.run(lambda inner: inner.batch_put(pairs)))
            await done(txn.scan(min(pairs), max(pairs) + b"z") if use == "scan" else txn.get(min(pairs)))
            if use == "put":
                await done(txn.put(min(pairs), b"Ada"))
            await program.add(txn, b"orders", 1)

        # An optimistic write conflicts with any other, even with one that changes nothing.
        is_endless = use == "put" and not pessimistic
        with pytest.raises(pytikv.WriteConflict, match=CLASH) if is_endless else pytest.warns(match=REPEATED):
            await program.retried(order, pessimistic=pessimistic)
        assert (program.attempts, await program.number(b"orders")) == (2, 0 if is_endless else 1)

    play(script, places["embedded"], twin)


@each_pair(TWINS, MODES, INNER_MODES)
def test_a_repeated_inner_insert_raises_key_exists(places, twin, pessimistic, inner_locks):
    async def script(program):
        def create(inner):
            return inner.insert(program.prefix + b"balance", b"10")

        async def order(txn):
            await done(txn.get(program.prefix + b"balance"))
            with contextlib.suppress(pytikv.KeyExists):
                await done(program.db.run(create, pessimistic=inner_locks))
            await program.add(txn, b"balance", 1)

        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", f".*{REPEATED}")
            await program.retried(order, pessimistic=pessimistic)
        assert (program.attempts, await program.number(b"balance")) == (2, 11)

    play(script, places["embedded"], twin)


@TWINS
def test_an_inner_update_is_not_blamed_if_a_rival_changes_a_count(places, twin):
    async def script(program):
        accounts = accounts_of(program)
        await done(accounts.put(program.db, Account(1, 0)))

        async def order(txn):
            count = await done(accounts.select().count(txn))
            await done(program.db.run(accounts.put, Account(1, program.attempts)))
            if count == 1:
                with as_rival():
                    await done(accounts.put(program.db, Account(2, 0)))
            await program.add(txn, b"count", count)

        with pytest.warns(UserWarning, match=REPEATED):
            await program.retried(order)
        assert await program.number(b"count") == 2

    play(script, places["embedded"], twin)


@TWINS
def test_a_key_that_was_only_locked_or_did_not_conflict_is_not_blamed(places, twin):
    async def script(program):
        async def audit(inner):
            await done(inner.lock_keys([program.prefix + b"guard"]))
            await program.add(inner, b"audit", 1)

        async def order(txn):
            if program.attempts == 1:
                await done(txn.lock_keys([program.prefix + b"guard"]))
                await by_run(program, b"balance")
            await program.add(txn, b"balance", 1)
            await done(program.db.run(program.function(audit)))

        with pytest.warns(UserWarning, match=REPEATED):
            await program.retried(order)
        assert (await program.number(b"balance"), await program.number(b"audit")) == (11, 2)

    play(script, places["embedded"], twin)


@TWINS
def test_a_repeated_insert_into_a_scanned_range_is_refused_also_with_a_new_key(places, twin):
    async def script(program):
        async def order(txn):
            await done(txn.scan(program.prefix + b"log", program.prefix + b"loh"))
            await by_run(program, b"log%d" % program.attempts)
            await program.add(txn, b"orders", 1)

        with pytest.raises(pytikv.WriteConflict, match=CLASH):
            await program.retried(order)
        assert (await program.number(b"log1"), await program.number(b"log2")) == (10, 0)

    play(script, places["embedded"], twin)


@each_value(TWINS, pytest.mark.parametrize("wait", [0, 0.001]))
def test_a_lock_wait_with_a_limit_stays_retryable(places, twin, wait):
    async def script(program):
        def lock(txn):
            return txn.lock_keys([program.prefix], wait=wait)

        async with inside(program.db.begin(pessimistic=True)) as txn:
            await done(txn.lock_keys([program.prefix]))
            with pytest.raises(pytikv.LockTimeout if wait else pytikv.KeyLocked, match="after 2 attempts") as caught:
                await done(program.db.run(lock, pessimistic=True, attempts=2))
        assert caught.value.retryable

    play(script, places["embedded"], twin)


@each_pair(TWINS, MODES, pytest.mark.parametrize("is_outer_first", [False, True]))
def test_children_of_one_parent_do_not_meet_at_a_guard(places, twin, pessimistic, is_outer_first):
    async def script(program):
        parents = accounts_of(program)
        children = Table(
            "child", Account, key="id", index=["balance"], refs={"balance": Ref(parents)}, prefix=program.prefix
        )
        await done(parents.put(program.db, Account(1, 0)))

        async def order(txn):
            if is_outer_first:
                await done(children.put(txn, Account(0, 1)))
            for id in range(1, guards.FEW + 1):
                await done(program.db.run(children.put, Account(id, 1)))
            await done(children.put(txn, Account(0, 1)))

        await program.retried(order, pessimistic=pessimistic)
        assert (program.attempts, await done(children.select().count(program.db))) == (1, guards.FEW + 1)

    play(script, places["embedded"], twin)


READS = {
    "get": lambda txn, key: txn.get(key),
    "batch_get": lambda txn, key: txn.batch_get([key, key + b"2"]),
    "scan": lambda txn, key: txn.scan(key[:-1], key + b"z"),
    "reverse keys": lambda txn, key: txn.scan(key[:-1], key + b"z", reverse=True, keys_only=True),
}


@each_pair(pytest.mark.parametrize("read", READS), TWINS, STORES, MODES)
def test_a_serializable_transaction_ends_if_its_inner_one_changes_what_it_has_read(
    places, read, twin, kind, pessimistic
):
    async def script(program):
        async def order(txn):
            await done(READS[read](txn, program.prefix + b"balance"))
            await by_run(program, b"balance")
            await program.add(txn, b"orders", 1)

        with pytest.raises(pytikv.WriteConflict, match=CLASH):
            await program.retried(order, isolation="serializable", pessimistic=pessimistic)
        assert (program.attempts, await program.number(b"balance"), await program.number(b"orders")) == (2, 10, 0)

    play(script, places[kind], twin)


async def in_a_batch(accounts, db):
    with contextlib.suppress(pytikv.IncompleteWrite):
        async with inside(db.batch()) as batch:
            await done(batch.put(accounts, Account(1, 10)))
    for error in batch.result.errors.values():
        raise error


ONE_LINE_CALLS = {
    "update": lambda accounts, db: accounts.update(db, 1, balance=accounts.c.balance + 10),
    "put": lambda accounts, db: accounts.put(db, Account(1, 10)),
    "put_many": lambda accounts, db: accounts.put_many(db, [Account(1, 10), Account(2, 0)]),
    "delete": lambda accounts, db: accounts.delete(db, 1),
    "select": lambda accounts, db: accounts.select(id=1).update(db, balance=10),
    "backfill": lambda accounts, db: accounts.select(id=1).backfill(db, lambda _: {"balance": 10}),
    "batch": in_a_batch,
}


@MODES
@each_value(pytest.mark.parametrize("call", ONE_LINE_CALLS), TWINS, STORES, LEVELS)
@pytest.mark.filterwarnings("ignore:.* was given the client inside a transaction")
def test_without_strict_a_call_that_is_given_the_client_is_an_inner_transaction(
    places, call, twin, kind, pessimistic, isolation
):
    async def script(program):
        accounts = accounts_of(program)
        await done(accounts.put(program.db, Account(1, 0)))

        async def order(txn):
            await done(accounts.update(txn, 1, balance=1))
            await done(ONE_LINE_CALLS[call](accounts, program.db))

        ending = pytest.raises(pytikv.TikvError, match=ENDLESS if pessimistic else CLASH)
        # The retry finds no row to delete, so it repeats nothing.
        with contextlib.nullcontext() if call == "delete" and not pessimistic else ending:
            await program.retried(order, pessimistic=pessimistic, isolation=isolation)
        applied = None if call == "delete" else Account(1, 10)
        assert await done(accounts.get(program.db, 1)) == (Account(1, 0) if pessimistic else applied)
        assert program.attempts == (1 if pessimistic else 2)

    play(script, places[kind], twin, strict=False)


@each_pair(TWINS, MODES, LEVELS)
def test_an_insert_of_what_the_inner_transaction_has_stored_fails(places, twin, pessimistic, isolation):
    async def script(program):
        accounts = accounts_of(program, unique=["balance"])

        async def order(txn):
            await done(program.db.run(accounts.put, Account(1, 7)))
            await done(accounts.insert(txn, Account(2, 7)))

        with pytest.warns(UserWarning, match=REPEATED), pytest.raises(UniqueViolation):
            await program.retried(order, pessimistic=pessimistic, isolation=isolation)
        assert (program.attempts, await done(accounts.select().count(program.db))) == (2, 1)

    play(script, places["embedded"], twin)


@each_pair(TWINS, MODES)
def test_a_counter_is_not_added_to_twice(places, twin, pessimistic):
    async def script(program):
        counter = Counter("visits", shards=1, prefix=program.prefix)

        async def visit(txn):
            await done(counter.add(txn, 1))
            await done(program.db.run(counter.add, 10))

        with pytest.raises(pytikv.TikvError, match=ENDLESS if pessimistic else CLASH):
            await program.retried(visit, pessimistic=pessimistic)
        assert await done(counter.value(program.db)) == (0 if pessimistic else 10)

    play(script, places["embedded"], twin)


# --- independent inner transactions -----------------------------------------------------------------------------------


@each_pair(HELPERS, TWINS, STORES, MODES, LEVELS)
def test_an_independent_inner_transaction_commits_and_stays(places, helper, twin, kind, pessimistic, isolation):
    async def script(program):
        async def order(txn, is_refused):
            await program.add(txn, b"balance", 1)
            await helper(program, b"audit")
            if is_refused:
                raise ValueError("refused")

        await program.retried(order, False, pessimistic=pessimistic, isolation=isolation)
        with pytest.raises(ValueError, match="refused"):
            await program.retried(order, True, pessimistic=pessimistic, isolation=isolation)
        assert (await program.number(b"balance"), await program.number(b"audit")) == (1, 20)

    play(script, places[kind], twin)


@each_pair(HELPERS, TWINS, MODES)
@pytest.mark.usefixtures("short_retry_locks")
def test_retries_that_repeat_an_inner_transaction_warn_once(places, helper, twin, pessimistic):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await helper(program, b"audit")
            await program.lose(txn, times=3)

        with pytest.warns(UserWarning, match=REPEATED) as caught:
            await program.retried(order, pessimistic=pessimistic)
        assert (len(caught), await program.number(b"balance"), await program.number(b"audit")) == (1, 1, 40)

    play(script, places["embedded"], twin)


@each_value(TWINS)
def test_a_warning_that_is_raised_prevents_the_repetition(places, twin):
    async def script(program):
        async def order(txn):
            await by_run(program, b"audit")
            await program.lose(txn)

        with warnings.catch_warnings(action="error"), pytest.raises(UserWarning, match=REPEATED):
            await program.retried(order)
        assert await program.number(b"audit") == 10

    play(script, places["embedded"], twin)


@each_value(TWINS)
def test_the_last_error_counts_the_inner_transactions_that_remain(places, twin):
    async def script(program):
        async def order(txn):
            await by_run(program, b"audit")
            await program.lose(txn, times=2)

        remain = r"gave up after 2 attempts.* those of 2 transactions that were begun inside its block remain"
        with pytest.warns(UserWarning, match=REPEATED), pytest.raises(pytikv.WriteConflict, match=remain):
            await program.retried(order, attempts=2)

    play(script, places["embedded"], twin)


async def take_ids(program, txn):
    await done(Sequence("ids", block=1, prefix=program.prefix).next_many(program.db, 2))


async def use_a_new_table(program, txn):
    table = Table(f"account{program.attempts}", Account, key="id", index=["balance"], prefix=program.prefix)
    await done(table.put(txn, Account(1, 0)))


async def insert_without_an_id(program, txn):
    table = Table(
        f"account{program.attempts}",
        Account,
        key="id",
        ids=Sequence("account", block=1, prefix=program.prefix),
        prefix=program.prefix,
    )
    await done(table.insert(txn, Account(None, 0)))


async def hold_a_lease(program, txn):
    lease = Lease("job", ttl_s=60, prefix=program.prefix)
    assert await done(lease.acquire(program.db))
    await done(lease.renew(program.db))
    await done(lease.release(program.db))


async def only_read(program, txn):
    await done(program.db.run(lambda inner: inner.get(program.prefix + b"balance")))


async def roll_back(program, txn):
    async with inside(program.db.begin()) as inner:
        await program.add(inner, b"balance", 10)
        await done(inner.rollback())


async def write_only_once(program, txn):
    if program.attempts == 1:
        await by_run(program, b"audit")


HARMLESS = [take_ids, use_a_new_table, insert_without_an_id, hold_a_lease, only_read, roll_back, write_only_once]


@each_pair(pytest.mark.parametrize("step", HARMLESS), TWINS, MODES)
def test_a_retry_gives_no_warning_for_what_is_safe_to_repeat(places, step, twin, pessimistic):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await step(program, txn)
            await program.lose(txn, times=2)

        await program.retried(order, pessimistic=pessimistic)
        assert (program.attempts, await program.number(b"balance")) == (3, 1)

    play(script, places["embedded"], twin)


@each_value(TWINS, STORES)
@MODES
def test_the_same_key_in_another_store_is_independent(places, new_place, twin, kind, pessimistic):
    elsewhere = new_place(kind)

    async def script(program):
        other = await program.connect(elsewhere.url)

        async def order(txn):
            await program.add(txn, b"balance", 1)
            if program.attempts == 1:
                await program.add_alone(b"balance", 10, other)
            await program.lose(txn)

        await program.retried(order, pessimistic=pessimistic)
        assert (program.attempts, await program.number(b"balance")) == (2, 1)

    play(script, places[kind], twin)


# --- beside the block -------------------------------------------------------------------------------------------------


def in_a_thread(call, *args):
    thread = threading.Thread(target=call, args=args)
    thread.start()
    thread.join()


@each_value(STORES)
@pytest.mark.parametrize("inherits", [False, True], ids=["own context", "copied context"])
def test_a_conflict_with_a_thread_is_retried(places, kind, inherits):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            if program.attempts == 1:
                context = contextvars.copy_context() if inherits else contextvars.Context()
                in_a_thread(context.run, program.function(by_begin), program, b"balance")

        await program.retried(order)
        assert (program.attempts, await program.number(b"balance")) == (2, 11)

    play(script, places[kind], "blocking")


def test_the_repeated_commit_of_a_thread_is_refused(places):
    async def in_a_pool(program, name, **options):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(contextvars.copy_context().run, program.function(by_begin), program, name).result()

    play(overtaken_by(in_a_pool), places["embedded"])


async def beside(work):
    """Let a task work without awaiting it, and return it when it is done."""
    has_ended = asyncio.Event()
    task = asyncio.create_task(work)
    task.add_done_callback(lambda _: has_ended.set())
    await has_ended.wait()
    return task.result()


@STORES
@pytest.mark.usefixtures("short_retry_locks")
def test_conflicts_with_a_task_from_before_the_block_are_retried(places, kind):
    async def script(program):
        asked, answered = asyncio.Queue(), asyncio.Queue()

        async def worker():
            for _ in range(3):
                await asked.get()
                answered.put_nowait(await by_begin(program, b"balance"))

        async def order(txn):
            await program.add(txn, b"balance", 1)
            if program.attempts <= 3:
                asked.put_nowait(None)
                await answered.get()

        await asyncio.gather(worker(), program.retried(order))
        assert (program.attempts, await program.number(b"balance")) == (4, 31)

    play(script, places[kind], "asyncio")


@each_value(STORES)
def test_one_conflict_with_a_task_that_the_block_has_only_started_is_retried(places, kind):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            if program.attempts == 1:
                await beside(by_begin(program, b"balance"))

        await program.retried(order)
        assert (program.attempts, await program.number(b"balance")) == (2, 11)

    play(script, places[kind], "asyncio")


@STORES
def test_the_repeated_commit_of_a_task_is_refused(places, kind):
    async def script(program):
        async def order(txn):
            await program.add(txn, b"balance", 1)
            await beside(by_begin(program, b"balance"))

        with pytest.raises(pytikv.WriteConflict, match=CLASH):
            await program.retried(order)
        assert (program.attempts, await program.number(b"balance")) == (2, 10)

    play(script, places[kind], "asyncio")


@STORES
def test_a_task_that_the_block_has_only_started_waits_for_its_lock(places, kind):
    async def script(program):
        tasks, is_locking = [], asyncio.Event()

        async def follow_up(txn):
            is_locking.set()
            await program.add(txn, b"balance", 10)

        async def order(txn):
            await program.add(txn, b"balance", 1)
            tasks.append(asyncio.create_task(program.db.run(follow_up, pessimistic=True)))
            await is_locking.wait()

        await program.retried(order, pessimistic=True)
        await asyncio.gather(*tasks)
        assert (program.attempts, await program.number(b"balance")) == (1, 11)

    play(script, places[kind], "asyncio")
