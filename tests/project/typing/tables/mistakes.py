"""Mistakes that the checkers must report. An ignore comment that a checker does not need fails `make type`."""

# Which rule reports a mistake depends on the checker's version, and does not matter.
# ruff: noqa: PGH003

from pytikv import AsyncTransaction, Transaction
from pytikv.model import Sum

from .typed import messages, odd, parcels, users, visits


def everyday(txn: Transaction) -> None:
    users.select(emial="a")  # type: ignore  # pyright: ignore
    users.select(users.c.agee > 3)  # type: ignore  # pyright: ignore
    users.update(txn, 1, agee=3)  # type: ignore  # pyright: ignore
    users.select().order_by(users.c.agee)  # type: ignore  # pyright: ignore
    users.select().values(users.c.emial)  # type: ignore  # pyright: ignore
    users.select(users.c.age > "3")  # type: ignore  # pyright: ignore
    users.update(txn, 1, age="3")  # type: ignore  # pyright: ignore
    users.get(txn, "1")  # type: ignore  # pyright: ignore
    users.put(txn, {"id": 1})  # type: ignore  # pyright: ignore
    print(users.get(txn, 9).email)  # type: ignore  # pyright: ignore
    users.select().values(users.c.age).one(txn).upper()  # type: ignore  # pyright: ignore


async def everyday_without_await(txn: AsyncTransaction) -> None:
    users.delete(txn, 1)  # type: ignore  # pyright: ignore
    print(users.select(id=1).one(txn).email)  # type: ignore  # pyright: ignore


def everyday_but_unnoticed(txn: Transaction) -> None:
    """No annotation can derive the keys of a dict from the arguments of a call."""
    users.select().only(users.c.id, users.c.age).one(txn)["age"].upper()
    users.select().aggregate(txn, n=Sum(users.c.age))["n"].upper()


def in_conditions() -> None:
    users.select(age="3")  # type: ignore  # pyright: ignore
    users.select(users.c.age == "3")  # type: ignore  # pyright: ignore
    users.select(users.c.age != "3")  # type: ignore  # pyright: ignore
    users.select(users.c.age < users.c.email)  # type: ignore  # pyright: ignore
    users.select(users.c.email.length() > "3")  # type: ignore  # pyright: ignore
    users.select(users.c.email.lower() == 3)  # type: ignore  # pyright: ignore
    users.c.age.in_(["3"])  # type: ignore  # pyright: ignore
    users.c.age.between(1, "3")  # type: ignore  # pyright: ignore
    users.c.age.startswith("3")  # type: ignore  # pyright: ignore
    parcels.select(state="snet")  # type: ignore  # pyright: ignore
    parcels.select(parcels.c.size == "smal")  # type: ignore  # pyright: ignore
    parcels.select(parcels.c.price > 0.1)  # type: ignore  # pyright: ignore
    parcels.select(parcels.c.to.former.ctiy == "Oslo")  # type: ignore  # pyright: ignore
    parcels.select(parcels.c.to.name > 3)  # type: ignore  # pyright: ignore
    parcels.select(parcels.c.inner.content > "3")  # type: ignore  # pyright: ignore
    parcels.c.codes.contains(3)  # type: ignore  # pyright: ignore
    visits.select(visits.c.when > "today")  # type: ignore  # pyright: ignore
    odd.select(until=3)  # type: ignore  # pyright: ignore
    messages.select(messages.c.source_context.file_name > 3)  # type: ignore  # pyright: ignore


def in_keys_and_changes(txn: Transaction) -> None:
    users.by(txn, emial="a")  # type: ignore  # pyright: ignore
    users.get_many(txn, ["1"])  # type: ignore  # pyright: ignore
    users.delete(txn, "1")  # type: ignore  # pyright: ignore
    users.update(txn, 1, age=None)  # type: ignore  # pyright: ignore
    users.update(txn, 1, domain="a")  # type: ignore  # pyright: ignore
    users.update(txn, 1, age=users.c.email)  # type: ignore  # pyright: ignore
    users.update(txn, 1, age=users.c.age + "1")  # type: ignore  # pyright: ignore
    parcels.update(txn, (1, 2), to={"city": "Oslo"})  # type: ignore  # pyright: ignore
    parcels.update(txn, (1, 2), codes=[3])  # type: ignore  # pyright: ignore
    parcels.get(txn, 1)  # type: ignore  # pyright: ignore
    parcels.exists(txn, (1, "2"))  # type: ignore  # pyright: ignore


def only_for_pyright(txn: Transaction) -> None:
    """mypy reduces the union `UsersSelect` to `Select[User]`."""
    users.select().limit(1).where(agee=3)  # pyright: ignore
    users.select().where(lambda user: user.agee)  # pyright: ignore
    users.select().allow_scan().update(txn, agee=3)  # pyright: ignore
    users.select().returning().update(txn, age="3")  # pyright: ignore
    users.select(age=3).update(txn, agee=3)  # pyright: ignore
