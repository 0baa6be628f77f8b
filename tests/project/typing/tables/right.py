"""Right uses of tables with generated types, which no checker may report."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal, assert_type
from uuid import uuid4

from google.protobuf.type_pb2 import Type

from pytikv import AsyncTransaction, Transaction
from pytikv.model import Column, Columns, Condition, Desc, Has, Ref, Select, Sum, Table

from . import declared
from .declared import Address, Box, Parcel, Point, TeamId, User, Visit, Wrapped
from .typed import UsersSelect, messages, odd, parcels, users, visits

# The annotations of programs that know no generated types.
table: Table[User] = users
query: Select[User] = users.select(age=3)
column: Column = users.c.age
all_columns: Columns = users.c
price: Column[Decimal] = parcels.c.price
reference = Ref(users)
assert_type(declared.users.c.age, Column)
assert_type(declared.users.select().values(declared.users.c.age), Select[Any])


def compare(column: Column, value: object) -> Condition:
    return (column > value) | (column == value) | column.in_([value]) | column.member.startswith("a")


def adults() -> UsersSelect:
    return users.select(users.c.age >= 18).order_by(Desc(users.c.age)).limit(3).where(lambda user: user.id % 2)


def paged[R](rows: Select[R]) -> Select[R]:
    return rows.limit(5)


def chosen_by_a_request(sort: str) -> Select[dict[str, Any]]:
    u, p = users.c, parcels.c
    order = {"age": u.age, "email": u.email, "login": u.email.lower()}
    rows = users.select()
    rows = rows.order_by(Desc(order[sort]))
    rows = paged(rows)
    assert_type(paged(users.select()), Select[User])
    shown = [p.codes, p.counts, p.to, p.at, p.price, p.state, p.size]
    return parcels.select().only(*shown)


def records_from_dicts(txn: Transaction) -> None:
    given = {"id": uuid4(), "when": datetime.now(UTC), "page": "https://example.com/", "seconds": {"value": 1}}
    visit = visits.put(txn, Visit.model_validate(given))
    visits.update(txn, visit.id, seconds={"value": 2})
    messages.put(txn, Type(name="a"))
    messages.update(txn, "a", source_context={"file_name": "b"})
    parcel = Parcel(b"", TeamId(1), 2, Parcel.State.OPEN, "small", Decimal(1), 1.0, 1, None, Point(1, 2), {}, Box(1))
    parcels.put(txn, parcel)
    parcels.update(txn, (1, 2), stops=[{"city": "Oslo", "name": "Ann", "length": 1}], earlier=["sent"])
    parcels.update(txn, (1, 2), stops=parcel.stops)


def conditions() -> list[Condition]:
    u, p = users.c, parcels.c
    return [
        u.score > 1,
        u.score == None,  # noqa: E711 (it builds a condition)
        u.age < u.score,
        u.age.between(1, u.id),
        u.id.in_(users.select().values(u.age)),
        u.domain.endswith(".org"),
        u.email.lower() == "a",
        u.email.casefold().startswith("a"),
        u.email.length() < u.age,
        u["age"] != 3,
        p.team == 1,
        p.state.in_([Parcel.State.OPEN, "sent"]),
        p.size.startswith("s"),
        p.label.startswith("s"),
        p.content.startswith(b"s"),
        p.price >= 0,
        p.weight > 1,
        p.number < p.weight,
        p.to.former.former.city == "Oslo",
        p.to["name"] == "Ann",
        p.to.length > 3,
        p.at == (1, 2),
        p.at.x > 0,
        p.settings.theme == "dark",
        p.inner.content > 0,
        p.anything["deep"] == 1,
        p.codes.contains("a"),
        p.codes == [],
        p.counts["a"] > 1,
        visits.c.when < datetime.now(UTC),
        visits.c.page == "https://example.com/",
        visits.c.seconds.value > 1,
        odd.c.until > date.today(),
        odd.c.größe > odd.c.int,
        messages.c.source_context.file_name == "a",
    ]


def blocking(txn: Transaction) -> None:
    assert_type(users.get(txn, 1), User | None)
    assert_type(users.by(txn, email="a"), User | None)
    assert_type(users.update(txn, key=1, age=users.c.age + 1, score=users.c.age), User | None)
    assert_type(users.select(age=1).returning().update(txn, score=None), list[User])
    assert_type(users.select(age=1).aggregate(txn, n=Sum(users.c.age)), dict[str, Any])
    assert_type(parcels.get_many(txn, [(TeamId(1), 2)]), list[Parcel | None])
    parcels.by(txn, codes="a")
    parcels.update(txn, (1, 2), state="sent", price=3, codes=parcels.c.codes + ["a"])  # noqa: RUF005 (a formula)
    visits.update(txn, uuid4(), when=visits.c.when + timedelta(1), undeclared=visits.title())
    odd.update(txn, "a", self=1, txn=2, fields=3)
    odd.select(key="a", self=1, conditions=2, Column=3).all(txn)
    messages.delete(txn, "a")

    rows, p = parcels.select(), parcels.c
    assert_type(rows.values(p.team), Select[TeamId])
    assert_type(rows.values(p.content), Select[bytes])
    assert_type(rows.values(p.state), Select[Parcel.State])
    assert_type(rows.values(p.size), Select[Literal["small", "large"]])
    assert_type(rows.values(p.to), Select[Address | None])
    assert_type(rows.values(p.inner), Select[Box[int]])
    assert_type(rows.values(p.counts), Select[dict[str, int]])
    assert_type(visits.select().values(visits.c.seconds), Select[Wrapped[int]])
    assert_type(odd.select().values(odd.c.until), Select[date])


async def asynchronous(txn: AsyncTransaction) -> None:
    assert_type(await users.get_for_update(txn, 1), User | None)
    assert_type(await users.by_for_update(txn, email="a"), User | None)
    assert_type(await users.update(txn, 1, age=3), User | None)
    assert_type(await adults().update(txn, age=3), int)
    assert_type(await parcels.select(Has(users)).with_related(users).one(txn), tuple[Parcel, User | None])
    assert_type(await users.select().with_children(parcels.select()).one(txn), tuple[User, list[Parcel]])
