"""Runs a transaction again after a conflict, and orders competing transactions so that none of them starves.

* A *call* is one `run`, or one transaction that the library retries itself. Each of its transactions is an *attempt*.
* A *competing transaction* writes a key that the attempt reads or writes. It may belong to any client.
* A *wait queue* orders the calls of one client that want the same key. It has one *holder*, and the rest are *waiters*.
* A call has its *turn* while it holds the wait queues of all keys that it needs.
* A *range lock key* stands for a range, because a store can lock only keys (`serializable.range_lock_keys`).
* *Retry locks* are pessimistic locks that an optimistic attempt takes before it reads (`writes.retry_locks`). They
  extend a turn to other clients.
* The *lock window* is the first half of each second of PD's clock. Retries request row locks then, so that writers
  without locks can commit in the gap before the next window.
* A call is *urgent* once it has used a third of its time or of its attempts. It then ignores the lock window.

For example, a call increments a counter in 40 ms, while other tasks and other processes increment it too:

1. `loop` begins the first attempt, unless `admission` delays it because thousands of calls have just arrived.
2. Another task holds the counter's wait queue (`wait_queues`), so `attempts` stops the commit before its prewrite.
3. `policy` allows a retry. `history` records the conflict, and `plan` decides that the call waits for its turn.
4. `retrying_call` carries out the plan, and moves through the `states`. `queue_wait` does the waiting.
5. The second attempt conflicts with another process. The call keeps its turn, pauses briefly, and tries again.
6. The third attempt conflicts too. The failed attempts now total more than 0.1 s, so the plan includes a retry lock.
7. The fourth attempt locks the counter, reads it, and commits. The next waiter gets the turn, and starts without locks.

Turns and retry locks change only the order of attempts. The commit makes the same checks without them, so a turn that
is revoked, or a lock that expires, costs one more conflict at worst.
"""
