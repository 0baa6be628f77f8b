"""A protobuf table with each well-known type, and values for each field that files could change."""

import math

from google.protobuf import struct_pb2, wrappers_pb2

from pytikv.model import Table
from tests.support.messages import message


def serialized(cls, **values):
    return cls(**values).SerializeToString(deterministic=True)


def document(**members):
    found = struct_pb2.Struct()
    found.update(members)
    return found.SerializeToString(deterministic=True)


VALUE_FIELDS = dict.fromkeys(struct_pb2.Value.DESCRIPTOR.fields_by_name)
TIMES = [{}, {"seconds": 1_800_000_000, "nanos": 123_456_789}, {"seconds": -62_135_596_800}, {"seconds": 2**50}]
DOCUMENTS = [
    *(document(), document(a=1, b=[None, "x", {"c": True}]), document(fields={}), document(fields={"a": VALUE_FIELDS})),
    *(document(a=math.nan), document(a=-0.0), document(**{"@protobuf": "AA=="}), document(a={"$numberLong": "5"})),
]
VALUES = [
    *({}, {"null_value": 0}, {"number_value": 1.5}, {"number_value": math.inf}, {"bool_value": False}),
    *({"string_value": text} for text in ("", "null", "5", "NaN")),
    serialized(struct_pb2.Value, struct_value=struct_pb2.Struct.FromString(document(**VALUE_FIELDS))),
]
PACKED = [
    {},
    {"type_url": "type.googleapis.com/shop.Unknown", "value": b"\x08\xff\x01"},
    {"type_url": "type.googleapis.com/google.protobuf.Int64Value", "value": b"\x08\x05"},
    {"type_url": "type.googleapis.com/google.protobuf.Int64Value", "value": b"\x08\x05\x10\x01"},
]
SINGULAR = {
    "Timestamp": TIMES,
    "Duration": [{}, {"seconds": -3, "nanos": -7}],
    "Struct": DOCUMENTS,
    "Value": VALUES,
    "ListValue": [{}, serialized(struct_pb2.ListValue, values=[{"number_value": 1}, {"string_value": ""}])],
    "FieldMask": [{}, {"paths": ["a.b_c", "d"]}, {"paths": ["Upper", "a,b"]}],
    "Any": PACKED,
    "Empty": [{}],
    "StringValue": [{}, *({"value": text} for text in ("a", "NULL", "null", '"'))],
    "BytesValue": [{}, serialized(wrappers_pb2.BytesValue, value=b"\xff\x00")],
    "BoolValue": [{}, {"value": True}],
    "UInt64Value": [{}, {"value": 2**64 - 1}],
    "FloatValue": [{}, {"value": 4.7}, {"value": math.nan}],
}
"""The values of each type: dicts of its fields, or serialized messages."""
PLACES = "{0} one = 2; repeated {0} many = 3; map<int32, {0}> by_id = 4"


def table_with(name):
    """Return a table with the well-known type `name` in each place where a message can be, and its rows."""
    places = PLACES.format(f"google.protobuf.{name}")
    cls = message(f"int64 id = 1; {places}; Part part = 5", Part=places)
    rows = [cls(id=0)]
    for value in SINGULAR[name]:
        rows.append(row := cls(id=len(rows)))
        for owner in (row, row.part):
            for held in (owner.one, owner.many.add(), owner.by_id[-1]):
                held.SetInParent()
                held.MergeFromString(value if isinstance(value, bytes) else serialized(type(held), **value))
    return Table("row", cls, key="id"), rows
