"""Every kind of job ends with the result of a plain run, or is refused with advice that leads there.

A seed draws the calls of one job, with tiny steps, and what an operator does between them and during them.
"""

import contextlib
import dataclasses
import json
import random
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

import pytikv
from pytikv.backup import backup, copy, restore, unfinished
from pytikv.backup.format import parts
from pytikv.jobs.stored import cancel_job, free_name
from pytikv.model import Progress, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from pytikv.model.queries.running import index_scan
from pytikv.model.storage.job_ledgers import directory_of
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.load import parallel_load
from tests.jobs.counting import call, stored_jobs
from tests.jobs.order_jobs import elsewhere
from tests.support.cases import seed_cases

IDS = list(range(12))
NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)
EVENTS = ["kill", "cancel", "truncate", "save", "restore", "half_restore", "change_options"]


@dataclasses.dataclass
class Item:
    id: int
    seen: datetime = NOON
    raised: int = 0
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)


def items(**options):
    return Table("item", Item, key="id", **options)


def everything(**options):
    return items(**options).select().allow_scan()


def raise_by_one(item):
    return {"raised": item.raised + 1}


class Killed(BaseException):
    """Ends a call without the cleanup that follows an error."""


class Repeating(ThreadPoolExecutor):
    """Runs each task twice, as Dask does if a worker dies. It uses one thread at a time, so a seed repeats."""

    def submit(self, function, /, *args):
        future = super().submit(lambda: [function(*args), function(*args)][-1])
        future.exception()
        return future


class Kind:
    """A kind of job, and its operator. `run` makes a call, and `verify` checks the result of one that succeeds."""

    declaration = None

    def __init__(self, db, folder, rng):
        self.db, self.folder, self.rng = db, folder, rng
        self.table = items(**self.declaration or {})
        self.directory = directory_of(self.table.schema.place)
        self.saves, self.option = 0, 0
        self.fill(items())
        self.save()

    def fill(self, table):
        table.put_many(self.db, map(Item, IDS))

    def rows(self):
        return self.table.select().allow_scan().all(self.db)

    def pace(self):
        return {"batch": self.rng.randint(1, 4), "jobs": self.rng.choice([1, 3])}

    def cancel(self):
        for job in stored_jobs(self.db):
            call(self.db, cancel_job, job.label.name, *[self.directory] * job.once)

    def truncate(self):
        self.table.truncate(self.db)
        self.fill(self.table)

    def save(self):
        backup(self.db, self.folder / f"saved-{self.saves + 1}")
        self.saves += 1

    def restore(self, **options):
        restore(self.folder / f"saved-{self.saves}", self.db, tables=["item"], replace=True, **options)

    def half_restore(self):
        def stop(report):
            if report.pairs and not report.step:
                raise InterruptedError

        with contextlib.suppress(InterruptedError):
            self.restore(rate=1e9, on_progress=stop)

    def change_options(self):
        self.option = 1 - self.option

    def disturb(self, event):
        if event == "kill":
            raise Killed
        if not unfinished(self.db):
            getattr(self, event)()

    def follow(self, error):
        """Do what an error advises."""
        text = str(error)
        if unfinished(self.db):
            assert "unfinished restore" in text
            # This fails if the job has spoiled the restore.
            self.restore()
        elif "jobs forget" in text:
            call(self.db, free_name, "job", self.directory)
        elif "jobs cancel" in text:
            self.cancel()
        elif "repeat that call" in text or "finish or delete it" in text:
            self.change_options()
        else:
            assert any(why in text for why in ("was cancelled", "while it ran", "has finished the job")), text


class Build(Kind):
    declaration = {"index": ["raised"]}  # noqa: RUF012 (never changed)

    def run(self, **options):
        self.table.build_index(self.db, "raised", **self.pace(), **options)

    def verify(self):
        assert self.table.select(raised=0).values("id").all(self.db) == IDS


class Check(Kind):
    def run(self, **options):
        self.report = self.table.check(self.db, name="job", repair=bool(self.option), **self.pace(), **options)

    def verify(self):
        assert (self.report.rows, self.report.found) == (len(IDS), 0)


class Deletion(Kind):
    def run(self, **options):
        query = self.table.select(self.table.c.id >= 3)
        query.delete_in_steps(self.db, name="job", once=True, **self.pace(), **options)

    def verify(self):
        assert [row.id for row in self.rows()] == IDS[:3]


class UnnamedBackfill(Kind):
    """Each call is a new job, which changes a row at most once."""

    def raised(self):
        return [row.raised for row in self.rows()]

    def run(self, **options):
        self.before = self.raised()
        everything().backfill(self.db, raise_by_one, **self.pace(), **options)

    def truncate(self):
        super().truncate()
        # A running backfill may miss the rows that others write meanwhile.
        self.before = None

    def verify(self):
        if self.before is None:
            assert set(self.raised()) <= {0, 1}
        else:
            assert self.raised() == [count + 1 for count in self.before]


class NamedBackfill(UnnamedBackfill):
    """It starts again only after the operator has ended it."""

    def run(self, **options):
        if "job" not in [job.label.name for job in stored_jobs(self.db)]:
            self.before = self.raised()
        query = self.table.select(self.table.c.id >= -self.option)
        query.backfill(self.db, raise_by_one, name="job", **self.pace(), **options)


class OnceBackfill(Kind):
    def run(self, **options):
        query = self.table.select(self.table.c.id >= -self.option)
        self.again = lambda: query.backfill(self.db, raise_by_one, name="job", once=True, **self.pace(), **options)
        self.again()

    def follow(self, error):
        if "jobs forget" in str(error):
            # The error says that the job would start at the first row.
            everything().update(self.db, raised=0)
        super().follow(error)

    def verify(self):
        assert self.again().was_finished
        assert [row.raised for row in self.rows()] == [1] * len(IDS)


class Load(Kind):
    """It keeps its positions in a file."""

    def fill(self, table):
        table.put(self.db, Item(-1))
        self.source = self.folder / "in.csv"
        if not self.source.exists():
            self.source.write_text("id,seen\n" + "".join(f"{id},2027-01-01 12:00\n" for id in IDS))

    def run(self, **options):
        self.hours = self.option
        options.setdefault("checkpoint", self.folder / "progress")
        zone, size = f"+0{self.hours}:00", self.rng.choice([1, 300])
        assert load(self.db, self.table, self.source, time_zone=zone, max_bytes=size, **options).is_complete

    def verify(self):
        assert {row.id: row.seen for row in self.rows()[1:]} == dict.fromkeys(IDS, NOON - timedelta(hours=self.hours))


class StoredLoad(Load):
    def run(self, executor, **options):
        with Repeating(1) as pool:
            super().run(checkpoint=None, executor=pool, **options)


class Export(Kind):
    """It has the rows of the life in which its last call began."""

    def run(self, **options):
        self.tokens = [str(row.token) for row in self.rows()]
        export(self.db, self.table, self.folder / "out.jsonl", concurrency=self.rng.choice([1, 3]), **options)

    def verify(self):
        found = [json.loads(line)["token"] for line in (self.folder / "out.jsonl").read_text().splitlines()]
        assert (found, len(found)) == (self.tokens, len(IDS))


class Copy(Kind):
    """It has the rows of the moment at which its first call began."""

    def run(self, executor, **options):
        self.target = f"embedded://{self.folder}/target?sync=off"
        self.ts = self.transfer(rate=1e9, **options).ts

    def transfer(self, **options):
        return copy(self.db, self.target, **options)

    def verify(self):
        with pytikv.TransactionClient.connect(self.target) as target:
            found = everything().all(target)
        assert (found, len(found)) == (everything().all(self.db.snapshot(self.ts)), len(IDS))


class BackupAndRestore(Copy):
    report = None

    def transfer(self, **options):
        self.report = self.report or backup(self.db, self.folder / "out", **options)
        restore(self.folder / "out", self.target, **options)
        return self.report


KINDS = [OnceBackfill, Load, Build, Check, Deletion, UnnamedBackfill, NamedBackfill, StoredLoad]
KINDS += [Export, Copy, BackupAndRestore]


@pytest.fixture
def db(monkeypatch):
    # A restore sleeps for one lease.
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    monkeypatch.setattr(parts, "BLOCK_PAIRS", 3)
    monkeypatch.setattr(parts, "STEP_PAIRS", 3)
    monkeypatch.setattr(parts, "PART_BYTES", 1)
    monkeypatch.setattr(index_scan, "FIRST_PAGE", 2)
    monkeypatch.setattr(parallel_load, "STEP_ROWS", 2)
    monkeypatch.setattr(export_steps, "PIECE_ROWS", 2)
    with pytikv.TransactionClient.connect("embedded://:memory:") as client:
        yield client


def try_call(kind, events, pool):
    """Make a call, whose first steps are each followed by an event. Return whether it has succeeded."""

    def on_progress(progress):
        # What follows the last step comes after the job, and may undo it.
        if events and not (isinstance(progress, Progress) and progress.position is None):
            print("during:", events[0])
            elsewhere(kind.disturb, events.pop(0))

    try:
        kind.run(on_progress=on_progress, executor=kind.rng.choice([None, None, pool]))
    except Killed:
        return False
    except pytikv.TikvError as error:
        print("refused:", error)
        kind.follow(error)
        return False
    return True


@pytest.mark.long
@pytest.mark.parametrize("make", KINDS)
@pytest.mark.parametrize("seed", seed_cases(3, in_ci=1))
def test_a_job_is_right_however_it_is_restarted(db, tmp_path, make, seed):
    rng = random.Random(f"{make.__name__} {seed}")
    kind = make(db, tmp_path, rng)
    with Repeating(1) as pool:
        for _ in range(4):
            if try_call(kind, [*rng.choices(EVENTS, k=rng.randrange(3)), "kill"], pool):
                break
            for event in rng.choices(EVENTS[1:], k=rng.randrange(3)):
                print("between:", event)
                kind.disturb(event)
        else:
            events = rng.choices(EVENTS, k=2)
            assert any(try_call(kind, events, pool) for _ in range(8))
        kind.verify()
