"""What the functions of an upgrade may change, and which rows they get."""

import dataclasses

import pytest
from google.protobuf.duration_pb2 import Duration

from pytikv.model import Index, RowError, Table, Upgrade
from tests.support.table_parts import codec_of, encoded_row, inner_table

Row = dataclasses.make_dataclass("Row", [("id", int), ("name", str, ""), ("note", str | None, None)])


def read(record, stored_version=0, key="id", **options):
    """Encode a record with one version, and decode it with version 3."""
    row = encoded_row(Table("row", type(record), key=key, version=stored_version), record)
    newer = Table("row", type(record), key=key, version=3, **options)
    return inner_table(newer).stored.record(row.row_key, [row.puts[row.row_key]])


@pytest.mark.long(after=1)
@pytest.mark.parametrize("renamed", [None, {"title": "name"}])
def test_a_row_gets_the_functions_from_its_version_on_in_order(renamed):
    upgrade = {old: lambda row, old=old: row | {"name": f"{row['name']}{old}"} for old in (2, 0, 1)}
    assert [read(Row(1), old, upgrade=upgrade, renamed=renamed).name for old in range(4)] == ["012", "12", "2", ""]


def test_a_renamed_field_is_removed_only_with_all_its_names():
    for kept, name in [({"name": "a"}, "a"), ({"title": "a"}, "a"), ({}, "")]:
        upgrade = {0: lambda row, kept=kept: {"id": 1, **kept}}
        assert read(Row(1, "a"), upgrade=upgrade, renamed={"title": "name"}).name == name


def test_adding_or_removing_none_is_a_change():
    for function, field in [(lambda row: {"id": 1}, "note"), (lambda row: row | {"more": None}, "more")]:
        with pytest.raises(RowError, match=f"changed '{field}'"):
            read(Row(1), upgrade={0: Upgrade(function, changes=["name"])})


def test_the_changes_of_a_message_are_checked_too():
    def set_nanos(message):
        message.nanos = 5
        return message

    assert read(Duration(seconds=1), key="seconds", upgrade={0: Upgrade(set_nanos, changes="nanos")}).nanos == 5
    with pytest.raises(RowError, match="changed 'nanos'"):
        read(Duration(seconds=1), key="seconds", upgrade={0: Upgrade(set_nanos, changes=[])})


def test_an_index_may_change_if_it_can_see_a_changed_field():
    index = [
        "name",
        "note",
        Index("id", "name", covering="note", name="covers"),
        Index("id", where=bool, name="partial"),
        Index("id", "name", name="apart"),
    ]
    table = Table("row", Row, key="id", index=index, version=1, upgrade={0: Upgrade(dict, changes="note")})
    changing = [name for name, one in table.schema.indexes.items() if table.upgrades.may_change(one)]
    assert changing == ["note", "covers", "partial"]


def test_of_several_changed_names_the_present_one_counts():
    upgrade = {0: lambda row: row | {"label": "a", "title": "b", "name": "c"}}
    assert read(Row(1), upgrade=upgrade, renamed={"label": "name", "title": "name"}).name == "c"


def test_leaving_out_an_old_name_is_no_change():
    upgrade = {0: Upgrade(lambda row: {"id": 1, "name": row["name"], "note": "n"}, changes=["note"])}
    assert read(Row(1, "a"), upgrade=upgrade, renamed={"title": "name"}) == Row(1, "a", "n")


def test_rows_up_to_a_lost_function_are_refused():
    table = Table("row", Row, key="id", version=5, upgrade={1: dict})
    codec, upgrades = codec_of(table), table.upgrades
    values = [codec.closed(b'{"id":1}', version) for version in range(4)]
    assert list(map(upgrades.refusing(2).is_due, values)) == [True, True, True, False]
    assert list(map(upgrades.is_due, [*values, b""])) == [True, True, False, False, False]
    assert upgrades.refusing(0).applied([values[1]]) == values[2]
    with pytest.raises(RowError, match=r"version 0, which needs upgrade\[0\]"):
        upgrades.refusing(0).applied([values[0]])
