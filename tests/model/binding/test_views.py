"""A class is a view of the stored schema, which governs its writes."""

import concurrent.futures
import dataclasses
import decimal
import multiprocessing
from typing import Annotated, Literal

import msgspec
import pydantic
import pytest

from pytikv.errors import TransactionAborted
from pytikv.model import (
    RowError,
    SchemaError,
    Table,
)
from pytikv.model.binding.binding import rows_of
from pytikv.model.bulk import load
from pytikv.model.migrations import AddField, AlterField, DropField, RenameField
from pytikv.model.migrations.steps.renames import DropName
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.storage.dispatch import in_client
from tests.model.binding.stores import (
    KINDS,
    change,
    create,
    dataclass,
    managed,
    stored,
    users,
)
from tests.support.cases import in_turn


def test_one_table_serves_stores_at_different_migrations(new_place):
    table = users(email=str, plan=(str, "pro"))
    with new_place().connect() as plain, new_place().connect() as same, new_place().connect() as renamed:
        create(same, table)
        change(renamed, managed(renamed, users(mail=str), {"mail": "old"}), RenameField("user", "mail", "email"))
        change(renamed, table, AddField("user", "plan", str, missing="free"))
        for db, name in 2 * [(plain, "email"), (same, "email"), (renamed, "mail")]:
            row = table.put(db, table.cls(id=2, email="new"))
            assert (table.get(db, 2), stored(db, table, 2)) == (row, {"id": 2, name: "new", "plan": "pro"})
        assert table.get(renamed, 1) == table.cls(id=1, email="old", plan="free")


@pytest.mark.parametrize(
    ("kind", "options"), in_turn(KINDS, [{}, {"keys": "text"}, {"codec": "msgpack", "compress": True}])
)
def test_flat_rows_get_their_stored_names_in_batches_and_loads(db, kind, options):
    options = options | {"prefix": repr(options).encode()}
    old = managed(
        db,
        users(dataclass, options | {"unique": ["mail"]}, mail=str, n=str, fax=str),
        {"mail": "1", "n": "", "fax": ""},
    )
    steps = RenameField("user", "mail", "email"), DropField("user", "n"), AddField("user", "n", int, missing=7)
    change(db, old, *steps, DropField("user", "fax", fill="none").announce)
    new = users(kind, options | {"unique": ["email"]}, email=str, n=(int, 0))
    rows = [new.cls(id=id, email=str(id) * 200) for id in range(2, 9)]
    new.put(db, rows[0])
    with db.batch() as writer:
        writer.put(new, rows[1])
    assert load(db, new, rows[2:], max_bytes=800).is_complete
    for row in rows:
        assert stored(db, old, row.id) == {"id": row.id, "mail": row.email, "n~2": 0, "fax": "none"}
        assert new.by(db, email=row.email) == row
    assert new.select().values("n").limit(2).all(db) == [new.get(db, 1).n, 0] == [7, 0]
    assert new.check(db).problems == []


def test_a_field_or_an_index_that_the_schema_lacks_is_an_error(db):
    old, rename = managed(db, users(mail=str, fax=(str, "")), {"mail": "a"}), RenameField("user", "mail", "email")
    reflected = Table.reflect(db, "user")
    change(db, old, rename)
    assert old.get(db, 1).mail == users(email=str).get(db, 1).email == reflected.get(db, 1)["mail"] == "a"
    change(db, old, DropName(rename), DropField("user", "fax"))
    wrong = {"renamed to 'email'": old, "was dropped": users(fax=(str, "")), "not in its schema": users(age=(int, 0))}
    wrong["index 'email'"] = users(dataclass, {"index": ["email"]}, email=str)
    for text, table in wrong.items():
        for call in (table.get, table.exists, table.delete):
            with pytest.raises(SchemaError, match=text):
                call(db, 1)
    with pytest.raises(SchemaError, match="reflect it again"):
        reflected.get(db, 1)


@pytest.mark.parametrize("was_managed", [True, False])
def test_a_commit_notices_a_new_schema(db, was_managed):
    table = users()
    if was_managed:
        create(db, table)
    txn = db.begin()
    table.put(txn, table.cls(id=1))
    if not was_managed:
        create(db, table)
    change(db, table, AddField("user", "plan", str, missing="free"))
    with pytest.raises(TransactionAborted):
        txn.commit()
    assert table.get(db, 1) is None


@pytest.mark.parametrize(
    ("narrow", "wide", "good", "bad"),
    [
        (int, int | None, 1, None),
        (Literal["a"], str, "a", "b"),
        (Annotated[int, msgspec.Meta(ge=0)], int, 0, -1),
        (set[int], list[int], [1], [1, 1]),
        (dict[str, list[int]], dict[str, list[int | str]], {"a": [1]}, {"a": ["1"]}),
        (Annotated[decimal.Decimal, pydantic.Field(max_digits=1)], decimal.Decimal, *map(decimal.Decimal, (1, 10))),
    ],
)
def test_a_wider_class_writes_only_what_the_schema_allows(db, narrow, wide, good, bad):
    create(db, users(value=narrow))
    script = users(value=wide)
    script.put(db, script.cls(id=1, value=good))
    for write in (lambda: script.put(db, script.cls(id=1, value=bad)), lambda: script.update(db, 1, value=bad)):
        with pytest.raises(RowError, match="stored schema allows") as caught:
            write()
        assert (caught.value.field, caught.value.key) == ("value", 1)


def test_a_new_value_waits_for_finish_and_a_tightening_binds_omitted_fields(db):
    old, step = (
        managed(db, users(state=Literal["a"] | None), {"state": None}),
        AlterField("user", "state", Literal["a", "b"]),
    )
    change(db, old, step.announce)
    new, script = users(state=Literal["a", "b"]), users()
    with pytest.raises(RowError, match="after pytikv schema finish"):
        new.put(db, new.cls(id=2, state="b"))
    change(db, old, step.enforce)
    with pytest.raises(RowError, match="state"):
        script.put(db, script.cls(id=2))
    assert new.update(db, 1, state="a").state == "a"


@pytest.mark.parametrize("groups", [{}, {"large": ["photo"]}])
def test_a_required_field_that_the_class_omits_needs_a_fill(db, groups):
    options = {"prefix": b"g" * len(groups), "codec": "msgpack"}
    old = managed(db, users(dataclass, options | {"groups": groups}, photo=bytes), {"photo": b"own"})
    new = users(dataclass, options)
    with pytest.raises(RowError, match="'photo' is required"):
        new.put(db, new.cls(id=2))
    change(db, old, DropField("user", "photo", fill=b"fill").announce)
    new.put_many(db, [new.cls(id=1), new.cls(id=2)])
    with db.batch() as writer:
        writer.put(new, new.cls(id=3))
    assert [row.photo for row in old.get_many(db, [1, 2, 3])] == [b"own", b"fill", b"fill"]


def test_an_omitted_group_stays_until_its_row_is_deleted(db):
    whole = managed(db, users(dataclass, {"groups": {"large": ["scan"]}}, n=(int, 0), scan=(str, "")), {"scan": "x"})
    script = users(n=int)
    script.put(db, script.cls(id=1, n=1))
    assert stored(db, whole, 1) == {"id": 1, "n": 1, "scan": "x"}
    script.delete(db, 1)
    assert stored(db, whole, 1) == {}


def test_a_validator_sees_that_a_row_lacks_a_field_whatever_else_has_changed(db):
    class User(pydantic.BaseModel):
        id: int
        name: str
        shown: str = ""

        @pydantic.model_validator(mode="before")
        @classmethod
        def _of_old_rows(cls, members):
            return {"shown": members["name"], **members}

    old = managed(db, users(nick=str), {"nick": "Ann"})
    change(db, old, AddField("user", "shown", str, missing=""), RenameField("user", "nick", "name"))
    assert Table("user", User, key="id").get(db, 1).shown == "Ann"


def test_extra_fields_show_omitted_fields_but_no_dropped_ones(db):
    class Open(pydantic.BaseModel, extra="allow"):
        id: int

    class Whole(Open):
        fax: str = "f"
        token: str = "t"

    whole, script, closed = (
        managed(db, Table("user", Whole, key="id"), {"pet": "cat"}),
        Table("user", Open, key="id"),
        users(),
    )
    change(db, whole, DropField("user", "fax"))
    closed.put(db, closed.cls(id=1))
    assert script.get(db, 1) == Open(id=1, pet="cat", token="t")
    with pytest.raises(RowError, match="token"):
        script.put(db, Open(id=1, token=5))
    script.put(db, Open(id=1, car="old"))
    assert stored(db, whole, 1) == {"id": 1, "token": "t", "car": "old"}
    script.put(db, Open(id=1, token="put"))
    assert stored(db, whole, 1) == {"id": 1, "token": "put"}
    script.update(db, 1, token="updated")
    assert stored(db, whole, 1) == {"id": 1, "token": "updated"}
    with pytest.raises(RowError, match="fax"):
        script.put(db, Open(id=1, fax="f"))


@dataclasses.dataclass
class Member:
    id: int
    email: str
    plan: str = "pro"


def _with_plan(member):
    return {"email": member.email + member.plan}


@pytest.mark.long
def test_a_watch_and_workers_show_the_schema(new_place, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    with new_place("served v2").connect() as db:
        old = managed(db, users(dataclass, {"prefix": b"w"}, mail=str), {"mail": "a"})
        change(db, old, RenameField("user", "mail", "email"), AddField("user", "plan", str, missing="free"))
        members = Table("user", Member, key="id", prefix=b"w")
        spawn = multiprocessing.get_context("spawn")
        with members.watch(db) as changes, concurrent.futures.ProcessPoolExecutor(1, spawn) as pool:
            members.select().allow_scan().backfill(db, _with_plan, executor=pool)
            assert members.check(db, executor=pool).rows == 1
            first = next(iter(changes))
            assert (first.old_record, first.record) == (Member(1, "a", "free"), Member(1, "afree", "free"))


def test_a_class_cannot_declare_a_field_whose_drop_has_begun(db):
    old = managed(db, users(fax=(str, "")), {"fax": "123"})
    change(db, old, DropField("user", "fax").enforce)
    with pytest.raises(SchemaError, match="'fax' was dropped"):
        old.get(db, 1)
    assert users().get(db, 1).id == 1


def test_a_write_under_the_schema_from_before_a_migration_is_aborted(db):
    table = managed(db, users(n=int))
    catalog = rows_of(schema_of(table)).catalog
    in_client(db, lambda client: client.run(catalog.write_plan))
    change(db, table, AddField("user", "plan", str, missing="free"))

    async def begin_to_write(txn):
        with pytest.raises(TransactionAborted, match="the schema of table 'user' changed"):
            await catalog.write_plan(txn)

    in_client(db, lambda client: client.run(begin_to_write))
