"""What a read of some fields has used of a stored value. A serializable commit compares only that.

The fields are compared as they are stored, so 1 and 1.0 differ, and so do a missing field and its stored default.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from pytikv.model.errors import RowError
from pytikv.model.records.codecs import RowCodec
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.table_schema import TableSchema


class FieldsPart(NamedTuple):
    """A `Part`: some fields of a row's main value or of one of its groups."""

    stored: StoredRows[Any]
    codec: RowCodec[Any]
    names: tuple[str, ...]

    def __call__(self, value: bytes) -> bytes | None:
        """Return the stored form of the fields, or None if all of the value may matter."""
        try:
            # An upgrade may compute a field from any other.
            if self.stored.is_old(value):
                return None
            return self.codec.stored_part(value, self.names)
        except RowError:
            return None


def part_for(
    schema: TableSchema, stored: StoredRows[Any], codec: RowCodec[Any], fields: Iterable[str]
) -> FieldsPart | None:
    """Return the part for a read that decodes these fields alone, or None if whole values must be compared."""
    # The value of a group does not show whether its row needs an upgrade.
    if schema.groups and stored.upgrades is not None:
        return None
    names = set(fields)
    if schema.expires is not None:
        names.add(schema.expires)
    return FieldsPart(stored, codec, tuple(sorted(names)))
