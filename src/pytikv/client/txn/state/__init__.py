"""The state of an open transaction.

* `lifecycle` has the state and the *token*, which an operation holds while it runs. `task_order` waits for the token.
* `buffer` has the uncommitted writes. A *stage* is its undo log for one `savepoint`.
* A *condition* (`conditions`) is a fact that must still hold at the commit timestamp, such as a cached catalog.
* A transaction's *block* is its `with` block, or the function that `run` calls. An *inner* transaction begins inside
  the block of an *outer* one (`nesting`).
* `sharing` detects lost updates between asyncio tasks that use the same transaction.
"""
