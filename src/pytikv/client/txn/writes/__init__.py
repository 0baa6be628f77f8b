"""Sends the writes of a transaction to the stores: pessimistic locks, prewrite, commit, heartbeats and clean-up.

* A *mutation* is what the commit does to one key. The `CommitPlan` has all of them.
* The *secondaries* are the locked keys other than the primary.
* *2PC*, *async commit* and *1PC* are the commit protocols; `committer` compares them.
* A commit or a lock is *in doubt* if its request may have taken effect, but the response was lost.
* A *heartbeat* extends the TTL of the primary's lock.
* A commit *withdraws* if it releases its locks to wait for a pessimistic lock, and then starts again with a new id.
* A *group* is several one-line writes that commit with one request. They are its *members*.
* *Retry locks* are pessimistic locks that an optimistic retry takes before it reads. Its prewrite *takes them over*.

For example, an optimistic transaction commits 1,000 keys in two regions:

1. `coordinator` runs the checks that precede a commit, and `plan` turns the buffer into mutations.
2. `committer` chooses 2PC, because there are too many keys for async commit.
3. `prewrite` locks the keys in both regions concurrently.
4. `committer` gets a timestamp from PD and commits the primary. This is the commit point, and `commit` returns.
5. `cleanup` commits the secondaries in the background.

Before their commits, pessimistic transactions use `pessimistic` and `lock_requests`, and pipelined ones `pipelined`.
"""
