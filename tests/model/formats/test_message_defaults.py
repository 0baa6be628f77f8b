"""Protobuf's JSON omits a field that has its default. In a column, that default must not become null."""

import pytest

from pytikv import TikvError
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

Row = message(
    "int32 id = 1; int64 age = 2; bool ok = 3; Color color = 4; repeated google.protobuf.Struct notes = 5; "
    "optional int32 rank = 6",
    Color={"GREY": 0},
)
ROWS = Table("defaults", Row, key="id")


def test_a_csv_file_has_null_only_for_a_field_that_is_not_set(db, tmp_path):
    ROWS.put(db, Row(id=1))
    export(db, ROWS, tmp_path / "rows.csv", null="NULL")
    assert (tmp_path / "rows.csv").read_text("utf-8").splitlines()[1] == "1,0,false,GREY,[],NULL"

    ROWS.delete(db, 1)
    load(db, ROWS, tmp_path / "rows.csv", null="NULL")
    assert ROWS.get(db, 1) == Row(id=1)


def test_a_string_column_of_arrow_has_null_only_for_a_field_that_is_not_set(db):
    ROWS.put(db, Row(id=1))
    query = ROWS.select(id=1).only("age", "notes", "rank")
    found = query.arrow(db, types={"age": "string", "rank": "string"}).read_all().to_pylist()
    assert found == [{"age": "0", "notes": "[]", "rank": None}]


def test_a_dict_that_lacks_a_field_resets_it_only_with_permission(db):
    cls = message("int64 id = 1; string full_name = 2; int64 credit = 3; Part part = 4", Part="int32 n = 1")
    table = Table("partial", cls, key="id")
    table.put(db, cls(id=1, full_name="a", credit=42, part={"n": 1}))
    partial = {"id": 1, "fullName": "z", "part": {"n": 2}}
    with pytest.raises(TikvError, match="credit"):
        load(db, table, [partial])
    assert table.get(db, 1).credit == 42
    load(db, table, [partial], reset_fields=["credit"])
    load(db, table, [partial, {"id": 2}])
    assert table.select().all(db) == [cls(id=1, full_name="z", part={"n": 2}), cls(id=2)]
