"""A load writes each row whose ancestors are stored or in its source, in any order of the rows."""

import asyncio
import contextlib
import dataclasses
import random
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.client.txn.batches import record_batches
from pytikv.model import Ref, Sequence, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.rows.parents_first import parents_first
from pytikv.model.storage import registry
from tests.support.cases import each_pair
from tests.support.load_reports import load_report, stopped_load

TIME = datetime(2001, 1, 1, tzinfo=UTC)


@dataclasses.dataclass
class Person:
    id: int | None
    boss: int | None = None
    mentor: int | None = None
    badge: int | None = None
    revision: int = 1
    changed: datetime | None = None


@dataclasses.dataclass
class Link:
    id: int
    next: int


def declare(**options):
    registry._registered.clear()
    refs = {"boss": Ref("person"), "mentor": Ref("person")}
    return Table("person", Person, key="id", index=["boss", "mentor"], unique=["badge"], refs=refs, **options)


def shuffled_tree(size):
    dice = random.Random(1)
    ids = dice.sample(range(size), size)
    return [Person(id, ids[dice.randrange(at)] if at else None) for at, id in enumerate(ids)]


SHAPES = {
    "tree": lambda size: sorted(shuffled_tree(size), key=lambda row: row.id),
    "chain": lambda size: [Person(id, id + 1) for id in range(size - 1)] + [Person(size - 1)],
    "pairs": lambda size: [Person(id, size - 1 - id) for id in range(size)],
    "ring": lambda size: [Person(id, (id + 1) % size, (id - 1) % size, id) for id in range(size)],
}


@pytest.fixture
def small_limits(monkeypatch):
    """Lower the limits, so that a few rows already spill to files and a small cycle is written as drafts."""
    monkeypatch.setattr("pytikv.files.spilling.MEMORY_BYTES", 1000)
    monkeypatch.setattr("pytikv.model.transfer.load.waiting_rows._SMALL_BYTES", 5000)


@pytest.fixture
def transactions(monkeypatch):
    """The number of rows in each transaction that a batch tries."""
    sizes, commit = [], record_batches.AsyncBatchWriter._commit

    def counted(writer, operations):
        sizes.append(len(operations))
        return commit(writer, operations)

    monkeypatch.setattr(record_batches.AsyncBatchWriter, "_commit", counted)
    return sizes


def timed(rows):
    return [dataclasses.replace(row, changed=TIME) for row in rows]


@given(st.lists(st.lists(st.integers(0, 7), max_size=2), min_size=8, max_size=8))
def test_a_group_has_the_rows_that_reach_each_other_and_follows_its_parents(parents):
    above = [{row} for row in range(8)]
    for _ in range(8):
        above = [found.union(*(parents[one] for one in found)) for found in above]
    keys, done = [bytes([row]) for row in range(8)], set()
    for group in parents_first(keys, lambda key: [keys[one] for one in parents[key[0]]]):
        rows = [key[0] for key in group]
        assert sorted(rows) == sorted(one for one in above[rows[0]] - done if rows[0] in above[one])
        done.update(rows)
        assert above[rows[0]] <= done
    assert len(done) == 8


@pytest.mark.long(on_tikv=True)
@pytest.mark.usefixtures("small_limits")
@each_pair(
    pytest.mark.parametrize("shape", SHAPES),
    pytest.mark.parametrize("name", ["rows.csv", "rows.jsonl.gz", "rows.parquet"]),
)
def test_an_export_loads_back_unchanged(new_place, tmp_path, shape, name):
    people, rows = declare(revision="revision", updated="changed"), timed(SHAPES[shape](30))
    with new_place().connect() as source, new_place().connect() as db:
        load(source, people, rows)
        export(source, people, tmp_path / name)
        report = load(db, people, tmp_path / name, max_bytes=1000)
        assert (report.is_complete, report.rows, report.acknowledged, report.notes) == (True, 30, 30, [])
        assert people.select().all(db) == rows
        assert people.check(db).is_sound


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("shape", SHAPES)
def test_an_asyncio_load_on_a_server(new_place, shape):
    people, rows, place = declare(), SHAPES[shape](20), new_place("served")

    async def main():
        async with await pytikv.AsyncTransactionClient.connect(place.url) as db:
            assert (await load(db, people, iter(rows), max_bytes=1000)).is_complete
            return await people.select().all(db)

    assert asyncio.run(main()) == rows


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("shape", SHAPES)
def test_a_load_continues_after_each_wave(new_place, tmp_path, shape):
    people, rows = declare(revision="revision", updated="changed"), timed(SHAPES[shape](12))
    options = {"max_bytes": 600, "checkpoint": tmp_path / "state"}
    for last_wave in range(100):
        waves = iter(range(last_wave))

        def interrupt(_, waves=waves):
            if next(waves, None) is None:
                raise ZeroDivisionError

        with new_place().connect() as db:
            try:
                load(db, people, rows, on_progress=interrupt, **options)
                break
            except ZeroDivisionError:
                assert people.check(db).is_sound
            assert load(db, people, rows, **options).is_complete
            assert people.select().all(db) == rows
    assert 2 < last_wave < 99


@pytest.mark.long
@given(
    st.lists(st.tuples(st.none() | st.integers(0, 10), st.none() | st.integers(0, 9)), min_size=10, max_size=10),
    st.permutations(range(10)),
    st.sampled_from([1, 400, 10_000]),
)
def test_only_the_rows_with_a_missing_ancestor_are_refused(parents, order, max_bytes):
    people, bad = declare(), {10}
    for _ in parents:
        bad |= {id for id in order if bad.intersection(parents[id])}
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        report = load(db, people, [Person(id, *parents[id]) for id in order], max_bytes=max_bytes, max_errors=10)
        assert [line for line, _ in report.errors] == [line for line, id in enumerate(order, 1) if id in bad]
        assert people.select().all(db) == [Person(id, *parents[id]) for id in range(10) if id not in bad]
        assert (report.is_complete, report.rows) == (True, 11 - len(bad))


@pytest.mark.parametrize("max_bytes", [1, 10_000])
@pytest.mark.parametrize("fault", [{"mentor": 99}, {"badge": 7}])
@pytest.mark.parametrize("last_boss", [None, 1])
def test_a_load_stops_at_the_bad_row_and_not_at_its_descendants(db, max_bytes, fault, last_boss):
    people = declare()
    people.put(db, Person(50, badge=7))
    rows = [Person(1, 2), Person(2, 3, **fault), Person(3, last_boss), Person(4, 1)]
    assert [line for line, _ in stopped_load(db, people, rows, max_bytes=max_bytes).errors] == [2]
    report = load(db, people, rows, max_bytes=max_bytes, max_errors=4)
    assert report.errors[0].reason.startswith("its parent in line 2 was not written")


@pytest.mark.parametrize("max_bytes", [1, 10_000])
@pytest.mark.parametrize(
    ("rows", "written"),
    [
        ([Person(1, 2, badge=7), Person(2, 1, badge=7), Person(3)], [3]),
        ([Person(1, 3, badge=7), Person(2, 1, badge=7), Person(3, 1)], [1, 3]),
        ([Person(1, 3, badge=7), Person(2, 4, badge=7), Person(3, 1), Person(4, 2)], [1, 3]),
    ],
    ids=["in the cycle", "in a child", "in another cycle"],
)
def test_a_unique_value_that_a_row_of_a_cycle_shares_is_named(db, max_bytes, rows, written):
    people = declare()
    ((line, reason),) = stopped_load(db, people, rows, max_bytes=max_bytes).errors
    assert (line, "'badge'" in reason, "parent" in reason) == (2, True, False)
    people.delete_many(db, [1, 2, 3, 4])
    assert load(db, people, rows, max_bytes=max_bytes, max_errors=2).is_complete
    assert [row.id for row in people.select().all(db)] == written


@pytest.mark.parametrize("max_bytes", [1, 10_000])
def test_of_the_rows_with_one_key_the_last_good_one_is_kept(db, max_bytes):
    people = declare()
    rows = [Person(1, 9), Person(2, 9), Person(3, 9), Person(1), Person(2, 8), Person(3, 99), Person(8), Person(9)]
    report = load(db, people, rows, max_bytes=max_bytes, max_errors=1, keep_last=True)
    assert [line for line, _ in report.errors] == [6]
    assert [row.boss for row in people.get_many(db, [1, 2, 3])] == [None, 8, 9]


def test_a_row_can_take_the_unique_value_of_a_waiting_row(db):
    people = declare()
    people.put(db, Person(1, badge=7))
    rows = [Person(1, 3), Person(2, badge=7), Person(3)]
    assert load(db, people, rows, max_bytes=1).is_complete
    assert people.select().all(db) == rows


def test_a_waiting_row_keeps_its_new_id(db):
    people = declare(ids=Sequence("person"))
    assert load(db, people, [Person(None, 2), Person(None)], max_bytes=1).is_complete
    assert people.select().all(db) == [Person(1, 2), Person(2)]


def test_a_waiting_row_resets_no_field(db):
    people = declare()
    people.put(db, Person(1, badge=7))
    with pytest.raises(pytikv.IncompleteWrite, match="the source lacks 'badge'"):
        load(db, people, [{"id": 1, "boss": 2}, {"id": 2}], max_bytes=1)


def test_a_load_that_stops_says_that_rows_were_waiting(db):
    report = stopped_load(db, declare(), [Person(0), Person(1, 3), Person("two"), Person(3)], max_bytes=1)
    assert ([line for line, _ in report.errors], report.acknowledged) == ([3], 1)
    assert report.notes == ["rows not written, because the load stopped while they awaited a parent: 1"]


@pytest.mark.usefixtures("small_limits")
def test_a_bad_row_in_a_large_cycle_stops_the_load_until_it_is_corrected(db):
    people, rows = declare(), SHAPES["ring"](20)
    report = stopped_load(db, people, [*rows[:-1], dataclasses.replace(rows[-1], badge=0)], max_errors=100)
    assert ([line for line, _ in report.errors], report.is_complete) == ([20], False)
    assert "are stored without their parents" in report.notes[0]
    assert load(db, people, rows).is_complete
    assert people.select().all(db) == rows


@pytest.mark.usefixtures("small_limits")
def test_a_large_cycle_below_an_orphan_stops_the_load_and_says_what_is_stored(db):
    people, rows = declare(), [Person(id, id + 1, id - 1 if id else None) for id in range(20)]
    report = stopped_load(db, people, rows, max_errors=100)
    assert not report.is_complete
    assert "are stored without their parents: correct any bad rows" in report.notes[0]
    rows[-1].boss = None
    assert load(db, people, rows).is_complete
    assert people.select().all(db) == rows


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("kind", ["index", "unique"])
def test_a_cycle_whose_field_cannot_be_none(db, monkeypatch, kind):
    links = Table("link", Link, key="id", refs={"next": Ref("link")}, **{kind: ["next"]})
    rows = [Link(id, (id + 1) % 20) for id in range(20)]
    with monkeypatch.context() as patch:
        patch.setattr("pytikv.client.txn.batches.step_size.STEP_BYTES", 10_000)
        report = load_report(db, links, rows, max_bytes=200)
    # Without a unique index, the draft of a row can refer to itself.
    assert (report.is_complete, report.errors) == (kind == "index", [])
    assert report.is_complete or "too large for one transaction" in str(report.error)
    assert load(db, links, rows, max_bytes=200).is_complete
    assert links.select().all(db) == rows


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("shape", SHAPES)
def test_each_row_is_tried_only_a_few_times(db, transactions, shape):
    assert load(db, declare(), SHAPES[shape](200), max_bytes=5000).is_complete
    assert sum(transactions) <= 5 * 200
    assert len(transactions) <= 50


def test_a_taken_value_in_a_chain_is_found_without_trying_each_row(db, transactions):
    people, ids = declare(), random.Random(1).sample(range(200), 200)
    rows = [Person(id, boss, badge=min(at, 198)) for at, (id, boss) in enumerate(zip(ids, [None, *ids], strict=False))]
    with contextlib.suppress(pytikv.IncompleteWrite), db.batch() as batch:
        for row in rows:
            batch.put(people, row)
    assert (batch.result.written, list(batch.result.errors)) == (199, [("person", ids[-1])])
    assert len(transactions) <= 80


def test_orphans_are_tried_only_once(db, transactions):
    report = load(db, declare(), [Person(id, -1 - id) for id in range(200)], max_errors=200, max_bytes=5000)
    assert (report.is_complete, len(report.errors), sum(transactions)) == (True, 200, 200)


def test_orphans_of_another_table_are_refused_together(db, transactions):
    people = declare()
    links = Table("link", Link, key="id", index=["next"], refs={"next": Ref(people)})
    people.put(db, Person(0))
    report = load(db, links, [Link(id, id % 2 * id) for id in range(200)], max_errors=100)
    assert (report.rows, [line for line, _ in report.errors]) == (100, list(range(2, 201, 2)))
    assert all(f"cannot store {line - 1} in 'next'" in reason for line, reason in report.errors)
    assert transactions == [200, 100]


def declare_mutual(**options):
    """Return people, whose mentors are links, and the links, which refer to people."""
    registry._registered.clear()
    refs = {"boss": Ref("person"), "mentor": Ref("link")}
    people = Table("person", Person, key="id", index=["boss", "mentor"], refs=refs, **options)
    return people, Table("link", Link, key="id", index=["next"], refs={"next": Ref(people)})


def test_tables_that_refer_to_each_other_load_unchanged_with_a_deferred_field(db):
    people, links = declare_mutual(revision="revision", updated="changed")
    rows = timed([Person(1, 2, 7), Person(2, None, 7, revision=5), Person(3)])
    report = load(db, people, rows, defer_fields=["mentor"], max_bytes=1)
    assert report.notes == ["the rows have None in 'mentor' until you load them again without deferring"]
    assert [(row.boss, row.mentor) for row in people.select().all(db)] == [(2, None), (None, None), (None, None)]
    assert load(db, links, [Link(7, 1)]).is_complete
    assert load(db, people, rows).notes == []
    assert people.select().all(db) == rows
    assert people.check(db).is_sound


def test_a_missing_parent_in_another_table_gets_advice_on_the_order_of_loads(db):
    people, links = declare_mutual()
    with pytest.raises(
        pytikv.IncompleteWrite, match=r"table 'link' first.*load 'person' with defer_fields=\['mentor'\]"
    ):
        load(db, people, [Person(1, mentor=7)])
    with pytest.raises(pytikv.IncompleteWrite, match="Correct the row"):
        load(db, people, [Person(1, mentor=7), Person("two")], max_errors=0)
    (note,) = load(db, links, [Link(7, 1), Link(8, 2)], max_errors=2).notes
    assert "load table 'person' first" in note
    assert "load 'person' with defer_fields=[...]" in note


@pytest.mark.parametrize("name", ["id", "revision", "changed", "unknown"])
def test_only_a_field_that_may_get_none_can_be_deferred(db, name):
    with pytest.raises(pytikv.InvalidArgument, match=f"cannot defer '{name}'"):
        load(db, declare(updated="changed"), [], defer_fields=[name])


def test_a_row_without_an_id_cannot_be_deferred(db):
    report = stopped_load(db, declare(ids=Sequence("person")), [Person(None, 2)], defer_fields=["boss"])
    assert (report.rows, "needs its own id" in report.errors[0].reason) == (0, True)


def test_a_reference_in_drop_columns_is_refused_with_advice(db):
    people = declare()
    with pytest.raises(pytikv.InvalidArgument, match=r"'boss' is a field.*defer_fields"):
        load(db, people, [{"id": 1, "boss": 1, "x": 1}], drop_columns=["boss", "x"], reset_fields=True)
    load(db, people, [{"id": 1, "boss": 1, "x": 1}], drop_columns=["x", "boss.x"], reset_fields=True)
    assert people.get(db, 1).boss == 1
