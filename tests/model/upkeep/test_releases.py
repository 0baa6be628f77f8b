"""A table lives through random releases: its indexes change, rows are written, indexes are built again.

After each step all queries return what filtering a dictionary of the rows returns, or say that an index is missing.
"""

import dataclasses
import functools
import random
import weakref
from collections.abc import Callable
from typing import Any

import pytest

import pytikv
from pytikv.model import Desc, Index, RowError, SchemaError, Table, UniqueViolation, columns
from pytikv.model.storage import registry
from tests.support.cases import seed_cases

Row = dict[str, Any]


@dataclasses.dataclass
class Person:
    id: int
    city: str
    age: int
    email: str | None
    tags: list[str]


LOW = columns(Person).city.lower()
INDEXES: list[Callable[[], Index]] = [
    lambda: Index("city", name="one"),
    lambda: Index("age", name="one"),
    lambda: Index(Desc("age"), "city", name="one"),
    lambda: Index("email", name="one"),
    lambda: Index("email", unique=True, name="one"),
    lambda: Index("email", unique=True, covering=["city"], name="one"),
    lambda: Index("tags", each="tags", name="one"),
    lambda: Index(LOW, name="one"),
    lambda: Index("city", "age", name="two"),
    lambda: Index("age", where=columns(Person).age >= 2, name="two"),
    lambda: Index(LOW, Desc("age"), name="two"),
    lambda: Index("tags", "age", each="tags", name="two"),
]


def has_entry(index: Index, row: Row) -> bool:
    return (index.where is None or row["age"] >= 2) and (index.each is None or bool(row["tags"]))


class Release:
    """One release of a program, and the rows that its table should have."""

    def __init__(self, db: Any, rng: random.Random, indexes: list[Index], rows: dict[int, Row]) -> None:
        self.db, self.rng, self.rows, self.indexes = db, rng, rows, indexes
        self.table: Table[Any] = Table("person", Person, key="id", index=indexes)

    def write(self) -> None:
        for _ in range(self.rng.randrange(8)):
            key, age = self.rng.randrange(12), self.rng.randrange(4)
            row: Row = {"id": key, "city": self.rng.choice(["a", "B", "b"]), "age": age}
            row |= {"email": self.rng.choice([None, *"abcdef"]), "tags": self.rng.sample("xyz", self.rng.randrange(3))}
            way = self.rng.randrange(4)
            try:
                with self.db.begin(pessimistic=self.rng.random() < 0.4) as txn:
                    if way == 0:
                        self.table.delete(txn, key)
                    elif way == 1:
                        self.table.update(txn, key, city=row["city"], age=age)
                    else:
                        self.table.put(txn, Person(**row))
            except UniqueViolation:
                others = [one["email"] for one in self.rows.values() if one["id"] != key]
                assert row["email"] in others
                continue
            except SchemaError as error:
                if "build_index(db, " not in str(error):
                    raise
                continue
            if way == 0:
                self.rows.pop(key, None)
            elif way > 1:
                self.rows[key] = row
            elif key in self.rows:
                self.rows[key] = {**self.rows[key], "city": row["city"], "age": age}

    def check(self, *, is_built: bool) -> None:
        select, c = self.table.select, self.table.c
        questions: list[tuple[Any, Callable[[Row], Any]]] = [
            (select(), lambda row: True),
            (select(city="b"), lambda row: row["city"] == "b"),
            (select(c.age >= 1, c.age < 3), lambda row: 1 <= row["age"] < 3),
            (select(email="a"), lambda row: row["email"] == "a"),
        ]
        questions.append((select(LOW == "b", age=2), lambda row: row["city"].lower() == "b" and row["age"] == 2))
        questions += [(select().using(one.name), functools.partial(has_entry, one)) for one in self.indexes]
        for query, meets in questions:
            try:
                found = {row.id: row for row in query.iter(self.db.snapshot())}
            except RowError:
                continue  # no index
            except SchemaError:
                assert not is_built
                continue
            expected = {key: row for key, row in self.rows.items() if meets(row)}
            assert {key: dataclasses.asdict(row) for key, row in found.items()} == expected, query

    def without_unique(self) -> Table[Any]:
        return Table("person", self.table.cls, key="id", index=[one for one in self.indexes if not one.unique])

    def build(self) -> None:
        for name in self.table.schema.indexes:
            while True:
                try:
                    self.table.build_index(self.db, name, batch=self.rng.choice([1, 3, 100]))
                    break
                except UniqueViolation as violation:
                    for row in [one for one in self.rows.values() if one["email"] == violation.value[0]][1:]:
                        with self.db.begin() as txn:
                            self.without_unique().update(txn, row["id"], email=None)
                        row["email"] = None


@pytest.mark.parametrize("seed", seed_cases(5, in_ci=2))
def test_releases(new_place, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    rows: dict[int, Row] = {}
    before: dict[str | None, int] = {}
    with pytikv.TransactionClient.connect(new_place().url) as db:
        for _ in range(6):
            monkeypatch.setattr(registry, "_registered", weakref.WeakValueDictionary())  # another program
            chosen = {INDEXES[at]().name: at for at in rng.sample(range(len(INDEXES)), 3)}
            for name in before:
                if chosen.get(name) != before[name]:
                    Table("person", Person, key="id").drop_index(db, str(name))
            before = chosen
            release = Release(db, rng, [INDEXES[at]() for at in chosen.values()], rows)
            release.write()
            release.check(is_built=False)
            release.build()
            release.write()
            release.check(is_built=True)
            report = release.table.check(db)
            assert (report.problems, report.skipped) == ([], [])
