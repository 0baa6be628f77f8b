"""Output files are complete or do not exist; and progress files."""

import gzip
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv._support.atomic_files import replace_atomically
from pytikv.errors import InvalidArgument
from pytikv.files.raw_export import Checkpoint, dump
from pytikv.files.readers import PairOptions, Row, open_source, read_rows

PAIRS = [(b"a\x00", b"1,2"), (b"b", b'"quoted"\n'), (b"c", b"")]


def read_back(path: Path, **options: str) -> list[tuple[bytes, bytes]]:
    source = open_source(str(path))
    try:
        rows = list(read_rows(source, PairOptions(**options)))  # type: ignore[arg-type]  # as the test says
    finally:
        source.close()
    assert all(isinstance(row, Row) for row in rows)
    return [(row.key, row.value) for row in rows if isinstance(row, Row)]


@pytest.mark.parametrize("form", ["csv", "jsonl"])
@pytest.mark.parametrize("encoding", ["escaped", "hex", "base64"])
def test_export_round_trip(tmp_path: Path, form: str, encoding: str) -> None:
    path = tmp_path / f"out.{form}.gz"
    assert dump(PAIRS, str(path), format=form, encoding=encoding) == 3
    assert read_back(path, format=form, encoding=encoding) == PAIRS
    assert [p.name for p in tmp_path.iterdir()] == [path.name]


@pytest.mark.long
@given(
    st.lists(st.tuples(st.binary(min_size=1, max_size=20), st.binary(max_size=20)), max_size=20),
    st.sampled_from(["csv", "jsonl"]),
)
def test_any_bytes_round_trip(
    tmp_path_factory: pytest.TempPathFactory, pairs: list[tuple[bytes, bytes]], form: str
) -> None:
    path = tmp_path_factory.mktemp("dump") / f"x.{form}"
    dump(pairs, str(path), format=form)
    assert read_back(path, format=form) == pairs


def test_failure_leaves_the_old_file(tmp_path: Path) -> None:
    path = tmp_path / "out.csv"
    path.write_text("old")

    def broken() -> Iterator[tuple[bytes, bytes]]:
        yield b"a", b"b"
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        dump(broken(), str(path))
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_text_encoding_names_the_invalid_pair(tmp_path: Path) -> None:
    path = tmp_path / "out.csv"
    with pytest.raises(InvalidArgument, match="pair 2 is not UTF-8"):
        dump([(b"a", b"b"), (b"\xff", b"")], str(path), encoding="text")
    assert not path.exists()


def test_gzip_output(tmp_path: Path) -> None:
    path = tmp_path / "out.jsonl.gz"
    counts: list[int] = []
    dump([(b"%d" % n, b"") for n in range(2500)], str(path), format="jsonl", progress=counts.append)
    assert gzip.decompress(path.read_bytes()).startswith(b'{"key": "0", "value": ""}\n')
    assert counts == [1000, 2000]


def test_checkpoint(tmp_path: Path) -> None:
    path = tmp_path / "state"
    first = Checkpoint(path, "data.csv")
    assert first.load() == 0
    first.save(10)
    first.save(20)  # too early, so it is not written
    assert Checkpoint(path, "data.csv").load() == 10
    first.save(30, now=True)
    assert Checkpoint(path, "data.csv").load() == 30
    with pytest.raises(InvalidArgument, match=r"belongs to an import of data\.csv, not other\.csv"):
        Checkpoint(path, "other.csv").load()
    first.remove()
    first.remove()
    assert not path.exists()
    path.write_text("junk")
    with pytest.raises(InvalidArgument, match="not a progress file"):
        first.load()


def test_a_file_named_zip_is_an_archive(tmp_path):
    dump(PAIRS, str(tmp_path / "pairs.csv.zip"))
    assert read_back(tmp_path / "pairs.csv.zip") == PAIRS


def test_only_the_content_of_an_existing_file_is_replaced(tmp_path):
    path, link = tmp_path / "private.csv", tmp_path / "latest.csv"
    path.touch(0o600)
    link.symlink_to(path.name)
    dump(PAIRS, str(link))
    assert (link.is_symlink(), path.stat().st_mode & 0o777, read_back(path)) == (True, 0o600, PAIRS)


@pytest.mark.parametrize("make", ["mkfifo", "mkdir"])
def test_a_target_that_is_no_file_is_refused(tmp_path, make):
    getattr(os, make)(tmp_path / "out.csv")
    with pytest.raises(InvalidArgument, match="not a regular file"):
        dump(PAIRS, str(tmp_path / "out.csv"))


def test_the_unfinished_file_of_a_process_with_the_same_id_is_no_obstacle(tmp_path):
    with replace_atomically(tmp_path / "out.csv"):
        assert dump(PAIRS, str(tmp_path / "out.csv")) == len(PAIRS)
