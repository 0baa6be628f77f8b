"""A `Run` step does the same with each caller, and is recorded only if its function has done its work."""

import asyncio
import dataclasses

import pytest

import pytikv
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from tests.model.migrations.runner.shop import USER

pytestmark = pytest.mark.long(after=1)

COPY = """
import dataclasses
from pytikv.model import Table

User = dataclasses.make_dataclass("User", [("id", int), ("email", str)])
TWINS = [User(1, "same"), User(2, "same")]

def plain(db):
    with db.batch() as batch:
        for user in TWINS:
            batch.put(Table("user", User, key="id"), user)

async def awaited(db):
    async with db.batch() as batch:
        for user in TWINS:
            await batch.put(Table("user", User, key="id"), user)
"""


@pytest.mark.parametrize("function", ["plain", "awaited"])
def test_a_function_gets_a_strict_client(folder, db, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)
    with pytest.raises(pytikv.IncompleteWrite):
        folder.apply(db)
    assert folder.states(db) == ["finished", "pending"]


@pytest.mark.parametrize("function", ["plain", "awaited"])
def test_a_function_of_an_asyncio_caller_gets_a_strict_client(folder, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)

    async def apply():
        async with pytikv.AsyncTransactionClient.connect(f"embedded://:memory:{function}") as db:
            await folder.apply(db)

    with pytest.raises(pytikv.IncompleteWrite):
        asyncio.run(apply())


@pytest.mark.parametrize(
    "code", ["async def work(db): pass\ndef f(db): return work(db)", "def f(db): yield", "async def f(db): yield"]
)
def test_a_function_whose_code_does_not_run_fails(shop, db, code):
    with pytest.raises(SchemaError, match="so its code has not run"):
        shop.write(2, 'Run(f, "user")', code=code).apply(db)


def test_rules_and_backfills_see_a_nested_field_whose_name_is_not_ascii(folder, db):
    name = "stra\N{LATIN SMALL LETTER SHARP S}e"
    home = dataclasses.make_dataclass("Home", [("city", str), (name, str)])
    cls = dataclasses.make_dataclass("Guest", [("id", int), ("home", home)])
    street = getattr(columns(cls).home, name)
    guests = Table("guest", cls, key="id", unique=[Index(street, name="street")], checks={"named": street != ""})
    folder.make([guests], "initial")
    folder.apply(db)
    guests.put(db, cls(1, home("wien", "Ring")))
    assert guests.select(street == "Ring").count(db) == 1
    for value, error in (("Ring", UniqueViolation), ("", RowError)):
        with pytest.raises(error):
            guests.put(db, cls(2, home("graz", value)))
    folder.write(2, "", 'Backfill("guest", move)', "def move(row): return {'home': row['home'] | {'city': 'Linz'}}")
    folder.deploy(db)
    assert guests.get(db, 1).home == home("Linz", "Ring")
