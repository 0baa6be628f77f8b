"""Test vectors of the table format, which programs in other languages can use too.

Running this module, `python -m tests.model.test_vectors`, writes `vectors.json` for the readers of
docs/reference/table-format.md. If the file changes, the format has changed.

Stored keys and values are written in hexadecimal. The file is an object with these members:

* `tuples`: tuples and their bytes. A value of a type that JSON lacks is written as an object with one member, whose
  name gives the type: `bytes` (hex), `float` (text), `int` (text, where it is 2^53 or more), `uuid`, `datetime`,
  `date`, `time`, `timedelta` (microseconds as text), `decimal`, `tuple` (nested), `desc` (descending).
* `records`: the two records that every example table contains. Their fields are `id` (integer), `email` (text or null),
  `age` (integer), `tags` (list of texts), `photo` (bytes). In protobuf, the fields have the numbers 1 `id` (int64), 2
  `email` (optional string), 3 `age` (int64), 6 `tags` (repeated string), 7 `photo` (bytes).
* `tables`: the stored pairs of each example table, sorted by key. Each pair is labelled with its kind (`row`, `group`,
  `index NAME`). All example tables are called `user`, and they have the prefixes `1/` to `7/`. The key is `id`, unless
  the example's title names another key. The indexes are `email` (unique), `age`, `oldest` (`age` descending, covers
  `email`), `tags` (over elements) and `adults` (`age`, partial: age at least 18 and, except in protobuf, `email` not
  null).

The table with a key of two parts has only the index `email`, and the table with text keys has the indexes `email` and
`age`.

* `catalog`: the key of one table's catalog row.
"""

import dataclasses
import datetime
import decimal
import functools
import json
import pathlib
import uuid
from typing import Any

import pytest

from pytikv.codec.tuples import decode, encode
from pytikv.model import Desc, Index, Table
from pytikv.model.records.scalars import BY_CLASS
from tests.support.model_tables import MessageUser
from tests.support.table_parts import catalog_key_of, codec_of, inner_table, layout_of, row_value_of

PATH = pathlib.Path(__file__).with_name("vectors.json")


@dataclasses.dataclass
class User:
    id: int
    email: str | None
    age: int
    tags: list[str]
    photo: bytes = b""


USERS = [User(1001, "a@b", 30, ["x", "y"], b"\x01\x02"), User(-7, None, 30, [])]
COMMON: dict[str, Any] = {
    "key": "id",
    "unique": ["email"],
    "index": [
        "age",
        Index(Desc("age"), covering=["email"], name="oldest"),
        Index("tags", each="tags"),
        Index("age", name="adults", where=lambda user: user.age >= 18 and user.email is not None),
    ],
}

TUPLES: list[tuple[Any, ...]] = [
    (None,),
    (b"", b"a\0b"),
    ("", "user", "a\0b", "\u00e9"),
    (0, 1, 255, 256, -1, -256, 2**63, 2**64, -(2**64), 2**2040),
    (0.0, 1.5, -1.5, float("inf")),
    (False, True),
    (("a", None, (1,)), 2),
    (uuid.UUID("12345678-1234-5678-1234-567812345678"),),
    (datetime.datetime(2026, 1, 31, 12, 0, 0, 5, tzinfo=datetime.UTC), datetime.date(2026, 1, 31)),
    tuple(map(decimal.Decimal, ("0", "1.50", "-0.02", "12345e100", "Infinity", "-Infinity"))),
    (Desc(5), Desc("a\0"), Desc(None), Desc(("x", 1)), Desc(-1.5), Desc(decimal.Decimal("1.5"))),
    (datetime.time.min, datetime.time(9, 30, 0, 5), datetime.time.max, Desc(datetime.time(9, 30))),
    (datetime.timedelta(0), datetime.timedelta(microseconds=-1), Desc(datetime.timedelta(hours=36))),
    (datetime.timedelta.min, datetime.timedelta.max),
]


def spelled(value: Any) -> Any:
    """Return a value for the JSON file. Types that JSON lacks become an object with the name of the type."""
    if isinstance(value, Desc):
        return {"desc": spelled(value.value)}
    if isinstance(value, tuple):
        return {"tuple": [spelled(one) for one in value]}
    if isinstance(value, bytes):
        return {"bytes": value.hex()}
    if isinstance(value, float):
        return {"float": repr(value)}
    if isinstance(value, int) and not isinstance(value, bool) and abs(value) >= 2**53:
        return {"int": str(value)}
    if isinstance(value, datetime.datetime):
        return {"datetime": value.isoformat()}
    if isinstance(value, datetime.date):
        return {"date": value.isoformat()}
    if isinstance(value, datetime.time):
        return {"time": value.isoformat()}
    if isinstance(value, datetime.timedelta):
        return {"timedelta": str(value // datetime.timedelta(microseconds=1))}
    for kind, name in ((uuid.UUID, "uuid"), (decimal.Decimal, "decimal")):
        if isinstance(value, kind):
            return {name: str(value)}
    return value


def stored(table: Table[Any], records: list[Any]) -> list[dict[str, Any]]:
    """Return the stored keys and values of a table, sorted by key."""
    core = inner_table(table)
    found = []
    for record in records:
        key = core.layout.key_of(record)
        encoded = core.layout.encoded_key(key)
        puts = core.new_row(record).puts
        for place in core.stored.places(encoded):
            value = puts[place]
            found.append((place, value, "row" if place == core.layout.row_key(encoded) else "group"))
        entries = core.layout.entries(record, encoded, key)
        found += [(entry.key, entry.value, f"index {entry.index_name}") for entry in entries]
    return [{"key": key.hex(), "value": value.hex(), "what": what} for key, value, what in sorted(found)]


def message(user: User) -> Any:
    return MessageUser(**{name: value for name, value in dataclasses.asdict(user).items() if value is not None})


@functools.cache
def tables() -> dict[str, tuple[Table[Any], list[Any]]]:
    plain = {"key": "id", "unique": ["email"], "index": ["age"]}
    return {
        "json": (Table("user", User, **COMMON, prefix=b"1/"), USERS),
        "msgpack, version 300": (Table("user", User, **COMMON, codec="msgpack", version=300, prefix=b"2/"), USERS),
        "protobuf": (Table("user", MessageUser, **COMMON, prefix=b"3/"), [message(user) for user in USERS]),
        "groups": (Table("user", User, **COMMON, groups={"media": ["photo"]}, prefix=b"4/"), USERS),
        "shards=4": (Table("user", User, **COMMON, shards=4, prefix=b"5/"), USERS),
        "key of two parts, the second descending": (
            Table("user", User, key=("age", Desc("id")), unique=["email"], prefix=b"6/"), USERS,
        ),
        "text keys": (Table("user", User, **plain, keys="text", prefix=b"7/"), USERS),
    }  # fmt: skip


@functools.cache
def vectors() -> dict[str, Any]:
    catalog = catalog_key_of(tables()["json"][0])
    return {
        "tuples": [{"tuple": spelled(one)["tuple"], "bytes": encode(one).hex()} for one in TUPLES],
        "records": [spelled_record(user) for user in USERS],
        "tables": {name: stored(table, rows) for name, (table, rows) in tables().items()},
        "catalog": {"table": "user", "prefix": b"1/".hex(), "key": catalog.hex()},
    }


def spelled_record(user: User) -> dict[str, Any]:
    return {name: spelled(value) for name, value in dataclasses.asdict(user).items()}


HELD = json.loads(PATH.read_text()) if PATH.exists() else {}


def test_every_scalar_has_a_vector() -> None:
    held = {type(value) for one in HELD["tuples"] for value in decode(bytes.fromhex(one["bytes"]))}
    assert held >= BY_CLASS.keys()


def test_tuples() -> None:
    assert vectors()["tuples"] == HELD["tuples"]
    for one, held in zip(TUPLES, HELD["tuples"], strict=True):
        assert encode(decode(bytes.fromhex(held["bytes"]))) == encode(one)


@pytest.mark.parametrize("name", tables())
def test_tables(name: str) -> None:
    assert vectors()["tables"][name] == HELD["tables"][name]
    table, records = tables()[name]
    rows = [one for one in HELD["tables"][name] if one["what"] == "row"]
    groups = [bytes.fromhex(one["value"]) for one in HELD["tables"][name] if one["what"] == "group"]
    found = [codec_of(table).decode([bytes.fromhex(one["value"])]) for one in rows]
    assert {user.id: user.email or None for user in found} == {user.id: user.email or None for user in records}
    assert len(groups) == (len(records) if table.schema.groups else 0)
    for one in rows:
        assert layout_of(table).key_of_row(bytes.fromhex(one["key"])) in {
            layout_of(table).key_of(record) for record in records
        }


def test_other_values() -> None:
    made = vectors()
    assert {name: made[name] for name in ("records", "catalog")} == {
        name: HELD[name] for name in ("records", "catalog")
    }


def test_a_compressed_value_is_read() -> None:
    """Compressed bytes may differ between libraries, so they are not compared."""
    table = Table("user", User, key="id", compress=True, prefix=b"8/")
    value = row_value_of(table, User(1, "x" * 500, 1, []))
    assert value[:2] == b"\x81\x00"
    assert value[2:6] == b"\x28\xb5\x2f\xfd"
    assert codec_of(table).decode_one(value) == User(1, "x" * 500, 1, [])


if __name__ == "__main__":
    PATH.write_text(json.dumps(vectors(), indent=1) + "\n")
