"""Calls that are given the client save timestamps, and stay linearizable under faults."""

import itertools

import pytest

from pytikv.model import Sequence, Table
from pytikv.proto.kvrpcpb_pb2 import PrewriteRequest, PrewriteResponse
from pytikv.testing.history import Kind, Status
from pytikv.testing.linearizability import NotLinearizable
from tests.support.model_simulation import Work, run
from tests.support.one_line_calls import OneLineCalls
from tests.support.rivals import as_rival
from tests.support.round_trips import User, simulate


class Registers(Work):
    operations = 20

    def __init__(self):
        self.calls = OneLineCalls(rows=3)
        self.borders = tuple(self.calls.borders())
        self._processes = itertools.count()

    async def client(self, db, name, rt, rng):
        process = next(self._processes)
        for done in range(10 * self.operations):
            # With slow links and frequent crashes, nearly all calls time out.
            if done >= self.operations and self.has_read_a_write():
                break
            await self.calls.call(db, process, rng)
            await rt.sleep(rng.random() * 0.05)

    def has_read_a_write(self):
        reads = (op for op in self.calls.history if op.kind is Kind.GET and op.status is Status.OK)
        return bool(self.calls.writes()) and any(op.read for op in reads)

    async def finish(self, db):
        await self.calls.judge(db)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_histories_under_faults_are_linearizable(seed):
    work = Registers()
    faults = run(seed, work, gc=False, clients=4)
    assert faults
    assert work.has_read_a_write()


def test_the_judge_notices_reads_of_the_past():
    class Stale(OneLineCalls):
        async def _get(self, db, process, cell):
            await self._read(process, cell, self.table.get(self.snapshot, cell.id))

    async def work(db, rt):
        calls = Stale(rows=1)
        calls.snapshot = await db.snapshot()
        for _ in range(30):
            await calls.call(db, 0, rt.rng)
        with pytest.raises(NotLinearizable):
            await calls.judge(db)

    simulate(work)


@pytest.mark.parametrize("has_ids", [False, True])
def test_a_write_commits_after_the_catalog_and_the_ids_that_it_relies_on(has_ids):
    """Both are written after its start_ts. Another store would know nothing of that, so the request must say it."""
    users = Table("user", User, key="id", index=["city"], ids=Sequence("user"), prefix=b"relies%d" % has_ids)

    prewrites = []

    async def noting(rpc, proceed):
        response = await proceed(rpc)
        if rpc.name == "KvPrewrite":
            prewrites.append((PrewriteRequest.FromString(rpc.request), PrewriteResponse.FromString(response)))
        return response

    async def work(db, rt):
        if has_ids:
            await users.put(db, User(0, None, 0))
        prewrites.clear()
        await users.insert(db, User(None if has_ids else 1, None, 0))

    simulate(work, interceptors=noting)
    *before, (write, _) = prewrites
    assert write.start_version < max(response.one_pc_commit_ts for _, response in before) <= write.min_commit_ts


def test_run_and_begin_keep_their_second_timestamp():
    users = Table("user", User, key="id", prefix=b"second")

    async def work(db, rt):
        await users.put(db, User(0, None, 0))
        timestamp, counts = db._backend.timestamp, []

        def counting(deadline):
            counts[-1] += 1
            return timestamp(deadline)

        async def in_a_block():
            async with db.begin() as txn:
                await users.put(txn, User(3, None, 0))

        db._backend.timestamp = counting
        for call in (users.put(db, User(1, None, 0)), db.run(users.put, User(2, None, 0)), in_a_block()):
            counts.append(0)
            await call
        return counts

    assert simulate(work) == [1, 2, 2]


@pytest.mark.parametrize("read", ["get", "exists", "get_many"])
def test_a_commit_that_a_read_misses_sorts_after_the_earlier_timestamps(read):
    """Otherwise a watch from such a timestamp would miss the commit too."""
    users = Table("user", User, key="id", prefix=b"missed")

    async def work(db, rt):
        await users.put(db, User(0, None, 0))
        prewrite, seen = db._backend.prewrite_once, []

        async def overtaken(*arguments):
            seen.append(await db.current_timestamp())
            with as_rival():
                seen.append(await getattr(users, read)(db, [1] if read == "get_many" else 1))
            return await prewrite(*arguments)

        db._backend.prewrite_once = overtaken
        await users.put(db, User(1, None, 0))
        earlier_ts, found = seen
        assert found in (None, False, [None])
        assert not await users.exists(db.snapshot(earlier_ts), 1)

    simulate(work)
