"""`upsert` inserts a record or else updates its row, under all the rules of both writes."""

import asyncio
import contextlib
import dataclasses
import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pydantic
import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

import pytikv
from pytikv.client.txn.for_tables.access import core_of
from pytikv.model import (
    Index,
    Ref,
    ReferenceViolation,
    RowError,
    RowExists,
    SchemaError,
    Sequence,
    StaleRow,
    Table,
    UniqueViolation,
    columns,
)
from tests.model.queries.conftest import db, new_prefix
from tests.model.rows.visits import PAST, Visit, visits_table
from tests.support.round_trips import User, filled, simulate, trips_of
from tests.support.txn_modes import every_mode

__all__ = ["db", "new_prefix"]


def test_a_record_is_inserted_or_its_row_is_changed(driver):
    db, do = driver.db, driver.do
    visits = visits_table(b"", ids=Sequence("visit"), revision="revision", updated="at")
    one_more = {"n": visits.c.n + 1}
    first = do(visits.upsert(db, Visit(None, "/"), by="path", update=one_more))
    assert (first.id, first.n, first.revision) == (1, 1, 1)
    second = do(visits.upsert(db, Visit(None, "/", note="unused"), by=["path"], update=one_more))
    assert (second.id, second.n, second.note, second.revision) == (1, 2, "", 2)
    assert second.at >= first.at
    named = do(visits.upsert(db, Visit(1, "/other", 9, "named"), update=["note"]))
    assert (named.path, named.n, named.note, named.revision) == ("/", 2, "named", 3)
    assert do(visits.upsert(db, Visit(None, "/", 9), by="path", update=[])) == named == do(visits.get(db, 1))
    with pytest.raises(pytikv.InvalidArgument, match="by= needs update="):
        visits.upsert(db, Visit(77, "/", 9), by="path")
    with pytest.raises(pytikv.WrongType, match="by= takes the names of fields"):
        visits.upsert(db, Visit(77, "/other", 9), by={"path": "/"}, update=["n"])
    whole = do(visits.upsert(db, Visit(1, "/", 9)))
    assert (whole.id, whole.n, whole.note, whole.revision) == (1, 9, "", 4)
    # The updates have taken no ids.
    assert do(visits.upsert(db, Visit(None, "/new"))).id == 2
    with pytest.raises(StaleRow):
        do(visits.put(db, first))
    assert not do(visits.check(db)).problems


@pytest.mark.parametrize("pessimistic", [False, True])
@pytest.mark.parametrize("options", [{}, {"keys": "text"}, {"shards": 3, "groups": {"note": ["note"]}}], ids=str)
def test_upserts_agree_with_sqlite(db, new_prefix, options, pessimistic):
    visits, rng = visits_table(b"t" + new_prefix(), **options), random.Random(5)
    changes = [
        ({"n": visits.c.n + 1}, "n = n + 1"),
        (["note", "code"], "note = excluded.note, code = excluded.code"),
        (
            ["path", "n", "note", "code"],
            "path = excluded.path, n = excluded.n, note = excluded.note, code = excluded.code",
        ),
        ([], "id = id"),
    ]
    with contextlib.closing(sqlite3.connect(":memory:")) as sql, db.begin(pessimistic=pessimistic) as txn:
        sql.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, path UNIQUE, n, note, code UNIQUE)")
        for step in range(60):
            values = (rng.randrange(9), f"p{rng.randrange(9)}", step, f"s{step}", rng.choice([None, None, 1, 2]))
            by, (update, assignments) = rng.choice(["id", "path"]), rng.choice(changes)
            statement = f"INSERT INTO t VALUES (?, ?, ?, ?, ?) ON CONFLICT ({by}) DO UPDATE SET {assignments}"
            try:
                (wanted,) = sql.execute(f"{statement} RETURNING *", values).fetchall()
            except sqlite3.IntegrityError:
                with pytest.raises((RowExists, UniqueViolation)):
                    visits.upsert(txn, Visit(*values), by=by, update=update)
            else:
                assert visits.upsert(txn, Visit(*values), by=by, update=update) == Visit(*wanted)
        rows = {row[0]: Visit(*row) for row in sql.execute("SELECT * FROM t")}
    assert {visit.id: visit for visit in visits.select().all(db)} == rows
    assert not visits.check(db).problems


RACES = {
    "key": lambda number: (Visit(1, "/"), None),
    "index": lambda number: (Visit(number, "/"), "path"),
    "index and ids": lambda number: (Visit(None, "/", code=1), "path"),
    "both": lambda number: (Visit(1, "/"), "path" if number % 2 else None),
}


@pytest.mark.long
@every_mode
def test_racing_upserts_give_one_row_and_lose_no_increment(options):
    async def race(db, rt, name):
        visits = visits_table(name.encode(), ids=Sequence("visit"))
        await visits.delete(db, (await visits.insert(db, Visit(None, None))).id)

        async def count(number):
            record, by = RACES[name](number)
            # Later calls begin while the first one is between its reads and its commit.
            await rt.sleep(number * 0.00013)
            update = {"n": visits.c.n + 1}
            return await db.run(lambda txn: visits.upsert(txn, record, by=by, update=update), attempts=100, **options)

        returned = await rt.gather(*map(count, range(6)))
        assert sorted(visit.n for visit in returned) == [1, 2, 3, 4, 5, 6], name
        assert await visits.select().values("n").all(db) == [6], name

    async def work(db, rt):
        for name in RACES:
            await race(db, rt, name)

    simulate(work)


@pytest.mark.parametrize("by", ["id", "path"])
def test_threads_that_pass_the_client_lose_no_increment(db, new_prefix, by):
    visits = visits_table(new_prefix())
    with ThreadPoolExecutor(3) as pool:
        found = pool.map(lambda _: visits.upsert(db, Visit(1, "/"), by=by, update={"n": visits.c.n + 1}).n, range(9))
        assert sorted(found) == list(range(1, 10))


@pytest.mark.parametrize("is_moved", [False, True])
def test_read_committed_conflicts_with_a_write_between_its_reads(db, new_prefix, monkeypatch, is_moved):
    visits = visits_table(new_prefix(), ids=Sequence("visit"))
    visits.insert(db, Visit(50, "/" if is_moved else "/other"))
    read, rivals = pytikv.AsyncTransaction.batch_get, []

    async def then_a_rival_writes(txn, keys):
        found = await read(txn, keys)
        if rivals:
            rival = rivals.pop()
            await visits.put_many(rival, [Visit(50, "/other"), Visit(51, "/")])
        return found

    monkeypatch.setattr(pytikv.AsyncTransaction, "batch_get", then_a_rival_writes)
    rivals.append(core_of(db))
    update = {"n": visits.c.n + 1}
    txn = db.begin(isolation="RC")
    if is_moved:
        # The row has lost the entry, and the insert finds it taken by another one.
        with pytest.raises(pytikv.WriteConflict, match="upsert has changed no row"):
            visits.upsert(txn, Visit(None, "/"), by="path", update=update)
        txn.rollback()
    else:
        visits.upsert(txn, Visit(None, "/"), by="path", update=update)
        with pytest.raises(pytikv.WriteConflict):
            txn.commit()
    visits.upsert(db, Visit(None, "/"), by="path", update=update)
    assert visits.select().order_by("id").all(db) == [Visit(50, "/other"), Visit(51, "/", 2)]


@pytest.mark.parametrize("by", ["id", "path"])
@pytest.mark.parametrize("update", [["n"], []])
def test_an_expired_row_counts_as_missing(db, new_prefix, by, update):
    visits = visits_table(new_prefix(), expires="until")
    visits.insert(db, Visit(1, "/", 9, until=PAST))
    record = Visit(1 if by == "id" else 2, "/")
    assert visits.upsert(db, record, by=by, update=update) == record
    assert visits.select().all(db) == [record]
    assert not visits.check(db).problems


def test_both_writes_keep_references(db, new_prefix):
    prefix = new_prefix()
    parents = Table("parent", Visit, key="id", prefix=prefix)
    visits = visits_table(prefix, refs={"n": Ref(parents)})
    parents.insert(db, Visit(1, None))
    with pytest.raises(ReferenceViolation):
        visits.upsert(db, Visit(1, "/", 2))
    visits.upsert(db, Visit(1, "/", 1))
    with pytest.raises(ReferenceViolation):
        visits.upsert(db, Visit(2, "/", 2), by="path", update=["n"])
    # The parent of a record that is not inserted does not matter.
    assert visits.upsert(db, Visit(1, "/", 2, "new"), update=["note"]) == Visit(1, "/", 1, "new")


class Struct(msgspec.Struct):
    id: int
    name: str


class Model(pydantic.BaseModel, extra="allow"):
    id: int
    name: str


@pytest.mark.parametrize(("cls", "extras"), [(Struct, {}), (Model, {"colour": "red"})])
def test_other_kinds_of_records(db, new_prefix, cls, extras):
    table = Table("named", cls, key="id", prefix=new_prefix())
    table.upsert(db, cls(id=1, name="a"))
    record = cls(id=1, name="b", **extras)
    assert table.upsert(db, record) == record == table.get(db, 1)
    assert table.upsert(db, record, update={"name": table.c.name + "c", "id": 1}).name == "bc"


def test_a_message_replaces_lists_nested_messages_and_unset_fields(db, new_prefix):
    fields = Table("field", FieldDescriptorProto, key="number", unique=["name"], prefix=new_prefix())
    fields.upsert(db, FieldDescriptorProto(number=1, name="a", json_name="set", options={"packed": True}))
    record = FieldDescriptorProto(number=1, name="a", type_name="new", options={"lazy": True})
    assert fields.upsert(db, record) == record == fields.get(db, 1)
    files = Table("file", FileDescriptorProto, key="name", prefix=new_prefix())
    files.upsert(db, FileDescriptorProto(name="a", dependency=["x"], options={"java_package": "old"}))
    record = FileDescriptorProto(name="a", dependency=["y", "z"], message_type=[{"name": "M"}])
    assert files.upsert(db, record) == record == files.get(db, "a")


BAD_CALLS = [
    ({"update": "n"}, pytikv.WrongType, "update must be a list"),
    ({"update": ["nope"]}, RowError, "no field 'nope'"),
    ({"update": {"nope": 1}}, RowError, "no field 'nope'"),
    ({"update": {1: 1}}, RowError, "no field 1"),
    ({"update": {"n": "text"}}, RowError, "'n'"),
    ({"update": ["revision"]}, RowError, "is the revision"),
    ({"update": {"at": PAST}}, RowError, "the table sets itself"),
    ({"by": "n"}, RowError, "no unique index over n"),
    ({"by": []}, RowError, "no unique index over no fields"),
    ({"by": [1]}, pytikv.WrongType, "by takes the names"),
    ({"by": "code"}, RowError, "is None, which any number"),
    ({"by": "note"}, RowError, "partial index"),
    ({"record": "text"}, RowError, "stores records of class Visit"),
    ({"record": Visit(1, "/", "text"), "update": []}, RowError, "must be int"),
]


@pytest.mark.parametrize("exists", [False, True])
def test_a_bad_call_is_refused_whether_the_row_exists_or_not(db, new_prefix, exists):
    unique = ["path", "code", Index("note", where=columns(Visit).n > 5)]
    visits = visits_table(new_prefix(), unique=unique, revision="revision", updated="at")
    before = visits.put_many(db, [Visit(1, "/")] if exists else [])
    for arguments, error, text in BAD_CALLS:
        with pytest.raises(error, match=text):
            visits.upsert(db, **{"record": Visit(1, "/"), "update": ["n"], **arguments})
    with pytest.raises(RowError, match="is the revision"):
        visits.upsert(db, Visit(1, "/"), update={"revision": visits.c.n})
    assert visits.select().all(db) == before


def test_an_index_that_is_not_built_cannot_find_the_row(db, new_prefix):
    prefix = new_prefix()
    visits_table(prefix, unique=[]).insert(db, Visit(1, "/"))
    with pytest.raises(SchemaError, match="path"):
        visits_table(prefix).upsert(db, Visit(2, "/"), by="path", update=[])


def test_a_key_that_nobody_has_set_finds_no_row_to_change(db, new_prefix):
    line = dataclasses.make_dataclass("Line", [("order", int), ("text", str), ("id", int | None, None)])
    lines = Table("line", line, key=("order", "id"), prefix=new_prefix())
    lines.upsert(db, line(1, "first"))
    with pytest.raises(RowError, match="still has its default None"):
        lines.upsert(db, line(1, "second"))


def test_tasks_that_share_a_transaction_lose_nothing():
    visits = visits_table(b"")

    async def main():
        async with await pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            async with db.begin() as txn:
                calls = [visits.upsert(txn, Visit(1, "/"), update={"n": visits.c.n + 1}) for _ in range(4)]
                await asyncio.gather(*calls)
                has_read, has_written = asyncio.Event(), asyncio.Event()

                async def replace():
                    assert await visits.get(txn, 2) is None
                    has_read.set()
                    await has_written.wait()
                    with pytest.raises(pytikv.InvalidArgument, match="would lose that change"):
                        await visits.put(txn, Visit(2, "/put"))

                async def upsert():
                    await has_read.wait()
                    await visits.upsert(txn, Visit(2, "/upsert"), update=[])
                    has_written.set()

                await asyncio.gather(replace(), upsert())
            return await visits.get_many(db, [1, 2])

    assert asyncio.run(main()) == [Visit(1, "/", 4), Visit(2, "/upsert")]


@pytest.mark.parametrize("kind", ["plain", "everything"])
def test_the_round_trips(kind):
    async def work(db, rt):
        users = await filled(db, kind, rows=20, cities=10)
        more = {"visits": users.c.visits + 1}
        calls = {
            "insert by key": lambda: users.upsert(db, User(900, "new", 1), update=more),
            "update by key": lambda: users.upsert(db, User(900, "new", 1), update=more),
            "replace by key": lambda: users.upsert(db, User(900, "newer", 2)),
            "insert by index": lambda: users.upsert(db, User(901, "other", 1), by="email", update=more),
            "insert by index with an id": lambda: users.upsert(db, User(None, "third", 1), by="email", update=more),
            "update by index": lambda: users.upsert(db, User(None, "u3", 1), by="email", update=more),
            "update_many": lambda: users.update_many(db, {id: {"email": f"e{id}", **more} for id in range(1, 9)}),
            "returning update": lambda: users.select(id=4).returning().update(db, **more),
            "returning delete": lambda: users.select(id=4).returning().delete(db),
        }
        return {name: await trips_of(rt, call()) for name, call in calls.items()}

    trips = simulate(work)
    assert {name: count for name, count in trips.items() if count != 3} == {
        "insert by index with an id": 4,
        "update by index": 4,
    }
