"""The first write stores a table's schema. Later classes may add to it, and other changes need a migration."""

import concurrent.futures
import dataclasses
import datetime
import json
import uuid

import pytest

from pytikv import IncompleteWrite
from pytikv.model import CheckViolation, Index, Ref, RowError, SchemaError, Sequence, Table, UniqueViolation, columns
from pytikv.model.bulk import load
from tests.model.binding.automatic.tables import dicts, pairs, record, table
from tests.support.messages import message
from tests.support.table_parts import encoded_row

TEXT, NUMBER = (str, ""), (int, 0)


def catalog(db, one):
    return json.loads(db.snapshot().get(one.schema.place.catalog_key))


def test_reads_of_a_new_table_write_nothing(db):
    one = table(name=TEXT, city=TEXT, options={"unique": ["name"], "index": ["city"]})
    before = pairs(db)
    assert (one.get(db, 1), one.by(db, name="a"), one.select(city="b").all(db)) == (None, None, [])
    assert one.index_states(db) == {"name": "ready", "city": "ready"}
    assert one.check(db).is_sound
    assert pairs(db) == before


def test_a_transaction_may_read_a_new_table_by_an_index_and_then_write_it(db):
    one = table(name=TEXT, options={"unique": ["name"]})
    with db.begin(isolation="serializable") as txn:
        assert one.by(txn, name="a") is None
        one.insert(txn, one.cls(1, "a"))
    assert one.by(db, name="a").id == 1
    assert catalog(db, one)["automatic"]


def test_the_rules_of_the_first_class_bind_a_script_without_them(db):
    cls = record(id=(int, 0), credit=NUMBER)
    full = Table("t", cls, key="id", ids=Sequence("ids"), checks={"credit": columns(cls).credit >= 0})
    full.insert(db, cls())
    script = Table("t", cls, key="id")
    with pytest.raises(CheckViolation):
        script.put(db, cls(5, -1))
    with pytest.raises(RowError, match="ids"):
        script.put(db, cls())
    assert script.select().count(db) == 1


def test_a_backfill_keeps_the_checks_after_its_first_step(db):
    cls = record(id=int, credit=NUMBER)
    one = Table("t", cls, key="id", checks={"credit": columns(cls).credit >= 0})
    one.put_many(db, [cls(key, 5 if key < 8 else 0) for key in range(10)])
    with pytest.raises(CheckViolation):
        one.select().backfill(db, lambda row: {"credit": row.credit - 1}, batch=2)
    assert one.get(db, 9).credit == 0


def in_batch(db, method, *arguments):
    with db.batch() as writer:
        getattr(writer, method)(*arguments)


CHANGE_NOTHING = {
    "delete": lambda db, one: one.delete(db, 7),
    "delete in a batch": lambda db, one: in_batch(db, "delete", one, 7),
    "update": lambda db, one: one.update(db, 7, credit=1),
    "delete by a query": lambda db, one: one.select(id=7).delete(db),
    "backfill": lambda db, one: one.select().backfill(db, lambda row: {}),
    "load": lambda db, one: load(db, one, []),
    "sweep": lambda db, one: one.sweep(db),
    "repair": lambda db, one: one.check(db, repair=True),
    "truncate": lambda db, one: one.truncate(db),
}


@pytest.mark.parametrize("call", CHANGE_NOTHING)
def test_a_script_that_changes_no_row_leaves_the_schema_to_the_application(db, call):
    until, options = (datetime.datetime | None, None), {"expires": "until"}
    CHANGE_NOTHING[call](db, table(credit=NUMBER, until=until, options=options))
    application = table(name=str, credit=NUMBER, until=until, options=options)
    application.put(db, application.cls(1, "a"))

    stored = catalog(db, application)
    if call != "truncate":
        CHANGE_NOTHING[call](db, table(name=str, credit=NUMBER, until=until, city=TEXT, options=options))
    assert catalog(db, application) == stored


@pytest.mark.parametrize("credit", ["many", -1])
@pytest.mark.parametrize("method", ["put", "insert", "upsert", "batch"])
def test_an_invalid_first_record_stores_no_schema_and_takes_no_id(db, method, credit):
    cls = record(id=(int | None, None), credit=NUMBER)
    checks = {"credit": columns(cls).credit >= 0, "id": columns(cls).id >= 100}
    one = Table("t", cls, key="id", ids=Sequence("ids", first=100), checks=checks)
    if method == "batch":
        with pytest.raises((RowError, IncompleteWrite)):
            in_batch(db, "put", one, cls(200, credit))
    else:
        with pytest.raises(RowError):
            getattr(one, method)(db, cls(None, credit))
    assert db.snapshot().get(one.schema.place.schema_key) is None
    assert one.insert(db, cls()).id == 100


@pytest.mark.parametrize(("stored", "declared"), [("tuple", "text"), ("text", "tuple")])
def test_another_style_of_keys_starts_no_second_table(db, stored, declared):
    old = table("styled", options={"keys": stored})
    old.put(db, old.cls(1))
    del old
    new, before = table("styled", options={"keys": declared}), pairs(db)
    with pytest.raises(SchemaError, match=f"it has keys='{stored}', but is declared with keys='{declared}'"):
        new.put(db, new.cls(2))
    assert pairs(db) == before
    moved = table("styled", options={"keys": declared, "prefix": b"new/"})
    moved.put(db, moved.cls(2))


def test_a_child_that_is_declared_late_aborts_no_transaction(db):
    parents = table("parent")
    parents.put(db, parents.cls(1))
    children = table("child", parent=int, options={"index": ["parent"], "refs": {"parent": Ref(parents, "cascade")}})
    with db.begin() as txn:
        parents.put(txn, parents.cls(2))
        children.put(txn, children.cls(1, 2))
    parents.delete(db, 2)
    assert children.get(db, 1) is None


def test_a_new_field_is_read_without_a_write_and_survives_the_old_class(db):
    old, new = table(name=TEXT), table(name=TEXT, city=(str, "Oslo"))
    old.put(db, old.cls(1, "a"))
    before = pairs(db)
    assert new.get(db, 1).city == "Oslo"
    assert pairs(db) == before
    new.update(db, 1, city="Rome")
    old.put(db, old.cls(1, "b"))
    assert dicts(db, new) == [{"id": 1, "name": "b", "city": "Rome"}]
    assert "new_fields" not in catalog(db, new)


def test_a_nested_record_may_gain_a_field(db):
    homes = record("Home", city=str), record("Home", city=str, floor=(int, 1))
    old, new = (table(home=home) for home in homes)
    old.put(db, old.cls(1, homes[0]("Oslo")))
    assert new.get(db, 1).home.floor == 1
    new.update(db, 1, home=homes[1]("Oslo", 7))
    old.put(db, old.cls(1, homes[0]("Rome")))
    assert new.get(db, 1).home == homes[1]("Rome", 7)


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_message_may_gain_a_field_but_not_another_name_for_a_number(db, keys):
    def release(fields):
        return Table("t", message(f"int64 id = 1; {fields}"), key="id", keys=keys)

    old, new = release("int64 credit = 2"), release("int64 credit = 2; string city = 3")
    old.put(db, old.cls(id=1, credit=5))
    new.update(db, 1, city="Oslo")
    old.put(db, old.cls(id=1, credit=6))
    assert new.get(db, 1) == new.cls(id=1, credit=6, city="Oslo")
    with pytest.raises(SchemaError, match="--from-store"):
        release("int64 age = 2; string city = 3").get(db, 1)


def test_fields_of_one_stored_record_each_get_the_new_fields_of_their_own_class(db):
    address = record("Address", city=str)
    old = table(shipping=address, billing=address, home=address)
    old.put(db, old.cls(1, address("a"), address("b"), address("c")))
    shipping, billing = record("Shipping", city=str, days=(int, 3)), record("Billing", city=str, days=(int, 30))
    new = table(shipping=shipping, billing=billing, home=address)
    expected = new.cls(1, shipping("a"), billing("b"), address("c"))
    assert new.get(db, 1) == expected
    new.put(db, dataclasses.replace(expected, id=2))
    assert new.get(db, 1) == expected
    assert Table.reflect(db, "t").get(db, 1) == dataclasses.asdict(expected)


def test_records_that_share_a_definition_cannot_get_different_new_fields(db):
    address = record("Address", city=str)
    old = table(route=tuple[address, address])
    old.put(db, old.cls(1, (address("a"), address("b"))))
    start, end = record("Start", city=str, days=(int, 3)), record("End", city=str, days=(int, 30))
    with pytest.raises(SchemaError, match=r"get different new fields\. This change needs a migration"):
        table(route=tuple[start, end]).get(db, 1)
    assert table(route=tuple[end, end]).get(db, 1).route == (end("a"), end("b"))


def test_a_new_index_waits_for_its_build_and_can_be_dropped(db):
    old, new = table(city=TEXT), table(city=TEXT, options={"index": ["city"]})
    old.put(db, old.cls(1, "Oslo"))
    new.put(db, new.cls(2, "Oslo"))
    with pytest.raises(SchemaError, match=r"table.build_index\(db, 'city'\)"):
        new.select(city="Oslo").using("city").all(db)
    new.build_index(db, "city")
    old.put(db, old.cls(3, "Oslo"))
    assert new.select(city="Oslo").using("city").count(db) == 3
    assert old.index_report(db)["city"].state == "undeclared"
    assert old.drop_index(db, "city").changed == 3
    assert old.drop_index(db, "city").changed == 0
    assert new.index_states(db) == {"city": "missing"}
    assert new.build_index(db, "city").changed == 3


def test_a_drop_of_an_index_succeeds_if_a_concurrent_one_finishes_first(db):
    old, new = table(city=TEXT, options={"index": ["city"]}), table(city=TEXT)
    old.put_many(db, [old.cls(id_, "Oslo") for id_ in range(3)])
    with concurrent.futures.ThreadPoolExecutor(1) as other:
        new.drop_index(db, "city", batch=1, on_progress=lambda _: other.submit(new.drop_index, db, "city").result(60))
    assert old.index_states(db) == {"city": "missing"}
    assert new.index_report(db) == {}


def test_a_new_unique_index_checks_no_write_until_it_is_built(db):
    old, new = table(name=TEXT), table(name=TEXT, options={"unique": ["name"]})
    old.put_many(db, [old.cls(1, "a"), old.cls(2, "a")])
    before = pairs(db)
    with pytest.raises(SchemaError, match=r"table.build_index\(db, 'name'\)"):
        new.put(db, new.cls(3, "a"))
    assert pairs(db) == before
    with pytest.raises(UniqueViolation):
        new.build_index(db, "name")
    with pytest.raises(SchemaError, match=r"table.build_index\(db, 'name'\)"):
        new.put(db, new.cls(3, "a"))
    new.delete(db, 2)
    new.build_index(db, "name")
    with pytest.raises(UniqueViolation):
        old.put(db, old.cls(3, "a"))


def test_a_cascade_does_not_wait_for_a_unique_index_of_another_class(db):
    def release(**options):
        refs = {"boss": Ref("t", "set_null")}
        return table(name=TEXT, boss=(int | None, None), options={"index": ["boss"], "refs": refs, **options})

    old, new = release(), release(unique=[Index("name", covering=["boss"])])
    old.put_many(db, [old.cls(1, "a"), old.cls(2, "a", 1)])
    with pytest.raises(UniqueViolation):
        new.build_index(db, "name")
    old.delete(db, 1)
    assert old.get(db, 2).boss is None


def test_an_index_with_code_leaves_the_rows_readable(db):
    old = table(name=TEXT, options={"index": ["name"]})
    old.put(db, old.cls(1, "a"))
    coded = table(name=TEXT, options={"index": [Index("name", where=lambda row: row.id > 1)]})
    assert coded.get(db, 1).name == "a"
    with pytest.raises(SchemaError, match="index 'name'"):
        coded.select(name="a").using("name").all(db)
    with pytest.raises(SchemaError, match="has a function as its condition: write one such as"):
        coded.put(db, coded.cls(2))


def test_a_wider_class_writes_only_the_values_of_the_stored_type(db):
    old, new = table(count=NUMBER), table(count=(int | None, 0))
    old.put(db, old.cls(1))
    new.put(db, new.cls(2, 5))
    with pytest.raises(RowError, match="A wider type needs a migration"):
        new.put(db, new.cls(3, None))


def checked():
    cls = record(id=int, name=TEXT, credit=NUMBER)
    return Table("t", cls, key="id", checks={"credit": columns(cls).credit >= 0})


def computed(hint=uuid.UUID):
    return table(name=TEXT, credit=NUMBER, token=(hint, dataclasses.field(default_factory=uuid.uuid4)))


CHANGES = {
    "rename": (lambda: table(title=TEXT, credit=NUMBER), {"renames": {"t.name": "title"}}, {"title": "a"}),
    "smaller class": (lambda: table(name=TEXT, city=TEXT), {"drops": ["t.credit"]}, {"name": "a", "city": ""}),
    "required": (lambda: table(age=int, name=TEXT, credit=NUMBER), {"values": {"t.age": 7}}, {"age": 7}),
    "computed": (computed, {"values": {"t.token": uuid.UUID(int=1)}}, {"token": uuid.UUID(int=1)}),
    "computed or None": (lambda: computed(uuid.UUID | None), {}, {"token": None}),
    "check": (checked, {}, {"credit": 5}),
    "revision": (lambda: table(name=TEXT, credit=NUMBER, rev=NUMBER, options={"revision": "rev"}), {}, {"name": "a"}),
}


@pytest.mark.parametrize("change", CHANGES)
def test_any_other_change_is_refused_with_advice_that_works(db, migrations, change):
    old = table(name=TEXT, credit=NUMBER)
    old.put(db, old.cls(1, "a", 5))
    declare, answers, expected = CHANGES[change]
    new, before = declare(), pairs(db)
    for call in (new.get, new.delete):
        with pytest.raises(SchemaError, match="migration: run pytikv schema make initial --from-store") as refusal:
            call(db, 1)
    assert str(refusal.value).count("run pytikv") == 1
    assert pairs(db) == before

    migrations.make([new], "initial", from_store=db)
    migrations.apply(db)
    migrations.finish(db)
    old.put(db, old.get(db, 1))
    migrations.make([new], "change", **answers)
    migrations.apply(db)
    assert dicts(db, new)[0].items() >= expected.items()
    new.put(db, new.get(db, 1))
    migrations.finish(db)
    assert new.check(db).is_sound


def test_a_migration_that_owns_the_table_ends_additions(db, migrations):
    old, new = table(name=TEXT), table(name=TEXT, city=TEXT, options={"index": ["city"]})
    old.put(db, old.cls(1))
    assert new.get(db, 1).city == ""
    migrations.make([old], "initial")
    migrations.apply(db)
    with pytest.raises(SchemaError, match="is not in its schema"):
        new.put(db, new.cls(2))
    with pytest.raises(SchemaError, match="has migrations, so"):
        new.build_index(db, "city")


def test_a_first_migration_that_a_stored_row_does_not_fit_is_made_from_the_store(db, migrations):
    wide, narrow = table(nick=(str | None, None)), table(nick=TEXT)
    wide.put(db, wide.cls(1))
    path = migrations.make([narrow], "initial")
    with pytest.raises(SchemaError, match="--from-store"):
        migrations.apply(db)
    path.unlink()
    migrations.make([narrow], "initial", from_store=db)
    migrations.apply(db)
    assert wide.get(db, 1).nick is None


def test_a_first_migration_must_keep_the_stored_defaults_and_rules(db, migrations):
    first = table()
    first.put(db, first.cls(1))
    second = table(tier=(str, "free"), rev=NUMBER)
    second.put(db, second.cls(2))
    for declared, reason in [(table(tier=(str, "gold"), rev=NUMBER), "needs missing='free'"), (first, "--from-store")]:
        path = migrations.make([declared], "initial")
        with pytest.raises(SchemaError, match=reason):
            migrations.apply(db)
        path.unlink()
    migrations.make([first], "initial", from_store=db)
    migrations.apply(db, stopped=True)
    assert second.get(db, 1).tier == "free"


@pytest.mark.parametrize("writes_first", [False, True])
def test_entries_without_rows_do_not_make_a_ready_index(db, writes_first):
    # A restore that was given up leaves this, because entries sort before the rows and the catalog.
    one = table(city=TEXT, options={"index": ["city"]})
    entries = {entry.key: entry.value for entry in encoded_row(one, one.cls(1, "a")).entries}
    db.run(lambda txn: txn.batch_put(entries))
    if writes_first:
        one.insert(db, one.cls(2, "b"))
        with pytest.raises(SchemaError, match="build_index"):
            one.select(city="a").count(db)
    one.build_index(db, "city")
    assert one.select(city="a").count(db) == 0
    assert one.check(db).is_sound


def test_the_first_load_or_batch_may_have_checks_over_fields_that_the_table_sets(db):
    epoch, created = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (1970, 2020))
    fields = [("id", int), ("created", datetime.datetime), ("updated", datetime.datetime, epoch), ("rev", int, 0)]
    cls = dataclasses.make_dataclass("Note", fields)
    c = columns(cls)
    loaded = Table("loaded", cls, key="id", updated="updated", checks={"order": c.created <= c.updated})
    assert load(db, loaded, [cls(1, created)]).rows == 1
    batched = Table("batched", cls, key="id", revision="rev", checks={"once": c.rev == 1})
    with db.batch() as batch:
        batch.put(batched, cls(1, created))
    assert batched.get(db, 1).rev == 1
