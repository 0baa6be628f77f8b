"""A `Run` step does the same with each caller, and is recorded only if its function has done its work."""

import asyncio
import dataclasses
from typing import Literal

import pytest

import pytikv
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from tests.model.migrations.runner.shop import USER, pairs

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


@pytest.mark.parametrize(("when", "value"), [("after", "NEW"), ("before", "done")], ids=["no member", "not yet"])
def test_a_backfill_cannot_store_what_an_enumeration_does_not_allow(folder, db, when, value):
    code = f"from typing import Literal\ndef change(row): return {{'state': {value!r}}}"
    folder.write(1, 'CreateTable("task", [Field("id", int), Field("state", Literal["new"])], key="id")', code=code)
    folder.apply(db)
    tasks = Table("task", dataclasses.make_dataclass("Task", [("id", int), ("state", Literal["new"])]), key="id")
    tasks.put(db, tasks.cls(1, "new"))
    folder.write(2, "", 'AlterField("task", "state", Literal["new", "done"])', code)
    folder.write(3, code=code, **{when: 'Backfill("task", change)'})
    with pytest.raises((RowError, SchemaError), match="must be"):
        folder.deploy(db)
    assert tasks.get(db, 1).state == "new"


@pytest.mark.parametrize("parent", ["user", "team"])
@pytest.mark.parametrize("end", ['DropReference("order", "user")', 'AddReference("order", "user", "user")'])
def test_a_function_on_a_parent_waits_for_the_end_of_a_cascade(folder, db, parent, end):
    def child(name, of):
        fields = f'[Field("id", int), Field("{of}", int)], key="id", index=["{of}"]'
        return f'CreateTable("{name}", {fields}, refs=[Reference("{of}", "{of}", on_delete="cascade")])'

    team = 'CreateTable("team", [Field("id", int)], key="id")'
    folder.write(1, ", ".join([team, child("user", "team"), child("order", "user")])).apply(db)
    folder.write(2, "", end).write(3, f'Run(purge, "{parent}")', code="def purge(db): pass")
    with pytest.raises(SchemaError, match="0003_step cannot be applied, because 0002_step has yet to"):
        folder.apply(db)
    folder.release(2).deploy(db)
    assert len(folder.deploy(db)) == 1


@pytest.mark.parametrize("rename_in", [3, 4])
def test_it_also_waits_if_the_field_of_that_cascade_has_a_new_name(shop, db, rename_in):
    rename = 'RenameField("order", "user", "buyer")'
    shop.write(2, 'AddReference("order", "user", "user", on_delete="cascade")').deploy(db)
    if rename_in == 3:
        shop.write(3, rename, 'AddReference("order", "buyer", "user")').write(4, "", 'AddIndex("user", "email")')
    else:
        shop.write(3, "", 'AddReference("order", "user", "user")').write(4, rename).apply(db)
    stored = pairs(db)
    with pytest.raises(SchemaError, match="0005_step cannot be applied, because 0003_step has yet to"):
        shop.write(5, 'Run(purge, "user")', code="def purge(db): pass").apply(db)
    assert pairs(db) == stored


def test_a_function_on_a_parent_passes_the_end_of_a_rule_that_deletes_nothing(shop, db):
    shop.write(2, 'AddReference("order", "user", "user")').deploy(db)
    shop.write(3, "", 'DropReference("order", "user")').write(4, 'Run(seed, "user")', code="def seed(db): pass")
    assert len(shop.deploy(db)) == 2
