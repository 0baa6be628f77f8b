"""A continued load or export does only the work that is left, and still finds the keys of its earlier rows."""

import dataclasses
import gzip
import itertools
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.client.unfinished import RESERVED_PREFIX
from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.files import csv_rows, opening
from pytikv.jobs.stored import cancel_job, limit_job
from pytikv.model import Sequence, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.conversion.format_detection import FormatDetector
from pytikv.model.formats.sources import row_source
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import parallel_load
from pytikv.model.transfer.load.load_options import field_mapping_of
from tests.jobs.counting import call, stored_jobs
from tests.model.transfer.item_files import FORMATS, ITEMS, exported, save, stored
from tests.model.transfer.stopped_runs import WAYS, OneByOne, Stop, options_for, small_steps, stop_at
from tests.model.transfer.worked_items import Item, items
from tests.support.cases import each_pair

__all__ = ["small_steps"]


@pytest.fixture
def made(monkeypatch):
    """The ids of the records that are created."""
    ids = []
    monkeypatch.setattr("tests.model.transfer.worked_items.created", ids)
    return ids


def interrupt(db, source, rows, **options):
    with pytest.raises(Stop):
        load(db, items, source, on_progress=stop_at(rows), **options)
    return {item.id for item in stored(db)}


@pytest.mark.long(on_tikv=True)
@each_pair(
    pytest.mark.parametrize("way", WAYS),
    pytest.mark.parametrize("format", FORMATS),
    pytest.mark.parametrize("is_file", [False, True]),
)
def test_a_continued_load_converts_no_earlier_row(db, tmp_path, made, way, format, is_file):
    source = save(tmp_path / "in", format, ITEMS) / f"0.{format}" if is_file else save(tmp_path / "in", format)
    with options_for(way, tmp_path) as options:
        earlier = interrupt(db, source, 30, **options) and interrupt(db, source, 20, **options)
        made.clear()
        report = load(db, items, source, **options)
    assert (report.skipped, set(made), stored(db)) == (len(earlier), set(range(90)) - earlier, ITEMS)
    assert [path.name for path in tmp_path.iterdir()] == ["in"]
    assert list(db.snapshot().scan_prefix(RESERVED_PREFIX + b"running/")) == []


def test_a_continued_load_converts_no_earlier_mapping(db, tmp_path, made):
    rows, options = list(map(dataclasses.asdict, ITEMS)), {"checkpoint": tmp_path / "state", "max_bytes": 400}
    earlier = interrupt(db, iter(rows), 70, **options)
    made.clear()
    load(db, items, iter(rows), **options)
    assert (set(made), stored(db)) == (set(range(90)) - earlier, ITEMS)


@each_pair(
    pytest.mark.parametrize("way", WAYS),
    pytest.mark.parametrize("repeated", [0, 31, 59]),
    pytest.mark.parametrize("damage", ["none", "lost", "cut", "changed"]),
)
def test_a_continued_load_finds_a_key_of_any_earlier_row(db, tmp_path, way, repeated, damage):
    rest = [Item(number, f"n{number}") for number in range(60, 130)]
    source = save(tmp_path / "in", "csv", ITEMS[:30], ITEMS[59:29:-1], [*rest, Item(repeated, "other")])
    with options_for(way, tmp_path) as options:
        interrupt(db, source, 90, **options)
        for keys in tmp_path.glob(".state.keys"):
            data = keys.read_bytes()
            keys.write_bytes({"none": data, "lost": b"", "cut": data[:200], "changed": data[:99] + data[100:]}[damage])
        with pytest.raises(IncompleteWrite, match=r"several rows with the (same )?key"):
            load(db, items, source, **options)


@pytest.mark.parametrize("way", WAYS[:2])
def test_the_rows_of_a_failed_wave_are_no_repeats_of_themselves(db, tmp_path, way):
    source = save(tmp_path / "in", "jsonl", [*ITEMS[:12], Item(99, "n3"), *ITEMS[12:]])
    with options_for(way, tmp_path) as options:
        with pytest.raises(IncompleteWrite):
            load(db, items, source, **options)
        report = load(db, items, source, max_errors=1, **options)
    assert (report.is_complete, report.duplicates, stored(db)) == (True, 0, ITEMS)


def test_a_cancelled_load_leaves_no_keys_in_the_store(db, tmp_path):
    with OneByOne() as pool:
        interrupt(db, save(tmp_path, "csv"), 20, executor=pool)
    call(db, cancel_job, stored_jobs(db)[0].label.name)
    assert len(list(db.snapshot().scan_prefix(RESERVED_PREFIX + b"running/"))) == 1


@dataclasses.dataclass
class Line:
    id: int = 0
    price: float = 0.0


def test_a_continued_load_takes_the_default_id_in_its_first_row_for_an_id(db, tmp_path):
    lines = Table("continued_line", Line, key="id", ids=Sequence("continued_line"))
    rows, options = [{"id": 5}, {"id": 0}], {"checkpoint": tmp_path / "state", "max_bytes": 1}
    with pytest.raises(Stop):
        load(db, lines, rows, on_progress=stop_at(1), **options)
    assert (load(db, lines, rows, **options).rows, lines.get(db, 0)) == (1, Line(0))


def test_a_continued_load_neither_detects_formats_again_nor_parses_earlier_lines(db, tmp_path, monkeypatch):
    lines, path = Table("continued_line", Line, key="id"), tmp_path / "lines.csv"
    # Only the first row shows that the comma is the decimal mark.
    path.write_text("id;price\n0;1,5\n" + "".join(f"{number};1,250\n" for number in range(1, 90)))
    with pytest.raises(Stop):
        load(db, lines, path, checkpoint=tmp_path / "state", max_bytes=400, on_progress=stop_at(70))
    parsed, parse = [], csv_rows._Reader.one_a_line
    monkeypatch.setattr(
        csv_rows._Reader, "one_a_line", lambda self, some, width: parsed.extend(some) or parse(self, some, width)
    )
    monkeypatch.delattr(FormatDetector, "of_file")
    monkeypatch.delattr(opening, "_has_escaped_quote")
    report = load(db, lines, path, checkpoint=tmp_path / "state")
    assert (len(parsed) < report.rows + 3 < 25, lines.get(db, 89)) == (True, Line(89, 1.25))


LINES = [
    "1,a\n",
    '2,"b\nc"\n',
    "\n",
    "x,y\n",
    '3,"open\n',
    "4,é\r\n",
    '5,"a\\"b"\n',
    '6,"a\\""b"\n',
    "7,a,b\n",
    "8,\\N\n",
]


@pytest.mark.long
@given(st.lists(st.sampled_from(LINES), max_size=16), st.sampled_from([",", "\t"]), st.booleans())
def test_a_reader_with_a_bookmark_gives_the_rows_of_one_without(tmp_path_factory, lines, delimiter, is_packed):
    data = "".join(["id,name\n", *lines]).replace(",", delimiter).encode("cp1252")
    path = tmp_path_factory.getbasetemp() / ("marked.csv.gz" if is_packed else "marked.csv")
    path.write_bytes(gzip.compress(data) if is_packed else data)
    reading = row_source.FileOptions(delimiter=delimiter, encoding="cp1252")
    texts = row_source.file_converter(field_mapping_of(items, lambda _: None), reading)
    with row_source.open_file(texts, str(path), reading, row_source.FileStart()) as opened:
        rows, held = list(opened.rows), None
    for skip in range(len(rows) + 1):
        with row_source.open_file(texts, str(path), reading, row_source.FileStart(skip, held)) as opened:
            assert list(opened.rows) == rows[skip:]
            held = opened.bookmark.at(skip + 1)


def test_a_continued_export_reads_only_the_rows_that_are_left(db, tmp_path, made, monkeypatch):
    monkeypatch.setattr(export_steps, "PIECE_ROWS", 10)
    load(db, items, ITEMS)
    seen = []

    def stop(report):
        seen.append(report.rows)
        stop_at(1)(report)

    with pytest.raises(Stop):
        export(db, items, tmp_path, format="jsonl", on_progress=stop)
    made.clear()
    report = export(db, items, tmp_path, format="jsonl")
    assert (min(made), exported(report.files)) == (seen[-1], ITEMS)


# --- rate -------------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("way", ["records", "files", "workers", "export", "export with workers", "standard output"])
def test_a_rate_limits_the_whole_job(db, tmp_path, monkeypatch, capfd, way):
    monkeypatch.setattr(parallel_load, "STEP_ROWS", 1000)
    rows, seen = [Item(number, f"n{number}") for number in range(300)], []
    source = rows if way == "records" else save(tmp_path / "in", "jsonl", rows[:100], rows[100:200], rows[200:])
    options = {"rate": 480, "on_progress": lambda report: seen.append((report.rows, time.monotonic()))}
    with OneByOne() as pool:
        options["executor"] = pool if "workers" in way else None
        if way in ("records", "files", "workers"):
            began = time.monotonic()
            load(db, items, source, **options)
        else:
            load(db, items, source)
            began = time.monotonic()
            export(db, items, "-" if way == "standard output" else tmp_path / "out.csv", format="csv", **options)
    counts = [0, *(count for count, _ in seen)]
    largest = max(end - first for first, end in itertools.pairwise(counts))
    assert (counts[-1], largest <= 100) == (300, True)
    # Only the latest step of a part is not yet paid for.
    assert all(count - 100 <= 480 * (at - began) for count, at in seen)
    if way == "standard output":
        assert capfd.readouterr().out.split()[1:] == [f"{one.id},{one.name}" for one in rows]


@pytest.mark.long(on_tikv=True)
def test_the_rate_of_a_listed_load_can_be_lifted(new_place, tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.jobs.dispatch.POLL_EVERY_S", 0.01)
    place, rates = new_place(), []

    def lift(_):
        for job in other.submit(stored_jobs, operator).result():
            rates.append(job.rate)
            other.submit(call, operator, limit_job, job.label.name, None).result()

    with place.connect() as db, place.connect() as operator, OneByOne() as pool, OneByOne() as other:
        load(db, items, save(tmp_path, "csv"), executor=pool, rate=1, on_progress=lift)
        assert (rates[0], len(rates) < 30, stored(db)) == (1, True, ITEMS)


def test_a_bad_rate_is_refused(db, tmp_path):
    with pytest.raises(InvalidArgument, match="at least 1 row per second"):
        load(db, items, ITEMS, rate=0)
    with pytest.raises(InvalidArgument, match="at least 1 row per second"):
        export(db, items, tmp_path / "out.csv", rate=-1)
    assert (stored(db), list(tmp_path.iterdir())) == ([], [])
