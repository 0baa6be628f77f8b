"""Examples of each kind of change to a table. Several examples can be combined into one pair of releases."""

from __future__ import annotations

import dataclasses
import datetime
import uuid
from typing import Any, Literal, NamedTuple

from pytikv.model import Desc, Index, Sequence, Table
from pytikv.model.inferred.description.changes import Change

REQUIRED = dataclasses.MISSING
TIME = datetime.datetime | None
MERGED = ("fields", "index", "groups", "renamed")
"""The options that are dicts. None in place of an item removes it."""

BASE: dict[str, Any] = {
    "name": "item",
    "key": "id",
    "version": 1,
    "fields": {
        **{"id": (int, REQUIRED), "number": (int, REQUIRED), "city": (str, REQUIRED), "price": (int, REQUIRED)},
        **{"email": (str | None, None), "phone": (str, ""), "tag": (str, ""), "text": (str, "")},
        **{"until": (TIME, None), "ends": (TIME, None), "rev": (int, 0), "edition": (int, 0)},
    },
    "index": {"city": Index("city")},
}


class Example(NamedTuple):
    """The options that the release after a change has, and those that both have unless `after` replaces them."""

    change: Change
    after: dict[str, Any]
    before: dict[str, Any] = {}  # noqa: RUF012 (nobody changes it)


def to_cents(row):
    return row | {"cents": row["price"] * 100}


def in_place(row):
    return row | {"price": row["price"] * 100}


def field(name, hint, default=REQUIRED):
    return {"fields": {name: (hint, default)}}


def without(name):
    return {"fields": {name: None}}


def index(name, *parts, **options):
    return {"index": {name: Index(*parts or [name], name=name, **options)}}


MOBILE = {"fields": {"phone": None, "mobile": (str, "")}, "renamed": {"phone": "mobile"}}
CENTS = field("cents", int) | {"version": 2, "upgrade": {1: to_cents}}
PHOTO = field("photo", str, "") | {"groups": {"photo": ["photo"]}}
TEXT = {"groups": {"text": ["text"]}}

EXAMPLES = [
    Example(Change.FIELD_ADDED, field("nick", str, "none")),
    Example(Change.FIELD_ADDED, field("level", int, 0) | index("level")),
    Example(Change.REQUIRED_ADDED, field("age", int)),
    Example(Change.FIELD_REMOVED, without("fax"), field("fax", str, "")),
    Example(Change.REQUIRED_REMOVED, without("telex"), field("telex", str)),
    Example(Change.FIELD_REPLACED, {"fields": {"mail": None, "post": (str, "")}}, field("mail", str, "")),
    Example(Change.FIELD_RENAMED, MOBILE),
    Example(Change.FIELD_RENAMED, MOBILE | index("call", "mobile"), index("call", "phone")),
    Example(
        Change.FIELD_RENAMED,
        MOBILE | index("cover", "city", covering=["mobile"]),
        index("cover", "city", covering=["phone"]),
    ),
    Example(Change.RENAME_REMOVED, {"renamed": {"phone": None}}, MOBILE),
    Example(Change.RENAME_REMOVED, {"renamed": {"phone": None}}, MOBILE | index("cover", "city", covering=["mobile"])),
    Example(Change.TYPE_CHANGED, field("size", int | str, 0), field("size", int, 0)),
    Example(Change.NONE_REMOVED, field("note", str, ""), field("note", str | None, "")),
    Example(Change.MEMBER_ADDED, field("kind", Literal["a", "b", "c"], "a"), field("kind", Literal["a", "b"], "a")),
    Example(Change.MEMBER_REMOVED, field("sort", Literal["a", "b"], "a"), field("sort", Literal["a", "b", "c"], "a")),
    Example(Change.TYPE_CHANGED, field("refs", list[uuid.UUID]), field("refs", list[str])),
    Example(Change.DEFAULT_ADDED, field("land", str, "no"), field("land", str)),
    Example(Change.DEFAULT_UNUSED, field("zone", str), field("zone", str, "utc")),
    Example(Change.DEFAULT_UNUSED, field("rank", int, 1), field("rank", int, 0)),
    Example(Change.VALIDATOR_CHANGED, {"lowers": "city"}),
    Example(Change.VALIDATOR_CHANGED, {"lowers": "tag"} | index("tag")),
    Example(
        Change.VALIDATOR_CHANGED,
        index("some", "price", where=lambda row: row.id < 1),
        index("some", "price", where=bool),
    ),
    Example(Change.VALIDATOR_CHANGED, without("tag") | {"computes": "tag"}, index("tag")),
    Example(Change.VERSION_RAISED, {"version": 2}),
    Example(Change.VERSION_LOWERED, {"version": 0}),
    Example(Change.UPGRADE_ADDED, CENTS),
    Example(Change.CONVERTED_IN_PLACE, {"version": 2, "upgrade": {1: in_place}}),
    Example(Change.UPGRADE_REMOVED, {"upgrade": None}, {"upgrade": {0: dict}}),
    Example(Change.INDEX_ADDED, index("email", unique=True)),
    Example(Change.INDEX_ADDED, index("cheap", "city", where=lambda row: row.price < 2)),
    Example(Change.INDEX_CHANGED, index("price", Desc("price")), index("price")),
    Example(Change.INDEX_CHANGED, index("cover", "city", covering=["tag"]), index("cover", "city", covering=["price"])),
    Example(Change.INDEX_CHANGED, index("email", unique=True), index("email")),
    Example(Change.INDEX_REMOVED, {"index": {"number": None}}, index("number")),
    Example(Change.INDEX_ABANDONED, {"index": {"some": None}}, index("some", "price", where=bool)),
    # Writers compute the entries of a field that their class lacks from its stored value.
    Example(Change.INDEX_REMOVED, without("tag") | {"index": {"tag": None}}, index("tag")),
    Example(Change.INDEX_CHANGED, {"index": {"city": None, "town": Index("city", name="town")}}),
    Example(Change.GROUP_CHANGED, PHOTO),
    Example(Change.GROUP_CHANGED, without("photo") | {"groups": {"photo": None}}, PHOTO),
    Example(Change.FIELD_MOVED, TEXT),
    Example(Change.FIELD_MOVED, {"groups": {"text": None}}, TEXT),
    Example(Change.EXPIRY_CHANGED, {"expires": "until"}),
    Example(Change.EXPIRY_CHANGED, {"expires": None}, {"expires": "until"}),
    Example(Change.EXPIRY_MOVED, {"expires": "ends"}, {"expires": "until"}),
    Example(Change.REVISION_ADDED, {"revision": "rev"}),
    Example(Change.REVISION_REMOVED, {"revision": None}, {"revision": "rev"}),
    Example(Change.REVISION_MOVED, {"revision": "edition"}, {"revision": "rev"}),
    Example(Change.IDS_CHANGED, {"ids": None}, {"ids": Sequence("items")}),
    Example(Change.IDS_MOVED, {"ids": Sequence("items")}),
    Example(Change.IDS_MOVED, {"ids": Sequence("others")}, {"ids": Sequence("items")}),
    Example(Change.COMPRESSION_CHANGED, {"compress": True}),
    Example(Change.SECRET_CHANGED, {"secret": b"another"}),
    Example(Change.CODEC_CHANGED, {"codec": "msgpack"}),
    Example(Change.KEY_CHANGED, {"key": "number"}),
    Example(Change.KEY_CHANGED, {"key": Desc("id")}),
    Example(Change.SHARDS_CHANGED, {"shards": 4}),
    Example(Change.SHARDS_CHANGED, {"shards": 3}, {"shards": 2}),
    Example(Change.PLACE_CHANGED, {"keys": "text"}),
]


def releases(*examples: Example) -> tuple[Table[Any], Table[Any]]:
    """Declare the table before and after some changes. Raises SchemaError if they contradict each other."""
    before = [BASE, *(one.before for one in examples)]
    return declared(before), declared([*before, *(one.after for one in examples)])


def declared(layers: list[dict[str, Any]]) -> Table[Any]:
    options: dict[str, Any] = {name: {} for name in MERGED}
    for layer in layers:
        for name, value in layer.items():
            merged = options[name] | value if name in MERGED else None
            options[name] = value if merged is None else {key: one for key, one in merged.items() if one is not None}
    fields = [
        (name, hint, dataclasses.field(default=default)) for name, (hint, default) in options.pop("fields").items()
    ]
    lowered = options.pop("lowers", None)
    members: dict[str, Any] = {}
    if lowered:
        members["__post_init__"] = lambda row: setattr(row, lowered, getattr(row, lowered).lower())
    if computed := options.pop("computes", None):
        members[computed] = property(lambda row: row.city)
    cls = dataclasses.make_dataclass("Item", fields, namespace=members, kw_only=True)
    return Table(cls=cls, **options | {"index": list(options["index"].values())})


def values_of(name: str, hint: Any) -> list[Any]:
    """Return some values that a field can have. The first one shows a change of its validator or its unit."""
    if name in ("rev", "edition"):
        return [0]
    return {
        int: [1, 2, 0],
        str: ["Oslo", "rome", "long" * 40],
        str | None: [None, "x", "y"],
        int | str: [1, "large"],
        TIME: [None, datetime.datetime(2200, 1, 1, tzinfo=datetime.UTC)],
        list[str]: [[str(uuid.UUID(int=1))], ["other"]],
        list[uuid.UUID]: [[uuid.UUID(int=1)]],
    }.get(hint) or list(hint.__args__)


def first_rows(table: Table[Any]) -> list[Any]:
    """Return the records that a table has when `plan` looks at it."""
    values = {one.name: values_of(one.name, one.type)[0] for one in dataclasses.fields(table.cls)}
    return [table.cls(**values | {"id": key, "number": key + 10}) for key in (0, 1)]
