"""Lists of values give the rows of a plain list, however their keys and ranges are divided into waves."""

import dataclasses
import random

import pytest

from pytikv.errors import InvalidArgument
from pytikv.model import Desc, Index, Table
from pytikv.model.queries.running import ranges
from tests.model.select.chains import all_pages


@dataclasses.dataclass
class Item:
    shop: int
    id: int
    code: int | None
    kind: int
    note: str = ""


ITEMS = [
    Item(shop, id, None if id % 7 == 0 else 100 * shop + id, id % 5, f"n{id}") for shop in (1, 2) for id in range(40)
]
OPTIONS = {"plain": {}, "shards and groups": {"shards": 3, "groups": {"rest": ["note"]}}}


def new_table(db, prefix, **options):
    table = Table("item", Item, key=("shop", "id"), unique=["code"], index=["kind"], prefix=prefix, **options)
    table.put_many(db, ITEMS)
    return table


@pytest.fixture(scope="module", params=OPTIONS)
def items(request, db, new_prefix):
    return new_table(db, new_prefix(), **OPTIONS[request.param])


def by_key(item):
    return item.shop, item.id


def drawn_queries(items, rng):
    """Return a query of each form in both directions, with the test for its rows and their sort key."""
    ids, codes = rng.sample(range(60), rng.randint(0, 30)), rng.sample(range(100, 240), 40)
    kinds, c = rng.sample(range(8), 4), items.c
    by_keys, by_kinds = items.select(c.shop.in_([1, 2, 3]), c.id.in_(ids)), items.select(c.kind.in_(kinds))
    in_stored_order = [
        (by_keys, lambda item: item.id in ids, by_key),
        (items.select(c.code.in_(codes)).using("code"), lambda item: item.code in codes, lambda item: item.code),
        (
            items.select(c.code.in_([None, *codes])).using("code"),
            lambda item: item.code in [None, *codes],
            lambda item: (item.code or 0, by_key(item)),
        ),
        (by_kinds.using("kind"), lambda item: item.kind in kinds, lambda item: (item.kind, by_key(item))),
        (by_kinds, lambda item: item.kind in kinds, by_key),
    ]
    return [
        *((query.limit(999), query.reverse(), *rest) for query, *rest in in_stored_order),
        (
            by_keys.order_by("id"),
            by_keys.order_by(Desc("id"), Desc("shop")).allow_sort(),
            lambda item: item.id in ids,
            lambda item: (item.id, item.shop),
        ),
    ]


@pytest.mark.parametrize("is_small", [False, True], ids=["usual waves", "small waves"])
def test_every_way_to_read_gives_the_same_rows(db, items, monkeypatch, is_small):
    if is_small:
        for name in ("FIRST_PAGE", "_FIRST_KEYS", "_MAX_KEYS", "_MAX_SCANS", "_EARLY_PAIRS"):
            monkeypatch.setattr(ranges, name, 3)
        monkeypatch.setattr("pytikv.model.queries.running.index_scan.FIRST_PAGE", 2)
    rng, txn = random.Random(is_small), db.begin()
    added = Item(3, 5, 150, 7)
    items.insert(txn, added)
    items.delete(txn, (1, 3))
    in_txn = [added, *(item for item in ITEMS if by_key(item) != (1, 3))]
    for forward, backward, is_wanted, order in drawn_queries(items, rng):
        reader, stored = rng.choice([(db, ITEMS), (txn, in_txn)])
        query = rng.choice([forward, backward])
        wanted = sorted(filter(is_wanted, stored), key=order, reverse=query is backward)
        limit = rng.randint(3, 20)
        assert list(query.iter(reader)) == wanted
        assert query.limit(limit).all(reader) == wanted[:limit]
        assert query.values("note").all(reader) == [item.note for item in wanted]
        assert query.count(reader) == len(wanted)
        assert all_pages(query.limit(limit), reader) == wanted
    txn.rollback()


def test_a_loop_over_keys_does_not_see_its_own_writes(db, items, monkeypatch):
    monkeypatch.setattr(ranges, "_FIRST_KEYS", 1)
    txn = db.begin()
    items.update(txn, (1, 4), note="before")
    seen = []
    for item in items.select(items.c.id.in_([1, 2, 3, 4, 50]), shop=1).iter(txn):
        seen.append((item.id, item.note))
        items.put_many(txn, [Item(1, id, None, 0, "during") for id in (3, 4, 50)])
        items.delete(txn, (1, 2))
    assert seen == [(1, "n1"), (2, "n2"), (3, "n3"), (4, "before")]
    txn.rollback()


def test_a_list_on_the_key_or_a_unique_index_may_have_any_length(db, items):
    c = items.c
    found = items.select(c.shop == 2, c.id.in_(range(30, 1100))).explain(db)
    assert (found.rows_read, found.rows_returned) == (10, 10)
    assert items.select(c.code.in_([None, *range(200, 1300)])).count(db) == 40 + 6
    first = items.select(c.shop.in_([1, 2]), c.id.in_(range(1100))).order_by(Desc("id")).first(db)
    assert by_key(first) == (1, 39)


def test_rows_of_a_long_list_are_changed_in_steps(db, new_prefix):
    table = new_table(db, new_prefix(), shards=2)
    wanted = (table.c.shop == 1, table.c.id.in_(range(0, 2200, 2)))
    assert table.select(*wanted).backfill(db, lambda _: {"note": "even"}, batch=7).changed == 20
    assert table.select(note="even").allow_scan().count(db) == 20
    assert table.select(*wanted).delete_in_steps(db, batch=7).changed == 20
    assert table.select().count(db) == 60


def test_too_many_combinations_of_lists_become_a_filter(items):
    assert (
        items.select(items.c.shop.in_(list(range(300))), items.c.id.in_(list(range(300))))
        .explain()
        .endswith("of the key, filtered by id")
    )
    assert (
        items.select(items.c.shop.in_(list(range(2000))), items.c.id.in_(list(range(2000))))
        .explain()
        .endswith("of the key, filtered by id")
    )


def test_readers_that_cannot_scan_cannot_query_keys_either(db, items):
    with pytest.raises(InvalidArgument, match="reads single keys only"):
        items.select(shop=1, id=1).first(db.snapshot(2**64 - 1))


@dataclasses.dataclass
class Document:
    id: int
    body: str


@pytest.mark.parametrize("groups", [None, {"body": ["body"]}])
@pytest.mark.usefixtures("lasting_leases")
def test_large_rows_of_a_list_are_read_in_small_waves(db, new_prefix, monkeypatch, groups):
    documents = Table("document", Document, key="id", groups=groups, prefix=new_prefix())
    documents.put_many(db, [Document(id, "x" * 1000) for id in range(60)])
    get, sizes = ranges.ParallelReads.get, []

    async def measuring(self, keys):
        found = await get(self, keys)
        sizes.append(sum(map(len, found.values())))
        return found

    monkeypatch.setattr(ranges.ParallelReads, "get", measuring)
    monkeypatch.setattr(ranges, "_FIRST_KEYS", 4)
    monkeypatch.setattr(ranges, "LARGE_PAGE_BYTES", 8000)
    assert len(documents.select(documents.c.id.in_(range(60))).all(db)) == 60
    assert 4000 < max(sizes) <= 8100


@pytest.mark.parametrize(
    ("key", "unique", "wanted", "ids"),
    [
        ("id", [], lambda t: t.select(id=10), [10]),
        ("id", [], lambda t: t.select(t.c.id.in_([30, 10, 11])), [10, 30]),
        (("shop", "id"), ["code"], lambda t: t.select(code=110), [10]),
        (("shop", "id"), ["code"], lambda t: t.select(t.c.code.in_([130, 110])).order_by("code"), [10, 30]),
    ],
)
def test_a_whole_key_is_read_directly_although_an_index_has_more_conditions(db, new_prefix, key, unique, wanted, ids):
    table = Table("item", Item, key=key, unique=unique, index=[Index("shop", "kind")], prefix=new_prefix())
    table.put_many(db, ITEMS[:40])
    assert [item.id for item in wanted(table).where(shop=1, kind=0).all(db)] == ids
    assert wanted(table).where(shop=1, kind=0).explain(db).rows_read <= 3
