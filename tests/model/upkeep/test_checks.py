"""A check compares sums of entries first, and reads a row again only if one of its entries is in doubt."""

import dataclasses
from datetime import UTC, datetime

import pytest

from pytikv import TransactionClient
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Index, Table
from pytikv.model.upkeep import checks
from pytikv.model.upkeep.entry_owners import EntryOwners
from tests.support.stopped_jobs import Interruption
from tests.support.table_parts import encoded_key_of, layout_of, row_key_of


@dataclasses.dataclass
class Person:
    id: int
    age: int


PEOPLE = [Person(number, number % 7) for number in range(40)]


@pytest.fixture
def place(new_place):
    return new_place()


@pytest.fixture
def db(place):
    with place.connect() as client:
        yield client


@pytest.fixture
def people(db):
    table = Table("person", Person, key="id", index=["age"])
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
    return table


@pytest.fixture
def doubted(monkeypatch):
    """The keys of the entries whose rows are read again."""
    keys, dangling = [], EntryOwners.dangling

    def noting(self, found, **options):
        keys.extend(key for key, _ in found)
        return dangling(self, found, **options)

    monkeypatch.setattr(EntryOwners, "dangling", noting)
    return keys


def entry_of(table, person):
    return layout_of(table).entries(person, encoded_key_of(table, person), (person.id,))[0]


def test_a_sound_table_has_no_entry_in_doubt(db, people, doubted):
    report = people.check(db, batch=16)
    assert (report.rows, report.entries, report.found, doubted) == (40, 40, 0, [])


@pytest.mark.parametrize(("buckets", "most_in_doubt"), [(1, 40), (checks._BUCKETS, 5)])
def test_a_dangling_entry_is_found_although_the_number_of_entries_is_right(
    db, people, doubted, monkeypatch, buckets, most_in_doubt
):
    monkeypatch.setattr(checks, "_BUCKETS", buckets)
    missing, dangling = entry_of(people, PEOPLE[3]), entry_of(people, Person(3, 50))
    with db.begin() as txn:
        txn.delete(missing.key)
        txn.put(dangling.key, dangling.value)
    report = people.check(db, batch=16)
    assert [(one.kind, one.key) for one in report.problems] == [("missing", missing.key), ("dangling", dangling.key)]
    assert report.entries == 40
    assert len(doubted) <= most_in_doubt


def test_writes_during_a_check_are_no_problems_and_hide_none(place, db, people):
    dangling = entry_of(people, Person(99, 3))
    with db.begin() as txn:
        txn.put(dangling.key, dangling.value)
    steps = iter(range(20))

    def write(progress):
        step = next(steps)
        with db.begin() as txn:
            people.put(txn, Person(step, 10 + step))
            people.delete(txn, 20 + step)

    with place.connect() as other:
        report = people.check(other, batch=16, on_progress=write)
    assert [(one.kind, one.key) for one in report.problems] == [("dangling", dangling.key)]


def test_the_entries_of_a_row_in_the_wrong_shard_are_dangling(db):
    table = Table("sharded", Person, key="id", index=["age"], shards=2)
    layout, person = layout_of(table), PEOPLE[3]
    encoded = encoded_key_of(table, person)
    right = layout.row_key(encoded)
    (wrong,) = {start + encoded for start, _ in layout.ranges(None)} - {right}
    with db.begin() as txn:
        table.put(txn, person)
        txn.put(wrong, txn.get(right))
        txn.delete(right)
    assert [(one.kind, one.key) for one in table.check(db).problems] == [("dangling", entry_of(table, person).key)]


def continued(db, table, reports, **options):
    """Return the report that ends a check which is interrupted again and again."""
    after = None
    for _ in range(100):
        stop = Interruption(reports)
        try:
            return table.check(db, batch=8, after=after, on_progress=stop, **options)
        except InterruptedError:
            after = stop.position
    pytest.fail("the check gets no further")


@pytest.fixture(params=[{}, {"shards": 3}, {"keys": "text"}], ids=["plain", "shards", "text"])
def twice_indexed(db, request):
    table = Table(f"t{request.param_index}", Person, key="id", index=[("id", "age"), "age"], **request.param)
    table.put_many(db, PEOPLE)
    return table


@pytest.mark.parametrize("jobs", [1, 3])
def test_an_interrupted_check_continues(db, twice_indexed, jobs):
    report = continued(db, twice_indexed, 4, jobs=jobs)
    assert (report.is_sound, report.rows) == (True, 0)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("jobs", [1, 3])
def test_a_continued_check_finds_and_repairs_all_damage(db, twice_indexed, jobs):
    table, layout = twice_indexed, layout_of(twice_indexed)
    for reports in (1, 4, 6, 9, 13):
        with db.begin() as txn:
            txn.delete(entry_of(table, PEOPLE[reports]).key)
            for entry in layout.entries(Person(20, 3), layout.encoded(20), (20,)):
                txn.put(entry.key, entry.value)
        stop = Interruption(reports)
        with pytest.raises(InterruptedError):
            table.check(db, batch=8, jobs=jobs, on_progress=stop)
        assert table.check(db, after=stop.position).found == 3
        assert continued(db, table, 4, jobs=jobs, repair=True).is_sound
        assert table.check(db).problems == []


def test_a_check_does_not_continue_at_a_key_of_something_else(db, people):
    with pytest.raises(InvalidArgument, match="is not a position from a check of table 'person'"):
        people.check(db, after=b"other")
    with pytest.raises(WrongType, match="after must be bytes"):
        people.check(db, after="ab")


def test_a_report_counts_all_problems_and_keeps_the_first_hundred(db, people):
    dangling = [entry_of(people, Person(number, 50)) for number in range(102)]
    db.run(lambda txn: txn.batch_put({entry.key: entry.value for entry in dangling}))
    report = people.check(db, batch=64)
    assert (report.entries, report.found, report.repaired, len(set(report.problems))) == (142, 102, 0, 100)


def test_a_continued_check_counts_what_follows_its_position(db, people):
    layout = layout_of(people)
    ((first_entry, _),), ((_, end_of_rows),) = layout.ranges("age"), layout.ranges(None)
    positions = [row_key_of(people, 29), first_entry, entry_of(people, PEOPLE[0]).key]
    reports = [people.check(db, after=after) for after in positions]
    assert [(one.rows, one.entries) for one in reports] == [(10, 40), (0, 40), (0, 39)]
    with pytest.raises(InvalidArgument, match="is not a position"):
        people.check(db, after=end_of_rows)


def test_a_covering_entry_that_cannot_be_read_is_wrong(db):
    table = Table("covered", Person, key="id", index=[Index("id", covering=["age"])])
    table.put(db, PEOPLE[3])
    entry = entry_of(table, PEOPLE[3])
    db.run(lambda txn: txn.put(entry.key, entry.value.replace(b"}", b"]")))
    assert [one.kind for one in table.check(db, repair=True).problems] == ["wrong"]
    assert db.snapshot().get(entry.key) == entry.value


def test_an_expired_row_need_not_fit_the_class():
    def logins(kind):
        row = dataclasses.make_dataclass("Login", [("id", int), ("device", kind), ("until", datetime)])
        return row, Table("login", row, key="id", expires="until")

    (old_row, old), (_, new) = logins(int | None), logins(int)
    with TransactionClient.connect("embedded://:memory:") as db:
        old.put_many(db, [old_row(year, None, datetime(year, 1, 1, tzinfo=UTC)) for year in (2000, 3000)])
        assert [(problem.kind, problem.row) for problem in new.check(db).problems] == [("unreadable", 3000)]
        assert new.sweep(db).changed == 1
        assert new.check(db).found == 1
