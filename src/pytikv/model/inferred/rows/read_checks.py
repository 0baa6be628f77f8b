"""Refuse the rows that a client would read with other values than they store, while its code is in doubt.

`catalog.doubts` decides when code is in doubt. Only then do these become the `Catalog.record_checks`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.catalog.duties import Declaration
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.inferred.catalog.admission import Admission
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.doubts import Doubt, way_to_accept
from pytikv.model.inferred.rows.stored_values import ChangedValue, StoredValues
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRows


class _ChangedRowError(RowError, SchemaError):
    """A RowError because it names a row, and a SchemaError because `accept` lifts the refusal."""


class ReadChecks:
    """The checks of one declared table. Threads and tasks may share it."""

    def __init__(
        self, declaration: Declaration, stored: StoredRows[Any], comparisons: Comparisons, admission: Admission
    ) -> None:
        self._declaration = declaration
        self._stored = stored
        self._comparisons = comparisons
        self._admission = admission
        self._last: tuple[Doubt, StoredValues] | None = None

    def are_due(self, backend: TxnBackend) -> bool:
        """Tell whether the reads of a client need the checks."""
        return self._admission.doubt(backend) is not None

    def changes(self, doubt: Doubt, values: Sequence[bytes], record: Any) -> list[ChangedValue]:
        """Return the fields that code in doubt has changed in a record. Raises RowError if it cannot be encoded."""
        last = self._last
        if last is None or last[0] is not doubt:
            declared, declaration = self._comparisons.declared, self._declaration
            last = self._last = (doubt, StoredValues(declared, declaration.records, declaration.codec, doubt))
        return last[1].changes(values, record)

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        """Raise RowError if a client must not use the record that it has decoded from all values of a row."""
        if (doubt := self._admission.doubt(backend)) is not None:
            self._require(doubt, row_key, values, record, ())

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        """Like `require`, for stored keys and values of a table without groups."""
        if (doubt := self._admission.doubt(backend)) is not None:
            for (row_key, value), record in zip(found, records, strict=True):
                self._require(doubt, row_key, (value,), record, ())

    def require_update(
        self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], replaced: Collection[str]
    ) -> None:
        """Like `require`, before an update. The fields in `replaced` are exempt, since the update sets them."""
        if (doubt := self._admission.doubt(backend)) is None:
            return
        try:
            record = self._stored.record(row_key, values)
        except RowError:
            return  # the update corrects the row, or raises this error itself
        self._require(doubt, row_key, values, record, replaced)

    def _require(
        self, doubt: Doubt, row_key: bytes, values: Sequence[bytes], record: Any, replaced: Collection[str]
    ) -> None:
        try:
            changes = self.changes(doubt, self._stored.upgraded(values), record)
        except RowError as error:
            raise self._stored.named(error, row_key) from error.__cause__
        for change in changes:
            if change.field not in replaced:
                raise self._error(doubt, row_key, change)

    def _error(self, doubt: Doubt, row_key: bytes, change: ChangedValue) -> RowError:
        table, key = self._declaration.schema.name, given_key(self._declaration.layout.key_of_row(row_key))
        advice = way_to_accept(table, self._declaration.cls, doubt.steps_for(change.field))
        return _ChangedRowError(
            f"table {table!r} has changed code that nobody has accepted, so it does not return a row that "
            f"would come back changed: {changed_text(key, change)}. Correct the code. If it is right, {advice}",
            table=table,
            field=change.field,
            key=key,
        )


def changed_text(key: Any, change: ChangedValue) -> str:
    """Describe a changed value for a message."""
    return f"the row {shown(key)} has {shown(change.stored)} in {change.field}, which is read as {shown(change.read)}"
