"""Concurrency patterns on top of transactions. Each module says what its pattern guarantees.

group_commit many calls on one row in one commit
counter      a counter that many writers can change at once
sequence     unique ids, reserved in blocks (`pytikv.model.Sequence`)
lease        a lock with an expiry time and a fencing token
sweeper      deletes expired rows in the background, in the process that holds a lease
"""

from __future__ import annotations

from pytikv.model.patterns.counter import Counter
from pytikv.model.patterns.group_commit.pattern import GroupCommit
from pytikv.model.patterns.lease import Lease, LeaseLost

__all__ = [
    "Counter",
    "GroupCommit",
    "Lease",
    "LeaseLost",
]
