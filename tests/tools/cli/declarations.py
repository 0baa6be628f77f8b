"""Tables of integer fields, in two kinds of class. Each keyword gives a field's number in a protobuf message."""

import dataclasses

from pytikv.model import Table
from tests.support.messages import message


def dataclass_table(name, rules=None, **numbers):
    cls = dataclasses.make_dataclass("Row", [("id", int), *((field, int, 0) for field in numbers)])
    return Table(name, cls, key="id", **rules or {})


def protobuf_table(name, rules=None, **numbers):
    cls = message("; ".join(f"int64 {field} = {number}" for field, number in {"id": 1, **numbers}.items()))
    return Table(name, cls, key="id", **rules or {})
