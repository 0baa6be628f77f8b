"""The jobs that version 0.4.0 has left unfinished continue where they stopped, and end with the right data.

`python -m tests.jobs.test_released_jobs` wrote `samples-0.4.0` with that version. Do not renew the samples. Each one
comes from the function `write_NAME`, and has a job that has done a part of twelve rows or pairs.
"""

import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytikv
from pytikv.backup import backup, restore, unfinished
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format import parts
from pytikv.backup.store import target_range, writer
from pytikv.backup.store.marking import Markers
from pytikv.errors import IncompleteWrite
from pytikv.files import csv_rows
from pytikv.jobs.stored import cancel_job
from pytikv.model import Migrations, Progress, SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.formats.sources import bookmarks
from pytikv.model.queries.running import index_scan
from pytikv.model.schema.catalog.linking import read_links
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import parallel_load
from tests.backup.running import command
from tests.jobs.counting import call, stored_jobs
from tests.support.changed_tables import record
from tests.support.frozen import backdate, freeze, opened, reserved_pairs
from tests.support.released_items import Item, Shelf, items, with_reference
from tests.support.sample_paths import JOBS_0_4
from tests.support.table_parts import encoded_key_of, layout_of, row_key_of
from tests.support.windows import posix_only

ITEMS = [Item(number, number % 3) for number in range(12)]
PAIRS = {b"key %02d" % number: b"value %d" % number for number in range(12)}


def fill(db, **options):
    table = items(**options)
    table.put_many(db, ITEMS)
    return table


def rows(db):
    return items().select().allow_scan().all(db)


def interrupt(job, *args, after, unit="rows", **options):
    """Stop a job once it reports that it has done `after` units, such as rows."""

    def stop(report):
        if getattr(report, unit) >= after:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        job(*args, on_progress=stop, **options)


def adopt(db, tables):
    migrations = Migrations("migrations")
    migrations.make(tables, "initial")
    migrations.apply(db)
    migrations.finish(db)


def job_names(db):
    return [job.label.name for job in stored_jobs(db)]


def job_keys(db):
    return [key for key in reserved_pairs(db) if b"/running/" in key]


@pytest.fixture
def db(request, tmp_path):
    with opened(JOBS_0_4 / f"{request.param}.json", tmp_path) as client:
        yield client


def sample(name):
    return pytest.mark.parametrize("db", [name], indirect=True)


# --- builds, migrations and checks ------------------------------------------------------------------------------------


def write_build(db):
    fill(db)
    interrupt(items(index=["shelf"]).build_index, db, "shelf", batch=4, after=8)


@sample("build")
def test_a_build_continues(db):
    table = items(index=["shelf"])
    assert job_names(db) == ["build:item.shelf"]
    assert table.build_index(db, "shelf") == Progress(4, 4, None)
    assert table.select(shelf=1).all(db) == ITEMS[1::3]
    assert (table.check(db).problems, job_keys(db)) == ([], [])


def write_second_pass(db):
    """With `strict=False`, version 0.4.0 continues a build. It must read eight rows again, and stops after five."""
    write_build(db)
    interrupt(
        items(index=["shelf"]).build_index, db.with_options(strict=False, isolation="SI"), "shelf", batch=5, after=4
    )


@sample("second_pass")
def test_the_second_pass_of_a_build_continues(db):
    table, reports = items(index=["shelf"]), []
    table.build_index(db, "shelf", batch=1, on_progress=reports.append)
    assert (reports[0].position, reports[-1].rows) == (row_key_of(table, 5), 0)
    assert table.select(shelf=1).all(db) == ITEMS[1::3]
    assert (table.check(db).problems, job_keys(db)) == ([], [])


def write_new_version(db):
    fill(db)
    interrupt(items(version=1).migrate, db, batch=4, after=8)


@sample("new_version")
def test_an_unfinished_migrate_leaves_all_rows_readable_and_refuses_writes(db):
    table = items(version=1)
    assert table.select().all(db) == ITEMS
    with pytest.raises(SchemaError, match="migrate to version 1 is unfinished"):
        table.put(db, ITEMS[0])


def with_stock(default):
    return items(record("Item", id=int, shelf=int, stock=(int, default)))


def write_new_fields(db):
    """One release has removed `price`, and the next has added `stock`."""
    from pytikv.model import apply

    fill(db)
    apply(db, [items(record("Item", id=int, shelf=int))])
    apply(db, [with_stock(3)])
    interrupt(with_stock(3).migrate, db, batch=4, after=8)


@sample("new_fields")
def test_a_migration_adopts_a_table_whose_new_field_is_stored_in_some_rows(db):
    adopt(db, [items(record("Item", id=int, shelf=int, price=(float, 1.5), stock=(int, 3)))])
    assert [(row.id, row.stock) for row in with_stock(3).select().all(db)] == [(item.id, 3) for item in ITEMS]
    assert job_keys(db) == []


def write_reference(db):
    from pytikv.model import apply

    def stop(step, progress):
        if step.action == "link" and progress.rows >= 8:
            raise InterruptedError

    fill(db, index=["shelf"])
    Table("shelf", Shelf, key="id").put_many(db, map(Shelf, range(3)))
    with pytest.raises(InterruptedError):
        apply(db, with_reference(), sample=1, batch=4, on_progress=stop)


@sample("reference")
def test_a_migration_finishes_the_check_of_a_new_reference(db):
    adopt(db, with_reference())
    (link,) = call(db, lambda core: read_links(core.snapshot(), items().schema.place))
    assert (link.is_ready, rows(db), job_keys(db)) == (True, ITEMS, [])


def write_check(db):
    """Rows 1 and 10 lack their index entries. The check is interrupted after it has found row 1."""
    table = fill(db, index=["shelf"])
    with db.begin() as txn:
        for item in (ITEMS[1], ITEMS[10]):
            txn.delete(layout_of(table).entries(item, encoded_key_of(table, item), (item.id,))[0].key)
    interrupt(table.check, db, name="nightly", batch=4, after=8)


@sample("check")
def test_a_named_check_starts_again_and_reports_all_problems(db):
    table, reports = items(index=["shelf"]), []
    whole = table.check(db)
    assert [problem.kind for problem in whole.problems] == ["missing"] * 2
    assert table.check(db, name="nightly", on_progress=reports.append) == whole
    assert (max(one.rows for one in reports), job_keys(db)) == (12, [])


# --- backfills and deletions ------------------------------------------------------------------------------------------


def raise_prices(db, **options):
    table = items()
    query = table.select(table.c.shelf.in_({0, 1}), table.c.id >= 0)
    return query.backfill(db, lambda item: {"price": item.price + 1}, name="raise", batch=4, **options)


def write_backfill(db):
    fill(db)
    interrupt(raise_prices, db, after=8)


@sample("backfill")
def test_a_named_backfill_changes_each_row_once(db):
    assert job_names(db) == ["raise"]
    assert raise_prices(db) == Progress(4, 2, None)
    assert ([item.price for item in rows(db)], job_keys(db)) == ([2.5, 2.5, 1.5] * 4, [])


def write_cancelled(db):
    write_backfill(db)
    call(db, cancel_job, "raise")


@sample("cancelled")
def test_a_cancelled_job_is_not_listed_and_starts_again(db):
    assert (job_names(db), len(job_keys(db))) == ([], 1)
    assert (raise_prices(db), job_keys(db)) == (Progress(12, 8, None), [])


def clear_shelf(db, **options):
    return items().select(shelf=1).allow_scan().delete_in_steps(db, name="clear", batch=4, **options)


def write_deletion(db):
    fill(db)
    interrupt(clear_shelf, db, after=8)


@sample("deletion")
def test_a_named_deletion_continues(db):
    assert clear_shelf(db) == Progress(4, 1, None)
    assert (rows(db), job_keys(db)) == ([item for item in ITEMS if item.shelf != 1], [])


# --- loads and exports ------------------------------------------------------------------------------------------------

HERE = Path("/proc/self/cwd")
"""A path to the current folder that is the same on all Linux machines.

A load that keeps its progress in the store is identified by a digest of its input's path, so its sample needs
this fixed path.
"""


def load_files(db, *, in_store, **options):
    if not in_store:
        return load(db, items(), "in", checkpoint="state", max_bytes=200, **options)
    with ThreadPoolExecutor(1) as pool:
        return load(db, items(), HERE / "in", executor=pool, **options)


def write_load(db, in_store=False):
    """The load has finished the first file and begun the second."""
    Path("in").mkdir()
    for name, some in (("0.csv", ITEMS[:4]), ("1.csv", ITEMS[4:])):
        path = Path("in", name)
        path.write_text("id;shelf;price\n" + "".join(f"{item.id};{item.shelf};1,5\n" for item in some))
        backdate(path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(parallel_load, "STEP_ROWS", 4)
        patch.setattr(bookmarks, "_ROWS_BETWEEN_MARKS", 2)
        patch.setattr(csv_rows, "_CHUNK_LINES", 2)
        interrupt(load_files, db, in_store=in_store, after=6)


def write_load_in_store(db):
    write_load(db, in_store=True)


WITH_PROC = pytest.mark.skipif(sys.platform != "linux", reason="this system has no fixed name for the current folder")
LOADS = [
    pytest.param("load", False, marks=posix_only("the sample has a path with slashes")),
    pytest.param("load_in_store", True, marks=WITH_PROC),
]


def edit_unnoticed(name, old, new):
    """Change a file and keep its size and time, so that a load notices the change only if it reads that row."""
    Path(name).write_bytes(Path(name).read_bytes().replace(old.encode(), new.encode()))
    backdate(name)


@pytest.mark.parametrize(("db", "in_store"), LOADS, indirect=["db"])
def test_a_load_continues_without_reading_its_earlier_rows(db, in_store):
    earlier = len(rows(db))
    edit_unnoticed("in/0.csv", "\n2;", "\nx;")
    edit_unnoticed("in/1.csv", "\n5;", "\nx;")
    report = load_files(db, in_store=in_store)
    assert 0 < report.rows == len(ITEMS) - earlier
    assert (rows(db), os.listdir(), job_keys(db)) == (ITEMS, ["in"], [])


@pytest.mark.parametrize(("db", "in_store"), LOADS, indirect=["db"])
def test_a_load_finds_a_repeated_key_among_those_that_it_has_kept(db, in_store):
    edit_unnoticed("in/0.csv", "\n2;", "\nx;")
    edit_unnoticed("in/1.csv", "\n11;2;1,5", "\n2;2;11,5")
    with pytest.raises(IncompleteWrite, match=r"several rows with the (same )?key"):
        load_files(db, in_store=in_store)


def export_items(db, **options):
    return export(db, items(), "out", format="jsonl", **options)


def write_export(db):
    fill(db)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(export_steps, "PIECE_ROWS", 4)
        patch.setattr(index_scan, "FIRST_PAGE", 4)
        interrupt(export_items, db, after=8)


@sample("export")
def test_an_export_continues_at_its_timestamp(db):
    items().delete(db, 11)
    # Only an export that keeps its earlier pieces has this mark.
    (piece,) = Path(".out.export").glob("*/0-*.jsonl")
    piece.write_text(piece.read_text().replace("1.5", "7.5", 1))
    (file,) = export_items(db).files
    assert [Item(**json.loads(line)) for line in file.read_text().splitlines()] == [Item(0, 0, 7.5), *ITEMS[1:]]
    assert os.listdir() == ["out"]


# --- backups and restores ---------------------------------------------------------------------------------------------


def make_steps_small(patch):
    patch.setattr(parts, "PART_BYTES", 1)
    patch.setattr(parts, "BLOCK_PAIRS", 4)
    patch.setattr(parts, "STEP_PAIRS", 4)


def write_backup(db):
    """After the interruption, `pytikv jobs limit` has left an order in the folder."""
    db.run(lambda txn: txn.batch_put(PAIRS))
    with pytest.MonkeyPatch.context() as patch:
        make_steps_small(patch)
        interrupt(backup, db, "saved", kind="txn", jobs=1, after=9, unit="pairs")
    command("jobs", "limit", "backup", "1MB", "--folder", "saved")


@sample("backup")
def test_a_backup_is_listed_and_continues_without_reading_its_files(db, monkeypatch):
    status = json.loads(command("jobs", "ls", "--folder", "saved", "--json").stdout)
    assert (status["name"], status["rate"]) == ("backup", 1e6)
    # The ledger vouches only for the files that are older than itself.
    earlier = {path.name for path in Path("saved").glob("*.zst")}
    for name in earlier:
        os.utime(Path("saved", name), (1e9, 1e9))
    db.run(lambda txn: txn.put(b"key 11", b"later"))
    names, read = set(), Folder.read
    monkeypatch.setattr(Folder, "read", lambda folder, name, limit: names.add(name) or read(folder, name, limit))

    assert backup(db, "saved", kind="txn").continued
    assert (len(earlier), earlier & names) == (3, set())
    assert earlier < set(os.listdir("saved"))
    with pytikv.TransactionClient.connect("embedded://:memory:") as target:
        restore("saved", target)
        assert dict(target.snapshot().scan()) == PAIRS


def write_restore(db):
    """The restore ends as if it was killed: only its receipts know of its steps, and its marker does not."""
    with pytikv.TransactionClient.connect("embedded://:memory:") as source, pytest.MonkeyPatch.context() as patch:
        source.run(lambda txn: txn.batch_put(PAIRS))
        make_steps_small(patch)
        backup(source, "saved", kind="txn")
        patch.setattr(Markers, "save", lambda *_: None)
        patch.setattr(writer.Writer, "_stop", lambda *_: None)
        interrupt(restore, "saved", db, jobs=1, after=9, unit="pairs")


@sample("restore")
def test_a_killed_restore_repeats_no_step(db, monkeypatch):
    assert [marker.done for marker in unfinished(db)] == [[]]
    written, own_keys = [], target_range.own_keys
    monkeypatch.setattr(target_range, "own_keys", lambda *given: written.extend(given[2].keys) or own_keys(*given))
    report = restore("saved", db)
    assert (report.continued, report.pairs, written) == (True, 12, list(PAIRS)[9:])
    assert (dict(db.snapshot().scan()), unfinished(db), job_keys(db)) == (PAIRS, [], [])


if __name__ == "__main__":
    for write in [function for name, function in globals().items() if name.startswith("write_")]:
        freeze(write, JOBS_0_4)
