"""Where the parts of a table are stored. `docs/reference/table-format.md` describes the keys. No I/O."""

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
    """The name, key prefix and key style of a table, which determine where its data and metadata are stored."""

    name: str
    prefix: bytes
    is_text: bool

    def __repr__(self) -> str:
        # The stored identity of a check contains this string. With another one, an interrupted check would start again.
        return f"Place(name={self.name!r}, prefix={self.prefix!r}, is_text={self.is_text!r})"

    @property
    def keys(self) -> str:
        """The key style, "text" or "tuple", as in the argument `keys` of `Table`."""
        return "text" if self.is_text else "tuple"

    @property
    def head(self) -> bytes:
        """The prefix of the row keys. With tuple keys, it is the prefix of all keys of the table."""
        return _heads(self)[0]

    @property
    def rows_head(self) -> bytes:
        """The prefix that the row keys have and no other key of the table has."""
        return _heads(self)[1]

    @property
    def catalog_key(self) -> bytes:
        """The key of the catalog row."""
        return self.prefix + f"catalog_{self.name}".encode() if self.is_text else self.head + _CATALOG

    @property
    def description_key(self) -> bytes:
        """The key of the description of the table that pytikv 0.6 and earlier store."""
        # No index has '@' in its name, so this text key is not the position of a sweep.
        return self.catalog_key + b"_@description" if self.is_text else self.head + _DESCRIPTION

    @property
    def schema_key(self) -> bytes:
        """The key of the stored schema."""
        return self.catalog_key + b"_@schema" if self.is_text else self.head + _SCHEMA

    @property
    def migrations_key(self) -> bytes:
        """The key that records which migrations were applied to the table. It begins with `schema_key`."""
        return self.schema_key + (b"/migrations" if self.is_text else encode(("migrations",)))

    @property
    def stopped_run_key(self) -> bytes:
        """The key of the record of an unfinished `schema apply --stopped`."""
        return self.jobs_head + b"stopped"

    @property
    def lockout_key(self) -> bytes:
        """A key that keeps pytikv 0.4 and earlier from treating the table as empty; see `catalog.row`.

        They take it for a field group. It sorts after all real groups.
        """
        return self.head + GROUPS + b"\xfe\xff"

    @property
    def keys_of_migrations(self) -> list[bytes]:
        """The metadata keys that only a table with a stored schema or with migrations has."""
        keys = [self.schema_key, self.migrations_key, self.stopped_run_key]
        return keys if self.is_text else [*keys, self.lockout_key]

    @property
    def group_range(self) -> tuple[bytes, bytes]:
        """The range of the values of all field groups."""
        return self.head + GROUPS, self.lockout_key

    @property
    def jobs_head(self) -> bytes:
        """The key prefix of the records of the table's jobs with `once=True`."""
        return self.catalog_key + b"_@jobs/" if self.is_text else self.head + _JOBS

    def index_head(self, index: str) -> bytes:
        """Return the first bytes of the keys of an index's entries."""
        return self.prefix + f"idx_{index}_".encode() if self.is_text else self.head + encode((index,))

    @property
    def data_ranges(self) -> list[tuple[bytes, bytes]]:
        """The key ranges of the rows and of all index entries. With text keys, only the range of the rows is known."""
        rows = prefix_range(self.rows_head)
        return [rows] if self.is_text else [rows, (self.head + _TEXT_TAG, self.head + bytes([_TEXT_TAG[0] + 1]))]

    def index_in(self, key: bytes) -> str | None:
        """Return the name of the index that `key` is an entry of. Return None for other keys, and with text keys."""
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
    """Return `head` and `rows_head`. They are cached, because a foreign key needs them for each parent row."""
    if place.is_text:
        head = place.prefix + f"{place.name}_".encode()
        return head, head
    head = place.prefix + encode((place.name,))
    return head, head + ROWS
