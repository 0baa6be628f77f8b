"""Loads and exports that were killed, also those of an earlier release, end with the data of a plain run."""

import dataclasses
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.jobs.errors import WorkerFailed
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.transfer.load import parallel_load
from tests.jobs.counting import process_pool, stored_jobs
from tests.model.transfer import worked_items
from tests.model.transfer.item_files import exported, save
from tests.model.transfer.worked_items import Item, die_at, items
from tests.support.load_reports import stopped_load
from tests.support.paths import ROOT
from tests.support.releases import environment_of
from tests.support.table_parts import key_ranges_of, row_key_of

MANY = [Item(number, f"n{number}") for number in range(300)]


def split(place, *ids):
    place.split(*(row_key_of(items, id) for id in ids))


def pairs(db):
    return [pair for low, high in key_ranges_of(items) for pair in db.snapshot().scan(low, high)]


CALLER = """
import concurrent.futures, os, signal, sys
import pytikv
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import parallel_load
from tests.model.transfer.worked_items import items

def die(report):
    if report.rows + getattr(report, "skipped", 0) >= 150:
        os.kill(os.getpid(), signal.SIGKILL)

url, action, path = sys.argv[1:]
parallel_load.STEP_ROWS = export_steps.PIECE_ROWS = 20
how = {"executor": concurrent.futures.ThreadPoolExecutor(2), "on_progress": die, "format": "jsonl"}
{"load": load, "export": export}[action](pytikv.TransactionClient.connect(url), items, path, **how)
"""


@pytest.mark.long(on_tikv=True)
def test_a_load_and_an_export_survive_kills_and_splits(new_place, db, tmp_path, monkeypatch):
    def with_killed_worker(job, path):
        with process_pool(1) as pool:
            pool.submit(die_at, "n130").result()
            with pytest.raises(WorkerFailed):
                job(served, items, path, format="jsonl", executor=pool)

    def with_killed_caller(action, path):
        done = subprocess.run([sys.executable, "-c", CALLER, place.url, action, path], cwd=ROOT, timeout=120)
        assert done.returncode == -signal.SIGKILL

    monkeypatch.setattr(parallel_load, "STEP_ROWS", 20)
    source, target = save(tmp_path / "in", "jsonl", MANY[:100], MANY[100:200], MANY[200:]), f"{tmp_path}/out/"
    load(db, items, source)
    place = new_place("served v2", stores=3)
    with place.connect() as served, ThreadPoolExecutor(3) as pool:
        with_killed_worker(load, source)
        split(place, 10, 140)
        with_killed_caller("load", source)
        split(place, 250)
        report = load(served, items, source, format="jsonl", executor=pool)
        assert (report.skipped >= 150, report.skipped + report.rows, report.duplicates) == (True, 300, 0)
        assert (pairs(served), stored_jobs(served)) == (pairs(db), [])

        with_killed_worker(export, target)
        split(place, 135, 280)
        items.put(served, Item(299, "later"))
        with_killed_caller("export", target)
        split(place, 290)
        items.delete(served, 298)
        files = export(served, items, target, format="jsonl", executor=pool).files
    export(db, items, tmp_path / "plain.jsonl")
    assert b"".join(path.read_bytes() for path in files) == (tmp_path / "plain.jsonl").read_bytes()


EARLIER = """
import contextlib, dataclasses, sys
import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export

@dataclasses.dataclass
class Item:
    id: int
    name: str

def stopping(is_enough):
    return lambda report: 1 / (not is_enough(report))

assert "pytikv-f4ee9b90" in pytikv.__file__
items = Table("worked_item", Item, key="id", unique=["name"])
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    for target, format in [("out/", "parquet"), ("out.jsonl.gz", None)]:
        with contextlib.suppress(ZeroDivisionError):
            export(db, items, target, format=format, concurrency=1, on_progress=stopping(lambda one: one.done_parts))
    sources = {"file": "csv/0.csv", "folder": "parquet", "records": [Item(id, f"n{id}") for id in range(300)]}
    for name, source in sources.items():
        table, stop = Table(name, Item, key="id"), stopping(lambda one: one.rows > 150)
        with contextlib.suppress(ZeroDivisionError):
            load(db, table, source, checkpoint=f"{name}.state", max_bytes=1000, on_progress=stop)
"""


@pytest.mark.long(on_tikv=True)
def test_loads_and_exports_that_version_0_3_has_left_continue(new_place, tmp_path, monkeypatch):
    place, repeating = new_place("served v2"), [*MANY, Item(3, "again")]
    file = save(tmp_path / "csv", "csv", repeating) / "0.csv"
    folder = save(tmp_path / "parquet", "parquet", MANY[:100], MANY[100:200], MANY[200:])
    with place.connect() as db, ThreadPoolExecutor(2) as pool:
        load(db, items, MANY)
        split(place, 100, 200)
        command = [sys.executable, "-c", EARLIER, place.url]
        subprocess.run(command, cwd=tmp_path, env=environment_of("f4ee9b90", tmp_path), check=True, timeout=120)
        items.delete(db, 299)

        for target, format, executor in [("out/", "parquet", pool), ("out.jsonl.gz", None, None)]:
            monkeypatch.setattr(worked_items, "created", created := [])
            report = export(db, items, f"{tmp_path}/{target}", format=format, executor=executor)
            assert (min(created), exported(report.files)) == (100, MANY)

        for name, source, executor in [("file", file, None), ("folder", folder, pool), ("records", iter(MANY), None)]:
            table = Table(name, Item, key="id")
            options = {"checkpoint": tmp_path / f"{name}.state", "executor": executor}
            if name == "file":
                assert "keep_last" in str(stopped_load(db, table, source, **options).error)
            report = load(db, table, source, keep_last=name == "file", **options)
            assert (report.is_complete, report.skipped > 150, report.duplicates) == (True, True, name == "file")
            assert [row for row in table.select().iter(db.snapshot()) if row.id != 3] == MANY[:3] + MANY[4:]
    assert list(tmp_path.glob("*.state*")) + list(tmp_path.glob(".*")) == []


PERMISSIVE = """
import contextlib, dataclasses, sys
import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load

User = dataclasses.make_dataclass("User", [("id", int), ("date_added", str, "never")])
with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    for name in ("unknown", "respelled"):
        table, stop = Table(name, User, key="id"), lambda report: 1 / (report.rows < 150)
        with contextlib.suppress(ZeroDivisionError):
            load(db, table, f"{name}.csv", checkpoint=f"{name}.state", max_bytes=1000, on_progress=stop)
"""


@pytest.mark.long(on_tikv=True)
def test_a_load_in_which_version_0_6_has_dropped_a_column_continues(new_place, tmp_path):
    place = new_place("served v2")
    for name, column in [("unknown", "remark"), ("respelled", "Date added")]:
        (tmp_path / f"{name}.csv").write_text(f"id,{column}\n" + "".join(f"{id},today\n" for id in range(300)))
    command = [sys.executable, "-c", PERMISSIVE, place.url]
    subprocess.run(command, cwd=tmp_path, env=environment_of("8222e7cf", tmp_path), check=True, timeout=120)

    cls = dataclasses.make_dataclass("User", [("id", int), ("date_added", str, "never")])
    with place.connect() as db:
        table, source, progress = Table("unknown", cls, key="id"), tmp_path / "unknown.csv", tmp_path / "unknown.state"
        assert "drop_columns=['remark']" in str(stopped_load(db, table, source, checkpoint=progress).error)
        report = load(db, table, source, checkpoint=progress, drop_columns=["remark"])
        assert (report.skipped >= 150, table.select().count(db)) == (True, 300)

        # This column is now matched, so the rows that were written without it are loaded again.
        table = Table("respelled", cls, key="id")
        load(db, table, tmp_path / "respelled.csv", checkpoint=tmp_path / "respelled.state")
        assert table.select().values("date_added").all(db) == ["today"] * 300
