"""Every job divides its work so that a watch can hold each transaction. The limits are scaled down by 256."""

import collections
import dataclasses
import datetime
import inspect

import pytest

import pytikv
from pytikv.client.txn.batches import step_size
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.watch.matcher import ROW_BYTES
from pytikv.model import Index, Table
from pytikv.model.bulk import load
from pytikv.model.storage import walk

LIMIT = step_size.STEP_BYTES // 256
ROWS = 20
PAST = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Picture:
    id: int
    album: int
    data: bytes
    until: datetime.datetime


def plain(**options):
    return Table("picture", Picture, key="id", codec="msgpack", **options)


def pictures(**options):
    return plain(groups={"data": ["data"]}, **options)


def covering():
    return plain(index=[Index("album", covering=["data"])])


def small_rows():
    return [Picture(number, 1, b"", PAST) for number in range(ROWS)]


def replace_in_batch(db, table):
    with db.batch() as writer:
        for row in small_rows():
            writer.put(table, row)
    assert writer.result.written == ROWS


def delete_in_batch(db, table):
    with db.batch() as writer:
        for number in range(ROWS):
            writer.delete(table, number)
    assert writer.result.written == ROWS


JOBS = {
    "truncate": (pictures, lambda db, table: table.truncate(db)),
    "delete of a range": (pictures, lambda db, table: table.select(table.c.id >= 0).delete_in_steps(db)),
    "backfill of a value": (
        pictures,
        lambda db, table: table.select(table.c.id >= 0).backfill(db, lambda _: {"album": 2}),
    ),
    "build_index": (plain, lambda db, _: covering().build_index(db, "album")),
    "backfill with jobs": (pictures, lambda db, table: table.select().backfill(db, lambda _: {"album": 2}, jobs=2)),
    "build_index with jobs": (plain, lambda db, _: covering().build_index(db, "album", jobs=2)),
    "drop_index": (covering, lambda db, _: plain().drop_index(db, "album")),
    "sweep": (lambda: pictures(expires="until"), lambda db, table: table.sweep(db)),
    "load": (pictures, lambda db, table: load(db, table, small_rows())),
    "batch_put": (pictures, replace_in_batch),
    "batch_delete": (pictures, delete_in_batch),
}


@pytest.fixture
def db(new_place, monkeypatch):

    monkeypatch.setattr(step_size, "STEP_BYTES", LIMIT)
    monkeypatch.setattr(walk, "_AIM_BYTES", LIMIT * 3 // 4)
    with pytikv.TransactionClient.connect(new_place().url) as client:
        yield client


def test_a_step_takes_a_quarter_of_the_default_buffer():
    buffer_bytes = inspect.signature(AsyncTransactionClient.watch).parameters["buffer_bytes"].default
    assert (buffer_bytes, ROW_BYTES) == (4 * step_size.STEP_BYTES, step_size.CHANGE_BYTES)


@pytest.mark.parametrize("job", JOBS)
def test_the_transactions_of_a_job_fit_into_a_watch(db, job):
    declare, run = JOBS[job]
    table = declare()
    # The sizes grow, so a number of rows that fitted once does not fit later.
    db.run(table.put_many, [Picture(number, 1, bytes(1000 * number), PAST) for number in range(ROWS)])
    began = db.current_timestamp()
    run(db, table)
    with db.begin() as last:
        last.put(b"end", b"1")

    sizes, large = collections.Counter(), set()
    with db.watch(start_ts=began, ordered=False) as watch:
        while (change := watch.poll(10)).key != b"end":
            size = len(change.key) + len(change.value or b"") + len(change.old or b"")
            sizes[change.start_ts] += ROW_BYTES + size
            if size >= 500:
                large.add(change.key)
    assert len(large) >= ROWS - 1
    assert LIMIT // 4 < max(sizes.values()) <= LIMIT


def test_a_row_above_the_limit_gets_a_step_of_its_own(db):
    table, progress = pictures(), []
    db.run(table.put_many, [Picture(number, 1, bytes(2 * LIMIT * (number < 2)), PAST) for number in range(ROWS)])
    table.truncate(db, on_progress=progress.append)
    assert [step.rows for step in progress] == [1, 2, 4, ROWS]
