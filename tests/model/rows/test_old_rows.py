"""Rows that another release wrote: upgrades, undeclared indexes, and rows that do not fit the class any more."""

import dataclasses
import datetime
import enum
import itertools
import json
import random
import re
import threading
from pathlib import Path

import pydantic
import pytest

import pytikv
from pytikv.client.handover import put_all
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from pytikv.model.batch import batch, multi_get
from pytikv.model.bulk import load
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.storage import registry
from tests.support.cases import each_value
from tests.support.model_tables import make_table
from tests.support.rivals import as_rival
from tests.support.table_fixtures import every_driver
from tests.support.table_parts import catalog_key_of, encoded_row, row_key_of
from tests.support.unstored_tables import put_unstored

_prefixes = itertools.count()


def record_class(*fields, **namespace):
    return dataclasses.make_dataclass("Row", [("id", int), *fields], namespace=namespace)


def write(driver, method, *args, **options):
    txn = driver.begin()
    result = driver.do(method(txn, *args, **options))
    driver.do(txn.commit())
    return result


# --- indexes that a writer does not declare ---------------------------------------------------------------------------

User = record_class(("city", str), ("email", str), ("tags", list[str]))
INDEXES = ["city", Index("email", unique=True, covering=["city"]), Index("id", "tags", each="tags", name="tags")]


def in_batch(driver, table, work):
    writer = batch(driver.db)
    driver.do(work(writer))
    assert not driver.do(writer.flush()).errors


ROME = User(1, "Rome", "r", ["t"])
NEW = User(3, "Rome", "n", ["t", "u"])
WAYS = {
    "put": lambda driver, table: write(driver, table.put, ROME),
    "insert": lambda driver, table: write(driver, table.insert, NEW),
    "update": lambda driver, table: write(driver, table.update, 1, city="Rome", email="r", tags=["t"]),
    "delete": lambda driver, table: write(driver, table.delete, 1),
    "put_many": lambda driver, table: write(driver, table.put_many, [ROME, NEW]),
    "delete_in_steps": lambda driver, table: driver.do(table.select(id=1).delete_in_steps(driver.db)),
    "truncate": lambda driver, table: driver.do(table.truncate(driver.db)),
    "batch of new rows": lambda driver, table: in_batch(driver, table, lambda writer: writer.put(table, NEW)),
    "batch of old rows": lambda driver, table: in_batch(driver, table, lambda writer: writer.put(table, ROME)),
    "batch deletion": lambda driver, table: in_batch(driver, table, lambda writer: writer.delete(table, 1)),
    "load": lambda driver, table: driver.do(load(driver.db, table, [ROME, NEW])),
    "backfill": lambda driver, table: driver.do(table.select(id=1).backfill(driver.db, lambda _: {"city": "Rome"})),
}


def every_way(driver, ways):
    for way in ways:
        prefix = b"%d/" % next(_prefixes)
        partial = Index("city", where=columns(User).id > 0, name="partial")
        new = Table("user", User, key="id", index=[*INDEXES, partial], prefix=prefix)
        old = Table("user", User, key="id", version=1, prefix=prefix)
        write(driver, new.put_many, [User(1, "Oslo", "a", ["s"]), User(2, "Oslo", "b", [])])
        before = driver.rows(new.select().iter(driver.db.snapshot()))
        WAYS[way](driver, old)
        assert driver.rows(new.select().iter(driver.db.snapshot())) != before, way
        report = driver.do(new.check(driver.db))
        assert (report.problems, report.skipped) == ([], []), way


@pytest.mark.long(on_tikv=True)
@each_value(every_driver, pytest.mark.parametrize("way", WAYS))
def test_every_write_maintains_undeclared_indexes(driver, way):
    every_way(driver, [way])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("server", "remote_driver"), [("1", "blocking"), ("2", "asyncio")], indirect=True)
def test_undeclared_indexes_on_a_server(remote_driver, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.01)
    every_way(remote_driver, ["update", "load"])


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_an_undeclared_unique_index_is_enforced(db, keys):
    db.run(Table("user", User, key="id", unique=["email"], keys=keys).put, ROME)
    old = Table("user", User, key="id", keys=keys)
    with pytest.raises(UniqueViolation):
        db.run(old.put, User(2, "Oslo", "r", []))
    assert old.index_report(db)["email"].state == "undeclared"


def test_a_class_without_the_field_of_an_index_keeps_its_entries(db):
    new, old = Table("user", User, key="id", index=["city"]), Table("user", record_class(), key="id")
    new.put_many(db, [ROME, NEW])
    old.put(db, old.cls(1))
    assert old.delete(db, 3)
    with pytest.raises(RowError, match="'city' is required"):
        old.put(db, old.cls(2))
    assert new.select(city="Rome").all(db) == [ROME]
    assert new.check(db).problems == []


@pytest.mark.parametrize("kind", ["dataclass", "protobuf"])
def test_a_class_cannot_move_an_indexed_field_into_a_group(db, kind):
    cls = make_table(kind, prefix=b"class").cls
    new = Table("user", cls, key="id", index=["age"], groups={"cold": ["note"]})
    registry._registered.clear()  # the other table belongs to another program
    old = Table("user", cls, key="id", groups={"cold": ["age"]})
    db.run(new.put, cls(id=1, age=5))
    with pytest.raises(SchemaError, match="'age' is not stored in the group 'cold'"):
        db.run(old.put, cls(id=1, age=7))
    assert new.select(age=5).count(db.snapshot()) == new.select().using("age").count(db.snapshot()) == 1


def test_another_field_is_not_taken_for_a_renamed_one(db):
    def release(field, **options):
        return Table("p", record_class((field, str, "")), key="id", index=[Index(field, name="one")], **options)

    first = release("phone")
    put_unstored(db, first, first.cls(1, "1"))
    assert release("fax").index_report(db)["one"].state == "changed"
    assert release("mobile", renamed={"phone": "mobile"}).select(mobile="1").count(db.snapshot()) == 1
    assert first.index_report(db)["one"].state == "ready"


def test_a_query_checks_the_rows_that_it_reads(db, recwarn):
    """A released version that does not declare the index leaves stale entries."""
    users = Table("user", User, key="id", index=["city"], unique=["email"])
    db.run(users.put, User(1, "Oslo", "a", []))
    row = encoded_row(users, ROME)
    db.run(lambda txn: txn.put(row.row_key, row.puts[row.row_key]))
    snapshot = db.with_options(strict=False).snapshot()
    assert users.select(city="Oslo").all(snapshot) == users.select(city="Oslo").only("tags").all(snapshot) == []
    assert users.by(snapshot, email="a") is None
    assert users.select(users.c.city >= "A", users.c.city < "Z").all(snapshot) == [ROME]
    assert ["does not match its row" in str(one.message) for one in recwarn] == [True, True]


def test_rows_that_change_during_a_query_are_no_sign_of_damage(db, caplog):
    users = Table("user", User, key="id", index=["city"])
    db.run(users.put, User(1, "Oslo", "a", []))
    with db.begin(pessimistic=True, isolation="SI") as txn:
        db.run(users.put, ROME)
        users.update(txn, 1, email="b")
        assert users.select(city="Oslo").all(txn) == []
    assert caplog.messages == []


def test_a_table_is_declared_again_with_a_new_index(db):
    users = Table("user", User, key="id")
    db.run(users.put, ROME)
    again = Table("user", User, key="id", index=["city"])
    again.build_index(db, "city")
    db.run(users.put, NEW)
    assert again.select(city="Rome").count(db.snapshot()) == 2


def test_an_emptied_table_has_a_new_index_at_once(db):
    users, again = Table("user", User, key="id"), Table("user", User, key="id", index=["city"])
    db.run(users.put, ROME)
    before = db.snapshot(db.current_timestamp())
    users.truncate(db)
    assert again.index_report(db)["city"].state == "ready"
    with db.begin() as txn:
        again.put(txn, NEW)
        assert again.select(city="Rome").count(txn) == 1
    with pytest.raises(SchemaError, match="was built after"):
        again.select(city="Rome").count(before)


def test_a_build_waits_for_a_running_commit_of_another_client(tmp_path, monkeypatch):
    from pytikv.embedded.txn import EmbeddedTxn

    old, new = Table("user", User, key="id"), Table("user", User, key="id", index=["city"])
    has_checked, is_awaited = threading.Event(), threading.Event()
    commit, sleep = EmbeddedTxn.commit_directly, Leases._sleep

    async def slow_commit(*args):
        has_checked.set()
        assert is_awaited.wait(30)
        return await commit(*args)

    monkeypatch.setattr(Leases, "_sleep", staticmethod(lambda *args: is_awaited.set() or sleep(*args)))
    url = f"embedded://{tmp_path}/db"
    with pytikv.TransactionClient.connect(url) as one, pytikv.TransactionClient.connect(url) as other:
        one.run(old.put, ROME)
        shared = one._core._backend.shared
        shared[next(key for key, value in shared.items() if value is commit)] = slow_commit
        writer = threading.Thread(target=one.run, args=(old.put, NEW))
        writer.start()
        assert has_checked.wait(30)
        new.build_index(other, "city")
        writer.join()
        assert new.select(city="Rome").count(other.snapshot()) == 2


def test_an_index_over_a_property_that_reads_a_group(db):
    cls = record_class(("text", str, ""), size=property(lambda note: len(note.text)))
    notes = Table("note", cls, key="id", unique=["size"], groups={"body": ["text"]})
    put_unstored(db, notes, cls(1, "aaaa"))
    assert notes.select().using("size").only("id").all(db) == [{"id": 1}]
    assert notes.by(db, size=4) == cls(1, "aaaa")
    assert notes.check(db).is_sound


# --- upgrades ---------------------------------------------------------------------------------------------------------

Before = record_class(("name", str), ("zip", int), ("email", str))
After = record_class(("first", str), ("last", str), ("zip", str), ("email", str))
ADA = After(1, "Ada", "L!", "01001", "a")


def split_name(row):
    row["first"], row["last"] = row.pop("name").split()
    return row | {"zip": f"{row['zip']:05}"}


UPGRADES = {3: lambda row: row | {"last": row["last"] + "!"}, 1: split_name}


def upgraded(db, *, upgrade=UPGRADES, **options):
    put_unstored(
        db, Table("p", Before, key="id", unique=["email"], version=1, **options), Before(1, "Ada L", 1001, "a")
    )
    return Table("p", After, key="id", unique=["email"], version=5, upgrade=upgrade, **options)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("options", [{}, {"codec": "msgpack", "compress": True}, {"groups": {"cold": ["zip"]}}])
def test_no_read_sees_an_older_row(db, options):
    people = upgraded(db, **options)
    with db.begin(pessimistic=True) as txn:
        assert people.get(txn, 1) == people.get_for_update(txn, 1) == ADA
        assert people.get_many(txn, [1]) == people.select().all(txn) == multi_get(txn, {people: [1]})[people] == [ADA]
        assert people.get(txn, 1, fields=["zip"]) == people.select().only("zip").first(txn) == {"zip": "01001"}
        assert people.select(last="L!").allow_scan().count(txn) == 1


@pytest.mark.long(on_tikv=True)
@each_value(pytest.mark.parametrize("expires", [None, "until"]), pytest.mark.parametrize("seed", range(2)))
def test_some_fields_equal_those_of_the_record_whichever_release_wrote_last(db, seed, expires):
    shared = [("terms", str, ""), ("note", str, ""), ("until", datetime.datetime | None, None)]
    before, after = record_class(*shared), record_class(*shared, ("text", str, ""))
    options = {"key": "id", "expires": expires}
    old = Table("contract", before, groups={"cold": ["note"]}, **options)
    registry._registered.clear()  # the other table belongs to another program
    upgrade = {0: lambda row: row | {"text": row["terms"]}}
    new = Table("contract", after, groups={"cold": ["note"], "text": ["text"]}, version=1, upgrade=upgrade, **options)
    choices = [fields for count in (1, 2, 3) for fields in itertools.permutations(["text", "note", "terms"], count)]
    rng = random.Random(seed)
    put_unstored(db, new, after(1))
    for value in map(str, range(12)):
        table = rng.choice([old, new])
        put_unstored(db, table, table.cls(1, value, value))
        record = new.get(db, 1)
        for fields in choices[int(value) % 2 :: 2]:
            wanted = {name: getattr(record, name) for name in fields}
            assert new.get(db, 1, fields=fields) == new.select().only(*fields).first(db) == wanted


def test_a_message_is_upgraded(db):
    cls = make_table("protobuf", prefix=b"class").cls

    def older(message):
        message.age += 1
        return message

    put_unstored(db, Table("m", cls, key="id"), cls(id=1, age=5))
    table = Table("m", cls, key="id", version=1, upgrade={0: older})
    assert table.get(db.snapshot(), 1).age == 6


def test_an_upgrade_changes_a_renamed_field(db):
    cls, renamed = record_class(("mobile", str)), {"phone": "mobile"}
    put_unstored(db, Table("p", cls, key="id", renamed=renamed), cls(1, "1"))
    table = Table("p", cls, key="id", renamed=renamed, version=1, upgrade={0: lambda row: row | {"mobile": "+1"}})
    assert table.get(db.snapshot(), 1) == cls(1, "+1")


def test_the_indexes_wait_for_the_migration_that_upgrades_the_rows(db):
    cls = record_class(("price", int))
    put_unstored(db, Table("item", cls, key="id", index=["price"]), cls(1, 3))
    cents = {0: lambda row: row | {"price": row["price"] * 100}}
    new = Table("item", cls, key="id", index=["price"], version=1, upgrade=cents)
    with pytest.raises(SchemaError, match="upgrade"):
        new.select(price=300).count(db)
    assert new.index_report(db)["price"].state == "unmigrated"


@pytest.mark.parametrize(
    ("function", "says"),
    [
        (lambda row: row.name, r"upgrade\[1\], given a dict, raised AttributeError"),
        (lambda row: None, r"needs a dict from upgrade\[1\], not None"),
        (lambda row: row | {"id": 2}, r"upgrade\[1\] changes its primary key"),
        (lambda row: row | {"first": object()}, "cannot store the result of an upgrade"),
        (lambda row: row, "cannot be read as Row"),
    ],
)
def test_a_failing_upgrade_names_the_row(db, function, says):
    people = upgraded(db, upgrade={1: function})
    for call in (lambda: people.get(db, 1), lambda: people.select().all(db)):
        with pytest.raises(RowError, match=f"{says}.*the row with the key 1"):
            call()


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"upgrade": {2: dict}}, "upgrade names 2, which is not a version below version=2"),
        ({"upgrade": split_name}, "upgrade must map versions to functions"),
        ({"upgrade": {1: dict}, "keys": "text"}, "text keys store no version"),
    ],
)
def test_bad_upgrades_are_refused(options, says):
    with pytest.raises(SchemaError, match=says):
        Table("p", After, key="id", version=2, **options)


# --- rows that do not fit ---------------------------------------------------------------------------------------------

Plan, Fewer = enum.Enum("Plan", {"FREE": "free", "TRIAL": "trial"}), enum.Enum("Plan", {"FREE": "free"})


def account_class(kind, plan):
    if kind == "dataclass":
        return record_class(("email", str), ("plan", plan), ("note", str, ""))
    return pydantic.create_model("Row", id=int, email=str, plan=plan, note=(str, ""))


@pytest.fixture(params=["dataclass", "pydantic", "groups"])
def accounts(request, db):
    """A table whose row 47 has a member of an enum that was removed. The field is in three indexes."""
    options = {"unique": [Index("email", covering=["plan"])], "index": ["plan", Index("id", "plan", name="label")]}
    options |= {"groups": {"cold": ["note"]}} if request.param == "groups" else {}
    kind = "pydantic" if request.param == "pydantic" else "dataclass"
    old, new = (Table("account", account_class(kind, plan), key="id", **options) for plan in (Plan, Fewer))
    db.run(old.put_many, [old.cls(id=1, email="a", plan=Plan.FREE), old.cls(id=47, email="b", plan=Plan.TRIAL)])
    return new


@pytest.mark.long(on_tikv=True)
def test_every_error_names_the_row(db, accounts):
    for call in (
        lambda txn: accounts.get(txn, 47),
        lambda txn: accounts.get(txn, 47, fields=["plan"]),
        lambda txn: accounts.get_many(txn, [1, 47]),
        lambda txn: accounts.get_for_update(txn, 47),
        lambda txn: accounts.by(txn, email="b"),
        lambda txn: accounts.select(email="b").only("plan").first(txn),
        lambda txn: accounts.select().all(txn),
        lambda txn: accounts.select().only("plan").all(txn),
        lambda txn: accounts.select().limit(5).using("plan").page(txn),
        lambda txn: accounts.update(txn, 47, email="c"),
        lambda _: accounts.select().backfill(db, lambda _: None),
    ):
        with pytest.raises(RowError, match=r"\(the row with the key 47\)$") as raised:
            db.run(as_rival()(call))
        assert (raised.value.key, raised.value.field) == (47, "plan")


def test_check_lists_the_row_and_keeps_its_entries(db, accounts):
    report = accounts.check(db, repair=True)
    assert [(one.kind, one.row) for one in report.problems] == [("unreadable", 47)]
    assert "'plan'" in report.problems[0].reason
    assert not report.is_sound
    assert accounts.select().using("label").count(db.snapshot()) == 2


@pytest.mark.parametrize("way", ["put", "update", "delete", "delete_in_steps", "truncate"])
def test_the_row_is_replaced_or_deleted_with_its_entries(db, accounts, way):
    {
        "put": lambda: db.run(accounts.put, accounts.cls(id=47, email="b", plan=Fewer.FREE), pessimistic=True),
        "update": lambda: db.run(lambda txn: accounts.update(txn, 47, plan=Fewer.FREE)),
        "delete": lambda: db.run(accounts.delete, 47),
        "delete_in_steps": lambda: accounts.select(id=47).delete_in_steps(db),
        "truncate": lambda: accounts.truncate(db),
    }[way]()
    report = accounts.check(db)
    assert (report.problems, report.entries) == ([], 3 * report.rows)


def test_a_damaged_row_is_deleted_with_its_entries(db, accounts):
    db.run(lambda txn: txn.put(row_key_of(accounts, 47), b"\xff"))
    assert db.run(accounts.delete, 47)
    report = accounts.check(db)
    assert (report.problems, report.entries) == ([], 3)


# --- catalogs of released versions ------------------------------------------------------------------------------------


@pytest.mark.parametrize("commit", ["e7ed9f8", "447a041"])
def test_a_table_of_a_released_version(db, commit):
    """Each commit stored users 1 and 2 with the indexes `city` and `email`, and then built `tags`."""
    pairs = json.loads((Path(__file__).parent / "released_tables.json").read_text())[commit]
    with db.begin() as txn:
        for key, value in pairs.items():
            # The timestamp of the build must be in the past, whatever the clock of this machine says.
            put_all(txn, {bytes.fromhex(key): re.sub(r"\d{18}", "1", value).encode("latin-1")})
    users = Table("user", User, key="id", unique=["email"], index=["city", Index("tags", each="tags")])
    assert users.index_states(db) == {"email": "ready", "city": "ready", "tags": "ready"}
    assert users.by(db.snapshot(), email="b") == User(2, "Oslo", "b", ["s", "t"])
    script = Table("user", User, key="id")
    if commit == "e7ed9f8":
        with pytest.raises(
            SchemaError, match=r"the catalog does not describe it.*first write with a class that declares it"
        ):
            script.put(db, ROME)
        users.update(db, 2)
    script.put(db, ROME)
    assert [
        users.select(city="Oslo").count(db.snapshot()),
        users.select(users.c.tags.contains("t")).count(db.snapshot()),
    ] == [1, 2]
    assert users.check(db).is_sound
    stored = json.loads(db.snapshot().get(catalog_key_of(users)))
    assert stored["indexes"] == {"email": "ready", "city": "ready", "tags": "ready"}


def test_an_upgrade_may_return_models_with_secrets(db):
    login = pydantic.create_model("Login", token=pydantic.SecretStr, seal=bytes)
    made = login(token="abc", seal=b"\xff")
    before = record_class()
    put_unstored(db, Table("secret", before, key="id"), before(1))
    after = pydantic.create_model("Row", id=int, login=login)
    table = Table("secret", after, key="id", version=2, upgrade={0: lambda row: row | {"login": made}})
    assert table.get(db.snapshot(), 1).login == made
