"""Each function of a group has a transaction object of its own, as it has in `run`."""

import asyncio
import itertools

import pytest

import pytikv
from pytikv import Outcome, errors
from pytikv.client.txn.for_tables.access import core_of
from pytikv.client.txn.for_tables.lending import Borrower, run_shared
from pytikv.model.patterns import GroupCommit
from pytikv.model.patterns.group_commit.queue import Limits, Member, Queue, Signal
from tests.model.patterns.group_commit.grouped_calls import Refused, ending_of, in_order
from tests.support.crowds import add_one, in_simulation
from tests.support.interrupts import Interrupt, TimeLimit


class Worker:
    """A task that writes for several calls."""

    def __init__(self):
        self.jobs, self.task = asyncio.Queue(), None

    def start(self):
        self.task = self.task or asyncio.create_task(self.serve())

    async def serve(self):
        while True:
            txn, key, done = await self.jobs.get()
            done.set_result(await ending_of(txn.put(key, b"")))

    def put(self, txn, key):
        self.start()
        self.jobs.put_nowait((txn, key, done := asyncio.get_running_loop().create_future()))
        return done


@pytest.mark.parametrize("is_older", [True, False], ids=["older than the calls", "started by a function"])
def test_a_worker_writes_only_for_the_function_that_is_running(is_older):
    async def main():
        async def store(txn, key):
            writes.append(worker.put(txn, key))
            if key == b"refused":
                raise Refused
            await writes[-1]

        worker, writes, keys = Worker(), [], [b"first", b"refused", b"last"]
        if is_older:
            worker.start()
        async with await pytikv.connect_async("embedded://:memory:") as db:
            sales = GroupCommit(db, max_seconds=10)
            calls = [ending_of(sales.run(store, key)) for key in keys]
            await asyncio.gather(sales.run(lambda txn: asyncio.sleep(0)), *calls)
            worker.task.cancel()
            return [type(write.result()) for write in writes], list(await db.snapshot().batch_get(keys))

    assert asyncio.run(main()) == ([type(None), errors.InvalidArgument, type(None)], [b"first", b"last"])


@in_simulation
async def test_a_transaction_tells_the_outcome_of_its_own_function(sim):
    async def buy(txn, end):
        kept[end] = txn
        await add_one(txn)
        if end == "error":
            raise Refused
        if end == "rollback":
            await txn.rollback()
        return txn.is_open

    sales, kept = GroupCommit(await sim.connect()), {}
    ends = await in_order(sim, *(ending_of(sales.run(buy, end)) for end in ("alone", "return", "error", "rollback")))
    del kept["alone"]
    assert (ends[1], ends[3], len({txn.start_ts for txn in kept.values()})) == (True, False, 1)
    assert [txn.outcome for txn in kept.values()] == [Outcome.APPLIED, Outcome.NOT_APPLIED, Outcome.NOT_APPLIED]
    assert [txn.commit_ts is None for txn in kept.values()] == [False, True, True]


@in_simulation
async def test_the_outcome_of_a_lost_commit_is_that_which_the_store_has_told(sim):
    async def lose_response(rpc, proceed):
        response = await proceed(rpc)
        if rpc.name == "KvPrewrite" and len(kept) == 2:
            await sim.rt.sleep(1.5)
            raise errors.ConnectionFailed("lost", outcome=Outcome.UNDETERMINED)
        return response

    async def buy(txn):
        kept.append(txn)
        return await add_one(txn)

    kept = []
    sales = GroupCommit(await sim.connect(interceptors=(lose_response,)))
    assert await in_order(sim, sales.run(buy), sales.run(buy)) == [0, 1]
    assert kept[1].outcome is Outcome.APPLIED
    assert kept[1].commit_ts > kept[1].start_ts


@pytest.mark.parametrize("has_failed", [False, True])
@in_simulation
async def test_an_interrupt_at_the_end_of_a_turn_leaves_no_half_and_loses_no_call(sim, has_failed):
    async def interrupt_turn(txn):
        queue, (member, later) = Queue(Limits(9, 999, 9)), (Member(0, 99, 9) for _ in range(2))
        queue.join(member)
        queue.join(later)
        group = queue.open(txn, queue.last_number, 0)
        member.loan, member.has_failed = txn.lend(Borrower(db, add_one, ())), has_failed
        await member.loan.batch_put({b"one": b"", b"two": b""})
        with pytest.raises(TimeLimit), interrupt:
            finish_or_raise(queue, member)
        queue.leave(member, 0)

        assert group.is_over or txn.written_bytes in (0, 0 if has_failed else 6)
        assert later in queue.waiting or (group.running, later.signal.result()) == (later, Signal.RUN)
        txn.discard()

    def finish_or_raise(queue, member):
        queue.finish(member, 0, stays=True)
        raise TimeLimit

    db = core_of(await sim.connect())
    for number in itertools.count():
        interrupt = Interrupt(number, TimeLimit)
        await run_shared(db, interrupt_turn, 1, lambda: None)
        if not interrupt.has_come:
            break
