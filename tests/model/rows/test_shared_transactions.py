"""Tasks that share a transaction lose no update, and commit no write of a failed savepoint."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools

import pytest

import pytikv
from pytikv.client.txn.state.sharing import access_log
from pytikv.errors import InvalidArgument
from pytikv.model import Table
from pytikv.model.patterns import Counter
from tests.support.places import EMBEDDED


@dataclasses.dataclass
class Item:
    id: int
    left: int = 100
    shelf: str = "top"
    code: str = "x"


items = Table("items", Item, key="id", index=["shelf"], unique=["code"])


@pytest.fixture(scope="module", params=[pytest.param("embedded", marks=EMBEDDED), "served"])
def place(request, new_module_place):
    return new_module_place(request.param)


def in_both_modes(test):
    """Run an async test with an optimistic and a pessimistic transaction."""

    async def run(place, arguments):
        async with pytikv.AsyncTransactionClient.connect(place.url, isolation="SI", **place.options) as db:
            for pessimistic in (False, True):
                async with db.begin() as txn:
                    await items.put(txn, Item(1))
                    await txn.put(b"n", b"100")
                    await txn.batch_delete([b"a", b"b"])
                async with db.begin(pessimistic=pessimistic) as txn:
                    await test(txn, **arguments)

    @functools.wraps(test)
    def blocking(txn, **arguments):
        asyncio.run(run(txn, arguments))

    return blocking


@pytest.fixture
def txn(place):
    """Gives `in_both_modes` the store in which it begins the test's transactions."""
    return place


async def listed(rows):
    return [row async for row in rows]


async def elsewhere(call, *args, **fields):
    """Make a call in a task that is not related to this one, and wait for it."""
    return await asyncio.create_task(in_helper(call, *args, **fields), context=contextvars.Context())


async def in_helper(call, *args, **fields):
    """Start a task that makes a call, and wait for it."""

    async def task():
        return await call(*args, **fields)

    return await asyncio.create_task(task())


def refused():
    return pytest.raises(InvalidArgument, match="another task")


# --- updates ---


def test_without_strict_a_stale_write_warns_and_is_applied(place):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options | {"strict": False}) as db:
            async with db.begin() as txn:
                await txn.get(b"flag")
                await elsewhere(txn.put, b"flag", b"theirs")
                with pytest.warns(UserWarning, match="another task"):
                    await txn.put(b"flag", b"mine")
            assert await db.snapshot().get(b"flag") == b"mine"

    asyncio.run(main())


@in_both_modes
async def test_gathered_updates_add_up(txn):
    async def take_from_row():
        item = await items.get_for_update(txn, 1)
        await items.update(txn, 1, left=item.left - 10)

    async def take_from_pair():
        left = int(await txn.get_for_update(b"n"))
        await txn.get(b"a")
        await txn.put(b"n", b"%d" % (left - 10))

    for take in (take_from_row, take_from_pair):
        await asyncio.gather(take(), take(), take())
    assert (await items.get(txn, 1)).left == int(await txn.get(b"n")) == 70


@in_both_modes
async def test_a_task_that_polls_lets_the_waiting_ones_in(txn):
    async def poll():
        await txn.get(b"n")
        # The embedded store never lets another task start during a call.
        while started and await txn.get(b"a") is None:
            pass

    async def write():
        started.append(True)
        await txn.put(b"a", b"1")

    started = []
    await asyncio.gather(poll(), write())


@in_both_modes
async def test_a_write_of_a_pair_that_changed_since_the_task_read_it_is_refused(txn):
    reads = [
        lambda: txn.get(b"n"),
        lambda: txn.batch_get([b"n"]),
        lambda: txn.get_for_update(b"n"),
        lambda: txn.exists_for_update(b"n"),
        lambda: listed(txn.scan_prefix(b"n")),
    ]
    writes = [
        lambda: txn.put(b"n", b"stale"),
        lambda: txn.delete(b"n"),
        lambda: txn.batch_put({b"a": b"1", b"n": b"stale"}),
        lambda: asyncio.gather(txn.put(b"n", b"stale")),
    ]

    async def lose(read):
        await read()
        await elsewhere(txn.put, b"n", b"90")
        for write in writes:
            with refused():
                await write()
        assert await elsewhere(txn.batch_get, [b"a", b"n"]) == {b"n": b"90"}
        await read()
        await txn.put(b"n", b"80")

    for read in reads:
        await elsewhere(lose, read)


@in_both_modes
async def test_a_write_of_a_field_that_changed_since_the_task_read_it_is_refused(txn):
    reads = [
        lambda: items.get(txn, 1),
        lambda: asyncio.wait_for(items.get_for_update(txn, 1), 600),
        lambda: items.get_many(txn, [1]),
        lambda: items.by(txn, code="x"),
        lambda: items.select(shelf="top").first(txn),
        lambda: listed(items.select().iter(txn)),
        lambda: listed(items.select(shelf="top").iter(txn)),
    ]
    writes = [lambda: items.update(txn, 1, left=0), lambda: items.put(txn, Item(1)), lambda: items.delete(txn, 1)]

    async def lose(read):
        await read()
        await elsewhere(items.update, txn, 1, left=90)
        await items.update(txn, 1, shelf="top")
        for write in writes:
            with refused():
                await write()
        assert await items.by(txn, code="x") == Item(1, 90)

    for read in reads:
        await elsewhere(lose, read)


@in_both_modes
async def test_writes_that_lose_nothing_are_accepted(txn):
    counter, all_have_read = Counter("visits"), asyncio.Barrier(2)

    async def work(**changes):
        await items.get(txn, 1)
        await counter.value(txn)
        await txn.get(b"n")
        for _ in range(2):
            await all_have_read.wait()
            await items.update(txn, 1, **changes)
            await counter.add(txn)
            await txn.delete(b"n")
            await txn.put(b"a", b"never read")

    before = await counter.value(txn)
    await asyncio.gather(work(left=1), work(shelf="low"))
    assert await items.get(txn, 1) == Item(1, 1, "low")
    assert await counter.value(txn) == before + 4


@in_both_modes
async def test_a_task_around_a_single_call_acts_for_its_creator(txn):
    await txn.get(b"n")
    await asyncio.wait_for(txn.put(b"n", b"1"), 600)
    await txn.put(b"n", b"2")
    await elsewhere(txn.put, b"n", b"3")
    await asyncio.gather(txn.get(b"n"), txn.get(b"a"))
    await txn.put(b"n", b"4")


@in_both_modes
async def test_a_helper_between_a_read_and_a_write_is_no_race(txn):
    await items.get(txn, 1)
    item = await in_helper(items.update, txn, 1, left=90)
    await items.update(txn, 1, left=item.left - 10)
    async for item in items.select().iter(txn):
        assert item.left == 80
        await in_helper(items.update, txn, item.id, shelf="low")
        await items.delete(txn, item.id)

    async def nested():
        await txn.get(b"a")
        await in_helper(txn.put, b"n", b"busy")

    for read in (lambda: txn.get(b"n"), lambda: asyncio.gather(txn.get(b"n"))):
        await read()
        await in_helper(nested)
        await txn.put(b"n", b"done")


@pytest.mark.parametrize("read", ["before the start", "after the start"])
@in_both_modes
async def test_a_task_races_with_its_creator_if_it_runs_during_the_read_or_the_write(txn, read):
    step = asyncio.Barrier(2)

    async def work():
        await step.wait()
        await txn.put(b"n", b"90")
        await step.wait()
        await may_end.wait()

    may_end = asyncio.Event()
    await txn.get(b"n")
    task = asyncio.create_task(work())
    if read == "after the start":
        await txn.get(b"n")
    await step.wait()
    await step.wait()
    may_end.set()
    if read == "after the start":
        await task
    with refused():
        await txn.put(b"n", b"stale")
    await task


@in_both_modes
async def test_index_entries_that_changed_since_a_query_refuse_no_write(txn):
    await items.select(shelf="top").first(txn)
    await items.by(txn, code="x")
    await elsewhere(items.update, txn, 1, shelf="low", code="y")
    await items.get(txn, 1)
    await items.update(txn, 1, shelf="top", code="x")
    assert await items.by(txn, code="x") == Item(1)


@in_both_modes
async def test_the_only_writer_of_a_key_does_not_search_its_history(txn, monkeypatch):
    monkeypatch.setattr(access_log.AccessLog, "_last_read", None)
    await txn.get(b"n")
    await elsewhere(txn.get, b"n")
    for _ in range(3):
        await txn.put(b"n", b"1")
        with txn.savepoint() as savepoint:
            await txn.put(b"n", b"2")
            savepoint.rollback()


def test_a_ledger_forgets_its_oldest_entries(monkeypatch):
    monkeypatch.setattr(access_log, "MAX_ENTRIES", 4)
    kept, keys = access_log.AccessLog(), [b"%d" % number for number in range(9)]
    one, other = access_log.Caller(), access_log.Caller()
    for key in keys:
        kept.note_keys(one, [key], kept.now)
        kept.note_write(other, {key: b""}, None)
    assert not kept.is_stale(one, keys[0], b"", None)
    assert kept.is_stale(one, keys[-1], b"", None)


def test_tasks_are_told_once_that_the_ledger_has_forgotten_something(monkeypatch, caplog):
    monkeypatch.setattr(access_log, "MAX_ENTRIES", 4)

    async def change(txn, prefix):
        for number in range(9):
            key = b"%s%d" % (prefix, number)
            await txn.put(key, await txn.get(key) or b"new")

    async def main():
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db, db.begin() as txn:
            await change(txn, b"alone")
            assert not caplog.messages
            await asyncio.gather(change(txn, b"a"), change(txn, b"b"))

    asyncio.run(main())
    assert ["may go unnoticed" in message for message in caplog.messages] == [True]


# --- savepoints ---


class Block:
    """A task with a savepoint, which does one step at a time."""

    def __init__(self, txn, key):
        self.steps = asyncio.Queue()
        self.task = asyncio.create_task(self.run(txn, key))

    async def run(self, txn, key):
        await self.steps.get()
        with contextlib.suppress(ZeroDivisionError):
            async with txn.savepoint():
                self.steps.task_done()
                while (step := await self.steps.get()) == "write":
                    await txn.put(key, b"1")
                    self.steps.task_done()
                if step == "fail":
                    raise ZeroDivisionError
        self.steps.task_done()

    async def do(self, step):
        self.steps.put_nowait(step)
        await self.steps.join()


@pytest.mark.parametrize(
    ("steps", "kept"),
    [
        ("a.open a.write b.open b.write a.end b.end", [b"a", b"b"]),
        ("a.open a.write b.open b.write a.end b.fail", [b"a"]),
        ("a.open a.write b.open b.write b.fail a.fail", []),
        ("a.open a.write b.open b.write a.fail b.write b.fail", []),
        ("a.open a.write b.open a.fail b.write b.end", [b"b"]),
        ("a.open a.write b.open b.write a.fail b.end", None),
        ("a.open b.open a.write b.write a.end b.fail", None),
    ],
)
@in_both_modes
async def test_overlapping_savepoints_commit_the_blocks_that_succeeded_or_nothing(txn, steps, kept):
    blocks = {"a": Block(txn, b"a"), "b": Block(txn, b"b")}
    for step in steps.split():
        await blocks[step[0]].do(step[2:])
    if kept is None:
        with refused():
            await txn.commit()
        assert txn.outcome is pytikv.Outcome.NOT_APPLIED
    else:
        assert list(await txn.batch_get([b"a", b"b"])) == kept


@in_both_modes
async def test_tasks_that_a_block_starts_fail_with_it(txn):
    await txn.get(b"a")
    with contextlib.suppress(ZeroDivisionError), txn.savepoint():
        await in_helper(txn.put, b"a", b"1")
        late = asyncio.create_task(txn.put(b"b", b"1"))
        raise ZeroDivisionError
    with pytest.raises(InvalidArgument, match="savepoint that has failed"):
        await late
    await txn.put(b"a", b"2")
    assert await txn.batch_get([b"a", b"b"]) == {b"a": b"2"}


@in_both_modes
async def test_a_value_of_a_failed_block_is_not_written_back(txn):
    block = Block(txn, b"a")
    await block.do("open")
    await block.do("write")
    seen = await txn.get(b"a")
    await block.do("fail")
    with refused():
        await txn.put(b"a", seen + b"0")


def test_a_blocking_savepoint_undoes_its_writes_after_an_earlier_one_has_ended(db):
    with db.begin() as txn:
        earlier = contextlib.ExitStack()
        earlier.enter_context(txn.savepoint())
        txn.put(b"a", b"1")
        with contextlib.suppress(ZeroDivisionError), txn.savepoint():
            txn.put(b"b", b"1")
            earlier.close()
            raise ZeroDivisionError
    assert dict(db.snapshot().scan()) == {b"a": b"1"}
