"""Draws what each release changes. A new kind of change is a method with a weight in `_Changes.make_one`."""

import copy
import dataclasses
import itertools
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from tests.application.truth.schema import CHECKS, Index, Reference, Table
from tests.application.workload.draw import NESTED, SCALARS, TERMS, Draw
from tests.application.workload.releases import (
    CHOICES,
    COMPLETE,
    DETAIL_HEADS,
    MESSAGE,
    MESSAGE_FAMILIES,
    NOTHING,
    NUMBERS,
    PARENT_IDS,
    PROGRAMS,
    SERVICES,
    Backfill,
    Field,
    Release,
    Releases,
)
from tests.application.workload.tables import UNIQUE, with_condition

_RENAMABLE = (*SCALARS, "weight", "tags", "meta", "until")
_NAMES = ("color", "rank", "remark", "grade", "memo", "phase", "shape", "tier")
"""A new field mostly gets the first free name, so names are reused."""
_FIRST_NESTED = f"{NESTED}x1"
"""All programs keep this field, so that the nested record is never empty."""
_GROUPS = {"remark": "text", "memo": "late"}
"""All programs run in one process, where a name cannot be in two groups."""
_BACKFILLS = (
    "{'price': row['price'] + 1}",
    "{'price': row['price'] * 2 + 1} if row['id'] % 3 else None",
    "row | {'price': row['price'] + row['id'] % 2}",
)
"""Each shows if it runs twice or in another order, and breaks no rule."""
_CLASS_HEADS = (
    "@dataclasses.dataclass(kw_only=True)\nclass Row(Properties):",
    "@dataclasses.dataclass(kw_only=True)\nclass Row(Properties):\n    def __post_init__(self): assert self.id >= 0",
    "class Row(msgspec.Struct, Properties, kw_only=True):",
    "class Row(msgspec.Struct, Properties, kw_only=True, omit_defaults=True):",
)


def _class_head(draw: Draw) -> str:
    return MESSAGE if draw.has_messages else draw.choice(_CLASS_HEADS)


def _message_field(draw: Draw, group: str | None = None) -> Field:
    """The missing value of a protobuf field follows from its type."""
    family = draw.choice(MESSAGE_FAMILIES)
    missing = next(value for value in (None, 0, "") if value in family[0].values)
    return Field(family, draw.choice([*family, family[-1]]), missing, missing, group=group)


def draw_releases(draw: Draw, count: int) -> Releases:
    classes = {program: _class_head(draw) for program in (*PROGRAMS, "operator")}
    first = Release(0, dict(draw.schema.tables), {}, {id_: id_ for id_ in _RENAMABLE}, {}, classes)
    releases, serials = Releases([first]), itertools.count(1)
    if draw.has("automatic schemas", 0.6):
        releases.first_migrated = draw.choice([2, 3, 3, 4])
    _Changes(draw, first, serials, is_automatic=releases.first_migrated > 0).begin()
    for _ in range(1, releases.first_migrated):
        _Changes(draw, _copy_of_last(releases), serials, is_automatic=True).make_additions()
    if releases.first_migrated:
        _copy_of_last(releases).changes.append("adopt")
        count -= 1
    for _ in range(1, count):
        former_names = [one.names[id_] for one in releases for id_ in one.fields]
        _Changes(draw, _copy_of_last(releases), serials).make_some(former_names)
    return releases


def _copy_of_last(releases: Releases) -> Release:
    """Append a release without changes."""
    last = copy.deepcopy(releases[-1])
    releases.append(dataclasses.replace(last, number=len(releases), backfills=[], changes=[], touched=set()))
    return releases[-1]


class _Changes:
    """Changes a copy of the last release. A method returns False if it finds nothing that it can change."""

    def __init__(self, draw: Draw, release: Release, serials: Iterator[int], *, is_automatic: bool = False) -> None:
        self._draw = draw
        self._is_automatic = is_automatic
        self._release = release
        self._serials = serials
        self._old = copy.deepcopy(release)
        self._has_text_keys = any("keys" in table.options for table in release.tables.values())
        # A backfill beside a drop needs a deployment that stops the programs, so most releases have only one of them.
        self._may_drop, self._may_backfill = draw.choice([(True, False), (False, True)] * 4 + [(True, True)])
        self._replaces_fields = draw.has("short-lived fields", 0.4)
        if self._replaces_fields and not self._may_drop:
            self._may_drop, self._may_backfill = True, False
        if is_automatic:
            self._may_backfill = False

    def begin(self) -> None:
        """Give the first release some further fields, and leave some of its rules to single programs."""
        if self._draw.has("nested fields", 0.4) and self._draw.has_messages:
            self._release.detail_type = "Detail"
            self._release.users[self._add(f"{NESTED}number", _message_field(self._draw))] = PROGRAMS
        elif self._draw.has("nested fields", 0.4):
            self._release.detail_type = self._draw.choice(list(DETAIL_HEADS))
            self._add(f"{NESTED}number", Field(NUMBERS, NUMBERS[0], NOTHING, 1, is_required=True))
        for _ in range(self._draw.randint(1, 3)):
            self.add_field()
        for table in self._release.tables.values():
            optional = [index.name for index in _optional_indexes(table)]
            for name in (*optional, *table.checks):
                self._release.users[table.name, name] = self._some_of(PROGRAMS)
            # `make` joins the equal indexes of different services, but an adoption needs each of their names.
            first_names: dict[tuple[str, ...], str] = {}
            for index in _optional_indexes(table):
                twin = first_names.setdefault(index.parts, index.name)
                self._release.users[table.name, index.name] = self._release.users[table.name, twin]

    def make_some(self, former_names: list[str]) -> None:
        freed = [name for name in former_names if name not in self._old.names.values()]
        if self._replaces_fields or self._draw.chance(0.7 if freed else 0.3):
            self._make(self.add_field, *self._draw.some(freed, 1, 1))
        if self._replaces_fields or self._draw.chance(0.4):
            self._make(self.drop_field)
        count = self._draw.randint(1, 4)
        while len(self._release.changes) < count:
            self.make_one()
        # Checks are the cheapest rules that rows can break, so that a step fails.
        if "change_check" not in self._release.changes and self._draw.chance(0.35):
            self._make(self.change_check)
        self._change_classes()
        for changes in self._draw.some(_BACKFILLS, 0, 2):
            self._backfill([self._table().name], changes)

    def make_additions(self) -> None:
        """Make the changes that need no migration."""
        # A build waits for leases itself, so it would hide a new field that does not.
        has_only_fields = self._draw.chance(0.4)
        for _ in range(self._draw.randint(has_only_fields, 2)):
            self._make(self.add_field)
        changes = [self.add_index, self.add_unique_index, self.drop_index]
        for change in () if has_only_fields else self._draw.some(changes, 1, 3):
            self._make(change)
        if not self._release.changes:
            self._make(self.add_field)
        self._change_classes()

    def _change_classes(self) -> None:
        """Make changes that are not stored."""
        for id_, field in self._old.fields.items():
            if self._release.fields.get(id_) == field and len(field.family) > 1 and self._draw.chance(0.4):
                self._set(id_, default=self._draw.choice(field.type.values))
        self._release.classes[self._draw.choice(PROGRAMS)] = _class_head(self._draw)

    def make_one(self) -> None:
        kinds = {
            self.add_index: 1.5,
            self.add_unique_index: 1,
            self.drop_index: 1,
            self.add_field: 3,
            self.rename_field: 3,
            self.drop_field: 3,
            self.change_type: 2.5,
            self.change_check: 1.5,
            self.change_reference: 1.5,
            self.add_field_with_reference: 1,
            self.end_cascade: 3,
        }
        self._make(self._draw.kind(kinds))

    def _make(self, change: Callable[..., bool], *arguments: str) -> None:
        if change(*arguments):
            self._release.changes.append(change.__name__)

    # --- fields -------------------------------------------------------------------------------------------------------

    def add_field(self, name: str = "") -> bool:
        draw, family = self._draw, self._draw.choice([NUMBERS, CHOICES])
        place = NESTED if self._release.detail_type and draw.chance(0.6) else ""
        if not (name := name or self._free_name(place, with_groups=not self._has_text_keys)):
            return False
        type_ = draw.choice(family)
        missing = draw.choice(type_.values)
        default = draw.choice([missing, missing, NOTHING])
        # Without a migration, the stored rows get the default, or else None.
        if self._is_automatic and self._release.number and missing is not None:
            default = missing
        # For the first file, `make` asks for no missing values.
        is_required = default is NOTHING and self._release.number == 0
        field = Field(family, type_, default, missing, is_required, _GROUPS.get(name))
        if draw.has_messages:
            field = _message_field(draw, field.group)
        id_ = self._add(name, field)
        if self._release.number and draw.chance(0.5):
            self._backfill([self._table().name], f"{{{id_!r}: {field.type.values}[(row['size'] or 0) % 2]}}")
        return True

    def rename_field(self) -> bool:
        ids = [id_ for id_ in self._untouched() if not self._release.fields[id_].group]
        if ids and self._draw.chance(0.5):
            id_ = self._draw.choice(ids)
            name = self._free_name(_place_of(id_))
        else:
            id_ = self._draw.skewed(["size", "code", "status", *_RENAMABLE])
            name = f"new_{id_}" if self._old.names[id_] == id_ else id_
        if not name:
            return False
        self._release.names[id_] = name
        return self._touch(id_, name)

    def drop_field(self) -> bool:
        ids = [id_ for id_ in self._untouched() if self._release.fields[id_].family != PARENT_IDS]
        ids = [id_ for id_ in ids if id_ != _FIRST_NESTED]
        if not ids or not self._may_drop:
            return False
        id_ = self._draw.skewed(ids)
        del self._release.fields[id_], self._release.names[id_]
        for table in self._release.tables.values():
            self._drop_indexes(table, [one for one in table.indexes if id_ in one.fields + one.covering])
        return self._touch(id_)

    def change_type(self) -> bool:
        """Widen a type, narrow it, or both."""
        ids = [id_ for id_ in self._untouched() if self._release.fields[id_].family != PARENT_IDS]
        if self._draw.has_messages:
            ids = [id_ for id_ in ids if self._release.fields[id_].type != self._release.fields[id_].family[0]]
        if not ids:
            return False
        field = self._release.fields[id_ := self._draw.choice(ids)]
        type_ = self._draw.choice([one for one in field.family if one != field.type])
        self._set(id_, type=type_, default=field.default if field.default in type_.values else NOTHING)
        if field.missing not in type_.values:
            self._set(id_, is_required=True)
            self._release.users[id_] = PROGRAMS
        if not set(field.type.values) <= set(type_.values) and self._draw.chance(0.5):
            changes = f"None if row[{id_!r}] in {type_.values} else {{{id_!r}: {field.safe_value!r}}}"
            self._backfill(self._release.tables, changes)
        return self._touch(id_)

    def _add(self, name: str, field: Field) -> str:
        id_ = f"{_place_of(name)}x{next(self._serials)}"
        self._release.fields[id_], self._release.names[id_] = field, name
        self._release.users[id_] = PROGRAMS if field.is_required else self._some_of(PROGRAMS)
        # Only a class with all stored fields may add one.
        if self._is_automatic and COMPLETE not in self._release.users[id_]:
            self._release.users[id_] += (COMPLETE,)
        self._touch(id_, name)
        return id_

    def _set(self, id_: str, **changes: Any) -> None:
        self._release.fields[id_] = dataclasses.replace(self._release.fields[id_], **changes)

    def _untouched(self) -> list[str]:
        return [id_ for id_ in self._release.fields if id_ not in self._release.touched]

    def _free_name(self, place: str = "", *, with_groups: bool = False) -> str:
        taken = {*self._old.names.values(), *self._release.names.values()}
        free = [place + name for name in _NAMES if place + name not in taken and (with_groups or name not in _GROUPS)]
        return self._draw.choice(free[: self._draw.choice([1, 1, 4])] or [""])

    def _backfill(self, tables: Iterable[str], changes: str) -> None:
        if self._may_backfill:
            for table in tables:
                keeps_updated = "updated" in self._release.tables[table].options and self._draw.chance(0.5)
                self._release.backfills.append(Backfill(f"fill{next(self._serials)}", table, changes, keeps_updated))

    # --- rules --------------------------------------------------------------------------------------------------------

    def add_index(self) -> bool:
        draw = self._draw
        own = draw.some([id_ for id_, field in self._release.fields.items() if not field.group], draw.chance(0.7), 1)
        fields, covering = own + draw.some(["status", "size", "code", *TERMS], not own, 2), ()
        if fields[1:] and not _place_of(fields[0]) and not self._has_text_keys and draw.chance(0.3):
            fields, covering = fields[1:], (*own, "price")
        users = self._some_of(self._release.users[own[0]] if own else PROGRAMS)
        return self._add_optional_index(Index(f"n{next(self._serials)}", fields, covering=covering), users)

    def add_unique_index(self) -> bool:
        index = Index(f"n{next(self._serials)}", self._draw.choice(UNIQUE), is_unique=True)
        return self._add_optional_index(index, self._some_of(PROGRAMS))

    def drop_index(self) -> bool:
        table = self._table()
        old = [one for one in _optional_indexes(table) if one in self._old.tables[table.name].indexes]
        # An index with the definition of another one has no step of its own.
        old = [one for one in old if [other.fields for other in table.indexes].count(one.fields) == 1]
        return bool(old) and self._drop_indexes(table, [self._draw.choice(old)])

    def change_check(self) -> bool:
        """Add a check, or drop one."""
        table = self._table()
        source = self._draw.choice([*CHECKS, *table.checks * 2])
        checks = tuple(one for one in table.checks if one != source)
        if source not in self._old.tables[table.name].checks:
            checks += (source,)
            self._release.users[table.name, source] = self._some_of(PROGRAMS)
        self._alter(table, checks=checks)
        return self._touch(*re.findall(r"c\.(\w+)", source))

    def change_reference(self) -> bool:
        """Add or drop one that restricts. The truth could not tell from which moment a delete cascades."""
        table = self._table()
        others = tuple(one for one in table.references if "owner" not in one.fields)
        own = [one.on_delete for one in table.references if one not in others]
        if "owner" in self._release.touched or own not in ([], ["restrict"]):
            return False
        if own:
            self._alter(table, references=others)
            return self._touch("tenant", "owner")
        return self._has_parents() and self._refer(table, "owner", "restrict")

    def end_cascade(self) -> bool:
        """Drop a reference that deletes or changes children, or give it another rule."""
        table = self._table()
        old = next((one for one in table.references if "owner" in one.fields and one.on_delete != "restrict"), None)
        if old is None or "owner" in self._release.touched:
            return False
        rules = {"restrict", "cascade", "cascade" if "owner" in table.key_fields else "set_null"} - {old.on_delete}
        new = [dataclasses.replace(old, on_delete=rule) for rule in self._draw.some(sorted(rules), 0, 1)]
        self._alter(table, references=(*(one for one in table.references if one != old), *new))
        return self._touch("tenant", "owner")

    def add_field_with_reference(self) -> bool:
        if not self._has_parents() or not (name := self._free_name()):
            return False
        id_ = self._add(name, Field(PARENT_IDS, PARENT_IDS[0], None, None))
        return self._refer(self._table(), id_, self._draw.choice(["restrict", "cascade", "set_null"]))

    def _has_parents(self) -> bool:
        return not self._has_text_keys and "expires" not in self._release.tables["customers"].options

    def _refer(self, table: Table, id_: str, on_delete: str) -> bool:
        fields = (*self._release.tables["customers"].key_fields[:-1], id_)
        if all(index.name != f"by_{id_}" for index in table.indexes):
            table = self._alter(table, indexes=(*table.indexes, Index(f"by_{id_}", fields)))
            self._release.users[table.name, f"by_{id_}"] = self._release.users.get(id_, PROGRAMS)
        self._alter(table, references=(*table.references, Reference(table.name, fields, "customers", on_delete)))
        return self._touch(*fields)

    def _add_optional_index(self, index: Index, users: tuple[str, ...]) -> bool:
        table = self._table()
        known = table.indexes + self._old.tables[table.name].indexes
        if any(one.fields == index.fields for one in known):
            return False
        # `by` and `upsert` name an index by its fields in any order, and the truth expects these to name only one.
        if index.is_unique and any(one.is_unique and set(one.fields) == set(index.fields) for one in known):
            return False
        if not self._has_text_keys:
            index = dataclasses.replace(index, parts=self._draw.directed(index.parts))
        if self._draw.chance(0.3):
            index = with_condition(self._draw, index)
        self._alter(table, indexes=(*table.indexes, index))
        self._release.users[table.name, index.name] = users
        fields = [re.sub(r"\.\w+\(\)", "", part) for part in index.fields]
        return self._touch(index.name, *fields, *index.covering, *re.findall(r"c\.(\w+)", index.where))

    def _drop_indexes(self, table: Table, indexes: list[Index]) -> bool:
        self._alter(table, indexes=tuple(one for one in table.indexes if one not in indexes))
        return self._touch(*(one.name for one in indexes))

    def _table(self) -> Table:
        return self._release.tables[self._draw.table().name]

    def _alter(self, table: Table, **changes: Any) -> Table:
        self._release.tables[table.name] = dataclasses.replace(table, **changes)
        return self._release.tables[table.name]

    def _some_of(self, programs: tuple[str, ...]) -> tuple[str, ...]:
        """Choose programs, among them a service, because `make` is not given the tables of the script."""
        service = self._draw.choice([one for one in programs if one in SERVICES])
        return tuple(one for one in programs if one == service or self._draw.chance(0.6))

    def _touch(self, *words: str) -> bool:
        self._release.touched.update(words, (self._old.names.get(word, word) for word in words))
        return True


def _place_of(field: str) -> str:
    return NESTED if field.startswith(NESTED) else ""


def _optional_indexes(table: Table) -> list[Index]:
    """The workload needs one index, and references need theirs."""
    return [index for index in table.indexes[1:] if not index.name.startswith("by_")]
