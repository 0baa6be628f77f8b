"""Every client finishes a stored job, also if the job has passes that this client would not have added."""

import dataclasses

import pytest

from pytikv.jobs.checkpoints import RESERVED, Checkpoint
from pytikv.jobs.parts import JobPart
from pytikv.jobs.stored import list_jobs
from pytikv.model import Table
from pytikv.model.storage.dispatch import in_client
from tests.support.stopped_jobs import stop_after
from tests.support.table_parts import index_range_of, layout_of, row_key_of, row_value_of


@dataclasses.dataclass
class Person:
    id: int
    email: str


PEOPLE = [Person(at, f"e{at}") for at in range(40)]


def add_parts(db, ranges):
    """Add parts to the only stored job, as a client with `strict=False` did in 0.6.0. `ranges` is by stage."""

    async def add(core):
        (job,) = await list_jobs(core)
        snapshot = await core.snapshot()
        record = await RESERVED.read_record(snapshot, job.label.name)
        parts = await RESERVED.read_parts(snapshot, record.run)
        checkpoints = {}
        for number, (stage, (start, end)) in enumerate(ranges.items(), len(parts)):
            part = JobPart(number, start, end, stage=stage)
            checkpoints[Checkpoint(job.label.name, record.run, number, RESERVED).key] = RESERVED.encode_part(part)
        return checkpoints

    checkpoints = in_client(db, add)
    with db.begin() as txn:
        for key, value in checkpoints.items():
            txn.put(key, value)


@pytest.mark.parametrize("jobs", [1, 3])
def test_a_build_finishes_the_stored_passes_over_entries_and_earlier_rows(db, jobs):
    Table("person", Person, key="id").put_many(db, PEOPLE)
    table = Table("person", Person, key="id", unique=["email"])
    with pytest.raises(InterruptedError):
        table.build_index(db, "email", batch=10, on_progress=stop_after(20))
    start, _ = layout_of(table).ranges(None)[0]
    add_parts(db, {2: index_range_of(table, "email"), 3: (start, row_key_of(table, 20))})
    # Only the added passes can find a row that was changed without its index entry.
    with db.begin() as txn:
        txn.put(row_key_of(table, 1), row_value_of(table, Person(1, "other")))

    assert table.build_index(db, "email", batch=10, jobs=jobs).rows == 20
    assert in_client(db, list_jobs) == []
    report = table.check(db)
    assert (report.rows, report.entries, report.problems) == (40, 40, [])
