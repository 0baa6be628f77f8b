"""Conditions that compare whole messages."""

import pytest

from pytikv.model import RowError, Table
from tests.support.messages import message


def test_a_message_with_a_struct_can_be_compared(db):
    cls = message("int32 id = 1; repeated Part parts = 2", Part="google.protobuf.Struct details = 1")
    table = Table("nested", cls, key="id")
    first, _ = table.put_many(db, [cls(id=number, parts=[{"details": {"a": number}}]) for number in (1, 2)])
    assert table.select(table.c.parts.contains(first.parts[0])).allow_scan().all(db) == [first]


def test_a_struct_within_a_list_is_not_compared_with_a_dict():
    table = Table("nested", message("int32 id = 1; repeated google.protobuf.Struct notes = 2"), key="id")
    with pytest.raises(RowError, match="the values are of type Struct"):
        table.select(table.c.notes != [{"a": [0.5]}])
