"""Updates and conditions on the protobuf types that hold JSON: `Struct`, `Value` and `ListValue`."""

import pytest
from google.protobuf.json_format import MessageToDict

from pytikv.model import RowError, SchemaError, Table, columns
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release

Row = message(
    "int64 id = 1; google.protobuf.Struct meta = 2; google.protobuf.Value one = 3; google.protobuf.ListValue many = 4"
)
META = {"plan": "pro", "limits": {"seats": 3, "more": {}}, "flags": ["a", [], None]}
table = Table("document", Row, key="id")


@pytest.fixture
def row(db):
    row = Row(id=1)
    row.meta.update(META)
    table.put_many(db, [row, Row(id=2)])
    return row


def test_an_update_takes_the_parts_of_a_document_that_was_read(db, row):
    flags = row.meta["flags"]
    changed = table.update(db, 1, meta={**row.meta, "plan": "free"}, one=row.meta["limits"], many=[*flags, flags])
    assert MessageToDict(changed.meta) == META | {"plan": "free"}
    assert MessageToDict(changed.one) == META["limits"]
    assert MessageToDict(changed.many) == [*META["flags"], META["flags"]]


@pytest.mark.parametrize("value", [{}, {"a": 1}, {"string_value": "x", "a": 1}, [{"a": 1}], [], "x"])
def test_an_update_gives_a_value_any_json(db, row, value):
    assert MessageToDict(table.update(db, 1, one=value).one) == value


def test_an_update_takes_the_fields_of_a_value_as_its_constructor_does(db, row):
    assert table.update(db, 1, one={"string_value": "x"}).one == Row(one={"string_value": "x"}).one


@pytest.mark.parametrize("changes", [{"meta": "a"}, {"meta": [1]}, {"many": "ab"}, {"one": b"a"}, {"one": {1: 2}}])
def test_an_update_refuses_what_is_no_such_document(db, row, changes):
    with pytest.raises(RowError):
        table.update(db, 1, **changes)


def test_a_condition_follows_the_fields_of_a_struct(db, row):
    for source in (table, Table.reflect(db, "document")):
        plan, rows = source.c.meta["fields"]["plan"]["string_value"], source.select().allow_scan()
        assert rows.where(plan == "pro").values("id").all(db) == [1]
        assert rows.where(plan != "pro").values("id").all(db) == [2]


def test_the_columns_of_the_class_follow_a_struct_in_a_query_but_not_in_a_rule(db, row):
    is_pro = columns(Row).meta.fields["plan"].string_value == "pro"
    assert table.select(is_pro).allow_scan().values("id").all(db) == [1]
    with pytest.raises(SchemaError, match="looks into a Struct"):
        Table("checked", Row, key="id", checks={"pro": is_pro}).put(db, Row(id=1))


def nested_lists(depth):
    value = 1
    for _ in range(depth):
        value = [value]
    return value


def nested_dicts(depth):
    value = 1
    for _ in range(depth):
        value = {"a": value}
    return value


def test_the_deepest_documents_that_protobuf_parses_are_stored(db, row):
    table.update(db, 1, meta=nested_dicts(33), one=nested_lists(49))
    assert MessageToDict(table.get(db, 1)) == {"id": "1", "meta": nested_dicts(33), "one": nested_lists(49)}


@pytest.mark.parametrize(
    ("name", "nested", "depth"), [("meta", nested_dicts, 34), ("one", nested_lists, 50), ("one", nested_lists, 5000)]
)
def test_an_update_refuses_a_document_that_is_too_deep_to_be_read(db, row, name, nested, depth):
    with pytest.raises(RowError, match=r"deep|depth"):
        table.update(db, 1, **{name: nested(depth)})
    assert table.get(db, 1) == row


def test_a_put_refuses_a_message_that_is_too_deep_to_be_read(db):
    chains = Table("chain", message("int64 id = 1; Link first = 2", Link="Link next = 1"), key="id")
    chain = chains.cls(id=1)
    last = chain.first
    for _ in range(99):
        last = last.next
    last.SetInParent()
    chains.put(db, chain)
    stored = chains.get(db, 1)
    assert stored == chain

    last.next.SetInParent()
    with pytest.raises(RowError, match="nested too deeply"):
        chains.put(db, chain)
    assert chains.get(db, 1) == stored


@pytest.mark.parametrize("name", ["Int64Value", "Timestamp", "Struct"])
def test_an_update_refuses_an_any_of_a_well_known_type_without_its_value(db, name):
    boxes = Table("box", message("int64 id = 1; google.protobuf.Any content = 2"), key="id")
    boxes.put(db, boxes.cls(id=1))
    with pytest.raises(RowError, match=r"'content'.*needs the member 'value'"):
        boxes.update(db, 1, content={"@type": f"type.googleapis.com/google.protobuf.{name}"})
    assert boxes.get(db, 1) == boxes.cls(id=1)
