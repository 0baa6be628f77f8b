"""A table of members in several shapes, and a check that a restore has brought all of it back."""

import dataclasses
import datetime

import pytest

from pytikv.model import Table, UniqueViolation

SOON = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
SHAPES = {
    "plain": {},
    "prefix": {"prefix": b"app/"},
    "everything": {"shards": 3, "groups": {"long": ["bio"]}, "expires": "until"},
    "text": {"keys": "text"},
    "text with prefix and expiry": {"keys": "text", "prefix": b"app/", "expires": "until"},
}


@dataclasses.dataclass
class Member:
    id: int
    email: str
    bio: str = ""
    until: datetime.datetime | None = None


ROWS = [Member(n, f"{n}@example.org", "b" * 20, SOON) for n in range(1, 21)]


def declare(name="member", shape="plain", **options):
    return Table(name, Member, key="id", **{"unique": ["email"], **SHAPES[shape], **options})


def fill(db, table, rows=ROWS):
    db.run(table.put_many, rows)
    return table


def rows_of(db, table):
    return sorted(table.select().iter(db.snapshot()), key=lambda row: row.id)


def assert_whole(db, table):
    assert rows_of(db, table) == ROWS
    assert table.select(email="7@example.org").all(db.snapshot()) == [ROWS[6]]
    assert table.check(db).is_sound
    with pytest.raises(UniqueViolation):
        db.run(table.insert, Member(99, "7@example.org"))
