"""A nested record gets a field. Every way to read it then gives the same value, wherever the record is."""

import dataclasses
import datetime
import decimal
import itertools
import uuid

import msgspec
import pydantic
import pytest

from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model import Index, Table, Upgrade, apply, plan
from tests.support.cases import each_pair, each_value
from tests.support.waivers import waived

COMPUTED = ("ref", uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))

PLACES = {
    "field": (lambda cls: cls, lambda lines: lines[0]),
    "optional": (lambda cls: cls | None, lambda lines: lines[0]),
    "list": (lambda cls: list[cls], list),
    "tuple": (lambda cls: tuple[cls, ...], tuple),
    "lists": (lambda cls: list[list[cls]], lambda lines: [lines[:1], lines[1:]]),
    "set": (lambda cls: frozenset[cls], frozenset),
    "dict": (lambda cls: dict[str, cls], lambda lines: {str(at): line for at, line in enumerate(lines)}),
}
"""Types around a record, each with a function that makes such a value from records."""
every_place = pytest.mark.parametrize(("around", "value_of"), PLACES.values(), ids=PLACES)


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


def release(around, *fields, members=None, **options):
    """Return the nested class and the table."""
    line = dataclasses.make_dataclass("Line", [("sku", str), *fields], frozen=True)
    order = dataclasses.make_dataclass(
        "Order", [("id", int), ("team", str), ("lines", around(line))], namespace=members
    )
    return line, Table("order", order, key="id", **options)


@pytest.mark.long(after=1, on_tikv=True)
@every_place
def test_a_covering_index_gives_the_members_that_the_row_has(db, around, value_of):
    index = [Index("team", covering=["lines"])]
    (_, old), (line, new) = release(around, index=index), release(around, ("note", str, ""), index=index)
    lines = value_of([line("tea", "green")])
    new.put(db, new.cls(1, "a", lines))
    old.update(db, 1, team="b")
    assert new.select(team="b").only("lines").all(db) == [{"lines": lines}]


@pytest.mark.long(after=3, on_tikv=True)
@every_place
def test_check_accepts_covering_entries_that_lack_a_member_like_their_rows(db, around, value_of):
    index = [Index("team", covering=["lines"])]
    (line, old), (_, new) = release(around, index=index), release(around, ("note", str, ""), index=index)
    old.put(db, old.cls(1, "a", value_of([line("tea")])))
    assert new.check(db).problems == []


@waived
@pytest.mark.long(after=1, on_tikv=True)
@each_value(
    every_place,
    pytest.mark.parametrize("wider", [int, float, decimal.Decimal]),
    pytest.mark.parametrize("codec", ["json", "msgpack"]),
)
def test_apply_stores_a_default_in_a_record_that_is_read_with_other_bytes(db, around, value_of, codec, wider):
    line, old = release(around, ("amount", int), codec=codec)
    # Only their first fields tell the elements of a set apart.
    skus = "zyx" if value_of is frozenset else "xxx"
    old.put(db, old.cls(1, "a", value_of([line(sku, amount) for amount, sku in enumerate(skus)])))
    _, new = release(around, ("amount", wider), COMPUTED, codec=codec, version=1)
    apply(db, [new])
    assert new.get(db, 1) == new.get(db, 1)


@waived
@pytest.mark.parametrize("is_set", [False, True], ids=["sorted list", "set"])
def test_records_that_are_read_in_another_order_keep_their_own_members(db, is_set):
    kind = frozenset if is_set else list
    line, new = release(lambda cls: list[cls], ("amount", int), ("note", str, ""))
    new.put(db, new.cls(1, "a", [line(sku, 1, sku) for sku in "bca"]))
    members = {} if is_set else {"__post_init__": lambda order: order.lines.sort(key=lambda one: one.sku)}
    short, old = release(lambda cls: kind[cls], ("amount", float), members=members)
    old.update(db, 1, lines=kind([short("a", 1.0), short("b", 1.0)]))
    assert set(new.get(db, 1).lines) == {line("a", 1, "a"), line("b", 1, "b")}


# --- a required field that an upgrade fills ---------------------------------------------------------------------------

CLASSES = {
    "dataclass": dataclasses.make_dataclass,
    "struct": lambda name, fields: msgspec.defstruct(name, fields, rename="upper"),
    "pydantic": lambda name, fields: pydantic.create_model(name, **dict(fields)),
}


@waived
@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES), pytest.mark.parametrize("changed", ["sku", "name"])
)
def test_an_element_is_recognized_by_the_first_field_of_its_own_class(db, make, changed):
    def declared(other, *names):
        line, other = (make(name, [(one, str) for one in of]) for name, of in (("Line", names), ("Other", other)))
        order = dataclasses.make_dataclass("Order", [("id", int), ("lines", list[line]), ("to", other | None, None)])
        return line, Table("order", order, key="id")

    for count in (1, 2, 3):
        for other in itertools.permutations(("sku", "name", "note"), count):
            (short, old), (line, new) = declared(other, "sku", "name"), declared(other, "name", "sku", "note")
            new.put(db, new.cls(1, [line(sku="a", name="a", note="kept")]))
            old.update(db, 1, lines=[short(**{"sku": "a", "name": "a", changed: "b"})])
            # Two classes with the same names cannot be told apart, so the first fields of both must agree.
            is_recognized = changed == "name" and other != ("name", "sku")
            assert any(b"kept" in value for _, value in db.snapshot().scan(None, None)) == is_recognized, other


INDEXES = {
    "property": Index("first_year", name="i"),
    "elements": Index("years", each="years", name="i"),
    "condition": Index("team", where=lambda order: order.id and order.first_year == 2001, name="i"),
}


def within(value):
    """Return the lines in a value of one of the places, whether they are records or stored maps."""
    if isinstance(value, dict) and "0" in value:
        value = list(value.values())
    return [line for part in value for line in within(part)] if isinstance(value, (list, tuple)) else [value]


def dated(make, around, *fields, **options):
    line = make("Line", [("day", datetime.date), *fields])
    members = {
        "years": property(lambda order: [one.day.year for one in within(order.lines)]),
        "first_year": property(lambda order: order.years[0]),
    }
    return line, release(lambda _: around(line), members=members, **options)[1]


def setting(**members):
    def upgrade(row):
        for line in within(row["lines"]):
            line.update({name.upper(): one for name, one in members.items()} if "DAY" in line else members)
        return row

    return {"version": 1, "upgrade": {0: Upgrade(upgrade, changes=["lines"])}}


@waived
@pytest.mark.long(on_tikv=True)
@each_pair(
    pytest.mark.parametrize("make", CLASSES.values(), ids=CLASSES),
    pytest.mark.parametrize("index", INDEXES.values(), ids=INDEXES),
    pytest.mark.parametrize("place", [name for name in PLACES if name != "set"]),
)
def test_the_entries_of_a_row_that_lacks_a_nested_field_are_known_without_a_scan(db, monkeypatch, place, index, make):
    around, value_of = PLACES[place]
    line, old = dated(make, around, index=[index])
    lines = value_of([line(day=datetime.date(year, 1, 1)) for year in (2001, 2002)])
    old.put_many(db, [old.cls(key, "a", lines) for key in range(4)])
    _, moved = dated(make, around, ("vat", int), index=[index], **setting(vat=19, day="1999-01-01"))
    assert moved.index_report(db)["i"].state == "unmigrated"

    _, new = dated(make, around, ("vat", int), index=[index], **setting(vat=19))
    assert "i" not in [step.name for step in plan(db, [new])]
    assert new.select().using("i").count(db) == old.select().using("i").count(db)
    with monkeypatch.context() as patch:
        patch.setattr(AsyncSnapshot, "_scan", None)
        new.update(db, 0, team="b")
        new.update(db, 1, team="b")
        new.delete(db, 2)
    assert new.check(db).problems == []
