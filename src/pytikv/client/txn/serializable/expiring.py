"""The condition of a commit whose transaction has read something that time alone will change."""

from __future__ import annotations

import dataclasses

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.serializable.read_log import ReadLog


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class NotExpired:
    """A `Condition`: nothing in the log has expired."""

    backend: TxnBackend
    log: ReadLog

    def begin_commit(self) -> bool:
        """See `Condition`. An embedded store's direct commit would not look at the time."""
        return False

    def holds_until(self) -> int:
        assert self.log.first_expiry is not None
        return self.log.first_expiry[0]

    async def renew(self, txn_id: int) -> None:
        """Raise ReadConflict if the time has come. A commit also calls this shortly before."""
        self.log.refuse_expired(await self.backend.timestamp(self.backend.call().backoffer.deadline))

    def end_commit(self) -> None:
        """See `Condition`."""
