"""Concurrency patterns on top of transactions. Each module says what its pattern guarantees.

strategies   optimistic, pessimistic or adaptive transactions
group_commit many calls on one row in one commit
versions     compare-and-set by a version field, across requests
counter      a counter that many writers can change at once
sequence     unique ids, reserved in blocks
lease        a lock with an expiry time and a fencing token
sweeper      deletes expired rows in the background, in the process that holds a lease
"""

from __future__ import annotations

from pytikv.model.errors import StaleRow
from pytikv.model.patterns.counter import Counter
from pytikv.model.patterns.group_commit.pattern import GroupCommit
from pytikv.model.patterns.lease import Lease, LeaseLost
from pytikv.model.patterns.sequence import Sequence
from pytikv.model.patterns.strategies import Adaptive, optimistic, pessimistic
from pytikv.model.patterns.versions import put_version

__all__ = [
    "Adaptive",
    "Counter",
    "GroupCommit",
    "Lease",
    "LeaseLost",
    "Sequence",
    "StaleRow",
    "optimistic",
    "pessimistic",
    "put_version",
]
