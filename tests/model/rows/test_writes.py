"""What a write reads, locks and changes, also if the entries that it meets are newer, stale or another row's."""

import dataclasses
import itertools

import pytest

from pytikv.client.txn.for_tables.access import core_of, has_written
from pytikv.errors import WriteConflict
from pytikv.model import Index, RowError, RowExists, Sequence, UniqueViolation
from pytikv.model.rows.changes import PUT, decide
from pytikv.model.rows.new_rows import SURELY_STORABLE
from pytikv.model.storage.dispatch import in_client
from tests.support.direct_writes import entry_of, write_pairs
from tests.support.expiry import Login, logins
from tests.support.rivals import as_rival
from tests.support.table_parts import encoded_row, index_range_of, writer_of
from tests.support.user_releases import CENTS, NAME, edit_catalog, filled, release


def entries(db, table, index="name"):
    return dict(db.snapshot().scan(*index_range_of(table, index)))


def refusal(txn, table, *values):
    with pytest.raises((RowExists, UniqueViolation)) as caught:
        table.insert(txn, table.cls(*values))
    return caught.value


def test_a_taken_key_or_value_is_retryable_only_if_the_transaction_could_not_see_its_owner(db):
    table = release(NAME, CENTS, unique=[Index("name", covering=["cents"])])
    table.put_many(db, [table.cls(1, "kept"), table.cls(2, "changed"), table.cls(3, "moved")])
    with db.begin(pessimistic=True, isolation="SI") as txn:
        table.insert(txn, table.cls(5, "own"))
        with as_rival():
            table.put_many(db, [table.cls(2, "changed", 7), table.cls(3, "new"), table.cls(4, "moved")])
        assert [key for key in range(1, 6) if refusal(txn, table, key, "free").retryable] == [4]
        names = ["kept", "changed", "moved", "new", "own"]
        assert [name for name in names if refusal(txn, table, 9, name).retryable] == ["moved", "new"]


def test_a_changed_row_is_retryable_if_it_may_have_been_expired(db):
    table = logins()
    table.put_many(db, [Login(1), Login(2)])
    with db.begin(pessimistic=True, isolation="SI") as txn:
        table.get(txn, 1)
        with as_rival():
            table.update(db, 2, user=1)
        assert [refusal(txn, table, key).retryable for key in (1, 2)] == [False, True]


def test_a_pessimistic_update_lets_queries_find_the_newer_entries_that_it_keeps(db):
    table = filled(db, release(NAME, CENTS, index=["name", "cents"]), 1)
    with db.begin(pessimistic=True, isolation="SI") as txn:
        table.get(txn, 0)
        with as_rival():
            table.put(db, table.cls(1, "Ann", 1))
        table.update(txn, 1, cents=2)
        assert [table.select(**query).count(txn) for query in ({"name": "Ann"}, {"cents": 1}, {"cents": 2})] == [
            1,
            0,
            1,
        ]


def test_a_change_writes_and_claims_only_the_entries_that_differ():
    table = release(NAME, CENTS, unique=["name"], index=["cents"])
    old = encoded_row(table, table.cls(1))
    for changes, claims in [({"name": "Ann"}, ["name"]), ({"cents": 1}, [])]:
        write = writer_of(table).request(PUT)
        write.rows = [row := write.encoded(table.cls(1, **changes))]
        row.compare(old.entries)
        assert sorted(value is None for value in decide(write, ()).values()) == [False, False, True]
        assert [entry.index_name for entry in row.claims] == claims


@pytest.mark.parametrize("index", [[], ["name"]], ids=str)
def test_a_batch_learns_whether_its_rows_have_removed_entries(db, index):
    table = release(NAME, index=index)

    def put(*names):
        rows = [encoded_row(table, table.cls(1, name)) for name in names]
        return in_client(db, lambda core: core.run(writer_of(table).put_rows, rows))

    assert [put(), put("a"), put("a"), put("b", "c")] == [False, False, False, bool(index)]
    assert (table.get(db, 1).name, len(entries(db, table))) == ("c", len(index))


def test_a_stale_entry_of_an_unbuilt_unique_index_is_replaced_and_a_right_one_is_not(db):
    deployed, table = release(NAME), release(NAME, unique=["name"])
    deployed.put_many(db, [deployed.cls(id, name) for id, name in [(0, "Bob"), (1, "Ann"), (3, "Cy")]])
    mine = entry_of(table, 1, "Ann")
    with pytest.raises(ZeroDivisionError):
        table.build_index(db, "name", batch=1, on_progress=lambda _: 1 / 0)
    # After an interrupted build, the deployed release maintains the index without declaring it.
    for stale in (b"\xff", entry_of(table, 0, "Ann").value, entry_of(table, 9, "Ann").value):
        deployed.delete(db, 1)
        write_pairs(db, {mine.key: stale})
        deployed.insert(db, deployed.cls(1, "Ann"))
        assert entries(db, table)[mine.key] == mine.value
    assert isinstance(refusal(db, deployed, 2, "Ann"), UniqueViolation)


@pytest.mark.parametrize("call", ["insert", "put", "update"])
def test_a_transaction_older_than_a_build_takes_no_stale_entry_for_a_duplicate(db, call):
    deployed, table = release(NAME), release(NAME, unique=["name"])
    deployed.put_many(db, [deployed.cls(0, "Bob"), deployed.cls(1, "Cy")])
    stale = entry_of(table, 9, "Ann")
    write_pairs(db, {stale.key: stale.value})

    def write(txn, name):
        if call == "update":
            return table.update(txn, 1, name=name)
        return getattr(table, call)(txn, table.cls(2, name))

    older = db.begin()
    table.build_index(db, "name")
    table.put(db, table.cls(3, "Di"))
    write(older, "Ann")
    # The build has deleted the entry since, so the retry decides.
    with pytest.raises(WriteConflict):
        older.commit()
    assert db.run(write, "Ann").name == "Ann"
    assert table.check(db).is_sound


def test_an_older_transaction_leaves_the_entry_of_an_unreadable_row_alone(db):
    deployed, table = release(NAME), release(NAME, unique=["name"])
    deployed.put(db, deployed.cls(1, "Ann"))
    with db.begin(pessimistic=True, isolation="SI") as older:
        with as_rival():
            table.build_index(db, "name")
            table.put(db, table.cls(3, "Di"))
            write_pairs(db, {encoded_row(table, table.cls(1, "Ann")).row_key: b"\xff"})
        assert isinstance(refusal(older, table, 2, "Ann"), UniqueViolation)


def test_a_duplicate_does_not_overwrite_the_covering_entry_of_the_other_row(db):
    deployed = filled(db, release(NAME, CENTS), 1)
    table = release(NAME, CENTS, unique=[Index("name", covering=["cents"])])
    deployed.put(db, deployed.cls(1))
    with pytest.raises(UniqueViolation):
        table.build_index(db, "name")
    before = entries(db, table)
    for id in (0, 1):
        table.update(db, id, cents=0)
    assert entries(db, table) == before


@pytest.mark.long(on_tikv=True)
def test_a_long_entry_of_an_unbuilt_index_is_deleted_only_if_it_exists(db):
    old, new = release(NAME), release(NAME, index=["name"])
    room = SURELY_STORABLE - len(entry_of(new, 1).key)
    for size, is_deleted in [(room, True), (room + 1, False)]:
        old.put(db, old.cls(1, "x" * size))
        new.put(db, new.cls(2))
        edit_catalog(db, new, lambda row: row["indexes"].update(name="building"))
        with db.begin() as txn:
            new.delete(txn, 1)
            assert has_written(core_of(txn), entry_of(new, 1, "x" * size).key) == is_deleted
        old.drop_index(db, "name")


def test_a_damaged_row_is_deleted_with_all_its_elements_and_no_others(db):
    table = filled(db, release(("name", list[str]), index=[Index("name", each="name")]), 2, name=["a", "b"])
    write_pairs(db, {encoded_row(table, table.cls(0, [])).row_key: b"\xff"})
    table.delete(db, 0)
    assert (len(entries(db, table)), table.check(db).problems) == (2, [])


def test_a_put_reads_groups_only_if_the_class_runs_code():
    for members, revision, count in [({}, None, 1), ({}, "cents", 1), ({"__post_init__": lambda _: None}, None, 2)]:
        table = release(NAME, CENTS, members=members, groups={"large": ["name"]}, revision=revision, index=["cents"])
        write = writer_of(table).request(PUT)
        write.rows = [row := write.encoded(table.cls(1))]
        assert set(writer_of(table).pipeline.phases.first_keys(write)) == set(list(row.new.puts)[:count])


def test_only_revisions_and_keys_that_may_be_unset_make_a_put_depend_on_the_old_row():
    for options, wanted in [
        ({}, False),
        ({"revision": "cents"}, True),
        ({"key": "line"}, True),
        ({"key": ("line", "cents")}, False),
        ({"key": "line", "ids": Sequence("line")}, False),
    ]:
        assert writer_of(release(CENTS, ("line", int | None, None), **options)).put_needs_old_row == wanted


def test_a_declaration_takes_no_value_from_the_factory_of_its_key():
    numbers = itertools.count(1)
    table = release(("line", int, dataclasses.field(default_factory=numbers.__next__)), key="line")
    assert table.cls(0).line == 1


def test_no_kind_of_write_replaces_a_row_through_an_unset_key(db):
    table = filled(db, release(("line", int | None, None), key=("id", "line")), 1)
    for call, given, error in [
        (table.put, table.cls(0), RowError),
        (table.put_many, [table.cls(0, 1), table.cls(0)], RowError),
        (table.put_many, [table.cls(1), table.cls(1)], RowError),
        (table.insert, table.cls(0), RowExists),
        (table.insert_many, [table.cls(0)], RowExists),
    ]:
        with pytest.raises(error):
            call(db, given)
    assert table.select().count(db) == 1
