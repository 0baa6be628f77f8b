"""Which files make up a log, and which are merged. Segment `n` reaches the timestamp `10 * (n + 1)`."""

import pytest

from pytikv.backup.format.logs import Extent, Head
from pytikv.backup.plan import log_layout
from pytikv.backup.plan.log_layout import Gap


def files(text, run="a", size=1, later=0):
    """Return the files of a text such as `0-3 4`."""
    found = []
    for word in text.split():
        first, last = int(word.split("-")[0]), int(word.split("-")[-1])
        found.append(Extent(run, first, last, later + 10 * (last + 1), word, size))
    return found


def names(extents):
    return " ".join(extent.file for extent in extents)


@pytest.mark.parametrize(
    ("held", "used", "gaps"),
    [
        ("3 1 0 2", "0 1 2 3", []),
        ("0 1 0-1 0-2 2 3", "0-2 3", []),
        ("0-2 1-3", "0-2 1-3", []),
        ("0-3 4 5", "0-3", []),
        ("0-3 2-5", "0-3", []),
        ("2 3", "2 3", [(0, 1, 5, 30)]),
        ("0 2", "0 2", [(1, 1, 10, 30), (3, 3, 30, 99)]),
        ("0 4", "0", [(1, 3, 10, 99)]),
        ("", "", [(0, 3, 5, 99)]),
    ],
)
def test_a_head_with_four_segments_uses_the_widest_files_and_names_the_gaps(held, used, gaps):
    layout = log_layout.layout(Head("id", 99, [("a", 4)]), 5, files(held) + files("0-3", "replaced"))
    assert (names(layout.files), layout.gaps) == (used, [Gap("a", *gap) for gap in gaps])


def test_a_gap_at_the_end_of_a_run_ends_with_the_first_file_of_the_next():
    layout = log_layout.layout(Head("id", 999, [("a", 2), ("b", 2)]), 5, files("0") + files("0 1", "b", later=100))
    assert layout.gaps == [Gap("a", 1, 1, 10, 110)]


def test_segments_that_were_read_need_no_file_again():
    read = log_layout.coalesced(files("0 1"))
    assert log_layout.layout(Head("id", 20, [("a", 2)]), 5, files("0-1") + read).files == read


@pytest.mark.parametrize(("ts", "needed"), [(5, ""), (6, "0"), (10, "0"), (11, "0 1"), (99, "0 1 2")])
def test_a_moment_needs_no_later_file(ts, needed):
    assert names(log_layout.needed_for(ts, 5, files("0 1 2"))) == needed


def test_only_extents_of_one_run_that_touch_are_joined():
    joined = log_layout.coalesced(files("0 2 4-7 5 8 8-9 11") + files("12 13 15 16", "b"))
    expected = files("0 2 4-9 11") + files("12-13 15-16", "b")
    assert joined == [extent._replace(file="", size=0) for extent in expected]


def test_a_guessed_head_orders_the_runs_by_their_first_and_then_by_their_last_file():
    held = files("0 1", "late", later=1) + files("0 1 5", "long") + files("0 2 3", "short")
    assert log_layout.guess_head("id", 5, held) == Head("id", 60, [("short", 4), ("long", 6), ("late", 2)])
    assert log_layout.guess_head("id", 5, []) == Head("id", 5, [])


def test_leftovers_are_the_files_inside_a_wider_one():
    found = log_layout.leftovers(files("0 1 0-1 2 3-5 4 5-6") + files("4", "b"))
    assert {file.file: names(inside) for file, inside in found} == {"0-1": "0 1", "3-5": "4"}


@pytest.mark.parametrize(
    ("held", "is_open", "groups"),
    [
        ("0 1 2", True, []),
        ("0 1 2", False, ["0 1 2"]),
        ("0 1 2 3 4", False, ["0 1 2 3"]),
        ("0 1 2 3 4 5 6 7", True, ["0 1 2 3", "4 5 6 7"]),
        ("0 1 3 4 5 6", True, ["0 1", "3 4 5 6"]),
        ("0-3 4-7 8 9 10 11", True, ["8 9 10 11"]),
        ("0-3 4-7 8", False, ["0-3 4-7 8"]),
        ("0 1 2-5", True, ["0 1"]),
        ("0 1 2-4 5", True, ["0 1 2-4 5"]),
        ("0-3 4-18 19-34", True, ["0-3 4-18"]),
    ],
)
def test_a_group_is_merged_when_it_cannot_grow(monkeypatch, held, is_open, groups):
    monkeypatch.setattr(log_layout, "FANOUT", 4)
    # Four such files just fit into a bundle.
    found = log_layout.merges(files(held, size=1 << 20), "a" if is_open else "b")
    assert list(map(names, found)) == groups


@pytest.mark.parametrize(("size", "lengths"), [(1, [64, 2]), (2 << 20, [2] * 33)])
def test_a_bundle_has_at_most_64_files_and_4_mib(size, lengths):
    held = files(" ".join(map(str, range(66))), size=size)
    assert list(map(len, log_layout.merges(held, "other"))) == lengths


def test_files_that_exceed_a_bundle_by_a_byte_stay_apart():
    for first in ("", "0"):
        held = files(first) + files("2", size=4 << 20) + files("3")
        assert log_layout.merges(held, "other") == []
