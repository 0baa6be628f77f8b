"""`apply` loosens and drops at once what the same deployment creates."""

import contextlib
import dataclasses
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.model import CheckViolation, RowError, SchemaError, Table, columns
from pytikv.model.migrations.files import load, replay
from tests.model.migrations.runner.commits import at_commits, store_with
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, column, fill, pairs, rows, stored_schema, texts
from tests.support.cases import seed_cases

CODE = "from datetime import datetime\nfrom typing import Literal\ndef look(given): pass"
JOB = """CreateTable(
    "job",
    [Field("id", int), Field("owner", int), Field("slug", str), Field("size", int), Field("end", datetime | None)],
    key="id", unique=["slug"], index=["owner", "end"], checks={"sized": c.size > 0}, refs=[Reference("owner", "user")],
    expires="end",
)"""
ROLE = 'AddField("user", "role", Literal["a"], missing="a")'
WIDEN, DROP = 'AlterField("user", "role", Literal["a", "b"])', 'DropField("user", "role")'
INDEX = 'AddIndex("user", "email")'


def write(folder, *files):
    for number, (before, after) in enumerate(files, 2):
        folder.write(number, before, after, CODE)
    return folder


def waiting(folder, db):
    steps = [step for one in folder.status(db) for step in one.steps if step.state == "pending"]
    return [text for text in texts(steps) if not text.startswith("delete the values")]


def expect_final_schemas(folder, db):
    folder.finish(db)
    assert set(folder.states(db)) == {"finished"}
    for name, schema in replay(load(folder.folder)).items():
        # A check that was skipped is not remembered.
        assert stored_schema(db, name).replace(dropped_checks=()) == schema.replace(dropped_checks=())


def insert(db, name, **values):
    cls = dataclasses.make_dataclass("Row", [(field, type(value)) for field, value in values.items()])
    Table(name, cls, key="id").insert(db, cls(**values))


@pytest.mark.parametrize(
    "files",
    [
        [(ROLE, ""), ("", WIDEN)],
        [(ROLE, WIDEN)],
        [(ROLE, ""), ("", DROP), ('AddField("user", "role", int | None)', "")],
        [(f'{ROLE}, AddIndex("user", "role")', ""), ("", f'DropIndex("user", "role"), {DROP}')],
        [(ROLE, 'AddCheck("user", "a", c.role == "a")'), ("", f'DropCheck("user", "a"), {WIDEN}')],
        [(JOB, ""), ("", 'AlterField("job", "size", int | None)')],
        [(JOB, ""), ('AddIndex("job", "owner", "slug", unique=True)', 'DropIndex("job", "slug")')],
        [(JOB, ""), ("", 'DropCheck("job", "sized"), DropReference("job", "owner")')],
        [(JOB, ""), ("", 'AddCheck("job", "sized", c.size >= 0)')],
        [(JOB, ""), ("", 'AddReference("job", "owner", "user", on_delete="cascade")')],
        [(JOB, ""), ("", 'AlterTable("job", expires=None), DropIndex("job", "end"), DropField("job", "end")')],
        [(JOB, ""), ("", 'DropTable("job")'), ('CreateTable("job", [Field("id", str)], key="id")', "")],
        [(JOB, ""), (INDEX, 'DropTable("job")')],
    ],
)
def test_what_is_new_is_loosened_and_dropped_at_once(shop, db, files):
    planned = write(shop, *files).apply(db, dry_run=True)
    done = shop.apply(db)
    assert (texts(done)[: len(planned)], waiting(shop, db)) == (texts(planned), [])
    assert not any(step.deletes_data for step in (*planned, *done))
    expect_final_schemas(shop, db)
    assert column(db) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(
    ("files", "count"),
    [
        ([(ROLE, ""), ("", 'AlterField("user", "credit", int | None)')], 1),
        ([('AddField("user", "rank", int | None)', ""), ("", 'AlterField("user", "rank", int | str)')], 1),
        ([(ROLE, 'AddCheck("user", "a", c.role == "a")'), ("", WIDEN)], 1),
        ([(ROLE, 'Backfill("user", look)'), ("", WIDEN)], 1),
        ([(ROLE, 'AlterField("user", "role", Literal["a", "c"] | None), Backfill("user", look)')], 1),
        ([(ROLE, ""), ('RenameField("user", "role", "rank")', ""), ("", 'DropField("user", "rank")'), (ROLE, "")], 1),
        ([(JOB, ""), ("", 'AddCheck("job", "sized", c.size > 1)')], 1),
        ([(JOB, ""), ("", 'AddCheck("job", "owned", c.owner > 1)')], 1),
        ([(JOB, 'Run(look, "job")'), ("", 'DropIndex("job", "slug"), DropReference("job", "owner")')], 3),
        ([('AlterTable("user", has_extras=True)', ""), (ROLE, ""), ("", DROP)], 1),
        (
            [
                ("", 'DropField("user", "credit")'),
                (
                    'AddField("user", "credit", int, missing=0, cancels="0002_step")',
                    'AlterField("user", "credit", int | None)',
                ),
            ],
            1,
        ),
    ],
)
def test_other_steps_wait_for_finish(shop, db, files, count):
    write(shop, *files).apply(db)
    assert len(waiting(shop, db)) == count


def test_the_new_release_can_write_its_values(shop, db):
    write(shop, (f"{ROLE}, {JOB}", ""), ("", f'{WIDEN}, AddCheck("job", "sized", c.size >= 0)')).apply(db)
    insert(db, "user", id=9, email="", role="b")
    insert(db, "job", id=1, owner=9, slug="", size=0, end=None)
    with pytest.raises(CheckViolation):
        insert(db, "job", id=2, owner=9, slug="x", size=-1, end=None)


def test_a_field_of_an_old_record_is_not_dropped_early_because_it_may_be_an_extra_member(shop, db):
    address = ('AddField("user", "address", Record("Address", Field("city", str)) | None)', "")
    write(shop, address).apply(db)
    write(shop, address, ('AddField("user", "address.zip", str | None)', ""), ("", 'DropField("user", "address.zip")'))
    shop.apply(db)
    assert waiting(shop, db) == ["drop the field user.address.zip"]


def test_a_drop_waits_behind_a_function(shop, db):
    table = 'CreateTable("job", [Field("id", int), Field("size", int | None)], key="id")'
    write(shop, (table, 'Backfill("job", look), DropField("job", "size")')).apply(db)
    assert waiting(shop, db) == ["backfill job with look", "drop the field job.size"]


ADMIN = """
from dataclasses import make_dataclass
from pytikv.model import Table
def admin(db):
    cls = make_dataclass("User", [("id", int)])
    Table("user", cls, key="id").put(db, cls(9))
"""


def test_a_function_before_an_early_step_finds_the_earlier_migrations_announced(shop, db):
    write(shop, ("", 'DropField("user", "email", fill="none")')).write(3, 'Run(admin, "user")', "", ADMIN)
    shop.write(4, JOB, "", CODE).write(5, "", 'AlterField("job", "size", int | None)').apply(db)
    insert(db, "user", id=10)
    assert (column(db, "email")[-2:], waiting(shop, db)) == (["none"] * 2, ["drop the field user.email"])
    expect_final_schemas(shop, db)


def test_a_type_that_replaces_a_skipped_one_may_be_narrower_than_the_stored_one(shop, db):
    types = ['Literal["a"]', 'Literal["a", "b"]']
    files = [("", f'AlterField("user", "role", {one})') for one in types]
    write(shop, ('AddField("user", "role", Literal["a", "b", "c"], missing="a")', ""), *files).apply(db)
    assert len(waiting(shop, db)) == 1


def test_a_field_of_a_deployed_release_is_not_new(shop, db):
    write(shop, (ROLE, "")).apply(db)
    write(shop, (ROLE, ""), ("", WIDEN)).apply(db)
    with pytest.raises(RowError):
        insert(db, "user", id=9, email="", role="b")


def test_both_names_of_a_new_field_work_until_finish(shop, db):
    write(shop, (ROLE, ""), ('RenameField("user", "role", "rank")', WIDEN.replace("role", "rank"))).apply(db)
    insert(db, "user", id=8, email="", role="a")
    insert(db, "user", id=9, email="", rank="b")
    assert (column(db, "rank")[-2:], waiting(shop, db)) == (["a", "b"], ["drop the old name user.role"])
    expect_final_schemas(shop, db)


def test_an_adopted_table_is_not_new(folder, db):
    fill(db)
    folder.write(1, USER % "", 'DropField("user", "credit")').apply(db)
    assert column(db) == [0, 1, 2, 3, 4]


def test_a_release_that_is_deployed_after_an_interrupted_apply_keeps_its_field(shop, db):
    write(shop, (ROLE, ""), (INDEX, ""), ("", DROP))
    with pytest.raises(ZeroDivisionError):
        shop.apply(db, on_progress=lambda step, _: 1 / ("index" not in step.description))
    shop.release(2).apply(db)
    insert(db, "user", id=9, email="", role="a")
    shop.apply(db)
    assert (column(db, "role"), waiting(shop, db)) == (["a"] * 6, ["drop the field user.role"])


def test_a_release_that_is_deployed_after_a_failed_apply_finds_its_steps_announced(shop, db):
    insert(db, "user", id=8, email="0@shop")
    unique = 'AddIndex("user", "email", unique=True)'
    write(shop, ("", 'DropField("user", "credit")'), (ROLE, 'AddCheck("user", "a", c.id > -1)'), (unique, WIDEN))
    with pytest.raises(SchemaError, match="failed to build the unique index"):
        shop.apply(db)
    shop.release(3).apply(db)
    cls = dataclasses.make_dataclass("User", [("id", int), ("email", str)])
    Table("user", cls, key="id", checks={"a": columns(cls).id > -1}).insert(db, cls(9, ""))


# --- a new field behind a backfill ------------------------------------------------------------------------------------

SEEN = "def seen(row): return {'email': ' '.join(sorted(row))}"


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_backfill_does_not_see_a_later_field(shop, db, is_rolled_back):
    shop.write(2, "", 'Backfill("user", seen)', SEEN).apply(db)
    shop.write(3, 'AddField("user", "theme", str | None)').apply(db)
    insert(db, "user", id=9, email="", theme="dark")
    (shop.release(2) if is_rolled_back else shop).finish(db)
    assert (set(column(db, "email")), column(db, "theme")) == ({"credit email id"}, [None] * 5 + ["dark"])


def test_a_backfill_does_not_take_a_later_field_for_a_dropped_one(shop, db):
    shop.write(2, "", 'DropField("user", "credit")').deploy(db)
    shop.write(3, "", 'Backfill("user", seen)', SEEN).write(4, 'AddField("user", "credit", str | None)').deploy(db)
    assert set(column(db, "email")) == {"email id"}


def test_a_backfill_cannot_fill_a_later_field(shop, db):
    shop.write(2, "", 'Backfill("user", dark)', "def dark(row): return {'theme': 'dark'}")
    with pytest.raises(SchemaError, match="'theme', which a later migration adds"):
        shop.write(3, 'AddField("user", "theme", str | None)').deploy(db)


def test_an_interrupted_backfill_continues_behind_a_new_field(shop, db):
    shop.write(2, "", BACKFILL, RAISE).apply(db)
    with pytest.raises(KeyboardInterrupt):
        shop.finish(db, batch=2, on_progress=interrupt)
    shop.write(3, 'AddField("user", "theme", str | None)').deploy(db)
    assert column(db) == [1, 2, 3, 4, 5]


def interrupt(step, progress):
    raise KeyboardInterrupt


@pytest.mark.parametrize(
    ("function", "field"), [('Run(look, "user")', "theme"), ('Backfill("user", look)', "address.zip")]
)
def test_a_run_and_a_nested_field_stay_refused(shop, db, function, field):
    address = 'AddField("user", "address", Record("Address", Field("city", str)) | None)'
    write(shop, (address, function), (f'AddField("user", "{field}", str | None)', ""))
    with pytest.raises(SchemaError, match="0002_step has yet to"):
        shop.apply(db)


@pytest.mark.parametrize("is_member", [False, True])
def test_a_member_of_a_oneof_waits_for_a_backfill_that_could_clear_it(folder, db, is_member):
    fields = 'Field("id", int, number=1), Field("email", str | None, number=2, oneof="contact")'
    folder.write(1, f'CreateTable("user", [{fields}], key="id", codec="protobuf")').apply(db)
    phone = f'AddField("user", "phone", str | None, number=3, oneof={"contact" if is_member else None!r})'
    write(folder, ("", 'Backfill("user", look)'), (phone, ""))
    with pytest.raises(SchemaError, match="0002_step has yet to") if is_member else contextlib.nullcontext():
        folder.apply(db)


# --- generated histories ----------------------------------------------------------------------------------------------


def generated(folder, db, seed):
    """Deploy a first release. Then add migrations that mostly change new fields, while `apply` accepts them."""
    team = Team(seed, prefers_new=True)
    team.first.make(folder)
    folder.apply(db)
    for name in TABLES:
        table = team.first.declared(name)
        table.put(db, table.cls(**team.first.row(name, 1)))
    last = team.first
    for count in range(2, 10):
        commit = team.merge(folder, last)
        try:
            folder.apply(db, dry_run=True)
        except SchemaError:
            return folder.release(count - 1), team.first, last
        last = commit
    return folder, team.first, last


def outcome(folder, db):
    return [stored_schema(db, name) for name in TABLES], folder.status(db), [rows(db, name) for name in TABLES]


@pytest.mark.own_server("it copies the database after each commit")
@pytest.mark.parametrize("seed", seed_cases(6, in_ci=2))
def test_interruptions_and_replicas_give_the_same_result(folder, db, monkeypatch, seed):
    folder, old, new = generated(folder, db, seed)
    start, moments = pairs(db), []
    with monkeypatch.context() as patch:
        at_commits(patch, lambda txn: lambda: moments.append(txn.commit_ts))
        folder.apply(db)
    wanted = outcome(folder, db)
    for number, ts in enumerate(moments):
        with store_with(dict(db.snapshot(ts).scan())) as survivor:
            folder.apply(survivor)
            assert outcome(folder, survivor) == wanted, number

    def replica(_):
        barrier.wait(60)
        return folder.apply(shared)

    barrier = threading.Barrier(3)
    with store_with(start) as shared, ThreadPoolExecutor(3) as pool:
        list(pool.map(replica, range(3)))
        assert outcome(folder, shared) == wanted

    for name in TABLES:
        for key, commit in enumerate((old, new), 2):
            table = commit.declared(name)
            table.insert(db, table.cls(**commit.row(name, key)))
    folder.finish(db)
    with store_with(start) as stepwise:
        for count in range(2, len(load(folder.folder)) + 1):
            folder.release(count).deploy(stepwise)
        for name in TABLES:
            assert stored_schema(db, name).fields == stored_schema(stepwise, name).fields
            assert rows(db, name)[:1] == rows(stepwise, name)
