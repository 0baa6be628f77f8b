"""All keys that belong to a stored table, known from its catalog row and without its class. No I/O.

`docs/reference/table-format.md` describes the keys.
"""

import re
from typing import Final, NamedTuple

import msgspec
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError

from pytikv.codec.tuples import decode, encode, prefix_range
from pytikv.errors import InvalidArgument
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.row import is_catalog as is_catalog  # backups may not import the catalog
from pytikv.model.schema.definition import stored_description as stored_form
from pytikv.model.schema.definition.stored_form import decode as decode_schema
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import object_key
from pytikv.model.storage.location import ROWS as ROWS
from pytikv.model.storage.location import TableLocation as TableLocation
from pytikv.model.storage.table_schema import NAME

TEXT_CATALOGS: Final = b"catalog_"
"""After the prefix, the catalog rows of all tables with text keys begin like this."""

_NAME: Final = b"(%s)" % NAME.pattern.encode()
# The name as the first part of a tuple, then 0 for a row, 2 for the catalog, or the name of an index. The entries of
# indexes sort before the rows. The name of a counter is followed by its shard, which would look the same.
_TUPLE_KEY: Final = re.compile(rb"\x02(?<!\x02~counter\x00\x02)" + _NAME + rb"\x00(?=\x14|\x15\x02\Z|\x02)")
_TEXT_CATALOG: Final = re.compile(rb"catalog_" + _NAME + rb"\Z")
# The codec, the version and the body.
_FRAME: Final = re.compile(rb"([\x01-\x03\x81-\x83])[\x80-\xff]{0,4}[\x00-\x7f](.*)", re.DOTALL)
_ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_KEYS_BEFORE_LOOKUP: Final = 16


class Footprint(NamedTuple):
    """The key ranges that a table occupies, and the value of its catalog row."""

    place: TableLocation
    catalog: bytes | None
    """The value of the catalog row."""
    data: list[Range]
    """Rows, field groups and index entries, with all their shards. All keys that begin with `place.head` come first."""
    notes: list[Range]
    """The metadata: the schema or description, and the records of migrations, jobs and sweeps."""
    sequences: list[Range]
    """The ranges that may contain the sequence of the table's ids. The catalog row does not name the sequence."""
    has_jobs: bool = False
    """Whether `notes` is known to include the records of jobs with `once=True`."""

    @property
    def has_stored_schema(self) -> bool:
        """Whether the table has a stored schema."""
        return bool(CatalogRow.decode(self.catalog).schema)

    @property
    def is_owned(self) -> bool:
        """Whether a migration has created or adopted the table."""
        return self.has_stored_schema and not CatalogRow.decode(self.catalog).is_automatic


def footprint(place: TableLocation, catalog: bytes | None) -> Footprint:
    """Return the footprint of the table at `place`, given the value of its `catalog` row, if any."""
    head = place.head
    sequences = [prefix_range(prefix + encode(("~sequence",))) for prefix in sorted({place.prefix, b""})]
    if place.is_text:
        entries = [prefix_range(place.index_head(name)) for name in sorted(CatalogRow.decode(catalog).index_states)]
        notes = [prefix_range(place.catalog_key + b"_")]
        return Footprint(place, catalog, [prefix_range(head), *entries], notes, sequences)
    # The names of indexes sort before 0 for rows and 1 for groups. Then come 2 for the catalog, and the notes.
    notes = [(place.catalog_key + b"\0", head + b"\xff")]
    return Footprint(place, catalog, [(head, place.catalog_key)], notes, sequences)


def renamed(table: Footprint, name: str) -> Footprint:
    """Return the footprint of a copy of `table` under `name`. Raises InvalidArgument for an invalid name.

    Only the keys that begin with `place.head`, the description or schema and the jobs can be copied. Other notes
    contain keys. So a table with text keys loses its indexes: their keys do not name the table, and belong to the
    original. The copy has no foreign keys, neither from nor to it.
    """
    if not NAME.fullmatch(name):
        raise InvalidArgument(
            f"{name!r} is not a valid name for a table: use a letter, then letters, digits, _, - or ."
        )
    if table.place.is_text and ("_" in name or name in ("idx", "catalog")):
        raise InvalidArgument(
            f"table {table.place.name!r} has text keys, so its new name must not contain '_' or be 'idx' or 'catalog': "
            f"use a name such as {table.place.name + '-before'!r}"
        )
    row = CatalogRow.decode(table.catalog)
    # The positions of unfinished jobs are keys of the original. Without them, the jobs begin again.
    row.work = {}
    row.links, row.children = [], set()
    row.original = "" if table.place.is_text or row.original == name else row.original or table.place.name
    for index in row.index_states if table.place.is_text else ():
        row.forget(index)
        row.foreign[index] = table.place.name
    row.foreign = {index: owner for index, owner in row.foreign.items() if owner != name}
    return footprint(table.place._replace(name=name), table.catalog and row.encode())


def places_of(key: bytes) -> list[TableLocation]:
    """Return the locations of the tables that `key` may belong to, the likeliest first.

    There may be several, because a prefix that is a packed tuple looks like the name of a table. A table with text keys
    is recognized only by the key of its catalog row.
    """
    matches = [*_TUPLE_KEY.finditer(key), *_TEXT_CATALOG.finditer(key)]
    return [TableLocation(match[1].decode(), key[: match.start()], match.re is _TEXT_CATALOG) for match in matches]


def place_of_catalog(key: bytes) -> TableLocation | None:
    """Return the table whose catalog row would have this key."""
    return next((place for place in places_of(key) if place.catalog_key == key), None)


def is_row(place: TableLocation, key: bytes, value: bytes) -> bool:
    """Return True if a pair under `place.rows_head` is a table's row, and not other data with a similar key."""
    frame = _FRAME.match(value)
    if frame is None or key == place.rows_head:
        return False
    codec, body = frame.groups()
    try:
        if codec == b"\x01":
            msgspec.json.decode(body, type=dict)
        elif codec == b"\x02":
            msgspec.msgpack.decode(body, type=dict)
        elif codec == b"\x03":
            Empty.FromString(body)
        else:
            return body.startswith(_ZSTD_MAGIC)
    except ValueError, TypeError, RecursionError, DecodeError:
        return False
    return True


class Walk:
    """Decides which candidate tables a scan of sorted keys looks up, and counts the keys outside of tables.

    An application's own keys may each suggest a new table. So only a key's likeliest location is looked up at once, and
    the others at their catalog row or after several keys.
    """

    def __init__(self) -> None:
        self.other_keys = 0
        self._seen: dict[TableLocation, int] = {}

    def visit(self, key: bytes) -> list[TableLocation]:
        """Count `key` as outside of any table for now, and return the candidate locations to look up."""
        self.other_keys += 1
        places = places_of(key)
        if not places:
            return []
        seen = self._seen = {place: self._seen.get(place, 0) + 1 for place in places}
        due = places[:1] if seen[places[0]] == 1 else []
        return due + [one for one in places[1:] if seen[one] == _KEYS_BEFORE_LOOKUP or one.catalog_key == key]

    def found(self, place: TableLocation) -> None:
        """Record that a table exists at the candidate `place`, so that its keys no longer count as other keys."""
        self.other_keys -= self._seen.pop(place)


def sequence_name(place: TableLocation, description: bytes | None, schema: bytes | None = None) -> str | None:
    """Return the name of the table's id sequence from its encoded `schema` or `description`, or None."""
    try:
        if schema is not None:
            return decode_schema(schema, place).ids
        return stored_form.decode(description or b"", place).ids
    except SchemaError:
        return None


def sequence_key(name: str, prefix: bytes) -> bytes:
    """Return the key of a sequence."""
    return object_key("sequence", name, prefix)


def later_sequence(one: bytes | None, other: bytes) -> bytes:
    """Of two stored values of a sequence, return the one that has issued more ids."""
    return other if one is None or decode(one)[0] < decode(other)[0] else one
