"""Group commit: the calls that wait for one row run one after another in one transaction, and share its commit.

- A *call* is one `GroupCommit.run`. Its function always runs in the caller's own thread or task.
- A *queue* holds the waiting calls of one key. A call in it is a *member*.
- A *group* is one transaction, which is *lent* to each member in turn, under a savepoint.
- The *committer* is a queue's background task, which begins and commits the transactions.
- To *dissolve* a group is to abandon its transaction and return its members to the queue.
- A call that cannot join a group runs *alone*, in `db.run`.

If three threads call `run(buy, key="seat")` at once, the first runs alone, and `pattern` puts the others in a queue.
The committer opens a group, and `queue` signals each member to run its function. After the commit, both get their
results.

No caller leads a group, so no caller's deadline or cancellation can interrupt the commit of the others. A call whose
groups keep failing runs alone. So each commit error comes from the caller's own transaction, except for a lost
response, which all members get.
"""
