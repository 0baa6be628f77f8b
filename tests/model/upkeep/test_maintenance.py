"""Indexes and tables are built, checked, emptied and dropped in the embedded store."""

import asyncio
import dataclasses
import itertools
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import pytikv
from pytikv.codec.tuples import encode
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Desc, Index, RowError, SchemaError, Table, UniqueViolation
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.walk import Progress
from tests.support.cases import each_value
from tests.support.deployments import deploy
from tests.support.dropped_tables import drop_stored_table
from tests.support.earlier_tables import description_of, remove_schema
from tests.support.table_parts import encoded_key_of, index_range_of, key_ranges_of, layout_of, row_key_of, row_value_of

_prefixes = itertools.count()


@dataclasses.dataclass
class Person:
    id: int
    email: str | None
    age: int
    tags: list[str]


PEOPLE = [Person(at, f"e{at}", at % 3, ["x", "y"][: at % 3]) for at in range(30)]


@pytest.fixture(scope="module")
def db(new_module_place) -> Iterator[pytikv.TransactionClient]:
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        yield client


@pytest.fixture
def prefix() -> bytes:
    return b"%04d" % next(_prefixes)


def indexed(prefix: bytes, cls: Any = Person, **options: Any) -> Table[Any]:
    indexes: list[Any] = ["age", Index("tags", each="tags")]
    return Table("person", cls, key="id", unique=["email"], index=indexes, prefix=prefix, **options)


def filled(db: pytikv.TransactionClient, prefix: bytes, rows: list[Person] = PEOPLE) -> Table[Any]:
    """Return the table with indexes. Its rows were written by a program that did not have them."""
    plain = Table("person", Person, key="id", prefix=prefix)
    with db.begin() as txn:
        plain.put_many(txn, rows)
    del plain
    return indexed(prefix)


def entry(table: Table[Any], row: Person, name: str) -> Entry:
    return layout_of(table).entries(row, encoded_key_of(table, row), (row.id,), [name])[0]


# --- build ------------------------------------------------------------------------------------------------------------


def test_an_index_that_is_not_built_is_refused(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = filled(db, prefix)
    assert table.index_states(db) == {"email": "missing", "age": "missing", "tags": "missing"}
    with db.begin() as txn:
        for use in (
            lambda: table.select(age=1).all(txn),
            lambda: table.select().using("age").first(txn),
            lambda: table.select(table.c.tags.contains("x")).count(txn),
            lambda: table.select(age=1).limit(3).page(txn),
            lambda: table.by(txn, email="e1"),
        ):
            with pytest.raises(SchemaError, match=r"of table 'person' is missing, .* run table.build_index\(db, '"):
                use()
        assert table.get(txn, 3) == PEOPLE[3]
    seen: list[Progress] = []
    done = table.build_index(db, "age", batch=7, on_progress=seen.append)
    assert (done.rows, done.changed, done.position) == (30, 30, None)
    assert [one.rows for one in seen] == [7, 14, 21, 28, 30]
    assert table.build_index(db, "age") == Progress(0, 0, None)
    with db.begin() as txn:
        assert table.select(age=1).count(txn) == 10
    with pytest.raises(InvalidArgument, match="table 'person' has no index 'shoe': declare it first"):
        table.build_index(db, "shoe")
    with pytest.raises(WrongType, match="a transaction client"):
        table.build_index(3, "age")  # type: ignore[call-overload]


def test_moments_before_the_build_do_not_use_the_index(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = filled(db, prefix)
    before = db.current_timestamp()
    old = db.begin()
    table.build_index(db, "age")
    for reader in (old, db.snapshot(before)):
        with pytest.raises(SchemaError, match="built after this transaction or snapshot began: begin a new one"):
            table.select(age=1).count(reader)
    old.rollback()
    assert table.select(age=1).count(db.snapshot()) == 10


@pytest.mark.long(on_tikv=True)
def test_duplicates_stop_a_unique_build_until_they_are_corrected(db: pytikv.TransactionClient, prefix: bytes) -> None:
    rows = [*PEOPLE[:20], Person(20, "e3", 0, []), Person(21, "e20", 0, [])]
    table = filled(db, prefix, rows)
    for _ in range(2):
        with pytest.raises(UniqueViolation, match="already has a row with 'e3' in unique index 'email'"):
            table.build_index(db, "email", batch=4)
        assert table.index_states(db)["email"] == "missing"
    table.update(db, 20, age=9)  # the unique value does not change, and the entry belongs to the other row
    with pytest.raises(SchemaError, match="correct them with a declaration of the table that lacks this index"):
        table.put(db, Person(20, "e20x", 0, []))
    Table("person", Person, key="id", prefix=prefix).put(db, Person(20, "e20x", 0, []))
    table.build_index(db, "email", batch=4)
    assert table.index_states(db)["email"] == "ready"
    with db.begin() as txn:
        found = table.by(txn, email="e3")
        assert found is not None
        assert found.id == 3
    for name in ("age", "tags"):
        table.build_index(db, name)
    assert table.check(db).problems == []


@pytest.mark.parametrize("pessimistic", [False, True])
def test_deleting_a_duplicate_keeps_the_entry_of_the_other_row(
    db: pytikv.TransactionClient, prefix: bytes, pessimistic: bool
) -> None:
    table = filled(db, prefix, [Person(1, "a", 0, []), Person(2, "a", 0, [])])

    def stop(progress: Progress) -> None:
        raise InterruptedError

    with pytest.raises(InterruptedError):
        table.build_index(db, "email", batch=1, on_progress=stop)
    with db.begin(pessimistic=pessimistic) as txn:
        assert table.delete(txn, 2)
    assert table.build_index(db, "email").changed == 0
    with db.begin() as txn:
        assert table.by(txn, email="a") == Person(1, "a", 0, [])


# --- changed declarations ---------------------------------------------------------------------------------------------


CHANGES = {
    "unique": ({"index": ["email"]}, {"unique": ["email"]}),
    "not unique": ({"unique": ["email"]}, {"index": ["email"]}),
    "descending": ({"index": [Index("email")]}, {"index": [Index(Desc("email"), name="email")]}),
    "covers": ({"index": ["email"]}, {"index": [Index("email", covering=["age"])]}),
    "another field": (
        {"index": [Index("email", "id", name="email")]},
        {"index": [Index("email", "age", name="email")]},
    ),
}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("has_schema", [True, False])
def test_an_index_that_is_declared_otherwise_is_dropped_and_built_again(db, prefix, change, has_schema):
    """The old entries would be wrong: a query would miss rows, and a unique index would accept duplicates."""
    before, after = CHANGES[change]
    older = Table("person", Person, key="id", prefix=prefix, **before)
    older.put_many(db, PEOPLE)
    if not has_schema:
        remove_schema(db, older, description_of(older))
    del older
    table = Table("person", Person, key="id", prefix=prefix, **after)
    for use in (table.select().using("email").first, lambda db: table.build_index(db, "email")):
        with pytest.raises(SchemaError, match=r"index 'email' .*(is declared differently|its declaration changed)"):
            use(db)
    plain = Table("person", Person, key="id", prefix=prefix)
    plain.drop_index(db, "email")
    plain.put(db, dataclasses.replace(PEOPLE[1], id=30, email="new"))
    plain.delete(db, 0)

    def stop(progress: Progress) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        table.build_index(db, "email", batch=5, on_progress=stop)
    assert table.build_index(db, "email", batch=5).rows == 25
    report = table.check(db)
    assert (report.problems, report.rows, report.entries, report.skipped) == ([], 30, 30, [])
    low, high = index_range_of(table, "email")
    with db.begin() as txn:
        assert len(list(txn.scan(low, high))) == 30
        assert {row.id for row in table.select().using("email").iter(txn)} == set(range(1, 31))


@pytest.mark.long(on_tikv=True)
def test_rows_that_both_releases_wrote_before_the_build(db: pytikv.TransactionClient, prefix: bytes) -> None:
    """The older program does not know the new index, so it leaves the entries of the newer one behind."""
    filled(db, prefix)
    newer = Table("person", Person, key="id", prefix=prefix, index=["age", Index("tags", each="tags")])
    changed = [dataclasses.replace(row, email=f"n{row.id}", age=7, tags=["new"]) for row in PEOPLE]
    with db.begin() as txn:
        newer.put_many(txn, changed)
    del newer
    older = Table("person", Person, key="id", prefix=prefix)
    with db.begin() as txn:
        older.put_many(txn, PEOPLE[:10])
        older.delete_many(txn, range(10, 20))
    del older
    newer = indexed(prefix)
    for name in ("email", "age", "tags"):
        newer.build_index(db, name, batch=7)
    with db.begin() as txn:
        newer.put(txn, Person(40, "n4", 0, []))  # row 4 gave it up, and row 15 does not exist any more
        newer.update(txn, 40, email="n15")
        with pytest.raises(UniqueViolation, match="'n25' in unique index 'email'"):
            newer.update(txn, 40, email="n25")
    assert newer.check(db).problems == []
    with db.begin() as txn:
        assert (newer.select(age=7).count(txn), newer.select(newer.c.tags.contains("new")).count(txn)) == (10, 10)
        newer.insert(txn, Person(50, "n5", 1, []))


def test_a_rename_keeps_the_entries(db, prefix, migrations):
    @dataclasses.dataclass
    class Renamed:
        id: int
        mail: str | None
        age: int
        tags: list[str]

    older = Table("person", Person, key="id", index=["age", Index("email", name="mail")], prefix=prefix)
    older.put_many(db, PEOPLE)
    deploy(db, migrations, [older])
    entries = list(db.snapshot().scan(*index_range_of(older, "mail")))
    del older
    table = Table("person", Renamed, key="id", index=["age", "mail"], prefix=prefix)
    deploy(db, migrations, [table], renames={"person.email": "mail"})
    assert (table.select(age=1).count(db), table.select(mail="e7").values("id").all(db)) == (10, [7])
    assert list(db.snapshot().scan(*index_range_of(table, "mail"))) == entries


def test_a_unique_index_is_replaced_without_a_pause(db: pytikv.TransactionClient, prefix: bytes) -> None:
    older = Table("person", Person, key="id", unique=["email"], prefix=prefix)
    with db.begin() as txn:
        older.put_many(txn, PEOPLE)
    del older
    both = [Index("email", covering=["age"], name="email2"), "email"]
    table = Table("person", Person, key="id", unique=both, prefix=prefix)
    with db.begin() as txn:
        assert table.by(txn, email="e5") == PEOPLE[5]
    table.build_index(db, "email2")
    del table
    table = Table("person", Person, key="id", unique=both[:1], prefix=prefix)
    table.drop_index(db, "email")
    with db.begin() as txn:
        assert table.by(txn, email="e5") == PEOPLE[5]
    assert table.check(db).problems == []


def test_a_dropped_table_takes_any_declaration(db: pytikv.TransactionClient, prefix: bytes) -> None:
    older = Table("person", Person, key="id", index=["email"], prefix=prefix)
    with db.begin() as txn:
        older.put_many(txn, PEOPLE)
    drop_stored_table(db, older)
    del older
    table = Table("person", Person, key="email", unique=["id"], index=["email"], shards=4, prefix=prefix)
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
        assert table.by(txn, id=4) == PEOPLE[4]
    assert table.check(db).problems == []


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"key": "id", "shards": 8}, "shards: none, now 8"),
        ({"key": Desc("id")}, "fields: id, now -id"),
        ({"key": "email"}, "fields: id, now email"),
    ],
)
@pytest.mark.parametrize("has_schema", [True, False])
def test_rows_that_would_not_be_found(db, prefix, options, says, has_schema):
    older = Table("person", Person, key="id", index=["age"], prefix=prefix)
    with db.begin() as txn:
        older.put_many(txn, PEOPLE)
    if not has_schema:
        remove_schema(db, older)
    del older
    table = Table("person", Person, index=["age"], prefix=prefix, **options)
    uses: list[Callable[[Any], Any]] = [
        lambda txn: table.put(txn, PEOPLE[0]),
        lambda txn: table.select(age=1).first(txn),
        lambda txn: table.build_index(db, "age"),
        lambda txn: table.check(db),
    ]
    text = (
        "Declare the table as it is stored"
        if has_schema
        else rf"another key or other shards \({says}\): declare it as before"
    )
    for use in uses:
        with pytest.raises(SchemaError, match=text):
            use(db)


def test_text_indexes_are_dropped(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = Table("person", Person, key="id", unique=["email"], index=["age"], keys="text", prefix=prefix)
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
    del table
    fewer = Table("person", Person, key="id", index=["age"], keys="text", prefix=prefix)
    assert fewer.drop_index(db, "email").changed == 30
    assert fewer.check(db).entries == 30
    with pytest.raises(SchemaError, match="text keys cannot distinguish index 'age_x' from 'age'"):
        fewer.drop_index(db, "age_x")


# --- check ------------------------------------------------------------------------------------------------------------


def damaged(db: pytikv.TransactionClient, prefix: bytes) -> Table[Any]:
    table = indexed(prefix)
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
    with db.begin() as txn:
        txn.delete(entry(table, PEOPLE[1], "age").key)  # missing
        txn.delete(entry(table, PEOPLE[2], "email").key)  # missing, unique
        txn.put(entry(table, PEOPLE[4], "tags").key, b"\x01" + encode((None, b"more")))  # wrong
        txn.put(entry(table, PEOPLE[5], "email").key, b"\x01" + encode(((99,),)))  # wrong: the row does not exist
        txn.put(
            entry(table, PEOPLE[7], "email").key, b"\x01" + encode(((8,),))
        )  # wrong: the row does not have the value
        txn.put(entry(table, PEOPLE[10], "email").key, b"\x01\xfa")  # wrong: not a tuple
        txn.put(entry(table, dataclasses.replace(PEOPLE[11], age=50), "age").key, b"\x01\x00")  # dangling
        txn.put(entry(table, Person(77, "zz", 1, []), "email").key, b"\x01" + encode(((77,),)))  # dangling, unique
        txn.put(entry(table, Person(78, None, 1, []), "email").key, b"\x01\x00")  # dangling, None in a unique index
        txn.delete(row_key_of(table, 29))  # the row is deleted, so 4 entries are dangling
    return table


KINDS = [("missing", 2), ("wrong", 4), ("dangling", 3 + 4)]


@pytest.mark.long(on_tikv=True)
def test_all_damage_is_found_and_repaired(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = damaged(db, prefix)
    report = table.check(db, batch=5)
    assert {kind: sum(one.kind == kind for one in report.problems) for kind, _ in KINDS} == dict(KINDS)
    assert (report.rows, report.found, report.repaired, report.is_sound) == (29, 13, 0, False)
    seen: list[Progress] = []
    mended = table.check(db, repair=True, batch=4, on_progress=seen.append)
    assert (mended.found, mended.repaired, mended.is_sound) == (13, 13, True)
    assert seen[-1].changed == 13
    after = table.check(db)
    assert (after.found, after.entries, after.skipped) == (0, 29 * 2 + sum(len(one.tags) for one in PEOPLE[:29]), [])


def test_two_rows_with_one_value_cannot_be_repaired(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = filled(db, prefix, PEOPLE[:5])
    for name in ("email", "age", "tags"):
        table.build_index(db, name)
    with db.begin() as txn:  # like a program that does not know the index
        row = dataclasses.replace(PEOPLE[4], email="e2")
        txn.put(row_key_of(table, 4), row_value_of(table, row))
    report = table.check(db, repair=True)
    assert sorted((one.kind, one.index) for one in report.problems) == [("dangling", "email"), ("duplicate", "email")]
    assert (report.found, report.repaired, report.is_sound) == (2, 1, False)
    with db.begin() as txn:
        assert table.by(txn, email="e2") == PEOPLE[2]


def test_indexes_that_are_not_built_are_skipped(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = filled(db, prefix)
    table.build_index(db, "age")
    report = table.check(db, repair=True)
    assert (report.skipped, report.found, report.entries) == (["email", "tags"], 0, 30)


# --- truncate and drop ---


def test_truncate_and_drop(db: pytikv.TransactionClient, prefix: bytes) -> None:
    table = indexed(prefix)
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
    with pytest.raises(
        InvalidArgument, match="table 'person' still declares index 'age': remove it from the declaration"
    ):
        table.drop_index(db, "age")
    del table
    fewer = Table("person", Person, key="id", unique=["email"], index=[Index("tags", each="tags")], prefix=prefix)
    for _ in range(2):
        with db.begin() as txn:
            assert fewer.by(txn, email="e5") == PEOPLE[5]
    assert fewer.drop_index(db, "age", batch=8).changed == 30
    assert fewer.drop_index(db, "age").changed == 0
    with db.begin() as txn:
        fewer.put(txn, Person(31, "e31", 7, []))
    del fewer
    again = indexed(prefix)
    assert again.index_states(db) == {"email": "ready", "age": "ready", "tags": "ready"} | {"age": "missing"}
    again.build_index(db, "age")
    with db.begin() as txn:
        assert again.select(age=7).count(txn) == 1
    seen: list[Progress] = []
    assert again.truncate(db, batch=10, on_progress=seen.append).changed == 31
    assert [one.rows for one in seen] == [10, 20, 30, 31]
    with db.begin() as txn:
        left = [key for low, high in key_ranges_of(again) for key, _ in txn.scan(low, high)]
        assert left == []
        again.insert(txn, PEOPLE[1])
        assert again.by(txn, email="e1") == PEOPLE[1]


@each_value(
    pytest.mark.parametrize("shards", [0, 3]),
    pytest.mark.parametrize(
        ("query", "batch", "goes"),
        [
            (lambda t: t.select(t.c.age < 2), 100, lambda row: row.age < 2),
            (lambda t: t.select(t.c.tags.contains("x") | t.c.tags.contains("y")), 3, lambda row: row.tags),
            (lambda t: t.select(email="e7"), 100, lambda row: row.id == 7),
            (lambda t: t.select(lambda row: row.id > 9, age=1), 2, lambda row: row.age == 1 and row.id > 9),
            (lambda t: t.select(t.c.id >= 5, t.c.id < 20, age=2), 1, lambda row: 5 <= row.id < 20 and row.age == 2),
            (lambda t: t.select(t.c.age >= 0).using("age"), 7, lambda row: True),
            (lambda t: t.select(age=9), 100, lambda row: False),
        ],
    ),
)
def test_rows_of_a_query_are_deleted(db, prefix, shards, query, batch, goes):
    table = Table(
        "person",
        Person,
        key=("age", Desc("id")),
        unique=["email"],
        index=["id", "age", Index("tags", each="tags")],
        shards=shards,
        prefix=prefix,
    )
    with db.begin() as txn:
        table.put_many(txn, PEOPLE)
    seen: list[Progress] = []
    left = [row for row in PEOPLE if not goes(row)]
    done = query(table).delete_in_steps(db, batch=batch, on_progress=seen.append)
    assert (done.changed, done.position) == (30 - len(left), None)
    assert seen[-1] == done
    assert sorted(table.select().iter(db.snapshot()), key=lambda row: row.id) == left
    assert table.check(db).problems == []
    with pytest.raises(RowError, match="needs a condition"):
        table.select().delete_in_steps(db)


def test_asyncio(new_place, prefix: bytes) -> None:
    async def run() -> list[Any]:
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            plain = Table("person", Person, key="id", prefix=prefix)
            async with db.begin() as txn:
                await plain.put_many(txn, PEOPLE)
            del plain
            table = indexed(prefix)
            done = await table.build_index(db, "email", batch=9)
            report = await table.check(db)
            states = await table.index_states(db)
            deleted = await table.select(email="e4").delete_in_steps(db)
            emptied = await table.truncate(db)
            return [done.rows, report.rows, states["email"], deleted.changed, emptied.changed]

    assert asyncio.run(run()) == [30, 30, "ready", 1, 29]
