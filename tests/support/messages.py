"""Make protobuf classes without protoc. Each has its own pool, so several releases of a message can exist at once."""

import re

from google.protobuf import (
    any_pb2,
    descriptor_pb2,
    descriptor_pool,
    duration_pb2,
    empty_pb2,
    field_mask_pb2,
    message_factory,
    struct_pb2,
    timestamp_pb2,
    wrappers_pb2,
)

Proto = descriptor_pb2.FieldDescriptorProto

_FIELD = re.compile(r"(?:(optional|repeated|required|oneof \w+) )?(map<\w+, ?[\w.]+>|[\w.]+) (\w+) ?= ?(\d+)")
_WELL_KNOWN = (timestamp_pb2, duration_pb2, struct_pb2, wrappers_pb2, any_pb2, field_mask_pb2, empty_pb2)


def message(fields, /, syntax="proto3", is_closed=False, **others):
    """Return the class `Row` for fields such as "int64 id = 1; oneof contact string mail = 2; Address home = 3".

    Each keyword argument is a further message in the same notation, or an enum as a dict. The `syntax` "delimited" is
    edition 2023 with that encoding of messages, and with closed enums if `is_closed`.
    """
    file = descriptor_pb2.FileDescriptorProto(name="row.proto", package="tests", syntax=syntax)
    if syntax == "delimited":
        features = {"message_encoding": "DELIMITED", "enum_type": "CLOSED" if is_closed else "OPEN"}
        file.MergeFrom(type(file)(syntax="editions", edition="EDITION_2023", options={"features": features}))
    pool = descriptor_pool.DescriptorPool()
    for module in _WELL_KNOWN:
        pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb)
        file.dependency.append(module.DESCRIPTOR.name)
    enums = {name: members for name, members in others.items() if isinstance(members, dict)}
    for name, members in enums.items():
        file.enum_type.add(name=name, value=[{"name": one, "number": number} for one, number in members.items()])
    for name, text in {"Row": fields, **others}.items():
        if name not in enums:
            _add_fields(file.message_type.add(name=name), text, enums, syntax)
    pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("tests.Row"))


def _add_fields(owner, text, enums, syntax):
    declared = [_FIELD.fullmatch(one.strip()).groups("") for one in text.split(";") if one.strip()]
    oneofs = list(dict.fromkeys(label.split()[1] for label, *_ in declared if label.startswith("oneof")))
    for name in oneofs:
        owner.oneof_decl.add(name=name)
    for label, type_, name, number in declared:
        labels = {"repeated": Proto.LABEL_REPEATED, "required": Proto.LABEL_REQUIRED}
        field = owner.field.add(name=name, number=int(number), label=labels.get(label, Proto.LABEL_OPTIONAL))
        if type_.startswith("map<"):
            entry = owner.nested_type.add(name=name.title().replace("_", "") + "Entry", options={"map_entry": True})
            key, value = re.findall(r"[\w.]+", type_)[1:]
            _add_fields(entry, f"{key} key = 1; {value} value = 2", enums, syntax)
            field.label, type_ = Proto.LABEL_REPEATED, f"{owner.name}.{entry.name}"
        _set_type(field, type_, enums)
        if label.startswith("oneof"):
            field.oneof_index = oneofs.index(label.split()[1])
        elif label == "optional" and syntax == "proto3":
            field.proto3_optional, field.oneof_index = True, len(owner.oneof_decl)
            owner.oneof_decl.add(name=f"_{name}")


def _set_type(field, name, enums):
    if name.islower():
        field.type = Proto.Type.Value(f"TYPE_{name.upper()}")
        return
    field.type = Proto.TYPE_ENUM if name in (*enums, "google.protobuf.NullValue") else Proto.TYPE_MESSAGE
    field.type_name = f".{name}" if name.startswith("google.") else f".tests.{name}"
