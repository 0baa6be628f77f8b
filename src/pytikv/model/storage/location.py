"""Where the parts of a table are stored. `docs/reference/table-format.md` describes the keys. No I/O."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Final, NamedTuple

from pytikv.codec.tuples import decode_first, encode, prefix_range
from pytikv.errors import InvalidArgument

# Without text keys, one of these or the name of an index follows the name of the table.
ROWS: Final = encode((0,))
GROUPS: Final = encode((1,))
_CATALOG: Final = encode((2,))
# Earlier versions store their upgrade notes under 3.
SWEEPS: Final = encode((4,))
_DESCRIPTION: Final = encode((5,))
GUARDS: Final = encode((6,))
_JOBS: Final = encode((7,))
_SCHEMA: Final = encode((8,))
_TEXT_TAG: Final = encode(("",))[:1]
"""The name of every index begins with this byte."""


class TableLocation(NamedTuple):
    """What fixes the keys of a table."""

    name: str
    prefix: bytes
    is_text: bool

    def __repr__(self) -> str:
        # The stored identity of a check contains this string. With another one, an interrupted check would start again.
        return f"Place(name={self.name!r}, prefix={self.prefix!r}, is_text={self.is_text!r})"

    @property
    def keys(self) -> str:
        """The style of the keys, as `Table` takes it."""
        return "text" if self.is_text else "tuple"

    @property
    def head(self) -> bytes:
        """The first bytes of the keys of rows. Without text keys, all keys of the table begin like this."""
        return _heads(self)[0]

    @property
    def rows_head(self) -> bytes:
        """The first bytes that only the keys of rows have."""
        return _heads(self)[1]

    @property
    def catalog_key(self) -> bytes:
        """The key of the catalog row."""
        return self.prefix + f"catalog_{self.name}".encode() if self.is_text else self.head + _CATALOG

    @property
    def description_key(self) -> bytes:
        """The key of the description."""
        # No index has '@' in its name, so this text key is not the position of a sweep.
        return self.catalog_key + b"_@description" if self.is_text else self.head + _DESCRIPTION

    @property
    def schema_key(self) -> bytes:
        """The key of the schema of a managed table."""
        return self.catalog_key + b"_@schema" if self.is_text else self.head + _SCHEMA

    @property
    def migrations_key(self) -> bytes:
        """The key of the record of a managed table's migrations. It begins with `schema_key`."""
        return self.schema_key + (b"/migrations" if self.is_text else encode(("migrations",)))

    @property
    def stopped_run_key(self) -> bytes:
        """The key of the record of an unfinished `schema apply --stopped`."""
        return self.jobs_head + b"stopped"

    @property
    def lockout_key(self) -> bytes:
        """A key that earlier versions take for a field group; see `catalog.row`. It sorts after all real ones."""
        return self.head + GROUPS + b"\xfe\xff"

    @property
    def keys_of_migrations(self) -> list[bytes]:
        """The single keys that only a managed table has."""
        keys = [self.schema_key, self.migrations_key, self.stopped_run_key]
        return keys if self.is_text else [*keys, self.lockout_key]

    @property
    def group_range(self) -> tuple[bytes, bytes]:
        """The range of the values of all field groups."""
        return self.head + GROUPS, self.lockout_key

    @property
    def jobs_head(self) -> bytes:
        """The first bytes of the keys of the jobs with `once`."""
        return self.catalog_key + b"_@jobs/" if self.is_text else self.head + _JOBS

    def index_head(self, index: str) -> bytes:
        """Return the first bytes of the keys of an index's entries."""
        return self.prefix + f"idx_{index}_".encode() if self.is_text else self.head + encode((index,))

    @property
    def data_ranges(self) -> list[tuple[bytes, bytes]]:
        """The ranges of the rows and of the entries of all indexes. Text keys do not show whose an entry is."""
        rows = prefix_range(self.rows_head)
        return [rows] if self.is_text else [rows, (self.head + _TEXT_TAG, self.head + bytes([_TEXT_TAG[0] + 1]))]

    def index_in(self, key: bytes) -> str | None:
        """Return the name of the index if a key is an entry of this table. Text keys do not show that."""
        if self.is_text or not key.startswith(self.head):
            return None
        try:
            (part,), _ = decode_first(key.removeprefix(self.head), 1)
        except InvalidArgument:
            return None
        return part if isinstance(part, str) else None

    def ranges(self, indexes: Iterable[str]) -> list[tuple[bytes, bytes]]:
        """Return the ranges of all keys of a table that has these indexes."""
        if not self.is_text:
            return [prefix_range(self.head)]
        heads = [self.head, self.catalog_key + b"_", *map(self.index_head, indexes)]
        return sorted([(self.catalog_key, self.catalog_key + b"\0"), *map(prefix_range, heads)])


@functools.lru_cache(1024)
def _heads(place: TableLocation) -> tuple[bytes, bytes]:
    """Return `head` and `rows_head`. A reference needs them for each parent row."""
    if place.is_text:
        head = place.prefix + f"{place.name}_".encode()
        return head, head
    head = place.prefix + encode((place.name,))
    return head, head + ROWS
