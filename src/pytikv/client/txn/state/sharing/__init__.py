"""Detects lost updates between asyncio tasks that share one transaction.

A *caller* is a task that runs application code. A write is *stale* if another caller has changed the key since this
caller read it. For example, tasks A and B both read a balance of 100, and A writes 90. `tracker` records these
operations in the `access_log`. When B writes 90 too, the log finds A's change after B's read, and the write raises.
"""
