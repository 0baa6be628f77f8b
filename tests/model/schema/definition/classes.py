"""Classes with every kind of field, and one record of each."""

import dataclasses
import datetime
import decimal
import enum
import pathlib
import uuid
from typing import Any, Literal, NamedTuple, NotRequired

import msgspec
import pydantic
from typing_extensions import TypedDict

NOON = datetime.datetime(2026, 1, 31, 12, tzinfo=datetime.UTC)
ID = uuid.UUID(int=7)


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: float
    at: datetime.date


class Options(TypedDict):
    since: datetime.date
    note: NotRequired[str]


@dataclasses.dataclass
class Node:
    price: decimal.Decimal
    children: "list[Node]" = dataclasses.field(default_factory=list)


FIELDS = {
    "id": (int, "int", 1, 1),
    "ratio": (float, "float", 0.5, 0.5),
    "name": (str | None, "str | None", "Ada", "Ada"),
    "photo": (bytes, "bytes", b"\xff\x00", b"\xff\x00"),
    "token": (uuid.UUID, "UUID", ID, ID),
    "price": (decimal.Decimal, "Decimal", decimal.Decimal("1.10"), decimal.Decimal("1.10")),
    "seen": (datetime.datetime | None, "datetime | None", NOON, NOON),
    "alarm": (datetime.time, "time", NOON.time(), NOON.time()),
    "pause": (datetime.timedelta, "timedelta", datetime.timedelta(seconds=90), datetime.timedelta(seconds=90)),
    "color": (Color, "Literal['blue', 'red']", Color.RED, "red"),
    "size": (Literal[1, 2, None], "Literal[1, 2] | None", 2, 2),
    "path": (pathlib.PurePosixPath, "str", pathlib.PurePosixPath("/a"), "/a"),
    "days": (list[datetime.date], "list[date]", [NOON.date()], [NOON.date()]),
    "tags": (frozenset[str], "set[str]", frozenset("ab"), {"a", "b"}),
    "pair": (tuple[int, uuid.UUID], "tuple[int, UUID]", (1, ID), (1, ID)),
    "many": (tuple[bytes, ...], "tuple[bytes, ...]", (b"a",), (b"a",)),
    "counts": (dict[int, uuid.UUID], "dict[int, UUID]", {3: ID}, {3: ID}),
    "point": (Point, "tuple[float, date]", Point(1.5, NOON.date()), (1.5, NOON.date())),
    "options": (Options, "Options", {"since": NOON.date()}, {"since": NOON.date()}),
    "tree": (
        Node | None,
        "Node | None",
        Node(decimal.Decimal(1), [Node(decimal.Decimal(2))]),
        {"price": 1, "children": [{"price": 2, "children": []}]},
    ),
    "other": (Any, "Any", {"a": [1]}, {"a": [1]}),
}
"""Each field with its hint, the text of its type, a value, and that value in a reflected row."""

_HINTS = [(name, one[0]) for name, one in FIELDS.items()]
KINDS = {
    "dataclass": dataclasses.make_dataclass("Row", _HINTS),
    "struct": msgspec.defstruct("Row", _HINTS, rename="upper"),
    "pydantic": pydantic.create_model("Row", **{name: (hint, ...) for name, hint in _HINTS}),
}
VALUES = {name: one[2] for name, one in FIELDS.items()}
REFLECTED = {name: one[3] for name, one in FIELDS.items()}
