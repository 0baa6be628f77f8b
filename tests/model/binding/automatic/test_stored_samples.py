"""The automatic schemas that version 0.7.0 has stored keep their meaning.

`python -m tests.model.binding.automatic.test_stored_samples` wrote `samples-0.7.0` with that version. Do not renew the
samples. Each one comes from the function `write_NAME`.
"""

import datetime
import json
from pathlib import Path

import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.keys import pack
from pytikv.model import CheckViolation, Migrations, Ref, RowError, SchemaError, Sequence, Table, UniqueViolation
from pytikv.model.export import export
from pytikv.model.migrations import c
from pytikv.model.migrations.runner import upgrading
from pytikv.model.queries.running import index_scan
from pytikv.model.transfer.export import export_steps
from tests.backup.running import command
from tests.model.binding.automatic import sample_0_6 as old
from tests.model.binding.automatic.tables import dicts, pairs, record, table
from tests.support.frozen import WRITTEN, freeze, opened
from tests.support.stopped_jobs import stop_after
from tests.support.table_parts import catalog_key_of, row_key_of

SAMPLES = Path(__file__).with_name("samples-0.7.0")
TEXT, NUMBER = (str, ""), (int, 0)


@pytest.fixture
def db(request, tmp_path):
    with opened(SAMPLES / f"{request.param}.json", tmp_path) as client:
        yield client


def sample(name):
    return pytest.mark.parametrize("db", [name], indirect=True)


def reflected(db, name):
    return Table.reflect(db, name).select().all(db)


def pairs_of_0_6(*names):
    stored = json.loads(Path(old.__file__).with_suffix(".json").read_text())
    heads = tuple(pack((name,)).hex() for name in names)
    return {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items() if key.startswith(heads)}


def store_schemas(db, *variables):
    """Run `pytikv table store-schema` for some tables of this module. The command needs a store with a URL."""
    url = "embedded://:memory:sample"
    with pytikv.connect(url) as copy:
        copy.run(lambda txn: put_all(txn, pairs(db)))
        for name in variables:
            command("table", "store-schema", "--tables", f"{__spec__.name}:{name}", "--url", url)
        db.run(lambda txn: put_all(txn, pairs(copy)))


# --- the first write --------------------------------------------------------------------------------------------------

USERS = [
    {"id": 1, "email": "ada@shop", "credit": 5, "photo": b"\xff", "revision": 1},
    {"id": 2, "email": "bob@shop", "credit": 0, "photo": b"", "revision": 1},
]


def users(**changes):
    fields = {"email": TEXT, "credit": NUMBER, "photo": (bytes, b""), "revision": NUMBER, **changes}
    rules = {"unique": ["email"], "checks": {"solvent": c.credit >= 0}, "revision": "revision"}
    return table("user", **fields, options={"groups": {"photo": ["photo"]}, **rules})


def orders():
    cls = record(user=int, id=(int | None, None))
    return Table("order", cls, key="id", index=["user"], refs={"user": Ref(users(), "cascade")}, ids=Sequence("orders"))


def sessions(**options):
    return table("session", until=(datetime.datetime | None, None), options={"keys": "text", **options})


def write_first_write(db):
    """The session 1 expires a day after it is written, and the session 2 never does."""
    user, order, session = users(), orders(), sessions(expires="until")
    user.insert_many(db, [user.cls(1, "ada@shop", 5, b"\xff"), user.cls(2, "bob@shop")])
    order.insert_many(db, [order.cls(1), order.cls(2)])
    session.put_many(db, [session.cls(1, WRITTEN + datetime.timedelta(days=1)), session.cls(2)])


@sample("first_write")
def test_rows_are_read_with_their_class_and_without_it(db):
    before = pairs(db)
    assert dicts(db, users()) == reflected(db, "user") == USERS
    assert dicts(db, orders()) == reflected(db, "order") == [{"id": 1, "user": 1}, {"id": 2, "user": 2}]
    assert users().by(db, email="bob@shop").id == 2
    assert [one.check(db).problems for one in (users(), orders(), sessions(expires="until"))] == [[], [], []]
    assert pairs(db) == before


@sample("first_write")
def test_the_rules_are_enforced_for_a_class_that_declares_none(db):
    script = table("user", email=TEXT, credit=NUMBER)
    with pytest.raises(UniqueViolation):
        script.put(db, script.cls(3, "ada@shop"))
    with pytest.raises(CheckViolation, match="solvent"):
        script.put(db, script.cls(3, "cy@shop", -1))
    script.put(db, script.cls(1, "ada@shop", 6))
    script.delete(db, 2)
    assert dicts(db, users()) == [{"id": 1, "email": "ada@shop", "credit": 6, "photo": b"\xff", "revision": 2}]
    assert dicts(db, orders()) == [{"id": 1, "user": 1}]
    assert dicts(db, sessions()) == [{"id": 2, "until": None}]


@sample("first_write")
def test_generated_ids_continue_and_a_class_without_the_sequence_gets_none(db):
    order, refs = orders(), {"user": Ref("user", "cascade")}
    script = Table("order", record(user=int, id=NUMBER), key="id", index=["user"], refs=refs)
    assert order.insert(db, order.cls(1)).id > 2
    with pytest.raises(RowError, match="orders"):
        script.put(db, script.cls(1))


@sample("first_write")
def test_a_class_may_add_a_field_but_not_change_a_type(db):
    with pytest.raises(SchemaError, match="needs a migration"):
        users(photo=TEXT).get(db, 1)
    users(city=(str, "Oslo")).update(db, 1, city="Rome")
    assert [row["city"] for row in reflected(db, "user")] == ["Rome", "Oslo"]


# --- a class that has added fields and an index -----------------------------------------------------------------------

FirstHome, Home = record("Home", street=str), record("Home", street=str, floor=(int, 1))


def members(tier="free"):
    return table("member", home=Home, tier=(str, tier), options={"index": ["tier"]})


MEMBERS = members()


def write_additions(db):
    """The second class has stored its schema but no row, so the catalog row lists its new fields. No build has run."""
    first = table("member", home=FirstHome)
    first.put_many(db, [first.cls(key, FirstHome(f"street {key}")) for key in (1, 2)])
    store_schemas(db, "MEMBERS")


@sample("additions")
def test_old_rows_have_the_stored_defaults_of_added_fields(db):
    rows = [{"id": key, "home": {"street": f"street {key}", "floor": 1}, "tier": "free"} for key in (1, 2)]
    assert dicts(db, members(tier="gold")) == reflected(db, "member") == rows


@sample("additions")
def test_the_first_class_keeps_the_added_fields_and_maintains_the_added_index(db):
    first, second = table("member", home=FirstHome), members()
    assert json.loads(db.snapshot().get(catalog_key_of(second)))["new_fields"] == ["home", "tier"]
    second.put(db, second.cls(1, Home("street 1", 7), "gold"))
    assert "new_fields" not in json.loads(db.snapshot().get(catalog_key_of(second)))
    assert second.build_index(db, "tier").rows == 2
    first.put_many(db, [first.cls(key, FirstHome("moved")) for key in (1, 3)])
    assert second.get(db, 1) == second.cls(1, Home("moved", 7), "gold")
    assert second.select(tier="free").using("tier").values("id").all(db) == [2, 3]


# --- tables of pytikv 0.6 ---------------------------------------------------------------------------------------------

RENAMED = old.renamed(renamed={"mail": "email"}, checks={"named": c.email != ""})
PARENTS, CHILDREN = old.family()


def write_store_schema(db):
    """`pytikv table store-schema` has run on three tables of `sample_0_6.json`."""
    db.run(lambda txn: put_all(txn, pairs_of_0_6("renamed", "parent", "child")))
    store_schemas(db, "RENAMED", "PARENTS", "CHILDREN")


@sample("store_schema")
def test_a_table_of_0_6_keeps_its_rename_and_has_the_check_of_the_module(db):
    script = old.renamed()
    assert dicts(db, script) == reflected(db, "renamed") == [{"id": key, "email": f"n{key}"} for key in range(6)]
    with pytest.raises(CheckViolation, match="named"):
        script.put(db, script.cls(1, ""))
    with pytest.raises(SchemaError, match="rows store a renamed field"):
        table("renamed", email=TEXT, mail=TEXT).get(db, 1)


@sample("store_schema")
def test_a_delete_follows_the_stored_reference_of_a_table_of_0_6(db):
    table("parent").delete(db, 0)
    assert reflected(db, "child") == [{"id": 1, "parent": 1}, {"id": 3, "parent": 1}, {"id": 5, "parent": 1}]


# --- adoption by a migration ------------------------------------------------------------------------------------------


def write_adoption(db):
    """The migration that `make --from-store` has written is applied, but not finished."""
    write_additions(db)
    members().build_index(db, "tier")
    migrations = Migrations("migrations")
    migrations.make([members()], "initial", from_store=db)
    migrations.apply(db)


@sample("adoption")
def test_the_adoption_of_an_automatic_schema_is_finished(db):
    migrations = Migrations("migrations")
    assert [one.state for one in migrations.status(db)] == ["applied"]
    with pytest.raises(SchemaError, match="city"):
        table("member", home=Home, tier=(str, "free"), city=TEXT).get(db, 1)
    migrations.finish(db)
    assert [one.state for one in migrations.status(db)] == ["finished"]
    assert migrations.make([members()], "nothing") is None
    assert members().select(tier="free").using("tier").values("id").all(db) == [1, 2]


def write_upgrade(db):
    """`apply --stopped` was interrupted when `CreateTable(upgrade=)` had converted one of three old rows of 0.6."""

    async def write_or_stop(txn, values):
        if any(key in values for key in row_keys):
            raise KeyboardInterrupt
        await write_all(txn, values)

    write_all = upgrading.write_all
    row_keys = [row_key_of(old.upgraded(), key) for key in (4, 5)]
    db.run(lambda txn: put_all(txn, pairs_of_0_6("upgraded")))
    migrations = Migrations("migrations")
    path = migrations.make([old.upgraded()], "initial")
    function = 'def to_cents(row):\n    return {"id": row["id"], "cents": row["price"] * 100, "photo": row["photo"]}\n'
    text = path.read_text().replace("version=1", "version=1, upgrade={0: to_cents}")
    path.write_text(text.replace("\nbefore", f"\n{function}\nbefore"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(upgrading, "write_all", write_or_stop)
        with pytest.raises(KeyboardInterrupt):
            migrations.apply(db, stopped=True, batch=1)


@sample("upgrade")
def test_an_interrupted_upgrade_converts_the_remaining_rows(db):
    one = old.upgraded()
    Migrations("migrations").apply(db, stopped=True)
    assert dicts(db, one) == [{"id": key, "cents": key * 100, "photo": b"p"} for key in range(6)]
    assert one.select(cents=500).using("cents").values("id").all(db) == [5]
    assert one.check(db).problems == []


# --- unfinished jobs, whose identity includes the schema --------------------------------------------------------------


def notes():
    return table("note", text=TEXT, options={"index": ["text"]})


def write_check(db):
    """A named check has read four of six rows."""
    one = notes()
    one.put_many(db, [one.cls(key, f"={key}") for key in range(6)])
    with pytest.raises(InterruptedError):
        one.check(db, name="nightly", batch=2, on_progress=stop_after(4))


@sample("check")
def test_a_named_check_continues(db):
    reports = []
    report = notes().check(db, name="nightly", batch=1, on_progress=reports.append)
    assert (report.rows, report.entries, report.problems) == (6, 6, [])
    assert max(one.rows for one in reports) == 2


def write_export(db):
    """An export to CSV has written four of six rows, whose texts look like formulas."""
    one = notes()
    one.put_many(db, [one.cls(key, f"={key}") for key in range(6)])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(export_steps, "PIECE_ROWS", 4)
        patch.setattr(index_scan, "FIRST_PAGE", 4)
        with pytest.raises(InterruptedError):
            export(db, one, "out.csv", on_progress=stop_after(4))


@sample("export")
def test_an_export_to_csv_continues_at_its_timestamp(db):
    notes().delete(db, 5)
    export(db, notes(), "out.csv")
    assert Path("out.csv").read_text() == "id,text\n0,'=0\n1,'=1\n2,'=2\n3,'=3\n4,'=4\n5,'=5\n"


if __name__ == "__main__":
    for write in [function for name, function in globals().items() if name.startswith("write_")]:
        freeze(write, SAMPLES)
