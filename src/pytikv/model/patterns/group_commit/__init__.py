"""Group commit: the calls that wait for one row run one after another in one transaction, and share its commit.

pattern    `GroupCommit`, and the queues of its keys
call       what a caller does: it waits, runs its function when it is told to, and gets its result
queue      the calls of one key, and the rules by which they form a group. No I/O
committer  the background task of a queue, which begins and commits the transactions of its groups

No caller leads a group, so no caller's deadline or cancellation can interrupt the commit of the others. A call that
does not fit into a group runs *alone*, in `db.run`. So each error of a commit comes from the caller's own transaction,
except for a lost response, which is the same for all.
"""
