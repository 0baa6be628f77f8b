"""The schema of a table as an immutable value. No I/O.

Migration steps or a table's first write create it, the catalog stores it, and classes are compared with it. Its key,
indexes and other rules use the current names of the fields.
"""

import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.model.errors import SchemaError
from pytikv.model.expressions.nodes import Expression
from pytikv.model.schema.definition import rules
from pytikv.model.schema.definition.fields import Dropped, Field, Record, by_name
from pytikv.model.schema.definition.rules import Path
from pytikv.model.schema.definition.types import map_records
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import IndexSchema, Part
from pytikv.observe.redaction import free_of_values

FIELD_OPTIONS: Final = ("revision", "updated", "expires")
"""The options of a table that name a field."""
OPTIONS: Final = (*FIELD_OPTIONS, "ids", "compress", "has_extras")
"""The options that a migration can change."""


class Reference(NamedTuple):
    """A foreign key in a schema: the `fields` hold a primary key of the table named `parent`."""

    fields: tuple[str, ...]
    parent: str
    on_delete: str = "restrict"
    parent_prefix: bytes | None = None
    """None if the two tables have the same prefix."""


@dataclasses.dataclass(frozen=True)
class Announced:
    """The rules that `finish` will add. Classes may already declare them, but they are not enforced for others."""

    checks: tuple[Expression, ...] = ()
    refs: tuple[Reference, ...] = ()
    options: tuple[tuple[str, Any], ...] = ()
    ending_refs: tuple[Reference, ...] = ()
    """The foreign keys with `cascade` or `set_null` that `finish` will drop or give another `on_delete`."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class StoredSchema:
    """The schema of a table, independent of any class. Most attributes are the arguments of `Table`."""

    name: str
    prefix: bytes = b""
    keys: str = "tuple"
    key: tuple[Part, ...]
    shards: int = 0
    codec: str = "json"
    compress: bool = False
    version: int = 0
    """The `version` that the table had when it got its schema. It never changes."""
    tag: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """The member that a tagged struct adds to each row."""
    has_extras: bool = False
    """Whether rows may have members that are no fields."""
    fields: Mapping[str, Field]
    dropped: tuple[Dropped, ...] = ()
    indexes: Mapping[str, IndexSchema] = dataclasses.field(default_factory=dict)
    checks: Mapping[str, Expression] = dataclasses.field(default_factory=dict)
    """The checks that writes must pass."""
    dropped_checks: tuple[Expression, ...] = ()
    """The checks that were dropped or replaced. No read depends on a check, so classes may still declare these."""
    refs: tuple[Reference, ...] = ()
    """Sorted by their fields."""
    revision: str | None = None
    updated: str | None = None
    expires: str | None = None
    ids: str | None = None
    """The name of the sequence that generates the ids."""
    announced: Announced = Announced()

    @property
    def place(self) -> TableLocation:
        """Where the table is stored."""
        return TableLocation(self.name, self.prefix, self.keys == "text")

    @property
    def key_fields(self) -> tuple[str, ...]:
        """The names of the key's fields."""
        return tuple(part.field for part in self.key)

    @property
    def groups(self) -> dict[str, tuple[str, ...]]:
        """The fields of each group that rows may have. A group stays when its last field is dropped."""
        groups: dict[str, tuple[str, ...]] = {one.group: () for one in self.dropped if one.group}
        for field in self.fields.values():
            if field.group:
                groups[field.group] = (*groups.get(field.group, ()), field.name)
        return dict(sorted(groups.items()))

    @property
    def expiry_index(self) -> str | None:
        """The name of the index that has all rows in the order in which they expire."""
        whole = [one for one in self.indexes.values() if rules.is_plain(one) and not one.is_unique]
        return next((one.name for one in whole if one.parts == (Part(self.expires or ""),)), None)

    @property
    def record(self) -> Record:
        """The table's fields as a `Record`, so that they can be handled like those of a nested record."""
        return Record("", self.fields, self.dropped)

    def replace(self, **changes: Any) -> StoredSchema:
        """Return a copy with the attributes in `changes` replaced."""
        return dataclasses.replace(self, **changes)

    def with_record(self, record: Record) -> StoredSchema:
        """Return a copy with the fields and dropped fields of `record`."""
        return self.replace(fields=record.fields, dropped=record.dropped)

    def with_announced(self, kind: str, rule: object) -> StoredSchema:
        """Return a copy with `rule` added to the attribute `kind` of `announced`, such as "checks"."""
        listed: Any = tuple(dict.fromkeys([*getattr(self.announced, kind), rule]))
        return self.replace(announced=dataclasses.replace(self.announced, **{kind: listed}))

    def without_announced(self, kind: str, rule: object) -> StoredSchema:
        """Return a copy with `rule` removed from the attribute `kind` of `announced`."""
        listed = tuple(one for one in getattr(self.announced, kind) if one != rule)
        return self.replace(announced=dataclasses.replace(self.announced, **{kind: listed}))

    def without_announcements(self) -> StoredSchema:
        """Return a copy without the announced rules, types and drops that wait for `finish`."""
        return self.with_record(_unannounced(self.record)).replace(announced=Announced())

    def uses(self) -> Iterator[tuple[str, Path]]:
        """Yield a label such as "the index 'age'" and a path, for each field that the key or a rule reads."""
        yield from (("the key", (field,)) for field in self.key_fields)
        for name, index in self.indexes.items():
            yield from ((f"the index {name!r}", path) for path in rules.index_paths(index))
        for name, check in self.checks.items():
            yield from ((f"the check {name!r}", path) for path in rules.paths(check))
        for ref in self.refs:
            yield from ((f"the reference to {ref.parent!r}", (field,)) for field in ref.fields)
        for option in FIELD_OPTIONS:
            if field := getattr(self, option):
                yield f"the option {option}", (field,)

    def with_rules_renamed(self, rename: Callable[[Path], Path]) -> StoredSchema:
        """Return a copy with `rename` applied to the paths in the key and the rules. The fields are unchanged."""

        def new(field: str) -> str:
            return rename((field,))[0]

        def moved_ref(ref: Reference) -> Reference:
            return ref._replace(fields=tuple(map(new, ref.fields)))

        moved = functools.partial(rules.moved, rename=rename)
        announced = Announced(
            checks=tuple(check.with_terms(moved) for check in self.announced.checks),
            refs=tuple(map(moved_ref, self.announced.refs)),
            options=tuple(renamed_options(self.announced.options, new)),
            ending_refs=tuple(map(moved_ref, self.announced.ending_refs)),
        )
        return self.replace(
            key=tuple(part._replace(field=new(part.field)) for part in self.key),
            indexes={name: index.with_terms(moved) for name, index in self.indexes.items()},
            checks={name: check.with_terms(moved) for name, check in self.checks.items()},
            dropped_checks=tuple(sorted({check.with_terms(moved) for check in self.dropped_checks}, key=repr)),
            refs=tuple(sorted(map(moved_ref, self.refs))),
            announced=announced,
            **{option: new(getattr(self, option)) for option in FIELD_OPTIONS if getattr(self, option)},
        )

    def present_name(self, name: str) -> str:
        """Return the current name of the field `name`, which may be its name before an unfinished rename."""
        field = self.record.find(name)
        return name if field is None else field.name

    def error(self, text: str) -> SchemaError:
        """Return an error about this table. Logs show the text, so it must quote no row."""
        return free_of_values(SchemaError(f"table {self.name!r}: {text}"))


def renamed_options(options: Iterable[tuple[str, Any]], rename: Callable[[str], str]) -> Iterator[tuple[str, Any]]:
    """Yield the (option, value) pairs of `options`, with `rename` applied to the values that are field names."""
    for option, value in options:
        yield option, rename(value) if value and option in FIELD_OPTIONS else value


def _unannounced(record: Record) -> Record:
    fields = []
    for field in record.fields.values():
        type_ = map_records(field.type, lambda arm: arm if "$ref" in arm else _unannounced(Record.of(arm)).type)
        fields.append(dataclasses.replace(field, type=type_, fill=(), announced=None, is_dropping=False))
    return dataclasses.replace(record, fields=by_name(fields))
