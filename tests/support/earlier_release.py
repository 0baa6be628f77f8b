"""Tables that are declared alike for this version of pytikv and for 87a67ec4, whose descriptions had no meanings.

tests/model/schema/definition/earlier_descriptions.json has what that commit stored for them.
"""

import dataclasses
import datetime
import enum
import ipaddress
import pathlib
import uuid
from typing import Annotated, NamedTuple, NotRequired

import msgspec
import pydantic
from typing_extensions import TypedDict

from pytikv.model import Index, Table
from pytikv.proto import metapb_pb2

Status = enum.Enum("Status", "NEW PAID")
Right = enum.Flag("Right", "READ WRITE")


class Span[T](NamedTuple):
    label: str
    low: T


class Options(TypedDict):
    note: "NotRequired[str]"


@dataclasses.dataclass
class Box[T]:
    item: T


@dataclasses.dataclass
class Plain(Box[int]):
    id: int
    status: Status
    right: Right
    span: Span[int]
    boxes: tuple[Box[int], Box[str]]
    options: Options
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    tags: list[str] = dataclasses.field(default_factory=lambda: ["new"])
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

    def __post_init__(self):
        self.size = min(self.size, 9)


class Inner(pydantic.BaseModel, extra="forbid"):
    at: pydantic.AwareDatetime | None = None


class Model(pydantic.BaseModel, str_strip_whitespace=True):
    id: int
    name: str = pydantic.Field("", max_length=9)
    host: pydantic.IPvAnyAddress | None = None
    place: pathlib.PurePosixPath | ipaddress.IPv4Address | None = None
    inner: Inner = pydantic.Field(default_factory=Inner)
    data: pydantic.JsonValue = None
    packed: pydantic.Base64Bytes = b""
    day: datetime.date | datetime.datetime | None = None


@pydantic.dataclasses.dataclass
class Checked:
    id: int
    count: int = pydantic.Field(ge=0)
    size: int = pydantic.Field(default=3, ge=0)


class Tagged(msgspec.Struct, tag=True, omit_defaults=True, rename="upper"):
    id: int
    name: str = ""


def tables():
    """Return each table with a record."""
    upgrade = {1: dict}
    partial = Index("size", where=lambda row: row.id > 0)
    plain = Plain(1, 1, Status.PAID, Right.WRITE, Span("a", 1), (Box(1), Box("a")), {}, token=uuid.UUID(int=1))
    return [
        (Table("plain", Plain, key="id", index=["status", "item", partial], version=2, upgrade=upgrade), plain),
        (Table("model", Model, key="id", unique=["name"], renamed={"title": "name"}), Model(id=1, name="a")),
        (Table("checked", Checked, key="id", codec="msgpack"), Checked(id=1, count=2)),
        (Table("tagged", Tagged, key="id"), Tagged(1)),
        (Table("peer", metapb_pb2.Peer, key="id"), metapb_pb2.Peer(id=1)),
    ]
