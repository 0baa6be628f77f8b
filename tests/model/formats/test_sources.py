"""Sources of rows without a store: the numbers of their rows, their progress, and the notes about them."""

import dataclasses
import datetime
import io
import sys
from pathlib import Path

import pandas as pd
import pyarrow as pa
import pytest
from pyarrow import parquet

from pytikv.errors import InvalidArgument
from pytikv.model.formats.conversion.field_mapping import FieldMapping
from pytikv.model.formats.sources import arrow_input
from pytikv.model.formats.sources.file_sets import PartReader, find_files
from pytikv.model.formats.sources.folders import partitions_above
from pytikv.model.formats.sources.row_source import FileOptions, row_source
from pytikv.model.records.kinds import records_of
from pytikv.model.transfer.load.part_stream import PartSource, PartStream


@dataclasses.dataclass
class Row:
    id: int
    size: float


def source_of(rows, notes, cls=Row, **options):
    release = FieldMapping(records_of(cls, "row"), notes.append, {}, 0, ["id"], ["rev"])
    if not isinstance(rows, Path) or not rows.is_dir():
        return row_source(release, rows, FileOptions(**options))
    files, found = find_files(str(rows), FileOptions(**options), release)
    reader = PartReader(files, release)
    return PartStream(PartSource.of_files(files, reader, reader.parts(found))).source


def read(rows, cls=Row, **options):
    """Return the records or errors of a source by their lines, and its notes."""
    notes = []
    with source_of(rows, notes, cls, **options).open() as opened:
        return dict(opened.rows), notes


def saved(path, **columns):
    path.parent.mkdir(exist_ok=True)
    parquet.write_table(pa.table(columns), path)
    return path


def test_rows_are_numbered_through_all_pieces(tmp_path, monkeypatch):
    monkeypatch.setattr(arrow_input, "_CHUNK_ROWS", 2)
    frame = pd.DataFrame({"size": [1.0, 2.0, 3.0, 4.0, 5.0]}, pd.RangeIndex(10, 60, 10, name="id"))
    frame.to_parquet(tmp_path / "a.parquet")
    for rows in (frame, pa.table(frame.reset_index()), tmp_path / "a.parquet"):
        assert read(rows) == ({line: Row(10 * line, line) for line in range(1, 6)}, [])


def test_the_progress_in_a_folder_is_the_share_of_the_rows_of_each_file(tmp_path):
    files = [saved(tmp_path / "a", id=[1], size=[1]), saved(tmp_path / "b", id=[None, 3, 4], size=[2, 3, 4])]
    first, second = (file.stat().st_size for file in files)
    with source_of(tmp_path, []).open() as opened:
        assert (opened.size_bytes, opened.position()) == (first + second, 0)
        positions = [(line, opened.position()) for line, _ in opened.rows]
        assert positions == [(at + 1, first + second * at // 3) for at in range(4)]
    assert read(tmp_path)[0][2].startswith("row 1 of b: field 'id'")
    assert read(files[1], format="parquet")[0][1].startswith("field 'id'")


def test_a_source_without_rows_or_a_file_has_no_progress(tmp_path):
    for rows in (saved(tmp_path / "a.parquet", id=[], size=[]), pa.table({"id": [1], "size": [1]})):
        with source_of(rows, []).open() as opened:
            assert opened.position() == 0


def test_the_first_wrong_column_is_named_and_its_file_only_among_several(tmp_path):
    with pytest.raises(InvalidArgument, match=r"^table 'row' needs the column 'id'"):
        read(saved(tmp_path / "a.parquet", other=[1]))
    saved(tmp_path / "b.parquet", id=[1], size=[1])
    with pytest.raises(InvalidArgument, match=r"^a\.parquet: table 'row' needs"):
        read(tmp_path)
    with pytest.raises(InvalidArgument, match="the column 'id' twice"):
        read(pa.table([[1]] * 4, names=["id", "size"] * 2))


def test_the_name_of_a_folder_has_a_decimal_point_whatever_the_texts_have(tmp_path):
    saved(tmp_path / "size=1.250" / "a", id=["1.000"])
    assert read(tmp_path, decimal="comma") == ({1: Row(1000, 1.25)}, [])
    assert partitions_above(str(tmp_path / "=x/plain/a=/b%3D=c=d/e=file")) == {"a": "", "b=": "c=d"}


def test_a_folder_that_differs_from_its_rows_is_reported_once(tmp_path):
    for value, count in [("2", 0), ("__HIVE_DEFAULT_PARTITION__", 0), ("3", 1), ("x", 1), ("", 1)]:
        rows, notes = read(saved(tmp_path / f"size={value}" / "a.parquet", id=[1, 2], size=[2, 2]))
        assert (rows, len(notes)) == ({1: Row(1, 2), 2: Row(2, 2)}, count), value


def test_a_checkpoint_knows_a_source_by_its_full_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    saved(tmp_path / "a.parquet", id=[1])
    (tmp_path / "-").mkdir()
    assert source_of("a.parquet", []).name == str(tmp_path / "a.parquet")
    assert source_of("-", [], format="csv").name == "-"


def test_only_fields_that_a_load_resets_are_reported_as_missing(tmp_path):
    late = ("late", int, dataclasses.field(default=0, init=False))
    cls = dataclasses.make_dataclass("Row", [("size", int), *((name, int, 0) for name in ("id", "rev", "a")), late])
    note = "the source lacks 'a': new rows get defaults"
    for name, text, notes in [
        ("a.csv", "size\n1\n", [note]),
        ("a.csv", "size,a:json\n1,2\n", []),
        ("a.csv", "size,model_extra:json\n1,{}\n", []),
        ("a.jsonl", '{"size":1}\n', [note]),
        ("a.jsonl", '{"size":1}\n{"A":1}\n', []),
        ("a.jsonl", "", []),
    ]:
        (tmp_path / name).write_text(text)
        assert read(tmp_path / name, cls)[1] == notes, text


def test_one_given_format_leaves_the_other_to_be_detected(tmp_path):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("size", float), ("at", datetime.datetime)])
    path, expected = tmp_path / "a.csv", cls(1, 1250, datetime.datetime(2026, 4, 3, tzinfo=datetime.UTC))
    path.write_text("id;size;at\n1;1.250;03.04.2026\n2;2,5;25.04.2026\n")
    for options in ({}, {"decimal": "comma"}, {"date_format": "dmy"}):
        rows, notes = read(path, cls, time_zone="Z", **options)
        assert (rows[2], notes) == (expected, [])


def test_a_stream_goes_on_after_a_bad_line_but_not_after_a_second_decimal_mark(monkeypatch):
    def piped(data):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(io.BytesIO(data))))
        return read("-", format="csv", delimiter="|")[0]

    assert piped(b"id|size\n1|2\n1|2|3\n2|2,5\n")[4] == Row(2, 2.5)
    with pytest.raises(InvalidArgument, match=r"'1\.250' and '2,5'"):
        piped(b"id|size\n1|1.250\n2|2,5\n")


def test_an_interval_beyond_pythons_range_is_one_bad_value():
    fitting, beyond = arrow_input.arrow_values(pa.array([(0, 1, 0), (0, 10**9, 0)], pa.month_day_nano_interval()))
    assert (fitting.days, "Python cannot hold it" in beyond.reason) == (1, True)
