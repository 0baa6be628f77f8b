"""Edits of a class that change what its stored values mean, each with its kind of change."""

import dataclasses
import datetime
import enum
import ipaddress
import uuid
from typing import Annotated, Generic, NamedTuple, NotRequired, TypeVar

import msgspec
import pydantic
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from typing_extensions import TypeAliasType, TypedDict

from pytikv.model import Table
from pytikv.model.inferred.description.changes import Change

T = TypeVar("T")


def table(hint, *default, **options):
    return Table("t", dataclasses.make_dataclass("Row", [("id", int), ("value", hint, *default)]), key="id", **options)


def model(hint, default=..., **options):
    return Table("t", pydantic.create_model("Row", id=int, value=(hint, default), **options), key="id")


def members(names, base=enum.Enum):
    return base("Status", names)


def pair(*names):
    return NamedTuple("Pair", [(name, int) for name in names])


def closed(**fields):
    return pydantic.create_model("Inner", __config__={"extra": "forbid"}, **fields)


def record(*fields):
    return dataclasses.make_dataclass("Inner", fields)


def factory(function):
    return dataclasses.field(default_factory=function)


def checked(function):
    return {"__validators__": {"check": pydantic.field_validator("value")(function)}}


def message(*names):
    file = descriptor_pb2.FileDescriptorProto(name="t.proto", syntax="proto3")
    file.enum_type.add(name="Status", value=[{"name": name, "number": at} for at, name in enumerate(names)])
    row = file.message_type.add(name="Row")
    row.field.add(name="id", number=1, type="TYPE_INT64", label="LABEL_OPTIONAL")
    row.field.add(name="value", number=2, type="TYPE_ENUM", type_name=".Status", label="LABEL_OPTIONAL")
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return Table("t", message_factory.GetMessageClass(pool.FindMessageTypeByName("Row")), key="id")


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


Many = TypeAliasType("Many", list[T], type_params=(T,))
Needed, Optional = TypedDict("Needed", {"a": int}), TypedDict("Optional", {"a": NotRequired[int]})
FLAGS = {"READ": 1, "WRITE": 2, "ALL": 3}
EDITS = {
    "enum, in the middle": (Change.MEMBERS_MOVED, lambda new: table(members("A X B" if new else "A B"))),
    "enum, first removed": (Change.MEMBERS_MOVED, lambda new: table(members("B C" if new else "A B C"))),
    "enum as a key": (Change.MEMBERS_MOVED, lambda new: table(dict[members("B A" if new else "A B"), int])),
    "enum in a model": (Change.MEMBERS_MOVED, lambda new: model(list[members("B A" if new else "A B")] | None)),
    "flag": (Change.MEMBERS_MOVED, lambda new: table(members("A X B" if new else "A B", enum.Flag))),
    "protobuf enum": (Change.MEMBERS_MOVED, lambda new: message(*("AXB" if new else "AB"))),
    "named tuple": (Change.MEMBERS_MOVED, lambda new: table(pair(*("yx" if new else "xy")))),
    "enum, appended": (Change.MEMBER_ADDED, lambda new: table(members("A B X" if new else "A B"))),
    "flag, appended": (
        Change.MEMBER_ADDED,
        lambda new: table(members(FLAGS | {"ADMIN": 4, "ALL": 7} if new else FLAGS, enum.Flag)),
    ),
    "alias becomes a member": (Change.MEMBER_ADDED, lambda new: table(members({"A": 1, "B": 1 + new}))),
    "enum, last replaced": (Change.MEMBER_REPLACED, lambda new: table(members("A X" if new else "A B"))),
    "enum with an alias": (Change.MEMBER_RENAMED, lambda new: table(members({"X": 1, "A": 1} if new else {"A": 1}))),
    "enum of texts": (Change.MEMBER_RENAMED, lambda new: table(members({"X" if new else "A": "a"}))),
    "generic": (Change.TYPE_CHANGED, lambda new: table(Box[bytes if new else str])),
    "generic alias": (Change.TYPE_CHANGED, lambda new: model(Many[int if new else str])),
    "class of a text": (Change.TYPE_CHANGED, lambda new: table(ipaddress.IPv4Address if new else str)),
    "time zone": (Change.TYPE_CHANGED, lambda new: model(pydantic.AwareDatetime if new else datetime.datetime)),
    "within Json": (Change.TYPE_CHANGED, lambda new: model(pydantic.Json[list[int if new else str]])),
    "Meta": (Change.LIMIT_CHANGED, lambda new: table(list[Annotated[int, msgspec.Meta(le=5 + new)]])),
    "Field": (Change.LIMIT_CHANGED, lambda new: model(str | None, pydantic.Field(max_length=5 + new))),
    "constant factory": (
        Change.DEFAULT_CHANGED,
        lambda new: table(list[str], factory((lambda: ["b"]) if new else (lambda: ["a"]))),
    ),
    "computed default": (
        Change.FACTORY_CHANGED,
        lambda new: table(uuid.UUID, factory(uuid.uuid1 if new else uuid.uuid4)),
    ),
    "removed default": (Change.DEFAULT_REMOVED, lambda new: table(int, *([] if new else [0]))),
    "new computed default": (
        Change.COMPUTED_ADDED,
        lambda new: table(record(("a", int), *[("b", uuid.UUID, factory(uuid.uuid4))] * new)),
    ),
    "key of a typed dict": (Change.ABSENCE_CHANGED, lambda new: table(Optional if new else Needed)),
    "forbidden field": (Change.FIELD_FORBIDDEN, lambda new: model(closed(a=int, **({"b": (int, 0)} if new else {})))),
    "forbidden by the model above": (
        Change.FIELD_FORBIDDEN,
        lambda new: model(record(("a", int), *[("b", int, 0)] * new), __config__={"extra": "forbid"}),
    ),
    "validator": (
        Change.READING_CHANGED,
        lambda new: model(int, **checked((lambda value: value + 0) if new else (lambda value: value))),
    ),
    "annotation": (
        Change.READING_CHANGED,
        lambda new: model(Annotated[str, pydantic.AfterValidator(str.upper if new else str.lower)]),
    ),
    "setting": (Change.READING_CHANGED, lambda new: model(str, __config__={"str_to_lower": new})),
    "string constraint": (
        Change.READING_CHANGED,
        lambda new: model(Annotated[str, pydantic.StringConstraints(to_upper=new or None)]),
    ),
    "order of a union": (
        Change.CODE_CHANGED,
        lambda new: model(datetime.date | datetime.datetime if new else datetime.datetime | datetime.date),
    ),
}
OF_MEANINGS = {change for change, _ in EDITS.values()}
