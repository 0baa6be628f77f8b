"""Holds responses back until their writes are committed. The writes of one message may belong to several regions."""

from __future__ import annotations

from pytikv.errors import StorageError
from pytikv.server.services.interface import Gate, Tell


class CommitGate:
    """The `Gate` of a store in a cluster.

    `note` numbers the writes of a message. `when_durable` waits for all writes since its last call, in all regions.
    """

    def __init__(self) -> None:
        self._noted: dict[Gate, int] = {}
        self._number = 0

    def note(self, source: Gate, ticket: int) -> int:
        """Record a write with a ticket of `source`, and return its number at this gate."""
        self._noted[source] = max(ticket, self._noted.get(source, 0))
        self._number += 1
        return self._number

    def when_durable(self, number: int, tell: Tell) -> None:
        """Call `tell` when all writes that were noted since the last call have an outcome."""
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

        for source, ticket in noted.items():
            source.when_durable(ticket, tell_one)
