"""Holds responses back until their writes are committed. The writes of one message may belong to several regions."""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.errors import StorageError
from pytikv.server.services.durable import Gate, Tell
from pytikv.server.services.errors import ProposalLost
from pytikv.server.services.results import Durable


class CommitGate:
    """The `Gate` of a store in a cluster.

    `note` collects the writes of a message. `when_durable` waits for all writes since its last call, in all regions.
    """

    def __init__(self) -> None:
        self._noted: dict[Gate, tuple[int, int]] = {}

    def note(self, source: Gate, answer: Durable) -> Durable:
        """Record that a response waits until `source` has committed its write, and return the response."""
        first, last = self._noted.get(source, (answer.ticket, answer.ticket))
        self._noted[source] = min(first, answer.ticket), max(last, answer.ticket)
        return answer

    def when_durable(self, ticket: int, tell: Tell) -> None:
        """Call `tell` when all writes that were noted since the last call have an outcome, whatever `ticket` is."""
        noted, self._noted = self._noted, {}
        # If the first and the last write of a region have the same outcome, so have those between.
        awaited = [(source, one) for source, ends in noted.items() for one in dict.fromkeys(ends)]
        outcomes: list[StorageError | None] = []

        def tell_one(error: StorageError | None) -> None:
            outcomes.append(error)
            if len(outcomes) == len(awaited):
                tell(_together(outcomes))

        for source, one in awaited:
            source.when_durable(one, tell_one)


def _together(outcomes: Sequence[StorageError | None]) -> StorageError | None:
    """Return the outcome of several writes. It is unknown if some are lost and others are not."""
    errors = [error for error in outcomes if error is not None]
    if not errors:
        return None
    if all(isinstance(error, ProposalLost) for error in outcomes):
        return errors[0]
    return StorageError(str(errors[0]))
