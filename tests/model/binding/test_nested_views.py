"""Nested records are views too, and keep what their classes omit."""

import dataclasses
import datetime
import decimal
import enum
import itertools
import pickle
import uuid
from typing import Any

import msgspec
import pydantic
import pytest

from pytikv.model import (
    Index,
    RowError,
    SchemaError,
)
from pytikv.model.migrations import DropField
from pytikv.model.migrations.runner.schema_table import table_of
from pytikv.model.schema.definition.declared import schema_of
from tests.model.binding.stores import (
    PAST,
    change,
    dataclass,
    managed,
    model,
    stored,
    struct,
    users,
    validating_model,
)


def test_records_in_containers_keep_their_omitted_fields(db):
    Line, Seen = dataclass("Line", id=str, count=int, note=(str, "")), model("Line", id=str, count=int)
    lines = [Line(id=id, count=1, note=f"of {id}") for id in "abc"]
    whole = users(lines=list[Line], named=dict[str, Line], pair=tuple[int, Line | None])
    managed(db, whole, {"lines": lines, "named": {"x": lines[0]}, "pair": (1, lines[1])})
    script = users(model, lines=list[Seen], named=dict[str, Seen], pair=tuple[int, Seen | None])
    new, moved, changed = Seen(id="d", count=1), Seen(id="c", count=1), Seen(id="a", count=2)
    script.put(db, script.cls(id=1, lines=[new, moved, changed], named={"x": changed, "y": new}, pair=(2, new)))
    row = whole.get(db, 1)
    assert [one.note for one in (*row.lines, *row.named.values(), row.pair[1])] == [
        "",
        "of c",
        "of a",
        "of a",
        "",
        "of b",
    ]


def test_an_omitted_value_of_an_element_without_an_id_is_neither_lost_nor_moved(db):
    Line, Seen = dataclass("Line", count=int, sku=str, off=(int, 0)), dataclass("Line", count=int, sku=str)
    whole, script = managed(db, users(lines=list[Line])), users(lines=list[Seen])
    before = {(1, "tv"): 500, (2, "pen"): 0}
    for pairs in itertools.permutations([*before, (1, "pen"), (3, "tv")], 2):
        whole.put(db, whole.cls(id=1, lines=[Line(count=n, sku=sku, off=off) for (n, sku), off in before.items()]))
        lines = [Seen(count=n, sku=sku) for n, sku in pairs]
        if (1, "tv") in pairs:
            script.update(db, 1, lines=lines)
            assert [line.off for line in whole.get(db, 1).lines] == [before.get(pair, 0) for pair in pairs]
        else:
            with pytest.raises(RowError, match=r"lines.*'off'"):
                script.put(db, script.cls(id=1, lines=lines))
    script.update(db, 1, lines=[])


def test_the_advice_for_an_element_without_an_id_works(db):
    Line, Seen = dataclass("Line", sku=str, off=(int, 0)), dataclass("Line", sku=str)
    lines = [Line(sku="tv", off=5), Line(sku="tv", off=6), Line(sku="pen", off=1), Line(sku="ink")]
    whole, old = managed(db, users(lines=list[Line]), {"lines": lines}), users(lines=list[Seen])

    def write(skus):
        old.update(db, 1, lines=[Seen(sku=sku) for sku in skus.split()])
        return [line.off for line in whole.get(db, 1).lines]

    assert write("tv tv pen pad") == [5, 6, 1, 0]
    with pytest.raises(RowError, match="remove the element and all equal ones"):
        write("tv car pen pad")
    assert (write("pen pad"), write("tv car pen pad")) == ([1, 0], [0, 0, 1, 0])


def test_elements_that_look_alike_are_not_confused_until_their_field_is_to_be_dropped(db):
    Line, Seen = dataclass("Line", sku=str, size=(str, "")), dataclass("Line", sku=str)
    whole = managed(db, users(lines=list[Line]), {"lines": [Line(sku="t", size=size) for size in "SL"]})
    new = users(lines=list[Seen])
    with pytest.raises(RowError, match="'size'"):
        new.update(db, 1, lines=[Seen(sku="t")])
    change(db, whole, DropField("user", "lines.size").announce)
    new.update(db, 1, lines=[Seen(sku="t"), Seen(sku="u")])
    assert [line.size for line in whole.get(db, 1).lines] == ["S", ""]


@pytest.mark.parametrize("kind", [dataclass, validating_model])
def test_extra_members_of_nested_models_survive_a_view_and_a_backfill(db, kind):
    class Open(pydantic.BaseModel, extra="allow"):
        n: int = 0

    whole = managed(db, users(model, one=Open, many=list[Open]), {"one": Open(x=1), "many": [Open(y=2)]})
    Closed = dataclass("Open", n=int) if kind is dataclass else model("Open", n=int)
    view = users(kind, one=Closed, many=list[Closed])
    view.put(db, view.get(db, 1))
    everything = table_of(schema_of(whole)).select().allow_scan()
    everything.backfill(db, lambda row: {"one": row.one | {"n": 1}, "many": [row.many[0] | {"n": 1}]})
    assert whole.get(db, 1) == whole.cls(id=1, one=Open(n=1, x=1), many=[Open(n=1, y=2)])
    whole.update(db, 1, one=Open(), many=[Open()])
    assert stored(db, whole, 1) == {"id": 1, "one": {"n": 0}, "many": [{"n": 0}]}


class Card(msgspec.Struct, tag="card"):
    number: str
    holder: str = ""


class Cash(msgspec.Struct, tag="cash"):
    at: datetime.date
    holder: str = ""


def test_a_record_of_a_union_inherits_nothing_from_another(db):
    whole = managed(db, users(struct, paid=Card | Cash), {"paid": Card("1", "Ann")})
    card = msgspec.defstruct("Card", [("number", str)], tag="card")
    cash = msgspec.defstruct("Cash", [("at", datetime.date)], tag="cash")
    script = users(struct, paid=card | cash)
    script.update(db, 1, paid=card("2"))
    assert whole.get(db, 1).paid == Card("2", "Ann")
    script.update(db, 1, paid=cash(PAST.date()))
    assert whole.get(db, 1).paid == Cash(PAST.date())


@dataclasses.dataclass
class Node:
    day: datetime.date
    below: "list[Node]"


class Color(enum.Enum):
    RED = "red"


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_a_table_from_a_schema_has_typed_values_and_changes_no_others(db, codec):
    day = PAST.date()
    values = {
        "color": Color.RED,
        "at": PAST,
        "tags": {"a", "b"},
        "code": uuid.UUID(int=1),
        "price": decimal.Decimal("1.50"),
    }
    values |= {
        "blob": b"\xff",
        "pair": (1, 2.0),
        "by_day": {day: 1},
        "paid": Cash(day),
        "tree": Node(day, [Node(day, [])]),
    }
    types = {name: type(value) for name, value in values.items()}
    types |= {"tags": set[str], "pair": tuple[int, float], "by_day": dict[datetime.date, int], "paid": Card | Cash}
    indexes = [Index("color", covering=["price"]), "at", Index("tags", each="tags"), "code", "price", "blob", "pair"]
    declared = managed(db, users(struct, {"codec": codec, "index": indexes}, n=(int, 0), **types), values)
    table = pickle.loads(pickle.dumps(table_of(schema_of(declared))))
    row = msgspec.structs.asdict(table.get(db, 1))
    plain = {
        "color": "red",
        "paid": {"type": "cash", "at": day, "holder": ""},
        "tree": dataclasses.asdict(values["tree"]),
    }
    assert row == values | plain | {"id": 1, "n": 0}
    table.select().allow_scan().backfill(db, lambda old: {"n": 1, "tree": old.tree, "paid": old.paid})
    assert declared.get(db, 1) == declared.cls(id=1, n=1, **values)
    assert declared.check(db).problems == []


def test_a_field_without_a_type_shows_no_dropped_member(db):
    whole = managed(db, users(struct, paid=Card), {"paid": Card("1", "Ann")})
    assert users(paid=Any).get(db, 1).paid["holder"] == "Ann"
    change(db, whole, DropField("user", "paid.holder"))
    with pytest.raises(SchemaError, match="declare their class"):
        users(paid=Any).get(db, 1)
