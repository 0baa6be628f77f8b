"""Long jobs that continue where they stopped, in the caller or on any `concurrent.futures.Executor`.

Only the errors `JobCancelled` and `WorkerFailed` are public.

A *job* is a list of *parts*: key ranges, or files. Its *ledger* keeps that list with the position of each part. Its
*work* is a function that gets a `Turn`, and advances one part in *steps* until the turn is over:

    async def work(turn):                                    # or a blocking function, which uses `turn.clients`
        while not turn.is_over:
            part = await turn.db.run(step, turn.slot)        # reads the part, does some work, and writes the part
            turn.advance(part, units)

    ledger = StoreLedger(db, Label("build:user.age", "build", "index age of table user"), identity=...)
    job = Job([db], ledger, work, plan=lambda: cut(db, ranges), executor=pool, rate=rate)
    parts = await job.run()                                  # or job.run_blocking()

A turn lasts about a second. The caller hands out the turns, so it alone keeps the rate and reports the progress, and
the workers stop soon after it does, even if it is killed. Workers need no channel besides the executor.

| module | what is in it |
|---|---|
| `arguments`, `errors` | what callers pass and catch |
| `engine` | `Job`: opens the ledger, has all parts done, and finishes |
| `parts`, `cutting` | `Part` and `Record`; key ranges as parts |
| `ledgers` | the interface of ledgers; those in memory and in a file |
| `stored`, `slots` | the ledger in the store, `list_jobs`, `limit_job` and `cancel_job`; what a step reads and writes |
| `turns`, `dispatch` | what a work sees; which part gets the next turn, and when |
| `crews`, `worker` | where turns run, and what is refused there; the side of a worker process |
"""

from pytikv.jobs.errors import JobCancelled, WorkerFailed

__all__ = ["JobCancelled", "WorkerFailed"]
