"""The description of a table as an immutable value. No I/O.

It is made from a schema (`reflection.from_schema`), or an earlier version of pytikv has stored it
(`stored_description`). Types are JSON Schemas (`field_types`).
"""

import dataclasses
from collections.abc import Mapping
from typing import Any, NamedTuple

from pytikv.model.records.renames import stored_renames
from pytikv.model.schema.definition.field_types import Schema, alternatives, type_text
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import Part


class FieldDescription(NamedTuple):
    """One field of a table's class."""

    name: str
    stored_name: str
    """The field's name in encoded rows. A msgspec struct can make it differ from `name`."""
    schema: Schema
    is_required: bool = False
    default: tuple[Any, ...] = ()
    """The default as the codec JSON stores it. Empty if there is none, or if a function computes it."""
    number: int = 0
    """The number of a protobuf field."""
    may_be_absent: bool = False
    """Whether the class may write rows without the field, as for a key of a typed dict that is not required."""

    @property
    def identity(self) -> str:
        """The key of the field in a stored value: its stored name, or its protobuf number as in `#3`."""
        return f"#{self.number}" if self.number else self.stored_name


class IndexDescription(NamedTuple):
    """The description of an index. `is_partial` is True if it has a `where` condition."""

    name: str
    parts: tuple[Part, ...]
    is_unique: bool = False
    covering: tuple[str, ...] = ()
    each: str | None = None
    is_partial: bool = False


class RefDescription(NamedTuple):
    """The description of a foreign key. `parent` is the name of the parent table."""

    fields: tuple[str, ...]
    parent: str
    on_delete: str


@dataclasses.dataclass(frozen=True, kw_only=True)
class Description:
    """A table's fields, key and indexes, independent of its class. Most attributes are arguments of `Table`."""

    name: str
    prefix: bytes = b""
    keys: str = "tuple"
    key: tuple[Part, ...]
    shards: int = 0
    codec: str = "json"
    compress: bool = False
    fields: Mapping[str, FieldDescription]
    definitions: Mapping[str, Schema] = dataclasses.field(default_factory=dict)
    """The nested records, by the names that `$ref` uses."""
    has_extras: bool = False
    """Whether records may have fields that the class does not declare."""
    indexes: Mapping[str, IndexDescription] = dataclasses.field(default_factory=dict)
    groups: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    expires: str | None = None
    version: int = 0
    upgrades: tuple[int, ...] = ()
    """The versions that have an upgrade function, ascending."""
    renamed: Mapping[str, str] = dataclasses.field(default_factory=dict)
    revision: str | None = None
    updated: str | None = None
    refs: tuple[RefDescription, ...] = ()
    """Sorted by their fields."""
    ids: str | None = None
    """The name of the sequence that generates the ids."""
    message: str = ""
    """The full name of a protobuf message."""
    descriptor: bytes = b""
    """A `FileDescriptorSet` with that message and all that it uses."""
    has_meanings: bool = True
    """False if an early version of pytikv stored the description, without enum member names and constraints."""
    digest: str = dataclasses.field(default="", compare=False)
    """The identifier that an earlier version of pytikv has stored with the description."""
    earlier: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    """The digests of the stored descriptions that this one has replaced."""

    @property
    def place(self) -> TableLocation:
        """Where the table is stored."""
        return TableLocation(self.name, self.prefix, self.keys == "text")

    @property
    def renames(self) -> dict[str, str]:
        """`renamed`, with the stored names of the fields instead of their names in the class."""
        return stored_renames(self.renamed, {name: field.stored_name for name, field in self.fields.items()})

    def alternatives(self, schema: Schema) -> list[Schema]:
        """Return the alternatives of one of the table's types. None of them is a union or a reference."""
        return alternatives(schema, self.definitions)

    def type_text(self, schema: Schema) -> str:
        """Return one of the table's types as Python writes it, such as `list[str] | None`."""
        return type_text(schema)

    def group_of(self, field: str) -> str | None:
        """Return the group of a field, or None if it is in the main value."""
        return next((group for group, fields in self.groups.items() if field in fields), None)
