"""Programs that are right, although they look like mistakes. They use only what pytikv 0.2.0 has.

Each gets the options of its client, and checks its own result. As a script, this runs all with any pytikv.
"""

import asyncio
import contextlib
import dataclasses
import enum
import functools
from typing import Literal

import msgspec
import pydantic
from typing_extensions import TypedDict

import pytikv
from pytikv.model import Index, Not, Prefix, Table

PROGRAMS = {}
"""The functions, each with a part of the warning that it gets. None: it gets none, also with a strict client."""

Status = Literal["open", "paid"]
Color = enum.Enum("Color", "RED BLUE")


@dataclasses.dataclass(frozen=True)
class Place:
    name: str = "Oslo"
    status: Status = "open"


class Stop(TypedDict):
    name: str


@dataclasses.dataclass
class Order:
    id: int
    status: Status = "open"
    past: list[Status] = dataclasses.field(default_factory=list)
    code: Status | int = 0
    place: Place = Place()
    color: Color = Color.RED
    note: str = ""


class Address(pydantic.BaseModel):
    name: str


class Trip(pydantic.BaseModel):
    id: int
    place: Place | None = None
    stops: list[Stop] = []


class Customer(pydantic.BaseModel):
    id: int
    mail: str = ""
    address: Address | None = None

    @pydantic.field_validator("mail")
    @classmethod
    def lower(cls, mail):
        return mail.lower()


@dataclasses.dataclass
class Audit:
    id: int
    field: str


orders = Table("order", Order, key="id", index=["note", Index("past", each="past")])
trips, customers = Table("trip", Trip, key="id"), Table("customer", Customer, key="id")
audits = Table("audit", Audit, key="id", index=["field"])
c = orders.c


def with_rows(warning):
    """Register a function that gets a client with two orders, a trip and a customer."""

    def register(function):
        @functools.wraps(function)
        def run(**options):
            with pytikv.TransactionClient.connect("embedded://:memory:", **options) as db:
                orders.put_many(db, [Order(1), Order(2, "paid", ["open"], note="color")])
                trips.put(db, Trip(id=1))
                customers.put(db, Customer(id=1))
                function(db)

        PROGRAMS[run] = warning

    return register


def in_transaction(warning, stored):
    """Register a coroutine function that gets a transaction, after which the store has the pairs `stored`."""

    def register(function):
        async def main(options):
            async with pytikv.AsyncTransactionClient.connect("embedded://:memory:", **options) as db:
                await db.run(function)
                assert await (await db.snapshot()).batch_get([b"a", b"b"]) == stored

        PROGRAMS[functools.wraps(function)(lambda **options: asyncio.run(main(options)))] = warning

    return register


# --- conditions ---


@with_rows("contain 'held'")
def compare_a_list_with_a_lost_value(db):
    assert list(orders.query(db, c.past == ["held"], scan=True)) == []


@with_rows("contain 'held'")
def compare_a_union_with_a_lost_value(db):
    assert orders.count(db, (c.code == "held") | (c.id == 1), scan=True) == 1


@with_rows("contain 'held'")
def read_all_but_a_record_with_a_lost_value(db):
    assert orders.count(db, c.place != Place(status="held"), scan=True) == 2


@with_rows("contain 'held'")
def delete_by_a_lost_value(db):
    assert orders.delete_where(db, c.past.in_([["open"], ["held"]]), scan=True).changed == 1


@with_rows("contain 'held'")
def delete_all_but_a_present_and_a_lost_value(db):
    assert orders.delete_where(db, status=Not(["open", "held"]), scan=True).changed == 1


@with_rows("contain 'held'")
def delete_all_without_a_present_and_a_lost_element(db):
    assert orders.delete_where(db, past=Not({"open", "held"}), scan=True).changed == 1


@with_rows("contain 'held'")
def update_all_that_differ_from_a_present_and_a_lost_value(db):
    others = (c.past != ["open"]) & (c.past != ["held"])
    assert orders.update_where(db, {"note": "new"}, others, scan=True).changed == 1


@with_rows("contain 'held'")
def delete_by_a_lost_value_that_is_negated_twice(db):
    assert orders.delete_where(db, status=Not(Not("held")), scan=True).changed == 0


# --- the names of columns ---


@with_rows(None)
def use_the_names_of_columns_as_texts(db):
    names = [c.color.name, c.place.name, c.id.name]
    assert set(map(type, names)) == {str}
    assert msgspec.json.encode(names) == b'["color","place","id"]'
    audits.put(db, Audit(1, c.color.name))
    assert audits.count(db, field=c.color.name) == audits.count(db, audits.c.field.in_(names)) == 1
    assert orders.count(db, note="color") == 1


@with_rows("name of the column itself")
def search_the_name_of_a_column_in_its_own_table(db):
    assert orders.count(db, note=c.color.name) == 1


@with_rows("name of the column itself")
def search_the_name_of_a_column_as_a_prefix(db):
    assert orders.count(db, note=Prefix(c.color.name)) == 1


@with_rows("name of the column itself")
def compare_with_the_name_of_a_column(db):
    assert orders.count(db, c.note >= c.color.name) == 1


# --- updates ---


@with_rows("no field 'latitude'")
def update_a_validated_model_with_a_surplus_key(db):
    assert customers.update(db, 1, address={"name": "Rome", "latitude": 41.9}).address == Address(name="Rome")


@with_rows("no field 'latitude'")
def update_a_dataclass_with_a_surplus_key(db):
    assert trips.update(db, 1, place={"name": "Rome", "latitude": 41.9}).place == Place("Rome")


@with_rows("no field 'latitude'")
def update_typed_dicts_with_a_surplus_key(db):
    trips.update_where(db, {"stops": [{"name": "Rome", "latitude": 41.9}]}, id=1)
    assert trips.get(db, 1).stops == [{"name": "Rome"}]


@with_rows("contain 'held'")
def update_a_missing_row_to_a_lost_value(db):
    assert orders.update(db, 9, status="held") is None


@with_rows("contain 'held'")
def update_no_rows_to_a_lost_value(db):
    assert orders.update_where(db, {"status": "held"}, note="none").changed == 0


# --- tasks ---


@in_transaction("changed (a )?key", {b"a": b"1"})
async def store_the_same_value_in_two_tasks(txn):
    both_have_read = asyncio.Barrier(2)

    async def ensure():
        assert await txn.get(b"a") is None
        await both_have_read.wait()
        await txn.put(b"a", b"1")

    await asyncio.gather(ensure(), ensure())


def start_worker(txn, key):
    """Start a task that writes a key when it is told to. Return a function that tells it, and waits for its end."""

    async def work():
        await may_write.wait()
        await txn.put(key, b"worker")

    async def finish():
        may_write.set()
        await task

    may_write = asyncio.Event()
    task = asyncio.create_task(work())
    return finish


@in_transaction("changed (a )?key", {b"a": b"done"})
async def write_after_a_worker_that_started_before_the_read(txn):
    finish = start_worker(txn, b"a")
    assert await txn.get(b"a") is None
    await finish()
    await txn.put(b"a", b"done")


@in_transaction("undid writes of another task", {b"b": b"1"})
async def undo_what_a_worker_wrote_for_a_savepoint(txn):
    finish = start_worker(txn, b"a")
    with contextlib.suppress(ZeroDivisionError), txn.savepoint():
        await finish()
        raise ZeroDivisionError
    await txn.put(b"b", b"1")


@in_transaction("savepoint that has failed", {b"a": b"worker"})
async def keep_a_worker_that_a_failed_savepoint_started(txn):
    with contextlib.suppress(ZeroDivisionError), txn.savepoint():
        finish = start_worker(txn, b"a")
        await txn.put(b"b", b"1")
        raise ZeroDivisionError
    await finish()


if __name__ == "__main__":
    for program in PROGRAMS:
        program()
    print(pytikv.__version__)
