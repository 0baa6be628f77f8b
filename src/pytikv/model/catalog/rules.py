"""What a `Catalog` asks about a declaration, besides the states of its indexes.

A table without migrations gets `inferred.rules`, which compare its class with the classes that the store remembers.
A managed table needs none of that, because its class was compared with the stored schema beforehand.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.catalog.duties import Duty
from pytikv.model.catalog.leases import Leases, View
from pytikv.model.catalog.row import CatalogRow


class Rules(Protocol):
    """Decides whether a declaration may use its table. The default of each method allows it, and stores nothing.

    The argument `duty` is what the indexes and references ask of a writer. The rules may add participants to it.
    """

    async def admit(self, backend: TxnBackend) -> None:
        """Raise SchemaError if a client must not use the table at all."""
        return

    async def introduce(self, backend: TxnBackend, view: View) -> View:
        """Note the declaration in the catalog row, and return the row as it is then. Raises SchemaError."""
        return view

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        """Tell whether the declaration finds and understands the rows, for as long as a view holds."""
        return True

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        """Raise SchemaError if the declaration would misread rows that the table has now."""
        return

    async def learn_upgrades(self, backend: TxnBackend, row: CatalogRow) -> None:
        """Prepare the reads of a caller that does not ask `fits`, because it reports the rows that do not fit."""
        return

    def known_duty(self, backend: TxnBackend, leases: Leases, view: View, duty: Duty) -> Duty | None:
        """Return the duty of a writer, or None if it needs `prepare_writes`. Every transaction asks this."""
        return duty

    async def prepare_writes(
        self, backend: TxnBackend, view: View, duty: Duty, *, is_upkeep: bool
    ) -> tuple[View, Duty]:
        """Make the changes to the catalog that must precede a write. Return the view and the duty that hold then."""
        return view, duty

    async def duty_at_commit(self, backend: TxnBackend, before: CatalogRow, row: CatalogRow, duty: Duty) -> Duty:
        """Return the duty that a later catalog row asks of a running transaction. May raise TransactionAborted."""
        return duty

    async def is_unmigrated(self, backend: TxnBackend, row: CatalogRow, index: str, moment: int) -> bool:
        """Tell whether an upgrade changes the entries of an index in a row that exists at a timestamp."""
        return False

    async def unmigrated(self, backend: TxnBackend, row: CatalogRow, *, tries_upgrades: bool) -> list[str]:
        """Return the ready indexes that an upgrade changes. Writes nothing, and reads rows only to try upgrades."""
        return []

    def blame_upgrade(self, backend: TxnBackend, row: CatalogRow, index: str, moment: int) -> bool:
        """Tell whether an upgrade may be why an entry does not match its row. If so, the index counts as unmigrated."""
        return False

    def digest(self, index: str | None = None) -> str:
        """Return a text that changes with the code of the class or of an index. A job starts again if it has."""
        return ""

    async def other_expiry(self, reader: Reader, *, allows_new: bool) -> str:
        """Say how the applied release differs from the declaration in its expiry. Return "" if it does not."""
        return ""


class RecordChecks(Protocol):
    """Compares records with their stored values, for a class that runs code when it is read."""

    def are_due(self, backend: TxnBackend) -> bool:
        """Tell whether the reads of a client need the checks."""
        ...

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        """Raise RowError if a client must not use the record that it has decoded from all values of a row."""

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        """Like `require`, for stored keys and values of a table without groups."""

    def require_update(
        self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], replaced: Collection[str]
    ) -> None:
        """Like `require`, before an update. The fields in `replaced` are exempt, since the update sets them."""
