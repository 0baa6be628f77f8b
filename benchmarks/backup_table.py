"""Rows per second for the backup, check and restore of a table, in a given store and folder.

    python benchmarks/backup_table.py tikv://127.0.0.1:2379 s3://BUCKET/bench [--rows N] [--jobs N] [--encrypt]

Each round fills a new table that has two indexes, so a row is three pairs. It saves the table in a new folder below
the given one, checks the backup, and restores the table beside the live one, as `restore --table --as` does. The round
then deletes its tables and its folder. Use a store for tests, because each restore leaves a record there.
"""

import argparse
import dataclasses
import random
import statistics
import time
import uuid
from collections.abc import Callable, Iterator

import fsspec

import pytikv
from pytikv.backup import backup, restore, verify
from pytikv.client.arguments import prefix_end
from pytikv.model import Table

Times = dict[str, tuple[float, float]]


@dataclasses.dataclass
class User:
    id: int
    email: str
    city: str
    balance: int
    note: str


def table_of_users(name: str) -> Table[User]:
    return Table(name, User, key="id", unique=["email"], index=["city"])


def some_users(rows: int, cities: int = 1000) -> Iterator[User]:
    rng = random.Random(1)
    for number in range(rows):
        city, note = f"city {rng.randrange(cities)}", rng.randbytes(40).hex()
        yield User(number, f"user{number}@example.org", city, rng.randrange(10**6), note)


def fill(db: pytikv.TransactionClient, users: Table[User], rows: int) -> None:
    with db.batch() as batch:
        for user in some_users(rows):
            batch.put(users, user)


def times_of(call: Callable[[], object]) -> tuple[float, float]:
    """Return the duration and the CPU time of a call."""
    began, cpu = time.perf_counter(), time.process_time()
    call()
    return time.perf_counter() - began, time.process_time() - cpu


def one_round(db: pytikv.TransactionClient, root: str, rows: int, jobs: int, *, encrypt: bool) -> Times:
    """Return the duration and the CPU time of each step."""
    name = f"bench_{uuid.uuid4().hex[:8]}"
    users, restored = table_of_users(name), table_of_users(f"{name}_old")
    prefix, folder = table_prefix(name), f"{root.rstrip('/')}/{name}"
    recipient, identity = _key() if encrypt else (None, None)
    times: Times = {}

    def timed(step: str, call: Callable[[], object]) -> None:
        times[step] = times_of(call)

    try:
        timed("fill", lambda: fill(db, users, rows))
        timed("backup", lambda: backup(db, folder, prefix=prefix, kind="txn", jobs=jobs, encrypt_to=recipient))
        timed("verify", lambda: verify(folder, jobs=jobs, identity=identity))
        timed("verify --against", lambda: verify(folder, db, jobs=jobs, identity=identity))
        rename = {name: restored.name}
        timed("restore", lambda: restore(folder, db, tables=[name], rename=rename, jobs=jobs, identity=identity))
        assert restored.select().count(db.snapshot()) == rows
    finally:
        for start in (prefix, table_prefix(restored.name)):
            db.delete_range(start, prefix_end(start))
        files, path = fsspec.url_to_fs(folder)
        if files.exists(path):
            files.rm(path, recursive=True)
    return times


def table_prefix(table: str) -> bytes:
    return b"\x02%b\x00" % table.encode()


def _key() -> tuple[str, str]:
    import pyrage

    key = pyrage.x25519.Identity.generate()
    return str(key.to_public()), str(key)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url")
    parser.add_argument("folder")
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--jobs", type=int, default=4)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--encrypt", action="store_true")
    given = parser.parse_args()
    if not given.url or not given.folder:
        parser.error("the URL or the folder is empty")
    with pytikv.TransactionClient.connect(given.url) as db:
        rounds = [
            one_round(db, given.folder, given.rows, given.jobs, encrypt=given.encrypt) for _ in range(given.rounds)
        ]
    print(f"{given.rows:,} rows with two indexes, {given.jobs} jobs; median and range of {given.rounds} rounds")
    for step in rounds[0]:
        rates = [given.rows / each[step][0] for each in rounds]
        cpu_us = statistics.median(each[step][1] for each in rounds) / given.rows * 1e6
        spread = f"({min(rates):,.0f} to {max(rates):,.0f})"
        print(f"{step:<17}{statistics.median(rates):>9,.0f} rows/s {spread}, {cpu_us:.0f} µs of CPU time per row")


if __name__ == "__main__":
    main()
