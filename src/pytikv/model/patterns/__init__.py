"""Concurrency patterns on top of transactions. Each module says what its pattern guarantees.

- `counter`: a *counter* is the sum of several *shards*, so that concurrent additions rarely conflict.
- `sequence`: a *sequence* hands out unique ids, which it reserves in *blocks* (`pytikv.model.Sequence`).
- `lease`: a *lease* is a distributed lock with an expiry time. Each acquisition gets a larger fencing *token*. A
  *tenure* is a period in which one `Lease` object holds the lock without a break.
- `sweeper`: a *sweep* deletes a table's expired rows. It runs in the process that holds the table's lease.
- `log`: a *log* numbers the entries that transactions append, in commit order.
- `group_commit`: concurrent calls for one hot key form a *group*, which shares one transaction and its commit.

For example, a worker that must be the only one to process orders does this:

    lease = Lease("orders", ttl_s=10)
    if lease.acquire(db):
        with db.begin() as txn:
            lease.guard(txn)
            ...

`names` derives the lease's key from its name. `acquire` writes the next token and the expiry time there, and `tenure`
tracks which tokens belong to this object. `guard` makes the commit fail if the lease has ended by then.
"""

from pytikv.model.patterns.counter import Counter
from pytikv.model.patterns.group_commit.pattern import GroupCommit
from pytikv.model.patterns.lease import Lease, LeaseLost
from pytikv.model.patterns.log.pattern import Log, LogEntry

__all__ = [
    "Counter",
    "GroupCommit",
    "Lease",
    "LeaseLost",
    "Log",
    "LogEntry",
]
