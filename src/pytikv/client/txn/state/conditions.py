"""Conditions of a commit: facts that a transaction relies on, and that are known to hold only for a limited time.

Tables use a condition for their cached catalog. A transaction commits only at a timestamp at which all its conditions
hold. Async commit and 1PC get that limit as `max_commit_ts`. 2PC has its timestamp before the commit point, and renews
the conditions that have run out. Source of the method: TiDB's schema lease (client-go txnkv/transaction/2pc.go).
"""

from collections.abc import Iterable
from typing import Final, Protocol

from pytikv.client.txn.backend.shared_state import Slot

OWN_STORE: Final[Slot[object]] = Slot()
"""Key in `TxnBackend.shared`. An embedded backend keeps its store there, which no other process can use."""


class Condition(Protocol):
    """A condition of one transaction."""

    def begin_commit(self) -> bool:
        """Note that the commit begins. Return False if the condition is in doubt whatever the timestamp."""
        ...

    def holds_until(self) -> int:
        """Return the timestamp below which the condition is known to hold."""
        ...

    async def renew(self, txn_id: int) -> None:
        """Check the condition again. Raises TransactionAborted if the condition does not hold any more.

        The commit may hold its locks already, under `txn_id`. A read of its keys must ignore these locks.
        """

    def end_commit(self) -> None:
        """Note that the commit has ended, in any way."""


async def ensure(conditions: Iterable[Condition], commit_ts: int, txn_id: int) -> None:
    """Raise TransactionAborted unless all conditions hold at `commit_ts`."""
    for condition in conditions:
        while condition.holds_until() <= commit_ts:
            await condition.renew(txn_id)
