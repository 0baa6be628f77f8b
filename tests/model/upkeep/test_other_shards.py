"""No job treats a table as empty because it is declared with other shards than its rows."""

import dataclasses

import pytest

import pytikv
from pytikv.model import SchemaError, Table
from pytikv.model.export import export
from tests.support.dropped_tables import drop_stored_table


@dataclasses.dataclass
class Visit:
    id: int
    count: int = 0


def visits(shards):
    return Table("visit", Visit, key="id", **({"shards": shards} if shards else {}))


def count_all(db, table, **options):
    return table.select().backfill(db, lambda row: {"count": row.count + 1}, name="count", once=True, **options)


def stop(progress):
    if progress.rows:
        raise InterruptedError


JOBS = {
    "truncate": lambda db, table: table.truncate(db),
    "check": lambda db, table: table.check(db),
    "named check": lambda db, table: table.check(db, name="check"),
    "delete": lambda db, table: table.select().allow_scan().delete_in_steps(db),
    "export": lambda db, table: export(db, table, "visits.csv"),
    "backfill": count_all,
}


@pytest.fixture
def db(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # The two declarations stand for two programs.
    monkeypatch.setattr("pytikv.model.storage.registry._conflicts", lambda place, schema: False)
    with pytikv.connect("embedded://:memory:") as client:
        yield client


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize(("stored", "declared"), [(0, 2), (2, 0), (4, 2)])
def test_a_job_is_refused_and_leaves_the_rows_and_other_jobs_alone(db, job, stored, declared):
    table = visits(stored)
    table.put_many(db, [Visit(id) for id in range(6)])
    with pytest.raises(InterruptedError):
        count_all(db, table, batch=2, on_progress=stop)
    with pytest.raises(SchemaError, match="shards"):
        JOBS[job](db, visits(declared))
    count_all(db, table)
    assert table.select().allow_scan().values("count").all(db) == [1] * 6


@pytest.mark.parametrize("job", ["truncate", "check"])
def test_a_dropped_table_may_get_other_shards(db, job):
    visits(0).put(db, Visit(1))
    drop_stored_table(db, visits(0))
    assert JOBS[job](db, visits(4)).rows == 0
