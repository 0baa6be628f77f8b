"""Samples lose no traffic and move none to other keys, however regions change and however long a run is."""

import random

import pytest

from pytikv.errors import ServerError
from pytikv.tools.doctor.heartbeats import status_address
from pytikv.tools.heat import history, recording
from pytikv.tools.heat.atlas import END
from pytikv.tools.heat.history import Repeats
from pytikv.tools.heat.hottest import hottest
from pytikv.tools.heat.picture import lay_out
from pytikv.types import Store
from tests.tools.heat.scenes import EVERYTHING, Pd, border, recorded, sample, table


def test_amounts_of_a_heartbeat_become_rates_unless_they_are_tiny():
    found = sample(Pd([b"+ &\xff", b"m"], {b"": (39, 0), b"m": (6000, 600)}), EVERYTHING, 60.0)
    assert (found.regions, [span[:4] for span in found.spans]) == (3, [(b"m", END, 100.0, 10.0)])


def test_the_last_figure_of_a_hibernating_region_expires():
    repeats, busy = Repeats(60.0), []
    for minute, (sleeping, working) in enumerate(
        [(6000, 7000), (6000, 8000), (6000, 8000), (6000, 9000), (6600, 9000)]
    ):
        repeats.begin(60.0 * minute)
        spans = sample(Pd([b"m"], {b"": (sleeping, 0), b"m": (working, 0)}), EVERYTHING, 60.0, repeats).spans
        busy.append(([span.region_id for span in spans], repeats.count))
    assert busy == [([1, 2], 0), ([1, 2], 0), ([1, 2], 0), ([2], 1), ([1, 2], 0)]


def test_a_region_in_two_ranges_counts_once():
    found = sample(Pd([b"a", b"y"], {b"a": (50, 0), b"y": (90, 0)}), [(b"b", b"c"), (b"w", b"x")], 1.0)
    assert (found.regions, [span[:3] for span in found.spans]) == (1, [(b"a", b"y", 50.0)])


@pytest.mark.parametrize("seed", range(10))
def test_regions_that_change_between_pages_cover_each_key_once(seed, monkeypatch):
    monkeypatch.setattr(recording, "_PAGE", 3)
    rng, keys = random.Random(seed), [bytes([n, 0x2B]) for n in range(0, 256, 3)]
    traffic = dict.fromkeys([b"", *keys], (10, 10))
    spans = sample(lambda path: Pd(rng.sample(keys, 30), traffic)(path), EVERYTHING, 1.0).spans
    assert [span.start for span in spans] == [b"", *(span.end for span in spans[:-1])]
    assert spans[-1].end == END


@pytest.mark.parametrize("page", [[], {}, {"regions": [{}]}, {"regions": [{"start_key": "?", "end_key": ""}]}])
def test_a_response_of_another_form_is_an_error(page):
    with pytest.raises(ServerError, match="unknown form"):
        sample(lambda path: page, EVERYTHING, 1.0)


def test_a_pd_that_repeats_a_page_does_not_hang():
    page = {"regions": [{"id": 1, "start_key": "", "end_key": "61", "written_bytes": 0, "read_bytes": 0}]}
    assert sample(lambda path: page, EVERYTHING, 1.0).regions == 1


def bucket(start, end, written, read):
    return {"start_key": start.hex(), "end_key": end.hex(), "write_bytes": written, "read_bytes": read}


@pytest.mark.parametrize(
    ("of_region", "expected"),
    [
        ((0, 6_600), [(b"c", b"d", 0, 100, True)]),
        ((0, 0), [(b"c", b"d", 0, 100, True)]),
        ((600, 60_000), [(b"c", b"d", 0, 100, True), (b"a", b"m", 10, 900, False)]),
    ],
)
def test_hot_buckets_replace_their_region_as_far_as_they_explain_it(of_region, expected):
    outdated = bucket(b"k", b"z", 5, 5)
    pd = Pd([b"a", b"m"], {b"a": of_region}, {"2": [bucket(b"c", b"d", 0, 100), outdated]})
    assert [(*span[:4], span.is_bucket) for span in sample(pd, EVERYTHING, 60.0).spans] == expected


def test_a_large_cluster_is_asked_only_for_the_buckets_of_its_busiest_regions(monkeypatch):
    monkeypatch.setattr(recording, "_ALL_BUCKETS_UP_TO", 2)
    monkeypatch.setattr(recording, "_BUSIEST", 1)
    pd = Pd([b"a", b"m"], {b"a": (10, 0), b"m": (90, 0)}, {"9": []})
    sample(pd, EVERYTHING, 1.0)
    assert pd.paths[-1].endswith("/hotspot/buckets?region_id=3")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_a_long_run_with_splits_and_merges_keeps_all_traffic_in_bounded_memory(seed, monkeypatch):
    monkeypatch.setattr(history, "MAX_BORDERS", 30)
    monkeypatch.setattr(history, "MAX_COLUMNS", 8)
    rng, pool = random.Random(seed), [border("order", 0, n) for n in range(300)]
    hot, pds, written = [border("user", 0, 5), border("user", 0, 6)], [], 0
    for _ in range(70):
        borders = rng.sample(pool, 100)
        traffic = {start: (rng.randrange(10, 100), 0) for start in borders} | {hot[0]: (0, 50_000)}
        pds.append(Pd([*borders, border("user", 0), *hot], traffic))
        written += sum(amounts[0] for amounts in traffic.values())
    recording = recorded(table("order") + table("user"), *pds[:40], None, *pds[40:])
    columns = recording.history.columns
    assert recording.history.samples == 70
    assert len(columns) <= 8
    assert all(len(column.borders) <= 30 and len(column.spans) <= 120 for column in columns)
    assert sum(span.written * column.samples for column in columns for span in column.spans) == pytest.approx(written)
    picture = lay_out(recording, 12)
    assert picture.rows <= 12
    assert sum(cell.span.written * columns[cell.column].samples for cell in picture.cells) == pytest.approx(written)
    assert {cell.span[:2] for cell in picture.cells if cell.span.read} == {tuple(hot)}
    read = hottest(recording.history, recording.atlas)[-1]
    assert (read.finding, read.rate) == (
        "100% of it is in region 103 on store 7: the keys from 5 up to 6.",
        pytest.approx(50_000),
    )


def test_a_region_that_was_split_later_covers_the_rows_of_its_parts():
    low, middle, high = border("order", 0), border("order", 0, 50), border("order", 2)
    before, after = Pd([low, high], {low: (80, 0)}), Pd([low, middle, high], {middle: (70, 0)})
    cells = lay_out(recorded(table("order"), before, after), 40).cells
    assert [(cell.column, cell.rows, cell.span.written) for cell in cells] == [(0, range(2), 80), (1, range(1, 2), 70)]


@pytest.mark.parametrize(
    ("registered", "expected"),
    [("127.0.0.1:20180", "kv1:20180"), ("0.0.0.0:20181", "kv1:20181"), ("status1:20180", "status1:20180")],
)
def test_a_status_address_that_is_valid_only_on_its_host_gets_the_host_of_the_store(registered, expected):
    assert status_address(Store(1, "kv1:20160", registered)) == expected
