"""Polls of a job queue and sweeps of a table after many deletions, beside the same calls on new tables.

The queue is the code of docs/howto/job-queue.md. To save time, the history is not played job by job. Its index entries
are written and deleted in bulk, with the times of 100 jobs or expired rows a second. Its rows are left out, because no
measured call scans rows. The figures are medians, and the two tables take turns.

    python benchmarks/ageing.py [URL] [--finished 100000]          # by default a store in memory
"""

import argparse
import dataclasses
import itertools
import statistics
import time
import types
import uuid
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from on_tikv import duration, print_head, print_row

import pytikv
from pytikv.model import Table

_GUIDE = Path(__file__).resolve().parents[1] / "docs/howto/job-queue.md"
_INTERVAL = timedelta(milliseconds=10)
_BATCH = 2000
_SWEPT_ROWS = 20
_FULL_SCAN_TURNS = 5


@dataclasses.dataclass
class Login:
    id: int
    until: datetime


def _load_guide(name: str) -> Any:
    """Run the first example of the guide, with another name for its table and sequence."""
    source = _GUIDE.read_text().split("```python\n")[1].split("```")[0]
    guide = types.ModuleType(__name__)
    exec(compile(source.replace('"job"', repr(name)), "<guide>", "exec", dont_inherit=True), vars(guide))
    assert guide.jobs.name == name
    return guide


class Subject:
    """A queue and a table with expiry. Each measurement returns the seconds of one call."""

    def __init__(self, db: pytikv.TransactionClient) -> None:
        suffix = uuid.uuid4().hex[:12]
        self._db = db
        self._guide = _load_guide(f"job_{suffix}")
        self._jobs = self._guide.jobs
        self._logins = Table(f"login_{suffix}", Login, key="id", expires="until")
        self._login_ids = itertools.count()
        self._worker = self._guide.Worker(db)
        self.warm_up()

    def warm_up(self) -> None:
        self.take()
        self.sweep()

    def age(self, finished: int) -> None:
        now = datetime.now(UTC)
        history = [(-number, now - number * _INTERVAL) for number in range(finished, 0, -1)]
        self._leave_deleted_entries(self._logins, (Login(id, moment) for id, moment in history))
        # A job has one entry while it waits, and another while it runs.
        for shift in (timedelta(0), self._guide.WORK_TIME):
            jobs = (self._guide.Job("work", moment + shift, id=id) for id, moment in history)
            self._leave_deleted_entries(self._jobs, jobs)

    def _leave_deleted_entries(self, table: Table[Any], records: Iterator[Any]) -> None:
        entries = (entry for record in records for entry in table.rows.new_row(record).entries)
        while batch := list(itertools.islice(entries, _BATCH)):
            with self._db.begin() as txn:
                for entry in batch:
                    txn.put(entry.key, entry.value)
            with self._db.begin() as txn:
                for entry in batch:
                    txn.delete(entry.key)

    def idle_poll(self) -> float:
        return _seconds(self._worker.take, None)

    def take(self) -> float:
        job = self._jobs.insert(self._db, self._guide.Job("work", datetime.now(UTC)))
        seconds = _seconds(lambda: self._worker.take().id, job.id)
        self._jobs.delete(self._db, job.id)
        return seconds

    def full_scan(self) -> float:
        self._worker.start_full_scan()
        return self.idle_poll()

    def plain_poll(self) -> float:
        query = self._jobs.select(self._jobs.c.due <= datetime.now(UTC)).order_by("due").limit(20)
        return _seconds(lambda: query.all(self._db), [])

    def sweep(self, full: bool = False) -> float:
        # Rows expire by PD's clock.
        now = datetime.fromtimestamp(self._db.current_timestamp().physical_ms / 1000, UTC)
        self._logins.put_many(self._db, [Login(next(self._login_ids), now) for _ in range(_SWEPT_ROWS)])
        return _seconds(lambda: self._logins.sweep(self._db, full=full).changed, _SWEPT_ROWS)


def _seconds(call: Callable[[], object], expected: object) -> float:
    began = time.perf_counter()
    result = call()
    seconds = time.perf_counter() - began
    assert result == expected, result
    return seconds


def _compare(title: str, measure: Callable[[Subject], float], subjects: Sequence[Subject], turns: int) -> None:
    rounds = [[measure(subject) for subject in subjects] for _ in range(turns)]
    new, aged = map(statistics.median, zip(*rounds, strict=True))
    print_row([title, duration(new), duration(aged), f"{aged / new:.1f}"])


def _arguments(words: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url", nargs="?", default="embedded://:memory:")
    parser.add_argument("--finished", type=int, default=100_000, help="finished jobs, and as many swept rows")
    parser.add_argument("--turns", type=int, default=21, help="calls on each table in each row")
    arguments = parser.parse_args(words)
    if not arguments.url:
        parser.error("the URL is empty")
    if min(arguments.finished, arguments.turns) < 1:
        parser.error("--finished and --turns must be at least 1")
    return arguments


def main(words: Sequence[str] | None = None) -> None:
    arguments = _arguments(words)
    turns, few = arguments.turns, min(arguments.turns, _FULL_SCAN_TURNS)
    with pytikv.TransactionClient.connect(arguments.url, timeout=60) as db:
        both = new, aged = Subject(db), Subject(db)
        aged.age(arguments.finished)
        aged.warm_up()
        new.warm_up()
        print_head("new table", f"after {arguments.finished:,} jobs or rows", "ratio")
        _compare("`Worker.take`, no job is due", Subject.idle_poll, both, turns)
        _compare("`Worker.take`, one job is due", Subject.take, both, turns)
        _compare("`Worker.take` with a full scan", Subject.full_scan, both, few)
        _compare("plain query for `due <= now`", Subject.plain_poll, both, few)
        _compare(f"`sweep` of {_SWEPT_ROWS} rows", Subject.sweep, both, turns)
        _compare("the same with `full=True`", lambda subject: subject.sweep(full=True), both, few)


if __name__ == "__main__":
    main()
