"""Generate a protobuf class from a stored schema, to read and write rows without the application's class. No I/O.

This is the counterpart of `structs`. The class has the current field names, and its own descriptor pool. A closed enum
becomes an open one, so the class also reads values that the schema does not allow.
"""

import functools
import json
from collections.abc import Collection, Mapping
from typing import Any, Final

from google.protobuf import descriptor_pb2

from pytikv.model.records.classes import Records
from pytikv.model.records.kinds import records_of
from pytikv.model.records.kinds.protobuf.descriptors import GENERATED_FILE
from pytikv.model.schema.definition.field_types import MEMBERS
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.message_types import message_class
from pytikv.model.schema.definition.messages import is_opaque, is_well_known, well_known_descriptor
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.types import (
    Type,
    inner_types,
    is_nullable,
    is_record,
    kind_of,
    map_records,
    record_name,
)
from pytikv.model.schema.definition.wire_types import PROTOBUF, WIDER, value_arm, wire_type_of

_Proto: Final = descriptor_pb2.FieldDescriptorProto


def message_of(schema: StoredSchema, names: Collection[str]) -> tuple[Records[Any], StoredSchema]:
    """Generate a message class with the key and the fields `names`. Return its `Records` and its own schema."""
    oneofs = {field.oneof for name, field in schema.fields.items() if name in names} - {None}
    # The last stored member of a oneof replaces the others, so the message needs them all.
    wanted = {*names, *schema.key_fields, *(name for name, field in schema.fields.items() if field.oneof in oneofs)}
    record = _readable(Record("", {name: field for name, field in schema.fields.items() if name in wanted}))
    layout = {option: getattr(schema, option) for option in ("name", "prefix", "keys", "key", "shards", "codec")}
    return records_of(class_of(record), schema.name, PROTOBUF), StoredSchema(fields=record.fields, **layout)


def _readable(record: Record) -> Record:
    """Return `record` reduced to the fields and field options that a generated protobuf class can have."""
    fields = []
    for one in record.fields.values():
        if not is_opaque(one):
            type_ = map_records(one.type, lambda arm: _readable(Record.of(arm)).type if is_record(arm) else arm)
            options: dict[str, Any] = {"oneof": one.oneof, "group": one.group, "is_closed": one.is_closed}
            fields.append(Field(one.name, one.stored_name, type_, one.missing, **options))
    return Record(record.name, by_name(fields))


def class_of(record: Record, *, is_wide: bool = False) -> Any:
    """Return the message class for a record. With `is_wide`, no integer is truncated when it is decoded."""
    return _class_of(json.dumps(_readable(record).type), is_wide)


@functools.lru_cache(256)
def _class_of(encoded: str, is_wide: bool) -> type:
    file = _File(is_wide)
    name = file.add_message(Record.of(json.loads(encoded)), {})
    files = descriptor_pb2.FileDescriptorSet(file=[*file.imports.values(), file.proto])
    return message_class(name.removeprefix("."), files.SerializeToString())


class _File:
    """Builds one proto3 file descriptor. `scope` maps the record names of enclosing messages to their type names."""

    def __init__(self, is_wide: bool) -> None:
        self.proto = descriptor_pb2.FileDescriptorProto(name=GENERATED_FILE, syntax="proto3")
        self.imports: dict[str, descriptor_pb2.FileDescriptorProto] = {}
        self._is_wide = is_wide

    def _new_message(self, name: str) -> descriptor_pb2.DescriptorProto:
        # Each use of a nested class has its own record, because migrations may have changed them differently.
        taken = {one.name for one in self.proto.message_type}
        name = name if name.isascii() else "Message"
        return self.proto.message_type.add(name=f"{name}_{len(taken)}" if name in taken else name)

    def add_message(self, record: Record, scope: Mapping[str, str]) -> str:
        message = self._new_message(record.name or "Row")
        type_name = f".{message.name}"
        scope = {**scope, record.name: type_name}
        # A oneof's name could be that of a field in a later release.
        oneofs = list(dict.fromkeys(field.oneof for field in record.fields.values() if field.oneof))
        for at in range(len(oneofs)):
            message.oneof_decl.add(name=f"_oneof_{at}_")
        for field in record.fields.values():
            proto = message.field.add(name=field.name, json_name=field.name, number=field.number)
            self._set_field(message, proto, value_arm(field.type), scope)
            if field.oneof:
                proto.oneof_index = oneofs.index(field.oneof)
            elif is_nullable(field.type) and proto.type != _Proto.TYPE_MESSAGE:
                proto.proto3_optional = True
                proto.oneof_index = len(message.oneof_decl)
                message.oneof_decl.add(name=f"_oneof_{proto.oneof_index}_")
        return type_name

    def _set_field(self, message: Any, proto: Any, arm: Type, scope: Mapping[str, str]) -> None:
        inner = inner_types(arm)
        proto.label = _Proto.LABEL_REPEATED if inner else _Proto.LABEL_OPTIONAL
        if kind_of(arm) != "dict":
            self._set_type(proto, inner[0] if inner else arm, scope)
            return
        words = [word[:1].upper() + word[1:] for word in proto.name.split("_")]
        entry = message.nested_type.add(name="".join(words) + "Entry")
        entry.options.map_entry = True
        for number, name in ((1, "key"), (2, "value")):
            part = entry.field.add(name=name, number=number, label=_Proto.LABEL_OPTIONAL)
            self._set_type(part, inner[number - 1], scope)
        proto.type = _Proto.TYPE_MESSAGE
        proto.type_name = f".{message.name}.{entry.name}"

    def _set_type(self, proto: Any, arm: Type, scope: Mapping[str, str]) -> None:
        if kind_of(arm) == "record":
            proto.type = _Proto.TYPE_MESSAGE
            proto.type_name = self._type_name(arm, scope)
            return
        wire_type = wire_type_of(arm)
        if wire_type == "message":
            wire_type = "bytes"
        elif self._is_wide:
            wire_type = WIDER.get(wire_type, (wire_type,))[0]
        elif wire_type == "enum" and arm.get(MEMBERS):
            proto.type_name = self._add_enum(arm)
        elif wire_type == "enum":
            wire_type = "int32"
        proto.type = _Proto.Type.Value(f"TYPE_{wire_type.upper()}")

    def _type_name(self, arm: Type, scope: Mapping[str, str]) -> str:
        name = record_name(arm)
        if not is_well_known(name):
            return scope[name] if "$ref" in arm else self.add_message(Record.of(arm), scope)
        file = well_known_descriptor(name).file
        if file.name not in self.imports:
            self.imports[file.name] = descriptor_pb2.FileDescriptorProto.FromString(file.serialized_pb)
            self.proto.dependency.append(file.name)
        return f".{name}"

    def _add_enum(self, arm: Type) -> str:
        # The members of an enum belong to the scope around it, so each enum gets a message of its own.
        holder = self._new_message("Enum")
        enum = holder.enum_type.add(name="_Values_")
        # The first member must be zero, which a closed enum may lack.
        members = arm[MEMBERS] if 0 in arm[MEMBERS].values() else {"_0_": 0, **arm[MEMBERS]}
        for name, number in sorted(members.items(), key=lambda member: member[1] != 0):
            enum.value.add(name=name, number=number)
        return f".{holder.name}.{enum.name}"
