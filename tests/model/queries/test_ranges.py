"""A query opens its ranges in waves, which begin with what it needs and then grow."""

import dataclasses

import pytest

from pytikv.client.txn.for_tables.access import ParallelReads
from pytikv.model import Table
from pytikv.model.queries.running import ranges
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.storage.dispatch import in_transaction
from tests.support.table_parts import inner_table

pytestmark = pytest.mark.usefixtures("lasting_module_leases")

Row = dataclasses.make_dataclass("Row", [("id", int), ("kind", int)])
NO_ROWS = list(range(1000, 1030))


@pytest.fixture(scope="module")
def table(db, new_prefix):
    table = Table("row", Row, key="id", index=["kind"], prefix=new_prefix())
    table.put_many(db, [Row(at, at % 3) for at in range(150)])
    return table


def sizes_of(monkeypatch, method):
    """Return a list that gets the number of keys of each `get`, or of requests of each `run`."""
    sizes, real = [], getattr(ParallelReads, method)
    monkeypatch.setattr(ParallelReads, method, lambda reads, given: sizes.append(len(given)) or real(reads, given))
    return sizes


def test_waves_of_keys_begin_with_twice_the_limit_and_grow_fourfold(db, table, monkeypatch):
    keys = sizes_of(monkeypatch, "get")
    assert table.select(table.c.id.in_(NO_ROWS)).first(db) is None
    assert keys == [2, 8, 20]


@pytest.fixture
def own_scans(monkeypatch):
    """Give each value a scan of its own, however near the next one is."""
    monkeypatch.setattr("pytikv.model.queries.planning.access_paths._GAP_ENTRIES", 0)


@pytest.mark.usefixtures("own_scans")
def test_waves_of_scans_begin_with_the_limit_and_grow_up_to_a_bound(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "_MAX_SCANS", 10)
    requests = sizes_of(monkeypatch, "run")
    assert table.select(table.c.kind.in_(NO_ROWS)).using("kind").first(db) is None
    assert requests == [1, 4, 10, 10, 5]


def test_after_large_pairs_a_wave_has_a_single_range(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "LARGE_PAGE_BYTES", 1)
    keys = sizes_of(monkeypatch, "get")
    assert table.select(table.c.id.in_([0, 1, 2, 3]), lambda row: row.id == 3).first(db) == Row(3, 0)
    assert keys == [2, 1, 1]


@pytest.mark.usefixtures("own_scans")
def test_first_pages_are_shared_with_room_for_an_uneven_spread(db, table, monkeypatch):
    firsts, scan = [], ParallelReads.scan

    def noting(reads, spec):
        firsts.append(spec.paging.first)
        return scan(reads, spec)

    monkeypatch.setattr(ParallelReads, "scan", noting)
    for query, wanted in [
        (table.select(kind=0).limit(60), [32]),
        # The first range may have all rows, unless the ranges are merged.
        (table.select(table.c.kind.in_([0, 1, 2])).limit(60), [60, 40, 40]),
        (table.select(table.c.kind.in_([0, 1, 2])).limit(60).order_by("id"), [40, 40, 40]),
        (table.select(table.c.kind.in_([0, 1, 2])).limit(5).order_by("id"), [5, 5, 5]),
        (table.select(table.c.kind.in_([0, 1, 2])), [64, 64, 64]),
    ]:
        firsts.clear()
        list(query.using("kind").iter(db))
        assert firsts == wanted, query


@pytest.mark.usefixtures("own_scans")
@pytest.mark.parametrize(
    ("bounds", "together"),
    [({}, 3), ({"_EARLY_PAIRS": 64}, 2), ({"_EARLY_PAIRS_OF_RANGE": 32}, 1), ({"LARGE_PAGE_BYTES": 100}, 1)],
    ids=str,
)
def test_later_ranges_fetch_along_until_they_hold_enough(db, table, monkeypatch, bounds, together):
    """Each of the three ranges has 50 entries, and a first page of 32."""
    monkeypatch.setattr("pytikv.model.queries.running.index_scan.FIRST_PAGE", 16)
    for name, value in bounds.items():
        monkeypatch.setattr(ranges, name, value)
    requests = sizes_of(monkeypatch, "run")
    assert len(list(table.select(table.c.kind.in_([0, 1, 2])).only("id").iter(db))) == 150
    assert requests[:2] == [3, together]


def test_after_large_pairs_a_wave_has_a_single_scan(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "LARGE_PAGE_BYTES", 1)
    requests = sizes_of(monkeypatch, "run")
    assert table.select(table.c.kind.in_([0, 1, 2]), lambda row: row.kind == 2).using("kind").first(db) == Row(2, 2)
    assert set(requests) == {1}


def test_a_wave_counts_the_scans_of_all_shards(db, new_prefix, monkeypatch):
    table = Table("row", Row, key="id", index=["kind"], shards=3, prefix=new_prefix())
    requests = sizes_of(monkeypatch, "run")
    assert table.select(table.c.kind.in_(NO_ROWS[:11])).using("kind").limit(2).all(db) == []
    assert requests == [2 * 3, 8 * 3, 1 * 3]


def test_a_first_wave_has_fewer_scans_if_they_return_rows(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "_FIRST_SCANS_OF_ROWS", 2)
    requests, id = sizes_of(monkeypatch, "run"), table.c.id
    three_ranges = (id < 1) | (id == 5) | (id > 148)
    assert table.select(three_ranges).count(db) == len(table.select(three_ranges).all(db)) == 3
    assert table.select(table.c.kind.in_(NO_ROWS[:3])).all(db) == []
    assert requests == [3, 2, 1, 3]


def test_the_rows_of_entries_are_fetched_in_pages_that_double(db, table):
    async def sizes(snapshot, select):
        query = select._query
        pages, found = RowPages(snapshot, inner_table(table), table.queries.planner.plan(query), query), []
        while not pages.is_done:
            found.append(len(await pages.next_page()))
        return found

    for select, expected in [
        (table.select().using("kind"), [32, 64, 54]),
        (table.select().using("kind").limit(33), [32, 1]),
        (table.select(table.c.kind.in_([0, 1, 2])).order_by("id"), [96, 54]),
        (table.select(table.c.kind.in_([0, 1, 2])).only("id"), [150]),
        (table.select(table.c.id.in_([1, 2])), [2]),
    ]:
        assert in_transaction(db, sizes, select) == expected, select


def test_the_groups_of_single_keys_are_read_with_them(db, new_prefix, monkeypatch):
    table = Table("row", Row, key="id", groups={"g": ["kind"]}, prefix=new_prefix())
    table.put(db, Row(1, 2))
    keys = sizes_of(monkeypatch, "get")
    assert table.select(table.c.id.in_([1, 2, 3])).all(db) == [Row(1, 2)]
    assert table.select(table.c.id.in_([1, 2, 3])).count(db) == 1
    assert keys == [6, 3]
