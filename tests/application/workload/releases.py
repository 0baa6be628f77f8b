"""The releases of an application, and the class and tables that each of its programs declares.

The workload and the truth call a field by its id, which never changes and is never reused. Only a `View` has its name.
"""

import dataclasses
import itertools
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from tests.application.truth.rules import Excluded, HasParent, Rule, Rules, rules_of
from tests.application.truth.schema import Index, Schema, Table
from tests.application.workload.draw import NESTED
from tests.application.workload.tables import declaration

SERVICES = ("shop", "billing")
PROGRAMS = (*SERVICES, "script")
COMPLETE = "shop"
"""This service has all fields for as long as the tables have no migrations."""
NOTHING = ...
"""Stands for a default or a missing value that a field does not have."""
DETAIL_HEADS = {
    "Detail": "@dataclasses.dataclass(kw_only=True)\nclass Detail:",
    "Detail | None": "class Detail(msgspec.Struct, kw_only=True, omit_defaults=True):",
    "nested.Outside | Detail": "class Detail(msgspec.Struct, kw_only=True, tag=True):",
}
"""The head of the nested record's class, by the type of its field."""
_LOWERING_HEAD = """@dataclasses.dataclass(kw_only=True)
class Row(Properties):
    def __post_init__(self): self.status = self.status.lower()"""


class Type(NamedTuple):
    source: str
    values: tuple[Any, ...]


NUMBERS = (
    Type("int | None", (1, None, -1, 0, 2)),
    Type("int", (1, -1, 0, 2)),
    Type("Annotated[int, Meta(ge=0)] | None", (1, None, 0, 2)),
    Type("Annotated[int, Meta(ge=1)]", (1, 2)),
)
CHOICES = (
    Type("Literal['a', 'b', 'c'] | None", ("a", None, "b", "c")),
    Type("Literal['a', 'b', 'c']", ("a", "b", "c")),
    Type("Literal['a', 'b'] | None", ("a", None, "b")),
    Type("Literal['a', 'c']", ("a", "c")),
)
PARENT_IDS = (Type("int | None", (None, 0, 1, 2, 3, 4)),)
"""A field can change between the types of one family. The first type is the widest, and all have its first value."""

MESSAGE = "message"
"""Stands for the head of a protobuf class."""
MESSAGE_FAMILIES = (
    (Type("optional int64", (1, None, -1, 0, 2**40)), Type("optional int32", (1, None, -1, 0))),
    (Type("sint64", (1, 0, -1, -(2**40))), Type("sint32", (1, 0, -1))),
    (Type("optional string", ("a", None, "", "b")),),
    (Type("string", ("a", "", "b")),),
)
"""The types of protobuf fields. These can only get wider."""
_MESSAGE_FIELDS = {
    **dict.fromkeys(("tenant", "id", "price", "revision"), "int64"),
    **dict.fromkeys(("parent", "owner", "size", "hint"), "optional int32"),
    **dict.fromkeys(("status", "note"), "string"),
    **dict.fromkeys(("score", "weight"), "optional double"),
    **dict.fromkeys(("until", "modified"), "google.protobuf.Timestamp"),
    "code": "optional string",
    "tags": "repeated string",
    "meta": "map<string, int32>",
}


@dataclasses.dataclass(frozen=True)
class Field:
    """A field beyond those that all applications have."""

    family: tuple[Type, ...]
    type: Type
    default: Any
    missing: Any
    """Its value in the rows that are older than it, or that a class without it has inserted."""
    is_required: bool = False
    group: str | None = None

    @property
    def safe_value(self) -> Any:
        """The value that no rule refuses. It is also the fill of a required field that is dropped."""
        return self.type.values[0]

    @property
    def other_value(self) -> Any:
        """A value that differs from the missing one."""
        return next(value for value in self.type.values if value != self.missing)


class Backfill(NamedTuple):
    name: str
    table: str
    changes: str
    """An expression over `row`."""
    keeps_updated: bool


@dataclasses.dataclass
class Release:
    number: int
    tables: dict[str, Table]
    """With the rules of all programs."""
    fields: dict[str, Field]
    names: dict[str, str]
    """The name of each field, by its id."""
    users: dict[object, tuple[str, ...]]
    """The programs that declare a field, index or check, unless all do."""
    classes: dict[str, str]
    """The head of each program's class."""
    detail_type: str = ""
    """The type of the nested record, if the classes have one."""
    backfills: list[Backfill] = dataclasses.field(default_factory=list)
    touched: set[str] = dataclasses.field(default_factory=set)
    """The words that its changes concern: ids and names of fields, and names of rules."""
    changes: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(frozen=True, eq=False)
class View:
    """What one program of a release declares."""

    program: str
    release: int
    schema: Schema
    fields: dict[str, Field]
    names: dict[str, str]
    class_head: str
    detail_type: str

    def __str__(self) -> str:
        return f"{self.program} of release {self.release}"

    def declarations(self, common_fields: dict[str, str]) -> str:
        lines = self._message() if self.class_head == MESSAGE else self._class(common_fields)
        tables = [declaration(table, with_new_indexes=True) for table in self.schema.tables.values()]
        return "\n".join([*lines, "c = columns(Row)", *tables])

    def _message(self) -> list[str]:
        fields = [f"{type_} {name} = {number}" for number, (name, type_) in enumerate(_MESSAGE_FIELDS.items(), 1)]
        members = []
        for id_, field in self.fields.items():
            type_ = "optional int32" if field.family == PARENT_IDS else field.type.source
            number = 100 + int(id_.rpartition("x")[2])
            line = f"{type_} {self.names[id_].removeprefix(NESTED)} = {number}"
            (members if id_.startswith(NESTED) else fields).append(line)
        if members:
            fields.append("Detail detail = 99")
        return [
            f"Row = message({'; '.join(fields)!r}, Detail={'; '.join(members)!r})",
            "Row.is_open, Row.bucket, Row.share = Properties.is_open, Properties.bucket, Properties.share",
            "Detail = type(Row().detail)" if members else "",
        ]

    def _class(self, common_fields: dict[str, str]) -> list[str]:
        lines = [self.class_head, *(f"    {name}: {hint}" for name, hint in common_fields.items())]
        members = []
        for id_, field in self.fields.items():
            default = "" if field.default is NOTHING else f" = {field.default!r}"
            line = f"    {self.names[id_].removeprefix(NESTED)}: {field.type.source}{default}"
            (members if id_.startswith(NESTED) else lines).append(line)
        if members:
            lines = [DETAIL_HEADS[self.detail_type], *members, *lines, f"    detail: {self.detail_type}"]
        return lines

    def with_other_defaults(self) -> View:
        """Return a view whose defaults differ from the missing values. It must read the same rows."""
        fields = {id_: dataclasses.replace(field, default=field.other_value) for id_, field in self.fields.items()}
        return dataclasses.replace(self, fields=fields)

    def with_validator(self) -> View:
        """Return a view whose validator changes values that may be indexed."""
        return dataclasses.replace(self, class_head=_LOWERING_HEAD)

    def lacks_name_in(self, release: Release) -> bool:
        return not set(self.names.values()) <= set(release.names.values())

    def is_outdated_by(self, release: Release) -> bool:
        """Tell whether it declares a field, an index or a reference that a release does not have."""
        for name, own in self.schema.tables.items():
            other = release.tables[name]
            if not {*own.indexes, *own.references} <= {*other.indexes, *other.references}:
                return True
        return not self.names.items() <= release.names.items()

    def can_read(self, release: Release) -> bool:
        shared = self.fields.keys() & release.fields.keys()
        return all(set(release.fields[id_].type.values) <= set(self.fields[id_].type.values) for id_ in shared)

    def can_insert_for(self, release: Release) -> bool:
        """Tell whether it has each field whose missing value the classes of a release cannot read."""
        return all(id_ in self.fields for id_, field in release.fields.items() if field.is_required)


def with_names(source: str, names: dict[str, str]) -> str:
    """Replace the ids of fields in some source."""
    # A cursor is one word, although it may contain hyphens.
    return re.sub(r"(?:detail\.)?[\w-]+", lambda word: names.get(word[0], word[0]), source) if names else source


class Releases(list[Release]):
    """From `first_migrated` on, each release has one migration file more than the one before."""

    first_migrated = 0
    """The releases before this one have no migrations. If there are any, it only adopts their tables."""

    def file_number(self, number: int) -> int:
        return number - self.first_migrated + 1

    def indexes_only_in(self, number: int, other: int) -> list[tuple[str, Index]]:
        """Return the indexes that a release has and another lacks, each with the name of its table."""
        own, others = self[number].tables, self[other].tables
        return [(name, one) for name in own for one in own[name].indexes if one not in others[name].indexes]

    def view(self, number: int, program: str) -> View:
        release = self[number]
        hidden = {subject for subject, users in release.users.items() if program not in users}
        fields = {id_: field for id_, field in release.fields.items() if id_ not in hidden}
        return self._view(release, program, fields, hidden)

    def whole_view(self, number: int, *, is_wide: bool = False) -> View:
        """Return a view with all fields.

        A wide one can also read the rows that do not fit their types yet. It declares no rules, because a store skips
        those that a later file removes. Under an automatic schema, it must declare the references.
        """
        release, fields = self[number], self[number].fields
        if is_wide:
            fields = {id_: dataclasses.replace(field, type=field.family[0]) for id_, field in fields.items()}
            is_automatic = number < self.first_migrated
            tables = {name: _without_rules(table, is_automatic) for name, table in release.tables.items()}
            release = dataclasses.replace(release, tables=tables)
        return self._view(release, "operator", fields, set())

    def _view(self, release: Release, program: str, fields: dict[str, Field], hidden: set[object]) -> View:
        omitted = dict(self._values_of_omitted(release.number))
        tables = {name: _shown(table, fields, hidden, omitted) for name, table in release.tables.items()}
        names = {id_: name for id_, name in release.names.items() if id_ not in hidden}
        return View(
            program, release.number, Schema(tables), fields, names, release.classes[program], release.detail_type
        )

    def _values_of_omitted(self, number: int) -> Iterator[tuple[str, Any]]:
        """The rows of the truth have all fields from the start, so a new field changes nothing there."""
        for id_, field in self._unborn(number).items():
            yield id_, field.missing
        for release in self[: number + 1]:
            for id_, field in release.fields.items():
                yield id_, field.safe_value if field.is_required else field.missing

    def _unborn(self, number: int) -> dict[str, Field]:
        """Return the fields that later releases add, as they are at first."""
        later = {id_: field for release in self[:number:-1] for id_, field in release.fields.items()}
        return {id_: field for id_, field in later.items() if id_ not in self[number].fields}

    def rules(self, numbers: Iterable[int]) -> Rules:
        """Return the rules of a store that is somewhere between some finished releases."""
        return Rules(*(self.rules_at(number) for number in numbers))

    def lifted_at_once(self, old: int, new: int) -> Iterator[tuple[Rule, bool]]:
        """Yield the rules on a deployment's new fields that its `apply` may lift, each with whether it must."""
        for id_ in self._unborn(old):
            fields = [release.fields[id_] for release in self[old + 1 : new + 1] if id_ in release.fields]
            values = [set(field.type.values) for field in fields]
            only_widens = id_ in self[new].fields and all(one <= later for one, later in itertools.pairwise(values))
            for value in set().union(*values[1:]).difference(*values[:1]):
                yield from ((Excluded(table, id_, value), only_widens) for table in self[new].tables)

    def given_up_by(self, number: int) -> list[HasParent]:
        """Return the rules that change children through `owner` in other releases, but not in this one."""
        others = {
            rule: None for release in self for rule in rules_of(Schema(release.tables)) if _changes_children(rule)
        }
        return [rule for rule in others if rule not in rules_of(Schema(self[number].tables))]

    def rules_at(self, number: int) -> list[Rule]:
        release, unborn = self[number], self._unborn(number)
        rules = list(rules_of(Schema(release.tables)))
        for id_, field in (release.fields | unborn).items():
            excluded = [value for value in field.family[0].values if value not in field.type.values]
            rules += [Excluded(table, id_, value) for table in release.tables for value in excluded]
        # The rules of a new field hold before any program can write it.
        last = rules_of(Schema(self[-1].tables))
        return rules + [rule for rule in last if isinstance(rule, HasParent) and rule.reference.fields[-1] in unborn]


def _changes_children(rule: Rule) -> bool:
    return isinstance(rule, HasParent) and "owner" in rule.reference.fields and rule.reference.on_delete != "restrict"


def _without_rules(table: Table, keeps_references: bool) -> Table:
    indexes = tuple(one for one in table.indexes if not one.is_unique)
    references = table.references if keeps_references else ()
    return dataclasses.replace(table, indexes=indexes, references=references, checks=())


def _shown(table: Table, fields: dict[str, Field], hidden: set[object], omitted: dict[str, Any]) -> Table:
    groups = dict(table.options.get("groups", {}))
    for id_, field in fields.items():
        if field.group:
            groups[field.group] = [*groups.get(field.group, ()), id_]
    return dataclasses.replace(
        table,
        indexes=tuple(one for one in table.indexes if (table.name, one.name) not in hidden),
        references=tuple(one for one in table.references if hidden.isdisjoint(one.fields)),
        checks=tuple(one for one in table.checks if (table.name, one) not in hidden),
        options=table.options | ({"groups": groups} if groups else {}),
        extra_fields={id_: field.type.values for id_, field in fields.items()},
        omitted_values=omitted,
    )
