"""The commit condition of a transaction that has read a value with an expiry, such as a row with a TTL."""

import dataclasses

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.serializable.read_log import ReadLog


@dataclasses.dataclass(slots=True, eq=False, repr=False)
class NotExpired:
    """A `Condition` that holds until the first value in the read log expires."""

    backend: TxnBackend
    log: ReadLog

    def begin_commit(self) -> bool:
        """See `Condition`. An embedded store's direct commit would not look at the time."""
        return False

    def holds_until(self) -> int:
        assert self.log.first_expiry is not None
        return self.log.first_expiry[0]

    async def renew(self, txn_id: int) -> None:
        """Raise ReadConflict if a value has expired. A commit also calls this shortly before the expiry."""
        self.log.refuse_expired(await self.backend.timestamp(self.backend.call().backoffer.deadline))

    def end_commit(self) -> None:
        """See `Condition`."""
