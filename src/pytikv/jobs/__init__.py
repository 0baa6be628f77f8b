"""Long operations that can be resumed, and that run in the caller or on any `concurrent.futures.Executor`.

Index builds, backfills, loads, exports and backups are built on this package. Only the errors `JobCancelled`,
`RestoreUnfinished` and `WorkerFailed` are public.

- A *job* is one such operation. It may need several *calls*: after a crash, the same call resumes it.
- The *caller* is the process that makes the call. A *worker* is a thread or process of its executor.
- A *part* is a key range or a file. Each part has a *position*, up to which it is done.
- A *step* advances one part, usually in one transaction. It counts its work in *units*, such as rows.
- A *time slice* is about a second of steps on one part. The job's *work function* runs one slice.
- A *ledger* saves the job's record and its parts: in memory, in a file or in the database.
- A *checkpoint* is the key of one part in the database, which a step writes in the transaction of its work.
- A *fence* keeps steps from committing in a later *generation* of their table, that is, after a restore.

An index build, in outline:

    async def work(time_slice):
        while not time_slice.is_over:
            part = await time_slice.db.run(step, time_slice.checkpoint)  # reads the part, works, and writes the part
            time_slice.advance(part, units)

    ledger = StoreLedger(db, Label("build:user.age", "build", "index age of table user"), identity=...)
    job = Job([db], ledger, work, plan=lambda: split_by_region(db, ranges), executor=executor, rate=rate)
    parts = await job.run()

1. `engine` asks the ledger (`ledgers`, `stored`, `stored_kinds`) for an unfinished job, and `resuming` decides whether
   this call may resume it. For a new job, `splitting` divides the ranges into `parts`.
2. `pools` opens the worker pool. For other processes, `worker` pickles the work function, `source_modules` adds the
   source of migrations, and `releases` checks that each worker has the caller's code.
3. `dispatch` hands out the `slices`. So only the caller enforces the rate and reports progress, and the workers stop
   soon after the caller does, even if it is killed. Workers need no channel besides the executor.
4. Each step checks the `fence` and writes one of the `checkpoints`. If slices run as coroutines of a blocking client,
   `gate` keeps user code from stalling their requests.
5. `engine` deletes the finished job from the ledger. After an error, `detached` cleans up without the call's deadline.

`status` and `summary` serve `pytikv jobs ls`, and `table_notes` stores what all jobs of a table share.
"""

from pytikv.client.unfinished import RestoreUnfinished
from pytikv.jobs.errors import JobCancelled, WorkerFailed

__all__ = ["JobCancelled", "RestoreUnfinished", "WorkerFailed"]
