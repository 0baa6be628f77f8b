"""A registry of the tables that this process declares.

Two tables of one name must have the same key and field groups, or neither would find the other's rows. Their indexes
may differ, as those of two releases do.
"""

import weakref
from collections.abc import Collection, Iterator
from typing import Final

from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.model.errors import SchemaError
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.text_layout import overlap
from pytikv.observe.key_owners import METADATA_KEYS, OWNER_FINDERS, RANGE_FINDERS


class Registration:
    """The registry's entry for one table name. It exists as long as a `Table` of this name refers to it."""

    def __init__(self, schema: DeclaredTable) -> None:
        self.schema = schema


_registered: Final[weakref.WeakValueDictionary[tuple[bytes, str], Registration]] = weakref.WeakValueDictionary()


def register(schema: DeclaredTable) -> Registration:
    """Register a table. Raises SchemaError if it conflicts with another one."""
    place = (schema.prefix, schema.name)
    if _conflicts(place, schema):
        from pytikv.introspection import collector

        # The other table may be unused, but still referenced by an old traceback.
        collector.collect()
        if _conflicts(place, schema):
            raise SchemaError(
                f"this process already declares a table {schema.name!r} with another key or other groups: choose "
                "another name or prefix"
            )
    if schema.is_text:
        _check_names(schema)
    new = Registration(schema)
    found = _registered.setdefault(place, new)
    found.schema = schema
    if found is new:
        for key in (schema.place.catalog_key, schema.place.schema_key, schema.place.description_key):
            METADATA_KEYS[key] = schema.name
            weakref.finalize(new, METADATA_KEYS.pop, key, None)
    return found


def is_registered(place: TableLocation) -> bool:
    """Return True if this process declares a table at `place`."""
    return (place.prefix, place.name) in _registered


def owner_of(key: bytes) -> tuple[str, str | None] | None:
    """Return the names of the declared table and index that `key` belongs to, or None if no table has it.

    The index is None unless the key is an index entry.
    """
    heads: dict[bytes, tuple[str, str | None]] = {}
    for registration in list(_registered.values()):
        place = registration.schema.place
        if not key.startswith(place.prefix if place.is_text else place.head):
            continue
        heads[place.head] = place.name, None
        # A class may omit an index that its writes maintain.
        indexes = filter(None, [*registration.schema.indexes, place.index_in(key)])
        heads.update({place.index_head(index): (place.name, index) for index in indexes})
    # The name of one table or index may begin with that of another.
    longest = max(filter(key.startswith, heads), key=len, default=None)
    return None if longest is None else heads[longest]


def _declared_ranges() -> Iterator[tuple[str, bytes, bytes]]:
    for registration in list(_registered.values()):
        schema = registration.schema
        for start, end in schema.place.ranges(schema.indexes):
            yield schema.name, start, end


OWNER_FINDERS.append(owner_of)
RANGE_FINDERS.append(_declared_ranges)


def _conflicts(place: tuple[bytes, str], schema: DeclaredTable) -> bool:
    found = _registered.get(place)
    if found is None:
        return False
    # One class may omit or have renamed a field of the other. The catalog or the stored schema checks such fields.
    shared = _groups_by_field(found.schema).keys() & _groups_by_field(schema).keys()
    return _layout_of(found.schema, shared) != _layout_of(schema, shared)


def _groups_by_field(schema: DeclaredTable) -> dict[str, str | None]:
    grouped = {field: group for group, fields in schema.groups.items() for field in fields}
    return {**dict.fromkeys(schema.main_fields), **grouped}


def _layout_of(schema: DeclaredTable, shared: Collection[str]) -> object:
    key = [(part.field if part.field in shared else None, part.is_descending) for part in schema.key]
    groups = {field: group for field, group in _groups_by_field(schema).items() if field in shared}
    return key, schema.shards, schema.is_text, groups


def _check_names(schema: DeclaredTable) -> None:
    """Refuse indexes whose text keys could be confused with those of another table with the same prefix."""
    for (prefix, name), other in list(_registered.items()):
        if prefix != schema.prefix or name == schema.name or not other.schema.is_text:
            continue
        for index in schema.indexes:
            for taken in other.schema.indexes:
                if overlap(index, taken):
                    raise SchemaError(
                        f"the text keys of index {index!r} of table {schema.name!r} overlap with those of index "
                        f"{taken!r} of table {name!r}: rename it with Index(..., name='{schema.name}_{index}'), or "
                        "give the table a prefix"
                    )


# Any process with tables may become the caller or a worker of a job, and must then know which sources it runs.
IMPORT_LOG.start()
