"""Tables of all kinds. `pytikv table types` writes `typed.py` from them, and a test keeps it current."""

import datetime
import enum
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pydantic
from google.protobuf.type_pb2 import Type

from pytikv.model import Desc, Index, Table, columns

TeamId = NewType("TeamId", int)


@dataclass
class User:
    id: int
    email: str
    age: int
    score: int | None = None

    @property
    def domain(self) -> str:
        return self.email.partition("@")[2]


class Point(NamedTuple):
    x: int
    y: int


class Settings(TypedDict):
    theme: NotRequired[str]


@dataclass
class Address:
    city: str
    name: str
    length: int
    former: "Address | None" = None


@dataclass
class Box[T]:
    content: T


@dataclass
class Parcel(Box[bytes]):
    class State(enum.Enum):
        OPEN = "open"
        SENT = "sent"

    team: TeamId
    number: Annotated[int, msgspec.Meta(ge=0)]
    state: State
    size: Literal["small", "large"]
    price: Decimal
    weight: float
    label: int | str
    to: Address | None
    at: Point
    settings: Settings
    inner: Box[int]
    anything: Any = None
    codes: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    stops: list[Address] = field(default_factory=list)
    earlier: list[State] = field(default_factory=list)


class Wrapped[T](pydantic.BaseModel):
    value: T


class Visit(pydantic.BaseModel, extra="allow"):
    id: UUID
    when: pydantic.AwareDatetime
    page: pydantic.HttpUrl
    seconds: Wrapped[pydantic.NonNegativeInt]


Number = int


class Odd(msgspec.Struct):
    """Its fields have the names of types, and of the parameters of methods."""

    key: str
    date: datetime.date
    until: datetime.date
    int: Number
    Column: Number
    self: Number
    txn: Number
    fields: Number
    conditions: Number
    größe: Number


class Visits(Table[Visit]):
    def title(self) -> str:
        return self.name.title()


c = columns(User)
users = Table(
    "typed_user",
    User,
    key="id",
    unique=["email", Index(c.email.lower(), where=c.age > 0, name="login")],
    index=[c.age, (c.score, Desc(c.age))],
    checks={"short": c.email.length() <= 80},
)
parcels = Table("typed_parcel", Parcel, key=("team", Desc("number")), unique=[Index("codes", each="codes")])
visits = Visits("typed_visit", Visit, key="id")
odd = Table("typed_odd", Odd, key="key")
messages = Table("typed_message", Type, key="name")
