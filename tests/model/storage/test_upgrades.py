"""What the functions of an upgrade may change, and which rows they get."""

import dataclasses

import pytest

from pytikv.model import RowError, Table
from pytikv.model.storage.upgrades import Upgrades
from tests.support.table_parts import codec_of, encoded_row, inner_table

Row = dataclasses.make_dataclass("Row", [("id", int), ("name", str, ""), ("note", str | None, None)])


def read(record, stored_version=0, key="id", **options):
    """Encode a record with one version, and decode it with version 3."""
    row = encoded_row(Table("row", type(record), key=key, version=stored_version), record)
    newer = Table("row", type(record), key=key, version=3, **options)
    return inner_table(newer).stored.record(row.row_key, [row.puts[row.row_key]])


@pytest.mark.parametrize("renamed", [None, {"title": "name"}])
def test_a_row_gets_the_functions_from_its_version_on_in_order(renamed):
    upgrade = {old: lambda row, old=old: row | {"name": f"{row['name']}{old}"} for old in (2, 0, 1)}
    assert [read(Row(1), old, upgrade=upgrade, renamed=renamed).name for old in range(4)] == ["012", "12", "2", ""]


def test_a_renamed_field_is_removed_only_with_all_its_names():
    for kept, name in [({"name": "a"}, "a"), ({"title": "a"}, "a"), ({}, "")]:
        upgrade = {0: lambda row, kept=kept: {"id": 1, **kept}}
        assert read(Row(1, "a"), upgrade=upgrade, renamed={"title": "name"}).name == name


def test_of_several_changed_names_the_present_one_counts():
    upgrade = {0: lambda row: row | {"label": "a", "title": "b", "name": "c"}}
    assert read(Row(1), upgrade=upgrade, renamed={"label": "name", "title": "name"}).name == "c"


def test_leaving_out_an_old_name_is_no_change():
    upgrade = {0: lambda row: {"id": 1, "name": row["name"], "note": "n"}}
    assert read(Row(1, "a"), upgrade=upgrade, renamed={"title": "name"}) == Row(1, "a", "n")


def test_rows_up_to_a_lost_function_are_refused():
    table = Table("row", Row, key="id", version=5, upgrade={1: dict})
    rows, codec = inner_table(table), codec_of(table)

    def refusing(lost):
        return Upgrades({1: dict}, rows.schema, rows.records, codec, lost=lost)

    values = [codec.framed(b'{"id":1}', version) for version in range(4)]
    assert list(map(refusing(2).is_due, values)) == [True, True, True, False]
    assert list(map(refusing(-1).is_due, [*values, b""])) == [True, True, False, False, False]
    assert refusing(0).applied([values[1]]) == values[2]
    with pytest.raises(RowError, match=r"version 0, which needs upgrade\[0\]"):
        refusing(0).applied([values[0]])
