"""A nested record gets a field. Every way to read it then gives the same value, wherever the record is."""

import dataclasses

import pytest

from pytikv.model import Index, Table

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
    assert new.select(team="b").only("lines").all(db) == [{"lines": lines}]


@every_place
def test_check_accepts_covering_entries_that_lack_a_member_like_their_rows(db, around, value_of):
    index = [Index("team", covering=["lines"])]
    (line, old), (_, new) = release(around, index=index), release(around, ("note", str, ""), index=index)
    old.put(db, old.cls(1, "a", value_of([line("tea")])))
    assert new.check(db).problems == []


@pytest.mark.parametrize("is_set", [False, True], ids=["sorted list", "set"])
def test_records_that_are_read_in_another_order_keep_their_own_members(db, is_set):
    kind = frozenset if is_set else list
    line, new = release(lambda cls: list[cls], ("amount", int), ("note", str, ""))
    new.put(db, new.cls(1, "a", [line(sku, 1, sku) for sku in "bca"]))
    members = {} if is_set else {"__post_init__": lambda order: order.lines.sort(key=lambda one: one.sku)}
    short, old = release(lambda cls: kind[cls], ("amount", int), members=members)
    old.update(db, 1, lines=kind([short("a", 1), short("b", 1)]))
    assert set(new.get(db, 1).lines) == {line("a", 1, "a"), line("b", 1, "b")}
