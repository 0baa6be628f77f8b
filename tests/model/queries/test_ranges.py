"""A query opens its ranges in waves, which begin with what it needs and then grow."""

import dataclasses

import pytest

from pytikv.client.txn.for_tables.access import ParallelReads
from pytikv.model import Table
from pytikv.model.queries.running import ranges
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.storage.dispatch import in_transaction
from tests.support.table_parts import inner_table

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
    assert table.first(db, id=NO_ROWS) is None
    assert keys == [2, 8, 20]


@pytest.fixture
def own_scans(monkeypatch):
    """Give each value a scan of its own, however near the next one is."""
    monkeypatch.setattr("pytikv.model.queries.planning.access_paths._GAP_ENTRIES", 0)


@pytest.mark.usefixtures("own_scans")
def test_waves_of_scans_begin_with_the_limit_and_grow_up_to_a_bound(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "_MAX_SCANS", 10)
    requests = sizes_of(monkeypatch, "run")
    assert table.first(db, kind=NO_ROWS) is None
    assert requests == [1, 4, 10, 10, 5]


def test_after_large_pairs_a_wave_has_a_single_range(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "LARGE_PAGE_BYTES", 1)
    keys = sizes_of(monkeypatch, "get")
    assert table.first(db, id=[0, 1, 2, 3], where=lambda row: row.id == 3) == Row(3, 0)
    assert keys == [2, 1, 1]


@pytest.mark.usefixtures("own_scans")
def test_first_pages_are_shared_with_room_for_an_uneven_spread(db, table, monkeypatch):
    firsts, scan = [], ParallelReads.scan

    def noting(reads, spec):
        firsts.append(spec.paging.first)
        return scan(reads, spec)

    monkeypatch.setattr(ParallelReads, "scan", noting)
    for options, wanted in [
        ({"kind": 0, "limit": 60}, [32]),
        # The first range may have all rows, unless the ranges are merged.
        ({"kind": [0, 1, 2], "limit": 60}, [60, 40, 40]),
        ({"kind": [0, 1, 2], "limit": 60, "order_by": "id"}, [40, 40, 40]),
        ({"kind": [0, 1, 2], "limit": 5, "order_by": "id"}, [5, 5, 5]),
        ({"kind": [0, 1, 2]}, [64, 64, 64]),
    ]:
        firsts.clear()
        list(table.query(db, **options))
        assert firsts == wanted, options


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
    assert len(list(table.query(db, kind=[0, 1, 2], fields=["id"]))) == 150
    assert requests[:2] == [3, together]


def test_after_large_pairs_a_wave_has_a_single_scan(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "LARGE_PAGE_BYTES", 1)
    requests = sizes_of(monkeypatch, "run")
    assert table.first(db, kind=[0, 1, 2], where=lambda row: row.kind == 2) == Row(2, 2)
    assert set(requests) == {1}


def test_a_wave_counts_the_scans_of_all_shards(db, new_prefix, monkeypatch):
    table = Table("row", Row, key="id", index=["kind"], shards=3, prefix=new_prefix())
    requests = sizes_of(monkeypatch, "run")
    assert list(table.query(db, kind=NO_ROWS[:11], limit=2)) == []
    assert requests == [2 * 3, 8 * 3, 1 * 3]


def test_a_first_wave_has_fewer_scans_if_they_return_rows(db, table, monkeypatch):
    monkeypatch.setattr(ranges, "_FIRST_SCANS_OF_ROWS", 2)
    requests, id = sizes_of(monkeypatch, "run"), table.c.id
    three_ranges = (id < 1) | (id == 5) | (id > 148)
    assert table.count(db, three_ranges) == len(list(table.query(db, three_ranges))) == 3
    assert list(table.query(db, kind=NO_ROWS[:3])) == []
    assert requests == [3, 2, 1, 3]


def test_the_rows_of_entries_are_fetched_in_pages_that_double(db, table):
    async def sizes(snapshot, keywords):
        query = table._parser.parse("query", (), keywords)
        pages, found = RowPages(snapshot, inner_table(table), table.queries.planner.plan(query), query), []
        while not pages.is_done:
            found.append(len(await pages.next_page()))
        return found

    for keywords, expected in [
        ({"index": "kind"}, [32, 64, 54]),
        ({"index": "kind", "limit": 33}, [32, 1]),
        ({"kind": [0, 1, 2], "order_by": "id"}, [96, 54]),
        ({"kind": [0, 1, 2], "fields": ["id"]}, [150]),
        ({"id": [1, 2]}, [2]),
    ]:
        assert in_transaction(db, sizes, keywords) == expected, keywords


def test_the_groups_of_single_keys_are_read_with_them(db, new_prefix, monkeypatch):
    table = Table("row", Row, key="id", groups={"g": ["kind"]}, prefix=new_prefix())
    table.put(db, Row(1, 2))
    keys = sizes_of(monkeypatch, "get")
    assert list(table.query(db, id=[1, 2, 3])) == [Row(1, 2)]
    assert table.count(db, id=[1, 2, 3]) == 1
    assert keys == [6, 3]
