"""A job for tests: it adds 1 to every counter, so a step that is lost or repeated shows."""

import dataclasses
import functools
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor

from pytikv.client.txn.for_tables.access import core_of, runtime_of
from pytikv.jobs.engine import Job
from pytikv.jobs.parts import Label
from pytikv.jobs.splitting import Within, refine, split_by_region
from pytikv.jobs.stored import StoreLedger, list_jobs

SPANS = [(b"a", b"b"), (b"c", b"d")]
LABEL = Label("count", "test", "the counters")


def fill(db, count=60):
    keys = [b"%c%03d" % (head, number) for head in b"ac" for number in range(count // 2)]
    with db.begin() as txn:
        txn.batch_put(dict.fromkeys(keys, b"0"))
    return keys


def counters(db):
    return [int(value) for _, value in db.snapshot().scan(b"a", b"d")]


@dataclasses.dataclass
class Increment:
    batch: int = 5
    fails_at: bytes = b""
    dies_at: bytes = b""

    async def work(self, time_slice):
        while not time_slice.is_over:
            time_slice.advance(*await time_slice.db.run(self._step, time_slice))

    async def _step(self, txn, time_slice):
        part = await time_slice.checkpoint.read(txn)
        if part.is_done:
            return part, 0
        size = min(self.batch, time_slice.allowance or self.batch)
        found = [pair for span in Within(SPANS, *part.rest) async for pair in txn.scan(*span, limit=size)][:size]
        for key, value in found:
            if key == self.fails_at:
                raise ZeroDivisionError(key)
            if key == self.dies_at:
                os._exit(1)
            await txn.put(key, b"%d" % (int(value) + 1))
        part = part.moved(found[-1][0] if found else part.position, is_done=len(found) < size, rows=len(found))
        await time_slice.checkpoint.write(txn, part)
        return part, len(found)


def job_of(db, work=None, identity="", **options):
    core = core_of(db)
    plan, finer = functools.partial(split_by_region, core, SPANS), lambda parts: refine(core, SPANS, parts, 5)
    return Job([core], StoreLedger(core, LABEL, identity), (work or Increment()).work, plan, refine=finer, **options)


def call(db, function, *args):
    """Run a coroutine function of the core of a blocking client."""
    return runtime_of(db).run(function(core_of(db), *args))


def run(db, work=None, **options):
    return runtime_of(db).run(job_of(db, work, **options).run())


def stored_jobs(db):
    return call(db, list_jobs)


def process_pool(count=2):
    return ProcessPoolExecutor(count, multiprocessing.get_context("spawn"))
