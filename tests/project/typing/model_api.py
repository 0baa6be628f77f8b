"""Uses of tables for type checkers. `make type` checks this file without running it."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import Any, assert_type

import pydantic

import pytikv
from pytikv.model import Desc, Index, Page, RecordChange, RowExists, Sequence, Table, UniqueViolation
from pytikv.proto.metapb_pb2 import Region


@dataclass
class User:
    id: int
    email: str
    age: int = 0


class Airport(pydantic.BaseModel):
    iata: str
    country: str


users = Table("user", User, key="id", unique=["email"], index=["age", ("email", Desc("age"))])
airports = Table("airport", Airport, key="iata", index=[Index("country", covering=["iata"])], codec="msgpack")
regions = Table("region", Region, key=("id", Desc("start_key")))
assert_type(users, Table[User])
assert_type(airports, Table[Airport])
assert_type(regions, Table[Region])


def blocking(txn: pytikv.Transaction, snapshot: pytikv.Snapshot) -> None:
    assert_type(users.get(txn, 1001), User | None)
    assert_type(users.get(snapshot, 1001), User | None)
    assert_type(airports.get(txn, "LHR"), Airport | None)
    assert_type(regions.get(snapshot, (1, b"a")), Region | None)
    assert_type(users.get(txn, 1, fields=["age"]), dict[str, Any] | None)
    assert_type(users.get_many(txn, [1, 2]), list[User | None])
    assert_type(users.get_many(snapshot, [1, 2], fields=["age"]), list[dict[str, Any] | None])
    assert_type(users.get_for_update(txn, 1), User | None)
    assert_type(users.exists(snapshot, 1), bool)
    assert_type(users.by(txn, email="a@b"), User | None)
    assert_type(users.by_for_update(txn, email="a@b"), User | None)
    assert_type(users.select(age=3).reverse().limit(3).iter(txn), Iterator[User])
    assert_type(users.select(users.c.email.startswith("a"), lambda user: user.age > 3).iter(snapshot), Iterator[User])
    assert_type(users.select(age=3).first(snapshot), User | None)
    assert_type(users.select(age=3).count(txn), int)
    assert_type(users.select(users.c.age >= 18, (users.c.id == 1) | ~users.c.id.in_([2])).iter(txn), Iterator[User])
    assert_type(users.select(users.c.age != 3).first(txn), User | None)
    assert_type(users.select(users.c.age < 3).explain().index_name, str | None)
    page = users.select(age=3).limit(10).page(snapshot, None)
    assert_type(page, Page[User])
    assert_type(page.rows, list[User])
    assert_type(page.cursor, str | None)
    assert_type(users.put(txn, User(1, "a@b")), User)
    assert_type(users.put_many(txn, [User(1, "a@b")]), list[User])
    assert_type(users.insert(txn, User(1, "a@b")), User)
    assert_type(users.insert_many(txn, iter([User(1, "a@b")])), list[User])
    assert_type(users.update(txn, 1, age=3), User | None)
    assert_type(users.delete(txn, 1), bool)
    assert_type(users.delete_many(txn, {1, 2}), int)
    for user in users.select().iter(txn):
        assert_type(user, User)


async def asynchronous(txn: pytikv.AsyncTransaction, snapshot: pytikv.AsyncSnapshot) -> None:
    assert_type(await users.get(txn, 1001), User | None)
    assert_type(await users.get(snapshot, 1001), User | None)
    assert_type(await users.get(snapshot, 1, fields=["age"]), dict[str, Any] | None)
    assert_type(await users.get_many(txn, [1, 2]), list[User | None])
    assert_type(await users.get_for_update(txn, 1), User | None)
    assert_type(await users.exists(snapshot, 1), bool)
    assert_type(await users.by(txn, email="a@b"), User | None)
    assert_type(users.select(users.c.age >= 18).iter(snapshot), AsyncIterator[User])
    assert_type(await users.select(age=3).first(snapshot), User | None)
    assert_type(await users.select(age=3).count(txn), int)
    assert_type(await users.select(age=3).limit(10).page(snapshot), Page[User])
    assert_type(await users.put(txn, User(1, "a@b")), User)
    assert_type(await users.put_many(txn, [User(1, "a@b")]), list[User])
    assert_type(await users.insert(txn, User(1, "a@b")), User)
    assert_type(await users.update(txn, 1, age=3), User | None)
    assert_type(await users.delete(txn, 1), bool)
    assert_type(await users.delete_many(txn, [1, 2]), int)
    async for user in users.select().iter(txn):
        assert_type(user, User)


def watching(db: pytikv.TransactionClient) -> None:
    with users.watch(db, start_ts=1, keep="mailer") as changes:
        assert_type(next(changes).record, User | None)
        assert_type(changes.poll(), RecordChange[User] | None)
        changes.done(next(changes.transactions()))
    assert_type(next(db.watch()), pytikv.Change)


async def with_clients(db: pytikv.TransactionClient, async_db: pytikv.AsyncTransactionClient) -> None:
    assert_type(Table("user", User, key="id", ids=Sequence("user"), revision="age"), Table[User])
    assert_type(users.get(db, 1), User | None)
    assert_type(users.insert(db, User(1, "a@b")), User)
    assert_type(users.update(db, 1, key="a field"), User | None)
    assert_type(users.update(db, key=1, age=3), User | None)
    assert_type(await users.get(async_db, 1), User | None)
    assert_type(await users.put(async_db, User(1, "a@b")), User)
    users.get_for_update(db, 1)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]


async def watching_asynchronously(db: pytikv.AsyncTransactionClient) -> None:
    async with users.watch(db) as changes:
        async for txn in changes.transactions():
            assert_type(txn.changes[0].old_record, User | None)
            await changes.done(txn.changes[0])


def errors(taken: UniqueViolation, there: RowExists) -> None:
    assert_type(taken.table, str)
    assert_type(taken.index, str)
    assert_type(taken.value, tuple[Any, ...])
    assert_type(there.table, str)


def wrong(txn: pytikv.Transaction, snapshot: pytikv.Snapshot) -> None:
    users.put(txn, Airport(iata="LHR", country="GB"))  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    users.put(snapshot, User(1, "a"))  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    users.get("txn", 1)  # type: ignore[call-overload]  # pyright: ignore[reportCallIssue, reportArgumentType]
    Table("user", User)  # type: ignore[call-arg]  # pyright: ignore[reportCallIssue]
    Table("user", User, key=1)  # type: ignore[arg-type]  # pyright: ignore[reportArgumentType]
