"""Drawn queries on drawn keys and indexes give what plain Python gives. The rows have many ties."""

import dataclasses
import datetime
import functools
import operator
import random

import pytest

from pytikv.model import Desc, Index, Table
from pytikv.model.queries.language.subqueries import subqueries_of
from tests.model.select.chains import change_in_steps, change_some, compare_chain, in_order

PAST = datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)
VALUES = {
    "id": range(14),
    "shop": ["a", "ab", "b"],
    "day": [datetime.date(2026, 1, day) for day in (1, 1, 1, 2, 3)],
    "size": [None, -1, 0, 300],
    "code": [None, None, *range(6)],
}
SCALARS = list(VALUES)
KEYS = [("id",), ("id",), (Desc("id"),), ("shop", "id"), ("id", "shop"), ("shop", Desc("day"), "id")]


@dataclasses.dataclass
class Sale:
    id: int
    shop: str
    day: datetime.date
    size: int | None
    code: int | None
    tags: list[str]
    note: str = ""
    until: datetime.datetime | None = None


def name_of(part):
    return part.value if isinstance(part, Desc) else part


class Scene:
    def __init__(self, rng, prefix):
        self.rng = rng
        self.is_text = rng.random() < 0.2
        self.key = self.declared(rng.choice(KEYS))
        self.paths = [self.declared(self.directed(rng.sample(SCALARS, size))) for size in (1, 2, 2, 3)]
        self.paths += [("tags", rng.choice(SCALARS)), self.declared(self.directed(["code"])), self.key]
        *plain, each, unique, _ = self.paths
        indexes = [Index(*parts, name=f"i{at}") for at, parts in enumerate(plain)] + [Index(*each, each="tags")]
        options = {"index": indexes, "unique": [Index(*unique)]} if rng.random() < 0.9 else {}
        if self.is_text:
            options["keys"] = "text"
        else:
            options.update(shards=rng.choice([0, 0, 3]), groups=rng.choice([None, None, {"note": ["note"]}]))
        self.table = Table(
            "sale", Sale, key=self.key, prefix=prefix, expires=rng.choice([None, None, "until"]), **options
        )
        self.rows = {}
        self.codes = iter(range(1000))

    def directed(self, names):
        return [self.rng.choice([name, Desc(name)]) for name in names]

    def declared(self, parts):
        return tuple(map(name_of, parts) if self.is_text else parts)

    def key_of(self, row):
        return tuple(getattr(row, name_of(part)) for part in self.key)

    def write(self, txn, count):
        rng, new = self.rng, {}
        for _ in range(count):
            values = {name: rng.choice(choices) for name, choices in VALUES.items()}
            values["code"] = rng.choice([None, next(self.codes)])
            row = Sale(**values, tags=rng.choices("xyz", k=rng.randrange(4)), until=rng.choice([*[None] * 5, PAST]))
            new[self.key_of(row)] = row
        self.table.put_many(txn, new.values())
        self.rows |= new
        gone = rng.choice(list(self.rows))
        self.table.delete(txn, gone if len(gone) > 1 else gone[0])
        del self.rows[gone]

    def live(self):
        rows = [row for row in self.rows.values() if not (self.table.schema.expires and row.until)]
        if self.is_text:
            return sorted(rows, key=lambda row: "_".join(map(str, self.key_of(row))))
        return in_order(rows, self.key)

    def condition(self, name):
        """Return a condition on a field, and the same test of its value in Python."""
        rng, column = self.rng, self.table.c[name]
        if name == "tags":
            one, other = rng.choices("xy", k=2)
            return column.contains(one) | column.contains(other), lambda tags: one in tags or other in tags
        values = rng.sample(VALUES[name], 3)
        bound = next(value for value in values if value is not None)
        subquery = self.table.select(shop="a", size=0).allow_scan().values(name)
        given = [getattr(row, name) for row in self.live() if (row.shop, row.size) == ("a", 0)]
        choices = [
            (column == values[0], lambda value: value == values[0]),
            (column.in_(values), lambda value: value in values),
            (column.in_(subquery), lambda value: value is not None and value in given),
            (column >= bound, lambda value: value is not None and value >= bound),
            (~column.in_(subquery), lambda value: value not in given),
        ]
        return rng.choices(choices, [3, 3, 2, 1, 1])[0]

    def either(self):
        """Return a condition with `|`, and the same test of a row in Python."""
        names = [name_of(self.rng.choice(self.paths)[0]) for _ in range(self.rng.choice([2, 2, 3]))]
        conditions, tests = zip(*map(self.condition, names), strict=True)

        def test(row):
            return any(one(getattr(row, name)) for name, one in zip(names, tests, strict=True))

        return functools.reduce(operator.or_, conditions), test

    def drawn(self):
        """Return a query, its rows and an order."""
        # Most queries follow a path, since all others are simply sorted in memory.
        rng = self.rng
        path = list(dict.fromkeys(map(name_of, (*rng.choice(self.paths), *self.key))))
        searched = rng.choice([0, 1, 1, 2])
        names = path[:searched] + rng.sample(SCALARS, rng.choice([0, 1, 1, 2]))
        order = self.directed([name for name in path[searched:] if name != "tags"][: rng.choice([0, 1, 1, 1, 2, 3])])
        query, matching = self.table.select(), self.live()
        for name in names:
            condition, test = self.condition(name)
            query, matching = query.where(condition), [row for row in matching if test(getattr(row, name))]
        if rng.random() < 0.3:
            condition, test = self.either()
            query, matching = query.where(condition), list(filter(test, matching))
        if rng.random() < 0.1:
            query, matching = query.where(lambda row: row.id != 3), [row for row in matching if row.id != 3]
        return query, matching, order

    def compare(self, txn):
        compare_chain(self.rng, txn, *self.drawn(), SCALARS, ["tags"])

    def change(self, txn, *, in_steps=False):
        """Change indexed fields, so that rows move within the ranges that are read. A second change would show."""
        rng, c, (query, matching, order) = self.rng, self.table.c, self.drawn()
        given = {"size": rng.choice(VALUES["size"]), "tags": rng.sample("xyz", 2)}

        def changes(row):
            return given | {"note": row.note + row.shop}

        # Jobs refuse subqueries.
        if in_steps and not subqueries_of(query._query.conditions):
            hit, deletes = change_in_steps(rng, txn, query, matching, changes)
        else:
            hit, deletes = change_some(rng, txn, query, matching, order, given | {"note": c.note + c.shop})
        for row in hit:
            self.rows[self.key_of(row)] = dataclasses.replace(row, **changes(row))
            if deletes:
                del self.rows[self.key_of(row)]
        assert sorted(self.table.select().all(txn), key=self.key_of) == sorted(self.live(), key=self.key_of), query

    def play(self, db):
        self.write(db, 30)
        for _ in range(8):
            self.compare(db)
        with db.begin(pessimistic=self.rng.random() < 0.5) as txn:
            self.write(txn, 5)
            for _ in range(2):
                self.compare(txn)
                self.change(txn)
                self.compare(txn)
        for in_steps in (False, True, True):
            self.write(db, 5)
            self.change(db, in_steps=in_steps)
        assert self.table.check(db).problems == []


@pytest.mark.parametrize(
    ("kind", "seeds"),
    [
        ("embedded", range(6)),
        pytest.param("embedded", range(100, 130), marks=[pytest.mark.long, pytest.mark.own_server("takes minutes")]),
        pytest.param("served v2", range(10, 14), marks=pytest.mark.long(on_tikv=True)),
    ],
    ids=["embedded", "many", "served"],
)
@pytest.mark.usefixtures("short_races")
def test_no_key_or_index_changes_the_answer(new_place, new_prefix, monkeypatch, kind, seeds):
    monkeypatch.setattr("pytikv.model.queries.running.ties._LONG_RUN", 4)
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.FIRST_PAGE", 2)
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.MAX_FETCHED", 5)
    with new_place(kind).connect() as db:
        for seed in seeds:
            scene = Scene(random.Random(seed), new_prefix())
            try:
                scene.play(db)
            except Exception as error:
                error.add_note(f"seed {seed}: {scene.table}, {scene.paths}")
                raise
