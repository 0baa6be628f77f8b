"""Long jobs that continue where they stopped, in the caller or on any `concurrent.futures.Executor`.

Only the errors `JobCancelled`, `RestoreUnfinished` and `WorkerFailed` are public.

A *job* is a list of *parts*: key ranges, or files. Its *ledger* stores that list with the position of each part. Its
*work function* gets a `Turn`, a time slice for one part, and advances the part in *steps* until the turn is over:

    async def work(turn):                                    # or a blocking function, which uses `turn.clients`
        while not turn.is_over:
            part = await turn.db.run(step, turn.slot)        # reads the part, does some work, and writes the part
            turn.advance(part, units)

    ledger = StoreLedger(db, Label("build:user.age", "build", "index age of table user"), identity=...)
    job = Job([db], ledger, work, plan=lambda: cut(db, ranges), executor=pool, rate=rate)
    parts = await job.run()                                  # or job.run_blocking()

A turn lasts about a second. The *caller*, the process that started the job, hands out the turns. So only the caller
enforces the rate and reports progress, and the workers stop soon after the caller does, even if it is killed. Workers
need no channel besides the executor.

| module | what is in it |
|---|---|
| `arguments`, `errors` | what callers pass and catch |
| `engine` | `Job`: opens the ledger, runs all parts, and finishes |
| `parts`, `cutting` | `JobPart` and `Record`; key ranges as parts |
| `ledgers` | the interface of ledgers; those in memory and in a file |
| `stored`, `slots` | the ledger in the store, `list_jobs`, `limit_job` and `cancel_job`; what a step reads and writes |
| `stored_kinds`, `status` | the ledgers of `once=True`, of a single call and for the list; what `list_jobs` returns |
| `continuing` | whether a call continues, starts again or is refused |
| `fence` | steps commit only in one life of their table, and until their call ends |
| `turns`, `dispatch` | what the work function gets; which part gets the next turn, and when |
| `crews`, `worker` | where turns run; the code that runs in a worker process |
| `source_modules`, `worker` | workers run the caller's code: it is compared, or sent as source |
| `gate` | the program's code suspends no request |
| `detached` | bookkeeping after a call's deadline |
"""

from pytikv.client.unfinished import RestoreUnfinished
from pytikv.jobs.errors import JobCancelled, WorkerFailed

__all__ = ["JobCancelled", "RestoreUnfinished", "WorkerFailed"]
