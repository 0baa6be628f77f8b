"""Loads and exports with workers end with the same data as without, however they are interrupted."""

import asyncio
import concurrent.futures
import dataclasses
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import pytikv
from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.stored import cancel_job
from pytikv.model import Ref, RowError, Sequence, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.sources import file_sets
from pytikv.model.formats.sources.folders import fingerprint, folder_files
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import parallel_load
from pytikv.model.transfer.load.duplicate_keys import DuplicateDetector, pack_keys
from pytikv.model.upkeep.dropping import drop_table
from tests.jobs.counting import call, stored_jobs
from tests.model.transfer.item_files import FORMATS, ITEMS, exported, save, stored
from tests.model.transfer.stopped_runs import OneByOne, Stop, stop_at
from tests.model.transfer.worked_items import Item, items
from tests.support.executors import Elsewhere
from tests.support.load_reports import stopped_load
from tests.support.paths import ROOT
from tests.support.table_parts import inner_table


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(file_sets, "PART_ROWS", 15)
    monkeypatch.setattr(parallel_load, "STEP_ROWS", 7)
    monkeypatch.setattr(export_steps, "PIECE_ROWS", 10)


@pytest.fixture
def pool():
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        yield pool


@pytest.fixture
def served(new_place):
    return new_place("served v2")


# --- loads ------------------------------------------------------------------------------------------------------------


@pytest.mark.long(on_tikv=True)
def test_a_load_starts_again_if_its_earlier_rows_were_deleted(db, tmp_path):
    source = save(tmp_path, "jsonl")
    with OneByOne() as pool:
        with pytest.raises(Stop):
            load(db, items, source, executor=pool, on_progress=stop_at(40))
        items.select().allow_scan().delete_in_steps(db)
        report = load(db, items, source, executor=pool)
    assert (report.rows, report.skipped, report.is_complete) == (90, 0, True)
    assert (stored(db), stored_jobs(db)) == (ITEMS, [])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("is_file", [False, True])
def test_workers_load_every_row_once(new_place, pool, tmp_path, format, is_file):
    source = save(tmp_path, format, ITEMS) / f"0.{format}" if is_file else save(tmp_path, format)
    with new_place().connect() as db:
        report = load(db, items, source, executor=pool)
        assert (report.rows, report.acknowledged, report.duplicates, report.notes) == (90, 90, 0, [])
        assert (report.is_complete, report.done_bytes) == (True, report.size_bytes)
        assert (stored(db), stored_jobs(db)) == (ITEMS, [])


@pytest.mark.long(on_tikv=True)
def test_an_asyncio_client_loads_and_exports_with_workers(served, pool, tmp_path):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(served.url) as db:
            assert (await load(db, items, save(tmp_path / "in", "csv"), executor=pool, split=2)).rows == 90
            assert (await export(db, items, f"{tmp_path}/out/", format="csv", executor=pool)).rows == 90
            assert (await load(db, items, tmp_path / "out")).rows == 90

    asyncio.run(main())


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize(("first", "second"), [(True, True), (True, False), (False, True), (False, False)])
def test_a_progress_file_serves_loads_with_and_without_workers(db, pool, tmp_path, format, first, second):
    folder, state = save(tmp_path / "in", format), tmp_path / "state"
    with pytest.raises(Stop):
        load(
            db,
            items,
            folder,
            checkpoint=state,
            max_bytes=400,
            executor=pool if first else None,
            on_progress=stop_at(35),
        )
    written = len(stored(db))
    assert 35 <= written < 90
    report = load(db, items, folder, checkpoint=state, executor=pool if second else None)
    assert (report.skipped, report.rows, report.duplicates, report.is_complete) == (written, 90 - written, 0, True)
    assert (stored(db), state.exists()) == (ITEMS, False)


@pytest.mark.long(on_tikv=True)
def test_without_a_progress_file_the_store_keeps_the_positions_of_unchanged_files(db, pool, tmp_path):
    def interrupted():
        with pytest.raises(Stop):
            load(db, items, tmp_path, executor=pool, on_progress=stop_at(20))
        (job,) = stored_jobs(db)
        return job

    save(tmp_path, "parquet")
    job = interrupted()
    assert (job.units, job.units + job.units_left) == (len(stored(db)), 90)
    report = load(db, items, tmp_path, executor=pool)
    assert (report.skipped, stored(db), stored_jobs(db)) == (job.units, ITEMS, [])
    assert job.label.name in report.notes[0]

    interrupted()
    changed = [Item(one.id, one.name.upper()) for one in ITEMS]
    os.utime(save(tmp_path, "parquet", changed[:30], changed[30:60], changed[60:]) / "0.parquet", (1, 1))
    assert (load(db, items, tmp_path, executor=pool).skipped, stored(db)) == (0, changed)

    interrupted()
    assert (load(db, items, tmp_path).rows, stored_jobs(db)) == (90, [])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    "emptying", [items.truncate, lambda db: call(db, drop_table, inner_table(items))], ids=["truncate", "drop"]
)
def test_a_stored_load_does_not_outlive_its_rows(db, pool, tmp_path, emptying):
    with pytest.raises(Stop):
        load(db, items, save(tmp_path, "csv"), executor=pool, on_progress=stop_at(20))
    emptying(db)
    assert (load(db, items, tmp_path, executor=pool).skipped, stored(db)) == (0, ITEMS)


def test_a_load_does_not_report_success_after_a_truncate(db, tmp_path):
    def truncate(report):
        other.submit(items.truncate, db).result()

    with OneByOne() as pool, OneByOne() as other, pytest.raises(JobCancelled):
        load(db, items, save(tmp_path, "csv"), executor=pool, on_progress=truncate)


def test_a_load_can_be_cancelled(db, tmp_path):
    def cancel(report):
        for job in other.submit(stored_jobs, db).result():
            other.submit(call, db, cancel_job, job.label.name).result()

    with OneByOne() as pool, OneByOne() as other, pytest.raises(JobCancelled):
        load(db, items, save(tmp_path, "csv"), executor=pool, on_progress=cancel)
    assert len(stored(db)) < 90


@pytest.mark.parametrize("has_workers", [False, True])
def test_a_load_that_an_earlier_version_has_left_continues(db, pool, tmp_path, has_workers):
    folder, state = save(tmp_path / "in", "parquet"), tmp_path / "state"
    source = f"{folder} (files {fingerprint(folder_files(folder))}) into table 'worked_item'"
    state.write_text(json.dumps({"source": source, "acknowledged": 47, "stamp": None}))
    report = load(db, items, folder, checkpoint=state, executor=pool if has_workers else None)
    assert (report.skipped, stored(db), state.exists()) == (47, ITEMS[47:], False)


def test_workers_continue_the_load_of_one_file_and_the_caller_theirs(db, tmp_path):
    file, state = save(tmp_path, "csv", ITEMS) / "0.csv", tmp_path / "state"
    with pytest.raises(Stop):
        load(db, items, file, checkpoint=state, max_bytes=400, on_progress=stop_at(20))
    with OneByOne() as pool, pytest.raises(Stop):
        load(db, items, file, checkpoint=state, executor=pool, on_progress=stop_at(20))
    assert load(db, items, file, checkpoint=state).skipped > 40
    assert stored(db) == ITEMS


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("format", ["parquet", "csv"])
@pytest.mark.parametrize("is_resumed", [False, True])
def test_a_load_finds_a_key_that_two_files_share(new_place, tmp_path, format, is_resumed):
    save(tmp_path, format, ITEMS[:30], ITEMS[30:60], [*ITEMS[60:], Item(3, "other")])
    with new_place().connect() as db, OneByOne() as pool:
        if is_resumed:
            with pytest.raises(Stop):
                load(db, items, tmp_path, executor=pool, on_progress=stop_at(1))
        with pytest.raises(IncompleteWrite, match=f"key 3, in 0.{format} and 2.{format}"):
            load(db, items, tmp_path, executor=pool)
        # The corrected file does not have the key, so the other one must be loaded again.
        assert stored_jobs(db) == []
        report = load(db, items, tmp_path, keep_last=True)
        assert (report.duplicates, items.get(db, 3)) == (1, Item(3, "other"))


@pytest.mark.long(on_tikv=True)
def test_a_step_that_runs_twice_repeats_no_key(served, tmp_path):
    with served.connect() as db:
        assert load(db, items, save(tmp_path, "jsonl"), executor=Elsewhere(2)).rows == 90
        assert stored(db) == ITEMS


@pytest.mark.long
@given(st.lists(st.sets(st.binary(max_size=1), min_size=1, max_size=4), max_size=12))
def test_shared_keys_are_those_of_a_set(steps):
    keys, parts = DuplicateDetector(), {}
    for number, step in enumerate(steps):
        known = sorted(step & parts.keys())
        assert keys.add(number // 3, pack_keys(step)) == ((len(known), known[0], parts[known[0]]) if known else None)
        parts |= dict.fromkeys(step, number // 3)
    assert {key for at in range(256) if (key := bytes([at])) in keys} == parts.keys() - {b""}
    keys.close()


@pytest.mark.parametrize("has_workers", [False, True])
def test_a_bad_row_names_its_text_file_and_a_corrected_file_is_loaded_again(db, pool, tmp_path, has_workers):
    folder = save(tmp_path / "in", "csv", ITEMS[:30], [*ITEMS[30:50], Item("x", "y")], ITEMS[60:])
    options = {"checkpoint": tmp_path / "state", "executor": pool if has_workers else None, "max_bytes": 400}
    report = stopped_load(db, items, folder, **options)
    assert [(line, reason.split(": ")[0]) for line, reason in report.errors] == [(22, "1.csv")]

    (folder / "1.csv").write_text((save(tmp_path / "good", "csv") / "1.csv").read_text())
    # The second bad row is added only now, because workers may find the bad rows of two files in either order.
    with (folder / "2.csv").open("a") as file:
        file.write("99,n60\n")
    report = load(db, items, folder, max_errors=1, **options)
    assert (report.is_complete, stored(db)) == (True, ITEMS)
    assert "1.csv has changed" in report.notes[0]
    assert [(line, reason.split(": ")[0]) for line, reason in report.errors] == [(32, "2.csv")]


def test_the_bad_rows_of_all_workers_count_together(db, pool, tmp_path):
    save(tmp_path, "jsonl", *([Item("x", "y"), one] for one in ITEMS[:4]))
    stopped_load(db, items, tmp_path, executor=pool, max_errors=3)
    call(db, cancel_job, stored_jobs(db)[0].label.name)
    report = load(db, items, tmp_path, executor=pool, max_errors=4)
    assert (report.is_complete, len(report.errors), report.rows) == (True, 4, 4)


@dataclasses.dataclass
class Node:
    id: int | None = None
    parent: int | None = None


@pytest.mark.own_server("needs an embedded store")
def test_what_workers_cannot_do_is_refused_before_anything_is_written(db, pool, tmp_path):
    save(tmp_path, "csv")
    tree = Table("worked_tree", Node, key="id", index=["parent"], refs={"parent": Ref("worked_tree")})
    for table, source, options, words in [
        (items, tmp_path, {"keep_last": True}, "cannot tell which row is the last"),
        (items, ITEMS, {}, "needs a file or a folder"),
        (items, "-", {}, "needs a file or a folder"),
        (tree, tmp_path, {}, "refers to itself"),
        (items, tmp_path, {"executor": Elsewhere()}, "embedded store"),
    ]:
        with pytest.raises(InvalidArgument, match=words):
            load(db, table, source, **{"executor": pool} | options)
    with pytest.raises(pytikv.errors.WrongType, match="must be a concurrent"):
        load(db, items, tmp_path, executor=4, split=2)
    with pytest.raises(InvalidArgument, match="standard output"):
        export(db, items, "-", executor=pool)
    assert (stored(db), stored_jobs(db)) == ([], [])

    (tmp_path / "nodes.jsonl").write_text('{"parent": 1}\n')
    numbered = Table("worked_node", Node, key="id", ids=Sequence("worked_node"))
    with pytest.raises(RowError, match="without workers"):
        load(db, numbered, tmp_path / "nodes.jsonl", executor=pool)


# --- exports ----------------------------------------------------------------------------------------------------------


def holds_back_gc(db):
    now = db.current_timestamp()
    db.gc(0)
    return db.gc_state().txn_safe_point < now - (1 << 18)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("name", "format"), [("out/", "jsonl"), ("out/", "parquet"), ("out.jsonl.gz", None), ("out.parquet", None)]
)
@pytest.mark.parametrize("is_first", [False, True])
def test_an_export_continues_within_a_part_with_other_workers(db, pool, tmp_path, name, format, is_first, monkeypatch):
    monkeypatch.setattr(export_steps, "PIECE_ROWS", 100)
    many = [Item(number, f"n{number}") for number in range(700)]
    load(db, items, many)
    target, executors = f"{tmp_path}/{name}", [pool, None] if is_first else [None, pool]
    # Workers finish in any order and some pieces are short, so the first run alone must exceed one full piece.
    with pytest.raises(Stop):
        export(db, items, target, format=format, executor=executors[0], on_progress=stop_at(101))
    items.put(db, Item(699, "later"))
    seen = []
    report = export(db, items, target, format=format, executor=executors[1], on_progress=lambda r: seen.append(r.rows))
    assert (exported(report.files), report.rows) == (many, 700)
    assert seen[0] > 100
    assert (len(report.files) > 1) == name.endswith("/")
    assert ([path.name for path in tmp_path.iterdir()], holds_back_gc(db)) == ([name.rstrip("/")], False)


@pytest.mark.long(on_tikv=True)
def test_an_export_whose_steps_run_twice_has_each_row_once_and_writes_nothing_to_the_store(served, tmp_path):
    with served.connect() as db:
        load(db, items, ITEMS)
        before = list(db.snapshot().scan())
        assert exported(export(db, items, tmp_path, format="jsonl", executor=Elsewhere(2)).files) == ITEMS
        assert list(db.snapshot().scan()) == before


@pytest.mark.own_server("needs an embedded store")
def test_an_export_that_cannot_begin_leaves_no_barrier(db, tmp_path):
    with pytest.raises(InvalidArgument, match="embedded store"):
        export(db, items, tmp_path / "out.csv", executor=Elsewhere())
    assert (list(tmp_path.iterdir()), holds_back_gc(db)) == ([], False)


def test_a_lost_piece_is_noticed(db, tmp_path):
    load(db, items, ITEMS)
    with pytest.raises(Stop):
        export(db, items, tmp_path / "out.csv", on_progress=stop_at(1))
    next(tmp_path.glob(".out.csv.export/*/0-*")).unlink()
    with pytest.raises(InvalidArgument, match="lacks rows that were exported"):
        export(db, items, tmp_path / "out.csv")


# --- processes --------------------------------------------------------------------------------------------------------


@pytest.mark.long
def test_the_commands_load_and_export_with_processes(served, tmp_path):
    def command(*words):
        options = ["--tables", "tests.model.transfer.worked_items", "--url", served.url, "--processes", "1", "--json"]
        call = [sys.executable, "-m", "pytikv", "table", *words, *options]
        return subprocess.run(call, cwd=ROOT, timeout=120, capture_output=True, text=True)

    loading = ["load", items.name, str(save(tmp_path / "in", "csv"))]
    assert "leave out --keep-last, or --processes" in command(*loading, "--keep-last").stderr
    assert json.loads(command(*loading).stdout)["rows"] == 90
    done = command("export", items.name, f"{tmp_path}/out/", "--format", "jsonl")
    assert exported(map(Path, json.loads(done.stdout)["files"])) == ITEMS
