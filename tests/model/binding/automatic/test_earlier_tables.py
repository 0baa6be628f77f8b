"""The tables of pytikv 0.1 to 0.6 open whole, with their classes and without them. Reads leave them as they are."""

import dataclasses
import json
import re
from pathlib import Path

import pytest

import pytikv
from pytikv.backup import restore
from pytikv.client.handover import put_all
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation, columns
from tests.model.binding.automatic import renames_0_6
from tests.model.binding.automatic import sample_0_6 as old
from tests.model.binding.automatic.tables import dicts, pairs, record, table
from tests.support import earlier_release, released_classes, released_items, released_rows, unconverted_rows
from tests.support.frozen import opened
from tests.support.paths import ROOT
from tests.support.sample_paths import EARLIER_DESCRIPTIONS, FACTS_0_4, JOBS_0_4, REVIEWS_0_3

TEXT = (str, "")


def store(db, stored):
    db.run(lambda txn: put_all(txn, {bytes.fromhex(key): bytes.fromhex(value) for key, value in stored.items()}))


@pytest.fixture
def db_0_6(db):
    store(db, json.loads(Path(old.__file__).with_suffix(".json").read_text()))
    return db


def read(db, one):
    """Return the rows of a table. Assert that reflection finds as many, and that neither writes."""
    before = pairs(db)
    rows = one.select().all(db)
    assert rows
    assert len(Table.reflect(db, one.name).select().all(db)) == len(rows)
    assert pairs(db) == before
    return rows


def assert_opens(db, one):
    """Assert that the first write of a table stores its schema, and changes no other row."""
    rows = read(db, one)
    written = one.put(db, rows[-1])
    assert json.loads(db.snapshot().get(one.schema.place.catalog_key))["automatic"]
    assert read(db, one) == [*rows[:-1], written]
    assert one.check(db).problems == []


def adopt(db, migrations, one, edit=lambda text: text, **options):
    path = migrations.make([one], "initial")
    path.write_text(edit(path.read_text()))
    migrations.apply(db, **options)


def with_upgrade(function):
    header = "from tests.model.binding.automatic import sample_0_6 as old\n"
    return lambda text: text.replace("version=1", f"version=1, upgrade={{0: {function}}}").replace(
        "\nbefore", f"\n{header}before"
    )


# --- tables that need no migration ------------------------------------------------------------------------------------


@pytest.mark.parametrize("commit", json.loads(released_rows.SAMPLES.read_text()))
def test_the_rows_of_all_kinds_of_class(db, commit):
    store(db, json.loads(released_rows.SAMPLES.read_text())[commit])
    for one, row in released_rows.tables():
        assert read(db, one) == [row]
        assert_opens(db, one)


@pytest.mark.parametrize("commit", ["e7ed9f8", "447a041"])
def test_tables_without_a_description(db, commit):
    stored = json.loads((ROOT / "tests/model/rows/released_tables.json").read_text())[commit]
    store(db, {key: re.sub(r"\d{18}", "1", value).encode("latin-1").hex() for key, value in stored.items()})
    cls = record(id=int, city=str, email=str, tags=list[str])
    indexes = {"unique": ["email"], "index": ["city", Index("tags", each="tags")]}
    with pytest.raises(SchemaError, match="codec='json'"):
        Table("user", cls, key="id", codec="msgpack", **indexes).put(db, cls(3, "", "c", []))
    assert_opens(db, Table("user", cls, key="id", **indexes))


def test_the_first_descriptions(db):
    store(db, json.loads(EARLIER_DESCRIPTIONS.read_text()))
    (plain, row), *others = earlier_release.tables()
    assert read(db, plain) == [row]
    for one, _ in others:
        assert_opens(db, one)


def test_keys_with_another_class_of_number(db):
    store(db, *json.loads(unconverted_rows.SAMPLES.read_text()).values())
    for one in unconverted_rows.TABLES:
        read(db, one)
    assert_opens(db, unconverted_rows.hosts)
    assert_opens(db, unconverted_rows.routes)
    assert unconverted_rows.tiles.update(db, (52, 13), name="c").rev == 2


def test_the_references_of_0_3(db):
    store(db, json.loads(REVIEWS_0_3.read_text()))
    for one in released_classes.release("free"):
        assert_opens(db, one)


SAMPLES_0_4 = {
    FACTS_0_4 / "lacking": lambda: [table(name=TEXT, quota=(int, 3))],
    FACTS_0_4 / "classes": lambda: [table(name=TEXT, city=(str, "Oslo"))],
    FACTS_0_4 / "lineage": lambda: [table(name=TEXT, nick=TEXT, bio=TEXT, points=(int, 0))],
    FACTS_0_4 / "unstored": lambda: [Table("t", released_classes.Lowered, key="id")],
    JOBS_0_4 / "build": lambda: [released_items.items(index=["shelf"])],
    JOBS_0_4 / "new_fields": lambda: [table("item", shelf=int, stock=(int, 3))],
    JOBS_0_4 / "reference": released_items.with_reference,
}


@pytest.mark.parametrize("path", SAMPLES_0_4, ids=lambda path: path.name)
def test_the_facts_and_unfinished_jobs_of_0_4(tmp_path, path):
    with opened(path.with_suffix(".json"), tmp_path) as db:
        for one in SAMPLES_0_4[path]():
            assert_opens(db, one)


@pytest.mark.parametrize(
    "declare",
    [old.text_keys, old.grouped, lambda: old.renamed(renamed={"mail": "email"}), lambda: old.messages("message")],
)
def test_the_tables_of_0_6(db_0_6, migrations, declare):
    one = declare()
    assert_opens(db_0_6, one)
    rows = read(db_0_6, one)
    migrations.make([one], "initial", from_store=db_0_6)
    migrations.apply(db_0_6, stopped=True)
    assert read(db_0_6, one) == rows
    assert migrations.make([one], "nothing") is None


def test_a_half_built_unique_index_refuses_new_values_until_its_build_has_ended(db_0_6):
    one = old.half_built(unique=["name"])
    read(db_0_6, one)
    with pytest.raises(SchemaError, match=r"table.build_index\(db, 'name'\)"):
        one.put(db_0_6, one.cls(9, "n5"))
    one.build_index(db_0_6, "name")
    with pytest.raises(UniqueViolation):
        one.put(db_0_6, one.cls(9, "n5"))
    assert_opens(db_0_6, one)


def test_the_schema_keeps_an_index_that_the_first_writer_lacks(db_0_6):
    script = table("text", name=TEXT, options={"keys": "text"})
    with pytest.raises(UniqueViolation):
        script.put(db_0_6, script.cls(9, "n1"))
    assert_opens(db_0_6, old.text_keys())


def test_a_cascade_is_the_first_write_of_the_child(db_0_6):
    parents, children = old.family()
    with db_0_6.begin() as txn:
        parents.delete(txn, 0)
    assert [row.id for row in read(db_0_6, children)] == [1, 3, 5]
    assert children.check(db_0_6).problems == []


def test_a_refused_truncate_writes_nothing(db_0_6):
    parents, _children = old.family()
    before = pairs(db_0_6)
    with pytest.raises(SchemaError, match="truncated") as refusal:
        parents.truncate(db_0_6)
    assert refusal.value.outcome is pytikv.Outcome.NOT_APPLIED
    assert pairs(db_0_6) == before


def test_a_put_keeps_members_that_no_class_is_known_to_have(db):
    db.run(lambda txn: txn.put(b"t_1", b'{"id": 1, "name": "a", "fax": 5}'))
    one = table(name=TEXT, options={"keys": "text"})
    one.put(db, one.cls(1, "b"))
    assert json.loads(db.snapshot().get(b"t_1")) == {"id": 1, "name": "b", "fax": 5}


def test_a_backup_of_format_1_replaces_a_table_that_has_a_schema(tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    url, users = f"embedded://{tmp_path}/data", table("user", email=str, options={"unique": ["email"]})
    with pytikv.TransactionClient.connect(url) as db:
        users.put(db, users.cls(99, "new"))
        restore(ROOT / "tests/backup/format-1-table", db, tables=["user"], replace=True)
        assert read(db, users) == [users.cls(key, f"{key}@example.org") for key in range(1, 21)]
        assert_opens(db, users)


# --- classes that must wait -------------------------------------------------------------------------------------------


def test_a_smaller_class_writes_once_the_full_one_has(db_0_6):
    script = table("grouped", name=TEXT)
    read(db_0_6, script)
    with pytest.raises(SchemaError, match="lacks the stored field 'photo': first write with a class that declares it"):
        script.put(db_0_6, script.cls(1, "b"))
    assert_opens(db_0_6, old.grouped())
    script.put(db_0_6, script.cls(1, "b"))
    assert old.grouped().get(db_0_6, 1).photo == b"p"


def test_a_rename_that_is_not_declared_reads_no_blanks(db_0_6):
    with pytest.raises(SchemaError, match=r"declare renamed={'mail': 'email'}"):
        old.renamed().get(db_0_6, 1)
    with pytest.raises(SchemaError, match="may have renamed it"):
        table("half", title=TEXT).get(db_0_6, 1)


def test_a_rename_may_be_left_out_only_if_all_rows_were_rewritten(db):
    store(db, json.loads(Path(renames_0_6.__file__).with_suffix(".json").read_text()))
    rewritten = renames_0_6.without_rename("rewritten")
    assert [row.email for row in read(db, rewritten)] == ["new"] * 5 + ["old"] + ["new"] * 5
    assert_opens(db, rewritten)
    for name in renames_0_6.NOT_REWRITTEN:
        with pytest.raises(SchemaError, match=r"declare renamed={'mail': 'email'}"):
            renames_0_6.without_rename(name).get(db, 25)


def test_a_validator_that_changes_an_indexed_value_is_noticed_before_the_first_write(db_0_6):
    class Shouting(old.text_keys().cls):
        def __post_init__(self):
            self.name = self.name.upper()

    one = Table("text", dataclasses.dataclass(Shouting), key="id", keys="text", unique=["name"])
    with pytest.raises(RowError, match="reads with other values in index 'name'"):
        one.get(db_0_6, 1)


def test_another_rule_for_a_stored_reference_is_refused(db_0_6):
    _, children = old.family("restrict")
    with pytest.raises(SchemaError, match="is stored with on_delete='cascade'"):
        children.delete(db_0_6, 1)


# --- tables that need a migration -------------------------------------------------------------------------------------


def test_a_changed_default(db_0_6, migrations):
    one = table("default", tier=(str, "gold"))
    with pytest.raises(SchemaError, match="give the field missing='free' in the migration"):
        one.get(db_0_6, 1)
    adopt(db_0_6, migrations, one, lambda text: text.replace('"gold"', '"free"'))
    assert dicts(db_0_6, one) == [{"id": key, "tier": "free"} for key in old.IDS]


def test_an_index_over_a_property_is_replaced_by_an_expression(db_0_6, migrations):
    rows = read(db_0_6, old.coded("lower"))
    assert old.coded("lower").select(lower="n1").all(db_0_6) == [rows[1]]
    with pytest.raises(SchemaError, match="needs the property 'lower': index an expression"):
        old.coded("lower").delete(db_0_6, 1)
    lower = columns(old.Mail).email.lower()
    one = old.coded(Index(lower, name="lower"))
    with pytest.raises(SchemaError, match=r"was computed by code.*run pytikv schema make initial and"):
        one.delete(db_0_6, 1)
    adopt(db_0_6, migrations, one)
    one.put(db_0_6, rows[0])
    assert read(db_0_6, one) == rows
    assert one.select(lower == "n1").all(db_0_6) == [rows[1]]


def test_an_index_over_a_property_is_dropped(db_0_6):
    one = old.coded()
    with pytest.raises(SchemaError, match=r"drop it with table.drop_index\(db, 'lower'\)"):
        one.delete(db_0_6, 1)
    one.drop_index(db_0_6, "lower")
    assert_opens(db_0_6, one)


def assert_converted(db, one):
    assert [(row.id, row.cents) for row in read(db, one)] == [(key, key * 100) for key in old.IDS]
    assert [row.id for row in one.select(cents=500).all(db)] == [5]
    assert one.check(db).problems == []
    one.put(db, one.get(db, 5))


UPGRADES = {
    "old.to_cents": (old.upgraded, old.to_cents),
    "old.message_to_cents": (lambda **options: old.messages("old-message", version=1, **options), old.message_to_cents),
}


@pytest.mark.parametrize("name", UPGRADES)
def test_rows_that_await_an_upgrade(db_0_6, migrations, name):
    declare, function = UPGRADES[name]
    lazy, one = declare(upgrade={0: function}), declare()
    assert [row.cents for row in read(db_0_6, lazy)] == [key * 100 for key in old.IDS]
    before = pairs(db_0_6)
    for call in (lazy.delete, one.delete, one.get):
        with pytest.raises(SchemaError, match=r"await the upgrade to version 1.*upgrade={0: function}.*--stopped"):
            call(db_0_6, 5)
    with pytest.raises(SchemaError, match=r"(?s)must upgrade rows.*--stopped"):
        adopt(db_0_6, migrations, one, with_upgrade(name))
    migrations.apply(db_0_6, stopped=True, dry_run=True)
    assert pairs(db_0_6) == before
    migrations.apply(db_0_6, stopped=True)
    assert_converted(db_0_6, one)
    assert {row.photo for row in read(db_0_6, one)} == {b"p"}


@pytest.mark.parametrize(
    "function", ["lambda row: 1 / (5 - row['id']) and old.to_cents(row)", "lambda row: row | {'cents': 'x'}"]
)
def test_an_upgrade_that_fails_for_one_row_changes_none(db_0_6, migrations, function):
    before = pairs(db_0_6)
    with pytest.raises(SchemaError, match="which is unchanged"):
        adopt(db_0_6, migrations, old.upgraded(), with_upgrade(function), stopped=True)
    assert pairs(db_0_6) == before


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize(("name", "keys"), [("converted", "tuple"), ("converted-text", "text")])
def test_an_unfinished_conversion(db_0_6, migrations, monkeypatch, name, keys, is_interrupted):
    one = old.converted(name, keys=keys, version=1)
    assert [row.cents for row in read(db_0_6, one)] == [0, 100, 2, 3, 4, 5]
    with pytest.raises(SchemaError, match=r"a migrate to version 1 is unfinished.*upgrade={0: function}"):
        one.delete(db_0_6, 1)
    path = migrations.make([one], "initial")
    with pytest.raises(SchemaError, match=r"upgrade={0: function}"):
        migrations.apply(db_0_6, stopped=True)
    path.write_text(with_upgrade("lambda row: row | {'cents': row['cents'] * 100}")(path.read_text()))
    if is_interrupted:
        from pytikv.model.migrations.runner import upgrading

        write_all = upgrading.write_all

        async def fail_late(txn, changes):
            if b"400" in next(iter(changes.values())):
                raise InterruptedError
            await write_all(txn, changes)

        with monkeypatch.context() as patch, pytest.raises(InterruptedError):  # noqa: PT012 (the patch must end)
            patch.setattr(upgrading, "write_all", fail_late)
            migrations.apply(db_0_6, stopped=True, batch=2)
    migrations.apply(db_0_6, stopped=True, batch=2)
    assert_converted(db_0_6, one)


def test_an_unfinished_migrate_of_0_4_without_a_conversion(tmp_path, migrations):
    one = released_items.items(version=1)
    with opened(JOBS_0_4 / "new_version.json", tmp_path) as db:
        rows = read(db, one)
        with pytest.raises(SchemaError, match="the function is lambda row: row"):
            one.delete(db, 1)
        adopt(db, migrations, one, with_upgrade("lambda row: row"), stopped=True)
        assert read(db, one) == rows
        assert one.put(db, dataclasses.replace(rows[0], price=2.0)).price == 2
