"""A log in commit order whose writers never conflict.

TiKV cannot put a commit's timestamp into a key. But a snapshot sees exactly the transactions that have committed before
it. So writers leave their entries in a *queue* without numbers (`client.txn.state.appends`), and readers number them:

1. `append` puts an entry into the caller's transaction, whose commit writes it to the queue.
2. `read` first runs a transaction of its own (`numbering`). It moves a *batch* of entries from the queue to their
   numbers, and stores the last number in the *head*. Competing readers conflict there, and the loser starts again.
3. `read` then returns the entries that its last snapshot has, and those that it has just numbered (`pattern`).

The head also has the *floor*: the stamp at which scans of the queue begin, so that they pass only few deleted keys.
"""
