"""A `Run` step does the same with each caller, and is recorded only if its function has done its work."""

import asyncio
import contextlib
import dataclasses
from typing import Literal

import pytest

import pytikv
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from tests.model.migrations.runner.shop import ORDER, USER, Order, column, fill, orders, rows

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
def test_a_function_fails_if_its_batch_leaves_out_a_row(folder, db, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)
    with pytest.raises(pytikv.IncompleteWrite):
        folder.apply(db)
    assert folder.states(db) == ["finished", "pending"]


@pytest.mark.parametrize("function", ["plain", "awaited"])
def test_a_function_of_an_asyncio_caller_fails_if_its_batch_leaves_out_a_row(folder, function):
    folder.write(1, USER % ', unique=["email"]').write(2, f'Run({function}, "user")', code=COPY)

    async def apply():
        async with pytikv.AsyncTransactionClient.connect(f"embedded://:memory:{function}") as db:
            await folder.apply(db)

    with pytest.raises(pytikv.IncompleteWrite):
        asyncio.run(apply())


def test_a_function_gets_the_options_of_the_caller_but_cannot_close_its_client(shop, db):
    code = "def f(db):\n    with db:\n        assert not db.config.strict"
    shop.write(2, 'Run(f, "user")', code=code).apply(db.with_options(strict=False))
    shop.write(3, 'Run(g, "user")', code="def g(db): db.close()").apply(db)
    assert db.current_timestamp()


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


ON_PARENT = """
import dataclasses
from pytikv.model import Table

table = Table(%r, dataclasses.make_dataclass("Row", [("id", int)]), key="id")

def purge(db):
    table.delete(db, 2)
    table.delete(db, 1)

async def purge_async(db):
    await table.delete(db, 1)

def spare(db):
    table.delete(db, 2)
"""
CASCADE = 'AddReference("order", "user", "user", on_delete="cascade")'
RESTRICT = 'AddReference("order", "user", "user")'
ENDING = r"cannot delete the row 1 of table 'user'.*on_delete='cascade', which an earlier migration removes"


@pytest.fixture
def cascading(shop, db):
    """A folder with two finished migrations, in which order 1 is deleted together with user 1."""
    orders().put(db, Order(1, 1))
    shop.write(2, CASCADE).deploy(db)
    return shop


@pytest.mark.parametrize("function", ["purge", "purge_async"])
@pytest.mark.parametrize("parent", ["user", "team"])
def test_a_function_cannot_follow_a_cascade_that_an_earlier_migration_ends(cascading, db, parent, function):
    team = 'CreateTable("team", [Field("id", int)], key="id"), AddField("user", "team", int | None)'
    link = 'AddIndex("user", "team"), AddReference("user", "team", "team", on_delete="cascade")'
    cascading.write(3, f"{team}, {link}").deploy(db)
    teams = Table("team", dataclasses.make_dataclass("Team", [("id", int)]), key="id")
    teams.put(db, teams.cls(1))
    Table("user", dataclasses.make_dataclass("Member", [("id", int), ("team", int | None)]), key="id").update(
        db, 1, team=1
    )

    cascading.write(4, "", 'DropReference("order", "user")')
    with pytest.raises(SchemaError, match=ENDING):
        cascading.write(5, f'Run({function}, "{parent}")', code=ON_PARENT % parent).apply(db)
    assert 1 in column(db, "id")
    cascading.release(4).deploy(db)
    cascading.deploy(db)
    assert (1 in column(db, "id"), len(rows(db, "order"))) == (False, 1)


IN_WORKERS = """
import concurrent.futures, multiprocessing

def purge_in_workers(db):
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        table.select().where(table.c.id == %d).delete_in_steps(db, executor=pool)
"""


@pytest.mark.long
@pytest.mark.parametrize("key", [1, 2])
def test_a_job_with_worker_processes_cannot_follow_that_cascade_either(folder, new_place, key):
    with new_place("served v2").connect() as db:
        folder.write(1, f"{USER % ''}, {ORDER % ''}, {CASCADE}").apply(db)
        fill(db)
        orders().put(db, Order(1, 1))
        folder.write(2, "", RESTRICT).write(
            3, 'Run(purge_in_workers, "user")', code=ON_PARENT % "user" + IN_WORKERS % key
        )
        with pytest.raises(SchemaError, match=ENDING) if key == 1 else contextlib.nullcontext():
            folder.apply(db)
        assert (len(rows(db)), len(rows(db, "order"))) == (5 if key == 1 else 4, 1)


@pytest.mark.parametrize("end", ['DropReference("order", "user")', RESTRICT])
def test_a_function_that_deletes_no_children_runs_before_that_cascade_has_ended(cascading, db, end):
    cascading.write(3, "", end).write(4, 'Run(spare, "user")', code=ON_PARENT % "user").deploy(db)
    assert (column(db, "id"), len(rows(db, "order"))) == ([0, 1, 3, 4], 1)


@pytest.mark.parametrize("rename_in", [3, 4])
def test_the_cascade_is_also_refused_if_its_field_has_a_new_name(cascading, db, rename_in):
    rename = 'RenameField("order", "user", "buyer")'
    if rename_in == 3:
        cascading.write(3, rename, 'AddReference("order", "buyer", "user")').write(4, "", 'AddIndex("user", "email")')
    else:
        cascading.write(3, "", RESTRICT).write(4, rename).apply(db)
    with pytest.raises(SchemaError, match=ENDING):
        cascading.write(5, 'Run(purge, "user")', code=ON_PARENT % "user").apply(db)
    assert len(rows(db, "order")) == 1


@pytest.mark.parametrize("is_undone", [False, True], ids=["ended by its own migration", "ended and restored"])
def test_a_function_follows_the_cascade_that_it_would_find_in_any_database(cascading, db, is_undone):
    run, code = 'Run(purge, "user")', ON_PARENT % "user"
    if is_undone:
        cascading.write(3, "", RESTRICT).write(4, "", CASCADE).write(5, run, code=code)
    else:
        cascading.write(3, run, RESTRICT, code)
    cascading.apply(db)
    assert rows(db, "order") == []


def test_a_function_on_a_parent_passes_the_end_of_a_rule_that_deletes_nothing(shop, db):
    shop.write(2, 'AddReference("order", "user", "user")').deploy(db)
    shop.write(3, "", 'DropReference("order", "user")').write(4, 'Run(seed, "user")', code="def seed(db): pass")
    assert len(shop.deploy(db)) == 2
