"""A description refuses a program only if the stored rows do not prove that program right."""

import dataclasses
import enum

import pytest

from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.model import SchemaError, Table, apply, plan
from pytikv.model.catalog.leases import Leases
from pytikv.model.inferred.catalog import comparisons
from tests.model.catalog.descriptions import CALLS, KEY, NAME, release, stored, write
from tests.support.cases import each_value
from tests.support.direct_writes import write_pairs
from tests.support.table_parts import catalog_key_of, layout_of, row_pairs_of, row_value_of
from tests.support.user_releases import data_of
from tests.support.waivers import waived

TEXT, BINARY = ("data", str | None, None), ("data", bytes | None, None)


def filled(db, table, values):
    table.put_many(db, [table.cls(id=at, data=value) for at, value in enumerate(values)])
    return table


def without_description(db, table, values):
    """Write rows as the releases without descriptions did."""
    filled(db, table, values)
    key = catalog_key_of(table)
    with db.begin() as txn:
        txn.delete(KEY)
        txn.put(key, txn.get(key).partition(b', "description"')[0] + b"}")
    Leases.of(backend_of(core_of(db)), key).revoke()


@waived
@pytest.mark.long(after=1, on_tikv=True)
@each_value(
    pytest.mark.parametrize(
        "options", [{}, {"groups": {"cold": ["data"]}}, {"keys": "text"}], ids=["", "group", "text"]
    ),
    pytest.mark.parametrize(("old", "new", "value"), [(TEXT, BINARY, b"\xff"), (BINARY, TEXT, "abcd")]),
)
def test_a_field_without_values_takes_another_type(db, old, new, value, options):
    filled(db, release(old, **options), [None, None])
    changed = release(new, **options)
    assert changed.get(db, 1).data is None
    changed.update(db, 1, data=value)
    assert release(new, **options).get(db, 1).data == Table.reflect(db, "user").get(db, 1)["data"] == value
    with pytest.raises(SchemaError, match="type of data"):
        release(old, **options).get(db, 1)


@waived
def test_one_field_without_values_does_not_excuse_another(db):
    write(db, release(TEXT, ("name", str, "abcd")))
    with pytest.raises(SchemaError, match="type of name"):
        release(BINARY, ("name", bytes, b"")).get(db, 1)


def test_a_first_writer_with_a_wrong_type_does_not_lock_out_the_right_program(db):
    without_description(db, release(TEXT), ["Ada Lovelace"])
    wrong, right = release(BINARY), release(TEXT)
    wrong.put(db, wrong.cls(id=7))
    assert right.get(db, 0).data == "Ada Lovelace"
    right.put(db, right.cls(id=8))
    assert stored(db) == right.description
    with pytest.raises(SchemaError, match="type of data: str, now bytes"):
        wrong.get(db, 7)


@waived
def test_apply_admits_a_program_if_only_all_rows_prove_it_right(db, monkeypatch):
    monkeypatch.setattr(comparisons, "FIRST_ROWS", 2)
    filled(db, release(TEXT), [None] * 3)
    changed = release(BINARY)
    with pytest.raises(SchemaError, match="If the field has no values, run pytikv table apply"):
        changed.get(db, 1)
    assert [(step.action, step.name) for step in plan(db, [changed])] == [("unsafe", "data"), ("describe", "")]
    apply(db, [changed])
    assert changed.get(db, 1).data is None


@waived
def test_a_higher_version_admits_a_program_that_no_row_can_prove_right(db):
    without_description(db, release(BINARY), [b"\xff"])
    wrong = release(TEXT)
    wrong.put(db, wrong.cls(id=7))
    for refused in (lambda table: table.get(db, 0), lambda table: apply(db, [table])):
        with pytest.raises(SchemaError, match="raise the table's version"):
            refused(release(BINARY))
    right = release(BINARY, version=1)
    assert right.get(db, 0).data == b"\xff"
    apply(db, [right])
    assert Table.reflect(db, "user").get(db, 0)["data"] == b"\xff"


@waived
@pytest.mark.parametrize("options", [{}, {"version": 1, "upgrade": {0: dict}}], ids=["", "upgrade"])
def test_every_call_with_another_codec_is_refused(db, options):
    write(db, release(NAME, index=["name"]))
    other = release(NAME, index=["name"], codec="msgpack", **options)
    before = data_of(db, other), stored(db)
    for call in CALLS.values():
        with pytest.raises(SchemaError, match=r"codec: json, now msgpack.*copy the rows"):
            call(db, other)
    assert (data_of(db, other), stored(db)) == before


def test_another_codec_is_not_written_to_a_table_without_a_description(db):
    without_description(db, release(TEXT), ["a"])
    other = release(TEXT, codec="msgpack")
    with pytest.raises(SchemaError, match="codec: json, now msgpack"):
        other.put(db, other.cls(id=7))
    assert stored(db) is None


def test_rows_that_an_earlier_release_has_given_another_codec_are_read(db):
    filled(db, release(TEXT), ["a"])
    other = release(TEXT, codec="msgpack")
    layout, row = layout_of(other), other.cls(id=0, data="b")
    db.run(lambda txn: txn.put(layout.row_key(layout.encoded(0)), row_value_of(other, row)))
    assert other.get(db, 0) == row
    other.put(db, row)
    assert stored(db) == other.description


def is_refused(db, table):
    try:
        table.exists(db, 0)
    except SchemaError:
        return True
    return False


@waived
def test_a_proof_reads_as_many_rows_as_it_may_and_remembers_earlier_pages(db, monkeypatch):
    monkeypatch.setattr(comparisons, "FIRST_ROWS", 4)
    monkeypatch.setattr(comparisons, "_PAGE", 2)
    for values, wanted in [([None, b"", None, None], False), ([b"abc", None], True), ([None] * 5, True)]:
        filled(db, release(BINARY), values)
        assert is_refused(db, release(TEXT)) == wanted, values


def test_another_codec_needs_more_than_half_of_the_rows(db):
    filled(db, release(TEXT), "abcd")
    for at, wanted in enumerate([True, True, False]):
        other = release(TEXT, codec="msgpack")
        with db.begin() as txn:
            txn.batch_put(row_pairs_of(other, other.cls(id=at)))
        assert is_refused(db, other) == wanted


@waived
def test_a_bare_upgrade_need_not_convert_members_that_no_older_row_has(db):
    before, after = enum.Enum("Status", "A B C"), enum.Enum("Status", "A C B")

    def later():
        return release(("data", dict[str, after]), version=1, upgrade={0: dict})

    old = filled(db, release(("data", dict[str, before])), [{"key": before.A}] * 3)
    filled(db, later(), [{"key": after.B}])
    assert not is_refused(db, later())
    old.put(db, old.cls(id=1, data={"key": before.B}))
    assert is_refused(db, later())


@waived
def test_one_text_that_is_no_base64_disproves_bytes_at_any_depth(db):
    def nesting(hint):
        inner = dataclasses.make_dataclass("Inner", [("value", hint), ("label", str)])
        return release(("data", dict[str, list[inner]])), inner

    filled(db, nesting(bytes)[0], [{}])
    for value, wanted in [("", False), ("abcd", True), ("ab cd", False)]:
        table, inner = nesting(str)
        write_pairs(db, row_pairs_of(table, table.cls(id=1, data={"key": [inner(value, "no base64")]})))
        assert is_refused(db, table) == wanted, value
