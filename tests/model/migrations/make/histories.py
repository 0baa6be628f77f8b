"""Generates the releases of one table: classes of all kinds, edited at any depth, with rows that all releases allow."""

import copy
import dataclasses
import datetime
import decimal
import enum
import itertools
import random
import uuid
from collections.abc import Iterator
from typing import Annotated, Any, Literal

import msgspec
import pydantic

from pytikv.model import Index, Table, columns

SCALARS: dict[Any, Any] = {
    int: lambda n: n,
    str: lambda n: f'it\'s "{n}"',
    float: lambda n: n + 0.5,
    bytes: lambda n: b"\xff%d" % n,
    decimal.Decimal: lambda n: decimal.Decimal(f"{n}.50"),
    uuid.UUID: lambda n: uuid.UUID(int=n),
    datetime.date: lambda n: datetime.date.fromordinal(700_000 + n),
    datetime.datetime: lambda n: datetime.datetime.fromtimestamp(n, datetime.UTC),
    datetime.timedelta: lambda n: datetime.timedelta(seconds=n),
}
KINDS = ("dataclass", "struct", "camel struct", "pydantic", "pydantic dataclass")
NAMES = [f"{word}_x" for word in ("a", "b", "höhe", "d", "цена", "f", "価格")]
"""Few, so that fields get the names of dropped and renamed ones."""


@dataclasses.dataclass
class Member:
    """A field. Its number stays the same in all releases, and rows are dicts by these numbers."""

    number: int
    name: str
    base: Any
    """A scalar, "text enum", "number enum", or the members of a nested record."""
    container: type | None = None
    is_nullable: bool = False
    limit: int = 0
    choices: frozenset[int] = frozenset({0})
    default: int | None = None
    rule: str = ""

    def sample(self, n: int) -> Any:
        if isinstance(self.base, list):
            return {one.number: one.sample(n) for one in self.base}
        if self.base in SCALARS:
            return SCALARS[self.base](1000 * n + self.number)
        return "v0" if self.base == "text enum" else 0

    def plain(self, value: Any) -> Any:
        """Return a sample as a program sees it: in its container, and with the names of the fields."""
        if isinstance(self.base, list):
            value = {one.name: one.plain(value[one.number]) for one in self.base}
        return {None: value, list: [value], dict: {"k": value}}[self.container]


class Release:
    """The class and the table of one release."""

    def __init__(self, members: list[Member], rng: random.Random, options: dict[str, Any]) -> None:
        self.row = Member(0, "", copy.deepcopy(members))
        self.kind = rng.choice(KINDS)
        self._rng = rng
        self._classes: dict[int, Any] = {}
        cls = self._class(self.row)
        c = columns(cls)
        indexes, checks = [], {}
        for one, column in self._columns(members, c):
            if one.rule == "check":
                checks[f"check{one.number}"] = column != one.sample(999)
            elif one.rule:
                where = column != one.sample(999) if one.rule == "partial" else None
                # The name of an index must be ASCII.
                name = None if repr(column).isascii() else f"index{one.number}"
                indexes.append(Index(column, where=where, name=name))
        self.table = Table(cls=cls, key="id", index=indexes, checks=checks, **options)

    def _columns(self, members: list[Member], outer: Any) -> Iterator[tuple[Member, Any]]:
        for one in members:
            if one.container is None and isinstance(one.base, list):
                yield from self._columns(one.base, getattr(outer, one.name))
            elif one.container is None and one.base in SCALARS:
                yield one, getattr(outer, one.name)

    def _class(self, record: Member) -> Any:
        # Classes are renamed all the time, and different ones may have the same name.
        name = self._rng.choice("ABC")
        fields = [(one.name, self._hint(one), *self._default(one)) for one in record.base]
        if self.kind == "pydantic":
            cls = pydantic.create_model(name, **{one[0]: (*one[1:], ...)[:2] for one in fields})
        elif self.kind.endswith("struct"):
            cls = msgspec.defstruct(name, fields, kw_only=True, rename="camel" if "camel" in self.kind else None)
        else:
            cls = dataclasses.make_dataclass(name, fields, kw_only=True)
        if self.kind == "pydantic dataclass":
            cls = pydantic.dataclasses.dataclass(cls, kw_only=True)
        self._classes[record.number] = cls
        return cls

    def _default(self, one: Member) -> list[Any]:
        return [] if one.default is None else [one.sample(one.default)]

    def _hint(self, one: Member) -> Any:
        hint = one.base
        if isinstance(hint, list):
            hint = self._class(one)
        elif hint == "number enum":
            hint = self._classes[one.number] = enum.IntEnum("Level", {f"N{n}": n for n in one.choices})
        elif hint == "text enum":
            hint = Literal[tuple(f"v{n}" for n in one.choices)]
        elif hint in (int, str) and one.limit:
            note = pydantic.Field if "pydantic" in self.kind else msgspec.Meta
            hint = Annotated[hint, note(ge=-one.limit) if hint is int else note(max_length=20 * one.limit)]
        hint = {None: hint, list: list[hint], dict: dict[str, hint]}[one.container]
        return hint | None if one.is_nullable else hint

    def record(self, value: Any, member: Member | None = None) -> Any:
        """Return a row as an instance of the class."""
        member = member or self.row
        if isinstance(member.base, list):
            value = self._classes[member.number](
                **{one.name: self.record(value[one.number], one) for one in member.base}
            )
        elif member.base == "number enum":
            value = self._classes[member.number](value)
        return {None: value, list: [value], dict: {"k": value}}[member.container]


class History:
    """Edits the members at random. `answers` has the arguments that `make` needs for the last release."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(seed)
        self._numbers = itertools.count(2)
        self._options = {"name": "history", "prefix": b"%d/" % seed, "codec": rng.choice(["json", "msgpack"])}
        self._members = [Member(1, "id", int), *(self._member(name, 0) for name in NAMES[:4])]
        self.answers: dict[str, Any] = {}
        self.fixed: dict[int, Any] = {}
        """The value of each field in a row that was written without it."""

    def release(self) -> Release:
        return Release(self._members, self._rng, self._options)

    def edit(self) -> None:
        self.answers = {"renames": {}, "drops": [], "values": {}}
        self._edit_record(self._members, "history", 0)

    def _member(self, name: str, depth: int) -> Member:
        rng = self._rng
        base: Any = rng.choice([*SCALARS, int, str, "text enum", "number enum"])
        if depth < 2 and rng.random() < 0.3:
            base = [self._member(inner, depth + 1) for inner in rng.sample(NAMES, 2)]
        member = Member(next(self._numbers), name, base, rng.choice([None, None, None, list, dict]))
        for _ in range(3):
            self._edit_member(member)
        return member

    def _edit_member(self, member: Member) -> None:
        rng = self._rng
        match rng.randrange(5):
            case 0:
                member.is_nullable = not member.is_nullable
            case 1:
                member.limit = rng.randrange(3)
                member.choices = frozenset({0, *rng.sample(range(4), 2)})
            case 2 if member.container is None and isinstance(member.base, type):
                member.default = rng.choice([None, 900, 901])
            case 3:
                member.rule = rng.choice(["", "index", "partial", "check"])

    def _edit_record(self, members: list[Member], path: str, depth: int) -> None:
        rng = self._rng
        free = [name for name in NAMES if all(one.name != name for one in members)]
        for one in list(members):
            # One process cannot declare two names for the key.
            if one.name == "id":
                continue
            luck = rng.random()
            if luck < 0.15 and one is not members[0]:
                members.remove(one)
                self.answers["drops"].append(f"{path}.{one.name}")
                self._give_value(one, path, 950)
                continue
            if luck < 0.3 and free:
                self.answers["renames"][f"{path}.{one.name}"] = free[-1]
                one.name = free.pop()
            self._edit_member(one)
            if isinstance(one.base, list):
                self._edit_record(one.base, f"{path}.{one.name}", depth + 1)
        if free and rng.random() < 0.6:
            members.append(new := self._member(free[0], depth))
            if new.default is None:
                self._give_value(new, path, 960)
            else:
                self.fixed[new.number] = new.sample(new.default)

    def _give_value(self, member: Member, path: str, n: int) -> None:
        self.fixed[member.number] = member.sample(n)
        self.answers["values"][f"{path}.{member.name}"] = member.plain(member.sample(n))

    def complete(self, row: dict[int, Any], record: Member) -> None:
        """Give a row the fields of a release that it was written without."""
        for one in record.base:
            if one.number not in row:
                row[one.number] = copy.deepcopy(self.fixed[one.number])
            if isinstance(one.base, list):
                self.complete(row[one.number], one)
