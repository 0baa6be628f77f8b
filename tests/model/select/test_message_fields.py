"""Conditions on the fields of messages whose values differ from those of the other kinds of record."""

import pytest

from pytikv.model import RowError, Table
from tests.support.messages import message

pytestmark = pytest.mark.protobuf_release


def test_a_message_with_a_struct_can_be_compared(db):
    cls = message("int32 id = 1; repeated Part parts = 2", Part="google.protobuf.Struct details = 1")
    table = Table("message_parts", cls, key="id")
    first, _ = table.put_many(db, [cls(id=number, parts=[{"details": {"a": number}}]) for number in (1, 2)])
    assert table.select(table.c.parts.contains(first.parts[0])).allow_scan().all(db) == [first]


def test_a_struct_within_a_list_is_not_compared_with_a_dict():
    table = Table("message_notes", message("int32 id = 1; repeated google.protobuf.Struct notes = 2"), key="id")
    with pytest.raises(RowError, match="the values are of type Struct"):
        table.select(table.c.notes != [{"a": [0.5]}])


def test_a_subquery_of_wrappers_is_compared_with_plain_values(db):
    cls = message("int32 id = 1; google.protobuf.Int32Value parent = 2")
    table = Table("message_wrappers", cls, key="id")
    table.put_many(db, [cls(id=1), cls(id=2, parent={"value": 1})])
    parents = table.select().allow_scan().values("parent")
    assert table.select(table.c.id.in_(parents)).values("id").all(db) == [1]


def test_the_doubles_of_a_subquery_are_rounded_for_a_float_on_every_access_path(db):
    cls = message("int32 id = 1; float narrow = 2; double wide = 3")
    table = Table("message_floats", cls, key="id", index=["wide"])
    table.put_many(db, [cls(id=number, narrow=4.7, wide=4.7 + number) for number in range(300)])
    # With one outer row, probing the index would be cheaper than reading the subquery.
    assert table.select(table.c.narrow.in_(table.select(table.c.wide > 0).values("wide")), id=3).count(db) == 1
