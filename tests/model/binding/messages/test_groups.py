"""Nested messages that tags enclose: the delimited encoding of editions, which is that of the groups of proto2."""

import pytest

from pytikv.model import RowError, SchemaError, Table
from pytikv.model.records import wire
from tests.support.messages import message

FIELDS = "int64 id = 1; Place place = 2; repeated Place stops = 3; map<string, Place> named = 4; int32 n = 5"
OLD = "string zip = 1; Place next = 2; int32 id = 3; oneof to string mail = 4"
NEW = OLD + "; string floor = 5; oneof to string phone = 6"


def shops(place, fields=FIELDS):
    return Table("shop", message(fields, "delimited", Place=place), key="id")


def written(db, **values):
    """Store a row with the new class, and return the old table and the new one."""
    old, new = shops(OLD), shops(NEW)
    new.put(db, new.cls(id=1, **values))
    return old, new


@pytest.mark.parametrize("how", ["put", "update"])
def test_a_writer_keeps_the_nested_fields_that_it_lacks(db, how):
    def values(zip, **more):
        place = {"zip": zip, **more}
        return {"place": {**place, "next": place}, "stops": [{"id": 7, **place}], "named": {"a": {"next": place}}}

    old, new = written(db, **values("0150", floor="third"))
    if how == "put":
        old.put(db, old.cls(id=1, **values("5003")))
    else:
        old.update(db, 1, **values("5003"))
    assert new.get(db, 1) == new.cls(id=1, **values("5003", floor="third"))


def test_a_removed_message_takes_its_unknown_fields_along(db):
    old, new = written(db, place={"floor": "third"}, stops=[{"floor": "first"}])
    old.put(db, old.cls(id=1, n=2))
    assert new.get(db, 1) == new.cls(id=1, n=2)


def test_a_write_that_would_lose_the_fields_of_an_element_is_refused(db):
    old, new = written(db, stops=[{"zip": "0150", "floor": "third"}])
    with pytest.raises(RowError, match=r"'stops'.*would be lost"):
        old.put(db, old.cls(id=1, stops=[{"zip": "5003"}]))
    row = old.get(db, 1)
    row.stops[0].zip = "5003"
    old.put(db, row)
    assert new.get(db, 1) == new.cls(id=1, stops=[{"zip": "5003", "floor": "third"}])


def test_a_written_member_of_a_oneof_wins_over_one_that_the_writer_lacks(db):
    old, new = written(db, place={"phone": "22"})
    old.put(db, old.cls(id=1, place={"mail": "a@b"}))
    assert new.get(db, 1) == new.cls(id=1, place={"mail": "a@b"})


@pytest.mark.parametrize("read", [lambda t, db: t.get(db, 1), lambda t, db: t.select().all(db)], ids=["get", "select"])
def test_a_class_with_another_type_for_a_nested_field_cannot_read_the_row(db, read):
    # The values of a map are never delimited, so with a map the schema would have the type.
    fields = "int64 id = 1; Place place = 2"
    old, new, other = (shops(one, fields) for one in (OLD, NEW, OLD.replace("string zip", "int64 zip")))
    new.put(db, new.cls(id=1, place={"next": {"zip": "0150", "floor": "third"}}))
    assert read(old, db)
    with pytest.raises(SchemaError, match=r"'place\.next\.zip' is stored with another type.* key 1"):
        read(other, db)
    other.delete(db, 1)
    assert old.get(db, 1) is None


def test_a_new_member_of_a_closed_enum_is_no_other_type(db):
    def table(**levels):
        cls = message("int64 id = 1; Box box = 2", "delimited", is_closed=True, Box="Level level = 1", Level=levels)
        return Table("box", cls, key="id")

    old, new = table(LOW=0), table(LOW=0, HIGH=1)
    new.put(db, new.cls(id=1, box={"level": "HIGH"}))
    assert not old.get(db, 1).box.HasField("level")


def test_the_contents_of_a_group_are_between_its_tags():
    inner = wire.nested(300, b"\x08\x01", is_group=True).raw
    outer = wire.nested(2, inner, is_group=True)
    assert wire.split(outer.raw + b"\x18\x01") == {2: [outer], 3: [wire.WireField(b"\x18\x01")]}
    with pytest.raises(ValueError, match="truncated"):
        wire.split(outer.raw[:-1])
