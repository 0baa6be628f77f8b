"""A digest accepts exactly the sources that begin with the rows of the earlier run."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.errors import InvalidArgument
from pytikv.files import row_digest
from pytikv.files.raw_export import Checkpoint
from pytikv.files.row_digest import RowDigest

ROWS = st.lists(st.sampled_from([b"a", b"b", b"ab"]), max_size=5)


def followed(rows, expected=None):
    digest = RowDigest(expected)
    list(digest.of_rows(rows, bytes))
    return digest


@given(ROWS, ROWS, ROWS)
def test_only_the_acknowledged_rows_count(done, rest, other):
    expected = followed(done + rest).at(len(done))
    assert followed(done + other, expected).at(len(done + other)) == followed(done + other).at(len(done + other))
    if other[: len(done)] != done:
        with pytest.raises(InvalidArgument, match="rows have changed"):
            followed(other, expected)


def test_a_forgotten_checksum_is_not_guessed(monkeypatch):
    monkeypatch.setattr(row_digest, "MAX_PENDING_ROWS", 4)
    digest = followed([b"a"] * 9)
    assert digest.at(1) is None
    assert digest.at(9) is not None


def test_the_stored_checksum_never_changes():
    digest = RowDigest()
    digest.begin(["id", "name"])
    list(digest.of_chunks([([2, 3], [["1", "Zoë"], ["2", ""]])], "\x1f".join))
    assert digest.at(2) == [2, 780976709]


def test_a_progress_file_without_a_digest_needs_an_unchanged_file(tmp_path):
    (file := tmp_path / "rows.csv").write_text("key,value\na,1\n")
    state = {"source": "rows", "acknowledged": 1, "stamp": [file.stat().st_size, file.stat().st_mtime_ns], "format": 1}
    (path := tmp_path / "state").write_text(json.dumps(state))
    assert Checkpoint(path, "rows", file=str(file)).load() == 1
    file.write_text("key,value\nb,22\n")
    for name in (str(file), "-"):
        with pytest.raises(InvalidArgument, match="may have changed"):
            Checkpoint(path, "rows", file=name).load()
