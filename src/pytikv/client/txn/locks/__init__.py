"""Lock resolution: finds out whether the transaction of a lock has committed, and removes the lock.

`resolver` asks the transaction's primary key for its status, `decisions` interprets the response, and `removal` commits
or rolls back the locks. A *quick heartbeat* lets the locks of a dead client expire before their TTL.
"""
