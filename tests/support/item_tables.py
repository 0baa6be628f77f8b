"""Declares the table `item` for a given class, or for a protobuf message with given fields."""

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from pytikv.model import Table


def of_class(cls, **options):
    return Table("item", cls, key="id", **options)


def message(*fields):
    """Declare a table of messages. Each field is a name, a number and a type."""
    file = descriptor_pb2.FileDescriptorProto(name="item.proto", syntax="proto3")
    item = file.message_type.add(name="Item")
    for name, number, kind in (("id", 1, "int64"), *fields):
        item.field.add(name=name, number=number, type=f"TYPE_{kind.upper()}", label="LABEL_OPTIONAL")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return of_class(message_factory.GetMessageClass(pool.FindMessageTypeByName("Item")))
