"""A nested record gets a field. Every way to read it then gives the same value, wherever the record is."""

import dataclasses
import decimal
import uuid

import pytest

from pytikv.model import Index, Table, apply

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


@every_place
def test_a_covering_index_gives_the_members_that_the_row_has(db, around, value_of):
    index = [Index("team", covering=["lines"])]
    (_, old), (line, new) = release(around, index=index), release(around, ("note", str, ""), index=index)
    lines = value_of([line("tea", "green")])
    new.put(db, new.cls(1, "a", lines))
    old.update(db, 1, team="b")
    assert list(new.query(db, team="b", fields=["lines"])) == [{"lines": lines}]


@every_place
@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize("wider", [int, float, decimal.Decimal])
def test_apply_stores_a_default_in_a_record_that_is_read_with_other_bytes(db, around, value_of, codec, wider):
    line, old = release(around, ("amount", int), codec=codec)
    # Only their first fields tell the elements of a set apart.
    skus = "zyx" if value_of is frozenset else "xxx"
    old.put(db, old.cls(1, "a", value_of([line(sku, amount) for amount, sku in enumerate(skus)])))
    _, new = release(around, ("amount", wider), COMPUTED, codec=codec, version=1)
    apply(db, [new])
    assert new.get(db, 1) == new.get(db, 1)


@pytest.mark.parametrize("is_set", [False, True], ids=["sorted list", "set"])
def test_records_that_are_read_in_another_order_keep_their_own_members(db, is_set):
    kind = frozenset if is_set else list
    line, new = release(lambda cls: list[cls], ("amount", int), ("note", str, ""))
    new.put(db, new.cls(1, "a", [line(sku, 1, sku) for sku in "bca"]))
    members = {} if is_set else {"__post_init__": lambda order: order.lines.sort(key=lambda one: one.sku)}
    short, old = release(lambda cls: kind[cls], ("amount", float), members=members)
    old.update(db, 1, lines=kind([short("a", 1.0), short("b", 1.0)]))
    assert set(new.get(db, 1).lines) == {line("a", 1, "a"), line("b", 1, "b")}
