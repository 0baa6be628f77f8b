"""Conditions that compare whole messages."""

from pytikv.model import Table
from tests.support.messages import message


def test_a_message_with_a_struct_can_be_compared(db):
    cls = message("int32 id = 1; repeated Part parts = 2", Part="google.protobuf.Struct details = 1")
    table = Table("nested", cls, key="id")
    first, _ = table.put_many(db, [cls(id=number, parts=[{"details": {"a": number}}]) for number in (1, 2)])
    assert table.select(table.c.parts.contains(first.parts[0])).allow_scan().all(db) == [first]
