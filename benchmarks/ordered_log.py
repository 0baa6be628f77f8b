"""Commits a second with a `Log`, beside a plain key, a counter and PostgreSQL; and the delay of an entry.

    python benchmarks/ordered_log.py ~/.tiup --postgres       # real TiKV; needs PostgreSQL and psycopg; 3 minutes
    python benchmarks/ordered_log.py tikv://127.0.0.1:2379    # a cluster for tests

Four processes of 16 tasks each read and write one of 200 accounts, and add an entry. Two further processes follow the
entries, except those under a plain key, which have no order. The ways take turns, and the table has the medians of
their rounds. A round fails unless both followers get every entry once, and those of each account in order. A delay
lasts from the call that adds the entry, before its commit, until a follower has it.

PostgreSQL keeps the order as the library `eventsourcing` does: an exclusive lock on the table precedes the insert.
"""

import argparse
import asyncio
import collections
import contextlib
import multiprocessing
import random
import statistics
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import Any, NamedTuple

import beside_sql
import harness
import stores
from harness import Unavailable
from on_tikv import about, duration, print_head, print_row

import pytikv
from pytikv.client.arguments import prefix_end
from pytikv.keys import pack, unpack
from pytikv.model.patterns import Log

_ACCOUNTS = 200
_FOLLOWERS = 2
_POLL_S = 0.05
_PAGE = 1000
_HEAD_START_S = 1.0
"""The time for all processes to connect."""
_PATIENT_S = 120
_END = -1
"""The account number in the last entry of a round. It tells the follower to stop."""


class Round(NamedTuple):
    """What each process of a round gets. `name` keeps the keys or tables of rounds apart."""

    way: type[PlainKey | Postgres]
    url: str
    name: str
    begins_at: float
    seconds: float


class PlainKey:
    """An entry under a key that rises like those of a log. Nobody can follow such entries without missing some."""

    def __init__(self, db: pytikv.AsyncTransactionClient, name: str) -> None:
        self.db = db
        self.prefix = name.encode() + b"/"

    @classmethod
    @contextlib.asynccontextmanager
    async def opened(cls, url: str, name: str, tasks: int) -> AsyncIterator[Any]:
        async with pytikv.connect_async(url, timeout=_PATIENT_S) as db:
            yield cls(db, name)

    async def create(self) -> None:
        pass

    async def drop(self) -> None:
        await self.db.delete_range(self.prefix, prefix_end(self.prefix))

    async def commit(self, account: int) -> None:
        await self.db.run(self._change, account)

    async def _change(self, txn: pytikv.AsyncTransaction, account: int) -> None:
        key = self.prefix + pack(("account", account))
        version = int(await txn.get(key) or 0) + 1
        await txn.put(key, b"%d" % version)
        await self.add(txn, pack((account, version, time.time())))

    async def add(self, txn: pytikv.AsyncTransaction, entry: bytes) -> None:
        await txn.put(self.prefix + pack(("entry", int(txn.start_ts))), entry)


class WithLog(PlainKey):
    def __init__(self, db: pytikv.AsyncTransactionClient, name: str) -> None:
        super().__init__(db, name)
        self.log = Log("events", prefix=self.prefix)

    async def add(self, txn: pytikv.AsyncTransaction, entry: bytes) -> None:
        await self.log.append(txn, entry)

    async def follow(self) -> AsyncIterator[bytes]:
        async for entry in self.log.follow(self.db):
            yield entry.value


class WithCounter(PlainKey):
    async def add(self, txn: pytikv.AsyncTransaction, entry: bytes) -> None:
        number = int(await txn.get(self.prefix + b"last") or 0) + 1
        await txn.batch_put({self.prefix + b"last": b"%d" % number, self._key(number): entry})

    def _key(self, number: int) -> bytes:
        return self.prefix + pack(("entry", number))

    async def follow(self) -> AsyncIterator[bytes]:
        position = 0
        while True:
            async for _, entry in self.db.snapshot().scan(self._key(position + 1), self._key(position + _PAGE + 1)):
                position += 1
                yield entry
            await asyncio.sleep(_POLL_S)


class Postgres:
    """Each task has a connection. The account's row is locked before the table, so no transaction is repeated."""

    def __init__(self, connections: list[Any], name: str) -> None:
        self._idle = connections
        self._name = name

    @classmethod
    @contextlib.asynccontextmanager
    async def opened(cls, url: str, name: str, tasks: int) -> AsyncIterator[Any]:
        # The import is here because only this comparison needs psycopg.
        import psycopg

        async with contextlib.AsyncExitStack() as stack:
            connections = [await psycopg.AsyncConnection.connect(url, autocommit=True) for _ in range(tasks)]
            yield cls([await stack.enter_async_context(one) for one in connections], name)

    async def create(self) -> None:
        await self._idle[0].execute(
            f"CREATE TABLE {self._name}_account (id int PRIMARY KEY, version int);"
            f"CREATE TABLE {self._name}_entry (number bigserial PRIMARY KEY, value bytea)"
        )

    async def drop(self) -> None:
        await self._idle[0].execute(f"DROP TABLE {self._name}_account, {self._name}_entry")

    async def commit(self, account: int) -> None:
        connection = self._idle.pop()
        async with connection.transaction():
            changed = await connection.execute(
                f"INSERT INTO {self._name}_account AS a VALUES (%s, 1) "
                "ON CONFLICT (id) DO UPDATE SET version = a.version + 1 RETURNING version",
                [account],
            )
            entry = pack((account, (await changed.fetchone())[0], time.time()))
            await connection.execute(f"LOCK TABLE {self._name}_entry IN EXCLUSIVE MODE")
            await connection.execute(f"INSERT INTO {self._name}_entry (value) VALUES (%s)", [entry])
        self._idle.append(connection)

    async def follow(self) -> AsyncIterator[bytes]:
        position = 0
        query = f"SELECT number, value FROM {self._name}_entry WHERE number > %s ORDER BY number LIMIT {_PAGE}"
        while True:
            for number, entry in await (await self._idle[0].execute(query, [position])).fetchall():
                position = number
                yield entry
            await asyncio.sleep(_POLL_S)


async def write(this: Round, tasks: int) -> tuple[int, int]:
    """Return the number of commits within the round's time, and that of all commits."""
    ended_at: list[float] = []
    until = this.begins_at + this.seconds

    async def task() -> None:
        while time.time() < until:
            await way.commit(random.randrange(_ACCOUNTS))
            ended_at.append(time.time())

    async with this.way.opened(this.url, this.name, tasks) as way:
        await asyncio.sleep(this.begins_at - time.time())
        await asyncio.gather(*(task() for _ in range(tasks)))
    return sum(at < until for at in ended_at), len(ended_at)


async def follow(this: Round) -> tuple[list[int], list[float]]:
    """Return the account and the delay of each entry."""
    accounts, delays, versions = [], [], collections.Counter[int]()
    async with this.way.opened(this.url, this.name, 1) as way, contextlib.aclosing(way.follow()) as entries:
        async for entry in entries:
            account, version, added_at = unpack(entry)
            if account == _END:
                break
            versions[account] += 1
            if version != versions[account]:
                raise Unavailable(f"version {version} of account {account} is out of order")
            accounts.append(account)
            delays.append(time.time() - added_at)
    return accounts, delays


def _in_process(work: Any, *arguments: object) -> Any:
    return asyncio.run(work(*arguments))


async def measure(pool: ProcessPoolExecutor, this: Round, processes: int, tasks: int) -> tuple[float, float | None]:
    """Run one round. Return the commits a second, and the median delay if there are followers."""

    def start(count: int, work: Any, *arguments: object) -> list[Any]:
        return [asyncio.wrap_future(pool.submit(_in_process, work, *arguments)) for _ in range(count)]

    async with this.way.opened(this.url, this.name, 1) as way:
        await way.create()
        followers = start(0 if this.way is PlainKey else _FOLLOWERS, follow, this)
        try:
            counts = await asyncio.gather(*start(processes, write, this, tasks))
        finally:
            await way.commit(_END)
        followed = await asyncio.gather(*followers)
        await way.drop()
    commits = sum(total for _, total in counts)
    if any(accounts != followed[0][0] or len(accounts) != commits for accounts, _ in followed):
        raise Unavailable(f"the followers differ, or have not got each of {commits} entries once")
    delays = [delay for _, some in followed for delay in some]
    return sum(in_time for in_time, _ in counts) / this.seconds, statistics.median(delays) if delays else None


def _warm_up(_: int) -> None:
    """Keep a process busy, so that the pool starts the next one."""
    time.sleep(_HEAD_START_S)


def compare(url: str, sql_url: str | None, given: argparse.Namespace) -> None:
    """Print the table of all ways, and the goals."""
    cases: dict[str, tuple[type[PlainKey | Postgres], str, int]] = {
        "`Log`": (WithLog, url, given.tasks),
        "a plain key, no followers": (PlainKey, url, given.tasks),
        "a counter": (WithCounter, url, given.tasks),
        "`Log`, one task in each process": (WithLog, url, 1),
    }
    if sql_url is not None:
        cases["PostgreSQL, exclusive table lock"] = Postgres, sql_url, given.tasks
    results: dict[str, list[tuple[float, float | None]]] = {title: [] for title in cases}
    size = given.processes + _FOLLOWERS
    with ProcessPoolExecutor(size, multiprocessing.get_context("spawn")) as pool:
        list(pool.map(_warm_up, range(size)))
        for _ in range(given.rounds):
            for title, (way, address, tasks) in cases.items():
                this = Round(way, address, f"bench_{uuid.uuid4().hex[:8]}", time.time() + _HEAD_START_S, given.seconds)
                results[title].append(asyncio.run(measure(pool, this, given.processes, tasks)))

    print_head("commits a second", "lowest and highest round", "median delay")
    medians = []
    for title, rounds in results.items():
        rates, delays = [rate for rate, _ in rounds], [delay for _, delay in rounds if delay is not None]
        delay = duration(statistics.median(delays)) if delays else ""
        medians.append((statistics.median(rates), delay))
        print_row([title, f"{medians[-1][0]:,.0f}", f"{min(rates):,.0f}–{max(rates):,.0f}", delay])
    (log, _), (plain, _), (counter, _), (_, delay) = medians[:4]
    print(f"\nThe log has {log / (plain or 1):.0%} of the commits with a plain key. The goal is at least 75%.")
    print(f"It has {log / (counter or 1):.1f} times those with a counter. The goal is at least 10.")
    print(f"With {given.processes} writers, the median delay is {delay}. The goal is at most 100 ms with 4.")


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "target", nargs="?", help="a folder with pd-server and tikv-server, or a URL; default: our server"
    )
    parser.add_argument("--postgres", action="store_true", help="make the same commits on a new PostgreSQL")
    parser.add_argument("--processes", type=stores.count, default=4, help="processes that write")
    parser.add_argument("--tasks", type=stores.count, default=16, help="tasks in each of them")
    parser.add_argument("--rounds", type=stores.count, default=3, help="rounds of each way")
    parser.add_argument("--seconds", type=float, default=9.0, help="of each round")
    given = parser.parse_args(arguments)
    if given.target == "" or not given.seconds > 0:
        parser.error("the target must not be empty, and --seconds must be above 0")
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with contextlib.ExitStack() as stack:
        sql_url = None
        if given.postgres:
            connections = given.processes * given.tasks + 20
            port = stack.enter_context(beside_sql.postgres(f"max_connections={connections}"))
            sql_url = f"postgresql://bench@127.0.0.1:{port}/postgres"
        compare(stack.enter_context(stores.started(given.target)), sql_url, given)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
