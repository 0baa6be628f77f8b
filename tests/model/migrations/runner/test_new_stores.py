"""A new store does not pay for each step behind a `Run`, and one script can create the stores of several tenants."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.model import ReferenceViolation, SchemaError, UniqueViolation
from pytikv.model.migrations.runner import loop
from pytikv.model.schema.catalog import leases
from pytikv.testing.server import ServerProcess
from tests.model.migrations.runner.shop import ORDER, USER, Order, User, orders, pairs, users
from tests.support.table_parts import key_ranges_of

SEED = "from tests.model.migrations.runner.shop import fill\ndef seed(db): fill(db, %d)"


def with_runs(folder, seeded, count):
    """Write two `Run` steps among files that each add a field and its index."""
    folder.write(1, f"{USER % ''}, {ORDER % ''}")
    for number in range(2, count):
        if number in (2, count // 2):
            folder.write(number, "", 'Run(seed, "user")', SEED % seeded)
        else:
            folder.write(number, f'AddField("user", "f{number}", int, missing=0), AddIndex("user", "f{number}")')
    last = 'AddIndex("user", "email", unique=True), AddReference("order", "user", "user")'
    return folder.write(count, last, 'AddCheck("user", "some", c.credit >= 0), DropIndex("user", "f3")')


@pytest.mark.parametrize("seeded", [0, 1])
def test_the_steps_between_two_runs_share_a_commit(folder, db, monkeypatch, seeded):
    commits, commit = [], loop.commit
    monkeypatch.setattr(loop, "commit", lambda *arguments: commits.append(1) or commit(*arguments))
    with_runs(folder, seeded, 20).apply(db)
    assert len(commits) < 15 + 15 * seeded
    assert folder.deploy(db) == []
    users().put(db, User(1, "a"))
    assert users(unique=["email"]).by(db, email="a").id == 1


FIND = """
from tests.model.migrations.runner.shop import users
def find(db): assert users(index=["email"]).select(email="1@shop").count(db) == 1
"""


@pytest.mark.parametrize("last", ['Run(find, "user")', ""])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_first_rows_are_indexed_before_the_next_run_and_at_the_end(folder, db, last, is_interrupted):
    folder.write(1, USER % "", 'Run(seed, "user")', SEED % 2).write(2, 'AddIndex("user", "email")', last, FIND)
    if is_interrupted:
        with pytest.raises(ZeroDivisionError):
            folder.apply(db, on_progress=lambda step, _: 1 / ("index" not in step.description))
    folder.apply(db)
    assert (users(index=["email"]).select(email="0@shop").count(db), folder.deploy(db)) == (1, [])


@pytest.mark.long
@pytest.mark.own_server("it counts the waits")
@pytest.mark.parametrize("seeded", [0, 3])
def test_a_server_needs_one_wait(folder, monkeypatch, seeded):
    waits, wait_for_expiry = [], leases.Leases.wait_for_expiry

    async def counting(self, *arguments):
        waits.append(self.waits_for_others)
        await wait_for_expiry(self, *arguments)

    monkeypatch.setattr(leases.Leases, "wait_for_expiry", counting)
    with ServerProcess() as server, pytikv.connect(server.url) as db:
        with_runs(folder, seeded, 10).apply(db)
        assert (waits.count(True), waits[-1], folder.deploy(db)) == (1, True, [])
        users().put(db, User(9, "9@shop"))
        orders().put(db, Order(1, 9))
        with pytest.raises(UniqueViolation):
            users().put(db, User(10, "9@shop"))
        with pytest.raises(ReferenceViolation):
            users().delete(db, 9)
        report = users().check(db)
        assert (report.rows, report.problems) == (seeded + 1, [])


@pytest.mark.parametrize("credit", [1, -1])
def test_a_row_from_a_program_with_an_older_schema_is_indexed_or_refused(folder, db, new_place, credit):
    folder.write(1, USER % "")
    with new_place().connect() as other:
        folder.apply(other)
        users().put(other, User(1, "a", credit))
        (row,) = other.snapshot().scan(*key_ranges_of(users())[0])

    def write_late(step, progress):
        if step.description.startswith("add the check"):
            pool.submit(db.run, lambda txn: txn.put(*row)).result()

    folder.write(2, 'Run(seed, "user")', code=SEED % 0)
    folder.write(3, 'AddIndex("user", "email")', 'AddCheck("user", "some", c.credit >= 0)')
    with ThreadPoolExecutor(1) as pool:
        if credit < 0:
            with pytest.raises(SchemaError, match=r"(?s)written table 'user' while apply created it.*Correct the rows"):
                folder.apply(db, on_progress=write_late)
            users().update(db, 1, credit=1)
        folder.apply(db, on_progress=write_late)
    assert users(index=["email"]).select(email="a").all(db) == [User(1, "a", 1)]


TENANT = """
import dataclasses, os
from pytikv.model import Table
PREFIX = os.environ["TENANT"].encode()
Row = dataclasses.make_dataclass("Row", [("id", int), ("email", str)])
def seed(db):
    Table("user", Row, key="id", prefix=PREFIX).put(db, Row(1, PREFIX.decode()))
"""


def test_one_loop_migrates_several_tenants(folder, db, monkeypatch):
    folder.write(1, USER % ", prefix=PREFIX", code=TENANT).write(2, 'Run(seed, "user")', code=TENANT)
    for tenant in ("north/", "south/"):
        monkeypatch.setenv("TENANT", tenant)
        assert folder.states(db) == ["pending"] * 2
        folder.apply(db)
    folder.write(3, 'AddIndex("user", "email")')
    for tenant in ("north/", "south/"):
        monkeypatch.setenv("TENANT", tenant)
        assert folder.deploy(db) == ["build the index email of user"]
        assert users(prefix=tenant.encode(), index=["email"]).select(email=tenant).count(db) == 1


HELPER = """
import os, types
plain = CreateTable
def create(*arguments, **options):
    return plain(*arguments, prefix=os.environ["TENANT"].encode(), **options)
"""


@pytest.mark.parametrize("first", ["north/", ""])
@pytest.mark.parametrize(
    ("name", "code"),
    [("CreateTable", "CreateTable = create"), ("own.CreateTable", "own = types.SimpleNamespace(CreateTable=create)")],
)
def test_a_prefix_from_a_helper_is_a_computed_one(folder, db, monkeypatch, first, name, code):
    folder.write(1, USER.replace("CreateTable", name) % "", code=HELPER + code).write(2, 'AddIndex("user", "email")')
    for tenant in (first, "south/"):
        monkeypatch.setenv("TENANT", tenant)
        with pytest.raises(SchemaError, match="may compute the name or the prefix"):
            folder.squash("0002_step")
        assert len(folder.apply(db)) == 2


def test_a_file_runs_once_while_its_prefix_stays(folder, db, monkeypatch, capsys):
    monkeypatch.setenv("TENANT", "north/")
    folder.write(1, USER % ", prefix=PREFIX", code=TENANT).write(2, code="print('loaded')").deploy(db)
    assert capsys.readouterr().out == "loaded\n"


CHILD = ORDER % ', refs=[Reference("user", "user")]'


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("after", ["", 'Run(nothing, "order")'])
def test_a_table_is_not_opened_without_its_parent(folder, db, is_new, after):
    folder.write(1, 'CreateTable("note", [Field("id", int)], key="id")')
    if not is_new:
        folder.deploy(db)
    before = pairs(db)
    with pytest.raises(SchemaError, match=r"the database has no table 'user'.*--tables.*store-schema"):
        folder.write(2, CHILD).write(3, after, code="def nothing(db): pass").apply(db)
    assert pairs(db) == before

    folder.write(4, USER % "").apply(db)
    with pytest.raises(ReferenceViolation):
        orders().put(db, Order(1, 99))


def test_a_parent_is_not_needed_if_a_later_step_drops_the_reference(folder, db):
    folder.write(1, CHILD, 'Run(nothing, "order")', "def nothing(db): pass")
    folder.write(2, "", 'DropReference("order", "user")').apply(db)
    assert orders().put(db, Order(1, 99)) == Order(1, 99)
