"""Protobuf's JSON omits a field that has its default. In a column, that default must not become null."""

from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.messages import message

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
