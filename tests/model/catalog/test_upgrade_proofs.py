"""Which rows a proof tries, and what it remembers. A page has two rows here."""

import pytest

from pytikv.model import SchemaError
from pytikv.model.catalog.row import CatalogRow
from tests.support.direct_writes import write_row_only
from tests.support.table_parts import catalog_key_of, layout_of
from tests.support.user_releases import NAME, edit_catalog, filled, release
from tests.support.waivers import waived

pytestmark = pytest.mark.own_server("on a cluster, notes count only after a lease")


@pytest.fixture
def old(db, monkeypatch):
    monkeypatch.setattr("pytikv.model.inferred.catalog.upgrade_proofs._PAGE", 2)
    return filled(db, release(NAME, index=["name"]), 5)


@pytest.fixture
def tried():
    return []


@pytest.fixture
def new(old, tried):
    def upgrade(row):
        tried.append(row["id"])
        return row | {"name": row["name"].lower()}

    return release(NAME, index=["name"], version=2, upgrade={1: upgrade})


@pytest.fixture
def query(new, tried):
    """Use the index, and return the rows that were tried for that."""

    def run(reader):
        tried.clear()
        new.select(name="nobody").count(reader)
        return sorted(tried)

    return run


def catalog(db, table):
    return CatalogRow.decode(db.snapshot().get(catalog_key_of(table)))


@waived
def test_once_notes_count_only_the_rows_with_new_notes_are_tried(db, old, query, caplog):
    first, everything = db.snapshot(), [0, 1, 2, 3, 4]
    assert [query(reader) for reader in (first, first, db, db)] == [everything, [], everything, []]
    assert caplog.text.count("first tries the upgrades on all older rows") == 1
    filled(db, old, 3)
    earlier, later = (db.snapshot(db.current_timestamp()) for _ in range(2))
    assert [query(reader) for reader in (later, later, earlier, db)] == [[0, 1, 2], [], [0, 1, 2], []]
    old.put(db, old.cls(1))
    assert [query(reader) for reader in (db, first, db)] == [[1], everything, []]


@waived
def test_a_pass_serves_later_queries_from_the_timestamp_at_which_notes_count(db, old, query):
    query(db)
    since = catalog(db, old).noted["2"]
    assert [len(query(reader)) for reader in (db.snapshot(since - 1), db.snapshot(since), db)] == [5, 5, 0]


@waived
def test_less_than_a_page_is_tried_for_each_query_without_notes(db, old, query):
    old.delete_many(db, [1, 2, 3, 4])
    assert (query(db), query(db), catalog(db, old).noted) == ([0], [0], {})


@waived
def test_a_pass_ends_at_the_first_changed_row_and_is_not_repeated(db, old, query, tried):
    old.put(db, old.cls(1, "Ann"))
    for wanted in ([0, 1], []):
        with pytest.raises(SchemaError, match=r"is out of date.*Run pytikv table apply"):
            query(db)
        assert (tried, catalog(db, old).noted) == (wanted, {})


@waived
def test_a_report_tries_the_upgrades_and_asks_for_no_notes(db, old, new):
    old.put(db, old.cls(4, "Ann"))
    assert new.index_states(db) == {"name": "missing"}
    assert (new.index_report(db)["name"].state, catalog(db, old).noted) == ("unmigrated", {})


def test_a_noted_change_concerns_only_the_upgrades_that_rows_still_need(db, old, new):
    for version, state in [(1, "ready"), (2, "unmigrated"), (3, "ready")]:
        edit_catalog(db, old, lambda row, version=version: row.update(upgraded={"name": version}))
        assert new.index_report(db)["name"].state == state


@waived
def test_a_wrong_entry_stops_queries_until_a_migration_rules_the_upgrade_out(db, old, new, query):
    write_row_only(db, old, 0, "moved")
    for call in (lambda: new.select(name="").all(db.snapshot()), lambda: query(db)):
        with pytest.raises(SchemaError, match="an upgrade changes its values"):
            call()
    new.migrate(db)
    with pytest.warns(UserWarning, match="has an entry that does not match its row") as warned:
        assert [len(new.select(name="").all(db.snapshot())) for _ in range(2)] == [4, 4]
    assert len(warned) == 1


@waived
def test_a_migration_keeps_the_notes_that_a_later_release_relies_on(db, old, new):
    later = release(NAME, index=["name"], version=3, upgrade={1: dict, 2: dict})
    later.select(name="").count(db)
    for table, notes in [(new, 5), (later, 0)]:
        table.migrate(db)
        assert len(list(db.snapshot().scan(*layout_of(old).note_range()))) == notes


@waived
def test_a_migration_notes_the_indexes_that_its_upgrade_changes(db, old, new):
    old.put(db, old.cls(4, "Ann"))
    new.migrate(db)
    assert catalog(db, new).upgraded == {"name": 2}
