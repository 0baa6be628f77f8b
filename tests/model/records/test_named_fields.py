"""An update stores the fields that it names, and a read gives the record that it has returned."""

import msgspec
import pytest

from pytikv.model import Table
from tests.support.record_kinds import KINDS, record_class

SHOP = {"id": (int, 1), "city": (str, "oslo"), "seats": (int, 4), "free": (int | None, None), "rev": (int, 0)}
OPTIONS = [
    {"codec": "msgpack", "revision": "rev"},
    {"unique": ["city"], "index": ["free"]},
    {"groups": {"more": ["city", "free"]}},
    {"renamed": {"town": "city"}},
    {"keys": "text"},
]


def capitalize(record):
    record.city = record.city.title()


def tidy(shop):
    capitalize(shop)
    if shop.free is None:
        shop.free = shop.seats


def releases(kind, **options):
    return [Table("shop", record_class(kind, code, **SHOP), key="id", **options) for code in (None, tidy)]


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_a_value_that_the_class_already_shows_is_stored(db, kind):
    for at, options in enumerate(OPTIONS):
        plain, tidying = releases(kind, prefix=b"%d/" % at, **options)
        plain.put(db, plain.cls())
        tidying.update(db, 1, city="Oslo", free=4)
        assert plain.get(db, 1, fields=["city", "free"]) == {"city": "Oslo", "free": 4}, options
        assert plain.check(db).is_sound


def test_backfill_stores_it_and_leaves_other_fields(server, remote_driver):
    db, do = remote_driver.db, remote_driver.do
    plain, tidying = releases("dataclass")
    do(plain.put(db, plain.cls()))
    do(tidying.select(id=1).backfill(db, lambda _: {"city": "Oslo"}))
    assert do(plain.get(db, 1)) == plain.cls(city="Oslo")


@pytest.mark.parametrize("kind", KINDS)
def test_a_read_gives_what_the_update_returned(db, kind):
    plain, tidying = releases(kind)
    plain.put(db, plain.cls())
    assert tidying.update(db, 1, seats=9) == tidying.get(db, 1)
    assert plain.get(db, 1) == plain.cls(seats=9, free=4)


@pytest.mark.parametrize("kind", KINDS)
def test_nested_values_are_stored_and_keep_the_members_of_other_releases(db, kind):
    def table(part):
        hints = {"one": part, "many": list[part], "named": dict[str, part]}
        fields = {name: (hint | None, None) for name, hint in hints.items()}
        return Table("shop", record_class(kind, id=(int, 1), **fields), key="id")

    def values(part):
        return {"one": part, "many": [part], "named": {"a": part}}

    wide = record_class(kind, id=(int, 1), city=(str, "oslo"), floor=(int, 0))
    narrow = record_class(kind, capitalize, id=(int, 1), city=(str, ""))
    plain = table(wide)
    plain.put(db, plain.cls(**values(wide(floor=3))))
    table(narrow).update(db, 1, **values(narrow(city="Oslo")))
    assert plain.get(db, 1) == plain.cls(**values(wide(city="Oslo", floor=3)))


class Shelf(msgspec.Struct, omit_defaults=True):
    number: int
    load: int = 0


@pytest.mark.parametrize(
    ("hint", "stored", "shown"),
    [
        (list[str], ["b", "a", "a"], ["a", "b"]),
        (dict[str, int], {"id": 0}, {}),
        (dict[str, Shelf], {"a": Shelf(1)}, {"A": Shelf(1)}),
        (list[Shelf], [Shelf(2), Shelf(1)], [Shelf(1), Shelf(2)]),
        (Shelf, Shelf(1, -5), Shelf(1)),
    ],
)
def test_what_the_class_hides_does_not_stay_in_a_named_field(db, hint, stored, shown):
    def table(code):
        fields = [("id", int), ("value", hint)]
        return Table("shop", msgspec.defstruct("Shop", fields, rename="upper", namespace=code), key="id")

    plain = table({})
    plain.put(db, plain.cls(1, stored))
    table({"__post_init__": lambda shop: setattr(shop, "value", shown)}).update(db, 1, value=shown)
    assert plain.get(db, 1).value == shown
