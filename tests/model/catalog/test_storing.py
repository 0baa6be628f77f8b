"""Which description the store has after writes of several releases, and which programs it refuses."""

import datetime

import pytest

import pytikv
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.model import SchemaError, Table, apply, plan
from pytikv.model.catalog import leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.stored_form import decode, digest_of, encode
from pytikv.model.inferred.catalog import comparisons
from pytikv.model.inferred.catalog.descriptions import note_repair, save_description
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.misreads import Misread
from pytikv.model.inferred.rules import rules_of
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.place import Place
from tests.model.catalog.descriptions import CALLS, KEY, NAME, release, stored, write
from tests.support.direct_writes import write_pairs
from tests.support.table_parts import catalog_key_of, catalog_of
from tests.support.user_releases import data_of, edit_catalog
from tests.support.waivers import waived


def catalog_value(db, table):
    return db.snapshot().get(catalog_key_of(table))


def test_a_write_stores_the_description_and_a_read_does_not(db):
    users = release(NAME, index=["name"])
    assert (users.get(db, 1), users.select().all(db)) == (None, [])
    assert list(db.snapshot().scan()) == []
    assert (users.select(name="Ada").count(db), stored(db)) == (0, None)
    write(db, users)
    assert stored(db) == users.description
    assert CatalogRow.decode(catalog_value(db, users)).description == digest_of(users.description)


def test_the_catalog_row_does_not_grow_with_the_class(db):
    users = release(*((f"field{at}", int, 0) for at in range(200)))
    write(db, users)
    assert len(catalog_value(db, users)) < 300


CHANGES = {
    "an optional field": ([NAME, ("age", int, 0)], {}),
    "an index": ([NAME], {"index": ["name"]}),
    "an expiry": ([NAME, ("until", datetime.datetime | None, None)], {"expires": "until"}),
    "an upgrade": ([("age", int)], {"version": 1, "upgrade": {0: lambda row: row | {"age": 0}}}),
    "a required field": ([NAME, ("age", int)], {}),
    "a removed field": ([], {}),
    "another type": ([("name", str | None, "Ada")], {}),
    "another default": ([("name", str, "Bob")], {}),
    "a rename": ([("title", str, "Ada")], {"renamed": {"name": "title"}}),
}


@waived
@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("change", CHANGES)
def test_two_releases_do_not_take_turns(db, change):
    fields, options = CHANGES[change]
    old, new = release(NAME), release(*fields, **options)
    write(db, old)
    for wanted in (old, new):
        catalogs = []
        for table in (new, old) * 3:
            table.put(db, table.cls(id=2, **({"age": 0} if "age" in table.description.fields else {})))
            catalogs.append(catalog_value(db, table))
            assert stored(db) == wanted.description
        assert len(set(catalogs[1:])) == 1
        assert ("describe" in [step.action for step in plan(db, [new])]) == (wanted is old)
        runtime_of(db).run(save_description(backend_of(core_of(db)), new.description))


def test_a_description_that_was_replaced_does_not_return(db):

    write(db, release(NAME))
    assert runtime_of(db).run(save_description(backend_of(core_of(db)), release().description))
    write(db, release(NAME))
    assert stored(db) == release().description


def test_an_empty_table_takes_another_declaration(db):
    write(db, release(NAME))
    release(NAME).delete(db, 1)
    sharded = release(shards=2)
    assert sharded.get(db, 1) is None
    write(db, sharded)
    assert stored(db) == sharded.description


@waived
def test_a_digest_that_an_older_release_dropped_is_noted_again(db):
    users = release(NAME)
    write(db, users)
    before = catalog_value(db, users)
    db.run(lambda txn: txn.put(catalog_key_of(users), before.partition(b', "description"')[0] + b"}"))
    write(db, release(("other", int)))
    assert (stored(db), CatalogRow.decode(catalog_value(db, users)).description) == (
        users.description,
        digest_of(users.description),
    )


@pytest.mark.parametrize("value", [b"damaged", b'{"format":2}'])
def test_an_unreadable_description_stops_no_program_and_is_kept(db, value):
    write(db, release(NAME))
    db.run(lambda txn: txn.put(KEY, value))
    users = release(NAME, ("age", int, 0))
    write(db, users)
    assert (users.get(db, 1).age, db.snapshot().get(KEY)) == (0, value)
    with pytest.raises(SchemaError, match="table 'user' has a"):
        Table.reflect(db, "user")


@pytest.mark.long(after=1, on_tikv=True)
@pytest.mark.parametrize("expires", [None, "until"])
@pytest.mark.parametrize("cause", ["shards", "description"])
def test_every_call_of_a_program_that_would_misread_is_refused(db, cause, expires, monkeypatch):
    fields, options = (NAME, ("until", datetime.datetime | None, None)), {"index": ["name"], "expires": expires}
    write(db, release(*fields, **options))
    if cause == "description":
        monkeypatch.setattr(
            comparisons, "misreads", lambda old, new, _: [] if old == new else [Misread("a reason", "")]
        )
    other = release(*fields, **options, **({"shards": 2} if cause == "shards" else {"compress": True}))
    before = data_of(db, other), stored(db)
    for call in CALLS.values():
        with pytest.raises(SchemaError, match=r"shards: none, now 2|would misread .*a reason"):
            call(db, other)
    assert (data_of(db, other), stored(db)) == before


def test_a_running_program_notices_that_the_table_was_taken_over(db):
    users = release(NAME)
    with users.watch(db) as watch:
        assert users.get(db, 1) is None
        write(db, release(NAME, shards=2))
        with pytest.raises(SchemaError, match="shards"):
            users.get(db, 1)
        with pytest.raises(SchemaError, match="shards"):
            watch.poll(30)


@pytest.mark.parametrize("ts", [None, pytikv.types.MAX_TIMESTAMP])
def test_reads_ask_for_the_catalog_once_in_a_lease(db, ts, monkeypatch):

    monkeypatch.setattr(leases, "LEASE_S", 600)
    users = release(NAME)
    write(db, users)
    monkeypatch.setattr(leases.Leases, "read", None)
    monkeypatch.setattr(leases, "now_ts", None)
    assert [users.get(db.snapshot(ts), 1).name for _ in range(3)] == ["Ada"] * 3


def test_plan_reports_a_damaged_description_and_apply_replaces_it(db, caplog):
    users = release(NAME)
    write(db, users)
    db.run(lambda txn: txn.put(KEY, b"{"))
    assert [(step.action, step.when) for step in plan(db, [users])] == [("describe", "before")]
    assert "compared only with the rows" in caplog.text
    apply(db, [users])
    assert stored(db) == users.description


def test_a_description_lists_the_last_64_that_it_replaced_but_not_itself(db):
    def save(description):
        return runtime_of(db).run(save_description(backend_of(core_of(db)), description))

    old, new = release().description, release(NAME).description
    earlier = list(map(str, range(64)))
    db.run(lambda txn: txn.put(KEY, encode(old, [*earlier, digest_of(new)])))
    assert [save(old), save(new)] == [False, True]
    ((key, value),) = db.snapshot().scan()
    assert (key, decode(value, Place("user", b"", is_text=False)).earlier) == (KEY, (*earlier[1:], digest_of(old)))


def test_a_repair_is_noted_only_for_the_description_that_it_was_made_for(db):
    users = release(NAME)
    write(db, users)
    edit_catalog(db, users, lambda row: row.update(memory={"unrepaired": ["a", "b"]}))
    for table, left in [(release(), {"a", "b"}), (users, {"b"})]:
        runtime_of(db).run(note_repair(backend_of(core_of(db)), table.description, frozenset("a")))
        assert Memory.of(CatalogRow.decode(catalog_value(db, users))).unrepaired == left


def test_a_writer_is_noted_once_and_needs_no_transaction_after_that(db):
    async def settle(core, table):
        catalog = catalog_of(table)
        view = await catalog.load(backend_of(core))
        return await rules_of(catalog).comparisons.settle(backend_of(core), view, is_admitted=True)

    for fields in [(), (NAME,)]:
        first = release(*fields)
        assert [in_client(db, settle, table) for table in (first, first, release(*fields))] == [True, False, False]


def test_a_description_is_remembered_only_under_its_own_digest(db):
    first, second, reader = release(), release(NAME), rules_of(catalog_of(release(version=1))).comparisons
    row = CatalogRow({}, {}, description=digest_of(first.description))
    for held, wanted in [(second, second), (first, first), (second, first)]:
        write_pairs(db, {KEY: encode(held.description)})
        assert in_client(db, lambda core: reader.stored(backend_of(core), row)) == wanted.description
