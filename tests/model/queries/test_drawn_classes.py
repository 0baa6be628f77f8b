"""For classes from a grammar, every call finds the rows that Python finds among the records of `get`.

Each class has a table without indexes and one with drawn indexes. Both get the same writes.
"""

import contextlib
import itertools
import operator
import random

import pytest

from pytikv.model import Desc, Index, Table, columns
from tests.model.queries.class_grammar import draw_class
from tests.model.select.chains import change_in_steps, change_some, compare_chain, plain, value_of
from tests.support.rivals import as_rival

IDS = range(8)
COMPARISONS = [operator.eq, operator.ne, operator.lt, operator.le, operator.gt, operator.ge]


def is_even(record):
    return record.id % 2 == 0


class Undo(Exception):
    pass


class Scene:
    def __init__(self, db, rng, drawn, new_prefix):
        self.db, self.rng, self.drawn = db, rng, drawn
        # Properties serve only in conditions and orders.
        fields = [name for name in drawn.indexable if name in drawn.values]
        indexes = [Index(rng.choice([name, Desc(name)])) for name in fields if rng.random() < 0.8]
        indexes += [Index(name, each=name) for name in drawn.lists if name in drawn.values]
        pair = rng.sample(fields, min(2, len(fields)))
        indexes.append(Index(*pair, covering=[rng.choice(list(drawn.values))], name="pair"))
        indexes.append(Index("id", where=columns(drawn.cls).id.in_(IDS[::2]), name="partial"))
        options = {"key": "id", "shards": rng.choice([0, 0, 3])}
        if not hasattr(drawn.cls, "DESCRIPTOR"):
            options["codec"] = rng.choice(["json", "msgpack"])
        prefixes = new_prefix(), new_prefix()
        self.earlier = [Table("row", drawn.earlier, prefix=prefix, **options) for prefix in prefixes]
        self.bare = Table("row", drawn.cls, prefix=prefixes[0], **options)
        self.indexed = Table("row", drawn.cls, prefix=prefixes[1], index=indexes, **options)
        self.tables = self.bare, self.indexed

    def values(self, names):
        return {name: self.rng.choice(self.drawn.values[name]) for name in names}

    def fill(self):
        """Store rows by the release before, which has no defaults, hooks or indexes. Then build the indexes."""
        names = [name for name in self.drawn.values if name not in self.drawn.defaults]
        rows = [self.drawn.earlier(id=id, **self.values(names)) for id in IDS[:4]]
        for table in self.earlier:
            table.put_many(self.db, rows)
        # A read is refused while a hook changes an indexed value.
        for row, name in itertools.product(rows, set(self.drawn.hooked).intersection(names)):
            self.indexed.update(self.db, row.id, **{name: getattr(row, name)})
        for name in self.indexed.schema.indexes:
            self.indexed.build_index(self.db, name)

    def write(self, txn, id):
        choice = self.rng.random()
        record = self.drawn.cls(id=id, **self.values(self.drawn.values))
        changes = self.values([self.rng.choice(list(self.drawn.values))])
        for table in self.tables:
            if choice < 0.6:
                assert table.put(txn, record) == table.get(txn, id)
            elif choice < 0.9:
                assert table.update(txn, id, **changes) in (None, table.get(txn, id))
            else:
                table.delete(txn, id)

    def records(self, txn):
        found = self.bare.get_many(txn, IDS)
        assert self.indexed.get_many(txn, IDS) == found
        return [record for record in found if record is not None]

    def condition(self, records, name):
        """Return a function that makes a condition from `c`, and the same test in Python."""
        held = [one for record in records if (one := value_of(record, name)) not in (None, [])]
        if not held:
            return (lambda c: c[name] == None), (lambda record: value_of(record, name) is None)  # noqa: E711
        value = self.rng.choice(held)
        if name in self.drawn.lists:
            element = self.rng.choice(value)
            return (lambda c: c[name].contains(element)), (lambda record: element in (value_of(record, name) or ()))
        compare = self.rng.choice(COMPARISONS)
        operand = int(value) if isinstance(value, bool) else plain(value)

        def test(record):
            own = plain(value_of(record, name))
            return (own is not None or compare in COMPARISONS[:2]) and compare(own, operand)

        return (lambda c: compare(c[name], operand)), test

    def compare(self, txn):
        records = self.records(txn)
        for name in self.drawn.indexable + self.drawn.lists:
            make, test = self.condition(records, name)
            wanted = list(filter(test, records))
            fields = ["id", self.rng.choice(list(self.drawn.values))]
            for table in self.tables:
                condition = make(table.c)
                assert sorted(table.select(condition).allow_scan().iter(txn), key=lambda row: row.id) == wanted, (
                    condition
                )
                assert table.select(condition).allow_scan().count(txn) == len(wanted), condition
                dicts = sorted(table.select(condition).allow_scan().only(*fields).iter(txn), key=lambda row: row["id"])
                assert dicts == [{field: value_of(record, field) for field in fields} for record in wanted], condition
        assert self.indexed.select().using("partial").all(txn) == list(filter(is_even, records))
        assert self.indexed.select().using("partial").count(txn) == sum(map(is_even, records))
        for name in set(self.drawn.lists):
            empty = [record.id for record in records if value_of(record, name) is None]
            for table in self.tables:
                assert [record.id for record in table.select(**{name: None}).allow_scan().iter(txn)] == empty

    def select(self, records):
        """Return a function that makes a query of a table, its rows, and an order."""
        drawn, names = self.drawn, self.rng.choice([0, 1, 1, 2])
        terms = [self.condition(records, name) for name in self.rng.sample(drawn.indexable + drawn.lists, names)]
        matching = [record for record in records if all(test(record) for _, test in terms)]
        order = [
            self.rng.choice([name, Desc(name)]) for name in self.rng.sample(drawn.indexable, self.rng.randrange(3))
        ]
        return (lambda table: table.select(*(make(table.c) for make, _ in terms))), matching, order

    def compare_chains(self, txn):
        for _ in range(3):
            query_of, matching, order = self.select(self.records(txn))
            seed = self.rng.random()
            for table in self.tables:
                names = self.drawn.indexable, self.drawn.lists
                compare_chain(random.Random(seed), txn, query_of(table), matching, order, *names)

    def change(self, txn, *, in_steps=False):
        """Change the rows of a query. The same changes by key, which are undone, give the expected result."""
        before = self.records(txn)
        query_of, matching, order = self.select(before)
        changes, seed = self.values([self.rng.choice(list(self.drawn.values))]), self.rng.random()
        with contextlib.ExitStack() as stack:
            trial = stack.enter_context(self.db.begin()) if txn is self.db else txn
            with contextlib.suppress(Undo), trial.savepoint():
                for record in matching:
                    self.bare.update(trial, record.id, **changes)
                updated = self.bare.get_many(trial, IDS)
                raise Undo
        for table in self.tables:
            if in_steps:
                hit, deletes = change_in_steps(random.Random(seed), txn, query_of(table), matching, lambda _: changes)
            else:
                hit, deletes = change_some(random.Random(seed), txn, query_of(table), matching, order, changes)
        kept = [record for record in before if not deletes or record not in hit]
        assert self.records(txn) == [updated[record.id] if record in hit else record for record in kept]

    def delete_some(self):
        records = self.records(self.db)
        make, test = self.condition(records, self.rng.choice(self.drawn.indexable + self.drawn.lists))
        for table in self.tables:
            table.select(make(table.c)).allow_scan().delete_in_steps(self.db, batch=3)
        assert self.records(self.db) == [record for record in records if not test(record)]

    def play(self, is_pessimistic):
        self.fill()
        self.compare(self.db.snapshot())
        self.compare_chains(self.db)
        # A serializable transaction would fail, because it reads rows that others have changed since its start.
        with self.db.begin(pessimistic=is_pessimistic, isolation="SI" if is_pessimistic else "serializable") as txn:
            for id in self.rng.sample(IDS, 6):
                # A pessimistic transaction takes over what another one has written since its start.
                if is_pessimistic and self.rng.random() < 0.4:
                    with as_rival():
                        self.write(self.db, id)
                self.write(txn, id)
            self.compare(txn)
            self.change(txn)
            self.compare_chains(txn)
        self.change(self.db, in_steps=True)
        self.delete_some()
        assert self.indexed.check(self.db).problems == []


def play(db, seeds, is_pessimistic, new_prefix, monkeypatch):
    # Nobody else uses the store, so a build need not wait for other programs.
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    for seed in seeds:
        rng = random.Random(seed)
        drawn = draw_class(rng, monkeypatch)
        try:
            Scene(db, rng, drawn, new_prefix).play(is_pessimistic)
        except Exception as error:
            error.add_note(f"seed {seed}:\n{drawn.source}")
            raise


@pytest.mark.parametrize("is_pessimistic", [False, True])
@pytest.mark.parametrize(
    ("kind", "seeds"),
    [
        ("embedded", range(1)),
        pytest.param(
            "embedded",
            range(100, 108),
            marks=[pytest.mark.long, pytest.mark.sim, pytest.mark.own_server("takes minutes")],
        ),
        pytest.param("served v2", range(10, 12), marks=pytest.mark.long(on_tikv=True)),
    ],
    ids=["embedded", "many", "served"],
)
def test_an_index_never_changes_the_rows(new_place, new_prefix, monkeypatch, kind, seeds, is_pessimistic):
    with new_place(kind).connect() as db:
        play(db, [2 * seed + is_pessimistic for seed in seeds], is_pessimistic, new_prefix, monkeypatch)
