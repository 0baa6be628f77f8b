"""Holds responses back until their writes are committed. The writes of one message may belong to several regions."""

from __future__ import annotations

from pytikv.errors import StorageError
from pytikv.server.services.durable import Gate, Tell
from pytikv.server.services.results import Durable


class CommitGate:
    """The `Gate` of a store in a cluster.

    `note` collects the writes of a message. `when_durable` waits for all writes since its last call, in all regions.
    """

    def __init__(self) -> None:
        self._noted: dict[Gate, int] = {}

    def note(self, source: Gate, answer: Durable) -> Durable:
        """Record that a response waits until `source` has committed its write, and return the response."""
        self._noted[source] = max(answer.ticket, self._noted.get(source, 0))
        return answer

    def when_durable(self, ticket: int, tell: Tell) -> None:
        """Call `tell` when all writes that were noted since the last call have an outcome, whatever `ticket` is."""
        noted, self._noted = self._noted, {}
        waiting, errors = len(noted), list[StorageError]()

        def tell_one(error: StorageError | None) -> None:
            nonlocal waiting
            waiting -= 1
            if error is not None:
                errors.append(error)
            if not waiting:
                # With several regions, some writes may be lost and others applied, so the outcome of all together is
                # unknown.
                is_certain = len(noted) == 1 or not errors
                tell((errors[0] if errors else None) if is_certain else StorageError(str(errors[0])))

        for source, last_ticket in noted.items():
            source.when_durable(last_ticket, tell_one)
