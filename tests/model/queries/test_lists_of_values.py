"""Lists of values give the rows of a plain list, however their keys and ranges are divided into waves."""

from __future__ import annotations

import dataclasses
import random

import pytest

from pytikv.errors import InvalidArgument
from pytikv.model import Desc, Index, Table
from pytikv.model.queries.planning.planner import Planner
from pytikv.model.queries.running import ranges
from tests.support.table_parts import layout_of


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


def drawn_queries(c, rng):
    """Return a query of each form: its conditions and options, the test for its rows, and their sort key."""
    ids, codes = rng.sample(range(60), rng.randint(0, 30)), rng.sample(range(100, 240), 40)
    kinds = rng.sample(range(8), 4)
    keys = (c.shop.in_([1, 2, 3]), c.id.in_(ids))
    return [
        (keys, {}, lambda item: item.id in ids, by_key),
        (keys, {"order_by": "id"}, lambda item: item.id in ids, lambda item: (item.id, item.shop)),
        ((c.code.in_(codes),), {}, lambda item: item.code in codes, lambda item: item.code),
        (
            (c.code.in_([None, *codes]),),
            {},
            lambda item: item.code in [None, *codes],
            lambda item: (item.code or 0, by_key(item)),
        ),
        ((c.kind.in_(kinds),), {}, lambda item: item.kind in kinds, lambda item: (item.kind, by_key(item))),
        ((c.kind.in_(kinds),), {"order_by": ("shop", "id")}, lambda item: item.kind in kinds, by_key),
    ]


def all_pages(table, reader, conditions, options, limit):
    rows, cursor = table.page(reader, *conditions, limit=limit, **options)
    while cursor:
        more, cursor = table.page(reader, *conditions, limit=limit, cursor=cursor, **options)
        rows += more
    return rows


@pytest.mark.long(after=1, on_tikv=True)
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
    for conditions, options, is_wanted, order in drawn_queries(items.c, rng):
        reader, stored = rng.choice([(db, ITEMS), (txn, in_txn)])
        options["reverse"] = rng.random() < 0.5
        wanted = sorted(filter(is_wanted, stored), key=order, reverse=options["reverse"])
        limit = rng.randint(3, 20)
        assert list(items.query(reader, *conditions, **options)) == wanted
        assert list(items.query(reader, *conditions, limit=limit, **options)) == wanted[:limit]
        assert list(items.query(reader, *conditions, fields=["note"], **options)) == [{"note": i.note} for i in wanted]
        assert items.count(reader, *conditions, **options) == len(wanted)
        assert all_pages(items, reader, conditions, options, limit) == wanted
    txn.rollback()


def test_a_loop_over_keys_does_not_see_its_own_writes(db, items, monkeypatch):
    monkeypatch.setattr(ranges, "_FIRST_KEYS", 1)
    txn = db.begin()
    items.update(txn, (1, 4), note="before")
    seen = []
    for item in items.query(txn, shop=1, id=[1, 2, 3, 4, 50]):
        seen.append((item.id, item.note))
        items.put_many(txn, [Item(1, id, None, 0, "during") for id in (3, 4, 50)])
        items.delete(txn, (1, 2))
    assert seen == [(1, "n1"), (2, "n2"), (3, "n3"), (4, "before")]
    txn.rollback()


@pytest.mark.long(after=1, on_tikv=True)
def test_a_list_on_the_key_or_a_unique_index_may_have_any_length(db, items):
    c = items.c
    found = items.explain(db, c.shop == 2, c.id.in_(range(30, 1100)))
    assert (found.rows_read, found.rows_returned) == (10, 10)
    assert items.count(db, c.code.in_([None, *range(200, 1300)])) == 40 + 6
    first = items.first(db, c.shop.in_([1, 2]), c.id.in_(range(1100)), order_by=Desc("id"))
    assert by_key(first) == (2, 39)


def test_rows_of_a_long_list_are_changed_in_steps(db, new_prefix):
    table = new_table(db, new_prefix(), shards=2)
    wanted = (table.c.shop == 1, table.c.id.in_(range(0, 2200, 2)))
    assert table.update_where(db, {"note": "even"}, *wanted, batch=7).changed == 20
    assert table.count(db, note="even", scan=True) == 20
    assert table.delete_where(db, *wanted, batch=7).changed == 20
    assert table.count(db) == 60


def test_too_many_combinations_of_lists_become_a_filter(items):
    assert items.explain(shop=list(range(300)), id=list(range(300))).endswith("of the key, filtered by id")
    assert items.explain(shop=list(range(2000)), id=list(range(2000))).endswith("of the key, filtered by id")


def test_cursors_pass_between_this_version_and_those_that_scanned_single_keys(db, items, monkeypatch):
    def page(ids, **options):
        return items.page(db, shop=1, id=ids, limit=2, **options)

    short, long = [1, 2, 3, 4], list(range(1100))
    with monkeypatch.context() as patch:
        patch.setattr(items.queries, "planner", Planner(layout_of(items), items.queries.types, has_points=False))
        of_short, of_long = page(short).cursor, page(long).cursor
    assert page(short).cursor == of_short
    assert [item.id for item in page(long, cursor=of_long).rows] == [2, 3]


def test_readers_that_cannot_scan_cannot_query_keys_either(db, items):
    with pytest.raises(InvalidArgument, match="reads single keys only"):
        items.first(db.snapshot(2**64 - 1), shop=1, id=1)


@dataclasses.dataclass
class Document:
    id: int
    body: str


@pytest.mark.parametrize("groups", [None, {"body": ["body"]}])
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
    assert len(list(documents.query(db, documents.c.id.in_(range(60))))) == 60
    assert 4000 < max(sizes) <= 8100


@pytest.mark.parametrize(
    ("key", "unique", "wanted", "ids"),
    [
        ("id", [], {"id": 10}, [10]),
        ("id", [], {"id": [30, 10, 11]}, [10, 30]),
        (("shop", "id"), ["code"], {"code": 110}, [10]),
        (("shop", "id"), ["code"], {"code": [130, 110], "order_by": "code"}, [10, 30]),
    ],
)
def test_a_whole_key_is_read_directly_although_an_index_has_more_conditions(db, new_prefix, key, unique, wanted, ids):
    table = Table("item", Item, key=key, unique=unique, index=[Index("shop", "kind")], prefix=new_prefix())
    table.put_many(db, ITEMS[:40])
    assert [item.id for item in table.query(db, shop=1, kind=0, **wanted)] == ids
    assert table.explain(db, shop=1, kind=0, **wanted).rows_read <= 3


def test_a_cursor_of_an_index_continues_now_that_the_keys_are_read_directly(db, new_prefix):
    table = Table("item", Item, key="id", index=[Index("shop", "kind")], prefix=new_prefix())
    table.put_many(db, ITEMS[:40])
    query = {"id": [5, 10, 20], "shop": 1, "kind": 0, "limit": 2}
    cursor = table.page(db, index="shop_kind", **query).cursor
    assert table.page(db, cursor=cursor, **query).rows == [ITEMS[20]]
