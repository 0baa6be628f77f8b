"""Load tables that refer to each other: one of them first without its references, and again after the others."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from pytikv.client.txn.batches.record_batches import Operation
from pytikv.errors import InvalidArgument, TikvError
from pytikv.model.errors import ReferenceViolation, shown
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.rows.by_key import Rows


class DeferredFields:
    """The argument `defer_fields` of a load. Raises InvalidArgument for a field that cannot be None."""

    def __init__(self, rows: Rows[Any], names: Collection[str]) -> None:
        self._rows = rows
        self.names = list(names)
        own = [one.owns[0] for one in rows.writer.way.participants if one.owns is not None]
        for name in self.names:
            if name not in rows.records.fields or name in own or not nullable_fields(rows, (name,)):
                raise InvalidArgument(
                    f"cannot defer {shown(name)}: name a field of table {rows.schema.name!r} that allows None, and "
                    "that is not part of the key or set by the table"
                )

    def put_operation(self, record: Any, id: int | None = None, replaces: bool = False) -> Operation:
        """Like `Writer.put_operation`, with None in these fields. Raises InvalidArgument."""
        records, new = self._rows.records, self._rows.writer.put_operation(record, id, replaces).row
        if new.has_new_id:
            raise InvalidArgument("the row needs its own id, or the load of the deferred fields would add it again")
        # After a draft, the second load keeps the revision and the time that the source has.
        return self._rows.writer.draft_operation(records.replace(new.record, dict.fromkeys(self.names)))

    @property
    def note(self) -> str:
        """The reminder of the second load."""
        return f"the rows have None in {', '.join(map(repr, self.names))} until you load them again without deferring"


def advice_on_parent(rows: Rows[Any], error: TikvError) -> str | None:
    """Say how to load a row whose parent in another table is missing. Return None for any other error."""
    if not isinstance(error, ReferenceViolation) or error.table != rows.schema.name or error.parent == error.table:
        return None
    first = f"load table {error.parent!r} first if it has not been loaded. If the tables refer to each other, "
    fields = tuple(name for name in error.field.split(", ") if name in rows.records.fields)
    if names := nullable_fields(rows, fields):
        return f"{first}load this one with defer_fields={names!r}, then that one, and then this one again in full"
    return f"{first}load that one with defer_fields=[...] for its reference, then this one, and then that one in full"
