"""Sales of one item a second: `run` and `GroupCommit`, with tasks and threads, beside PostgreSQL.

    python benchmarks/sale.py                                 # starts a local cluster of our own servers
    python benchmarks/sale.py ~/.tiup --postgres              # real TiKV; needs PostgreSQL and psycopg
    python benchmarks/sale.py ~/.tiup --postgres --delay-ms 1 # proxies delay each response
    python benchmarks/sale.py ~/.tiup --overload 10000 30000  # more buyers at once than `run` can serve

A sale lowers the stock in one row, which has a check, and inserts an order with a new id and one index. Each buyer buys
again and again. The ways take turns, and a figure is the median of its rounds. The exit code is 1 if the stored rows
differ from what the buyers were told.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import functools
import statistics
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import beside_sql
import harness
import stores
from on_tikv import about, print_head, print_row

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.model import Sequence, Table, columns
from pytikv.model.patterns import GroupCommit
from pytikv.rt.fault_proxy import FaultProxy

_STOCK = 10**9
_SQL_CONNECTIONS = 4
"""More connections only wait longer for the row's lock."""
_SQL_TABLES = f"""
    create table item (id text primary key, stock int check (stock >= 0));
    create table orders (id bigserial primary key, item text);
    create index on orders (item);
    insert into item values ('desk', {_STOCK})
"""
_SQL_UPDATE = "update item set stock = stock - 1 where id = %s"
_SQL_INSERT = "insert into orders (item) values (%s) returning id"
_SQL_BOTH = f"with sold as ({_SQL_UPDATE} returning id) insert into orders (item) select id from sold returning id"

Round = Callable[[float], Awaitable[int]]
"""Sells until a time, and returns the number of sales."""


@dataclasses.dataclass
class Item:
    id: str
    stock: int


@dataclasses.dataclass
class Order:
    item: str
    id: int | None = None


items = Table("item", Item, key="id", checks={"in_stock": columns(Item).stock >= 0})
orders = Table("order", Order, key="id", index=["item"], ids=Sequence("order", block=1000))


async def buy(txn: pytikv.AsyncTransaction, item: str) -> Order:
    await items.update(txn, item, stock=items.c.stock - 1)
    return await orders.insert(txn, Order(item))


def buy_blocking(txn: pytikv.Transaction, item: str) -> Order:
    items.update(txn, item, stock=items.c.stock - 1)
    return orders.insert(txn, Order(item))


async def in_tasks(buyers: list[Callable[[], Awaitable[object]]], until: float) -> int:
    async def repeat(sell: Callable[[], Awaitable[object]]) -> int:
        sold = 0
        while not sold or time.monotonic() < until:
            await sell()
            sold += 1
        return sold

    return sum(await asyncio.gather(*map(repeat, buyers)))


async def in_threads(buyers: list[Callable[[], object]], until: float) -> int:
    def repeat(sell: Callable[[], object]) -> int:
        sold = 0
        while not sold or time.monotonic() < until:
            sell()
            sold += 1
        return sold

    with ThreadPoolExecutor(len(buyers)) as pool:
        return sum(await asyncio.gather(*(asyncio.wrap_future(pool.submit(repeat, sell)) for sell in buyers)))


def our_rounds(db: Any, buyers: int) -> dict[str, Round]:
    """Return the rounds of a client. Each title is also the id of its item."""
    is_blocking = isinstance(db, pytikv.TransactionClient)
    kind, fn, repeated = ("threads", buy_blocking, in_threads) if is_blocking else ("tasks", buy, in_tasks)
    rounds = {}
    for name, run in {"run": db.run, "GroupCommit": GroupCommit(db).run}.items():
        title = f"{name}, {buyers} {kind}"
        rounds[title] = functools.partial(repeated, [functools.partial(run, fn, title)] * buyers)
    return rounds


def sql_rounds(stack: contextlib.ExitStack, delay_s: float) -> dict[str, Round]:
    """Start PostgreSQL, and return its rounds."""
    # The import is here because only this comparison needs psycopg.
    import psycopg

    def in_transaction(connection: Any) -> None:
        with connection.transaction():
            connection.execute(_SQL_UPDATE, ["desk"])
            connection.execute(_SQL_INSERT, ["desk"])

    def in_one_statement(connection: Any) -> None:
        connection.execute(_SQL_BOTH, ["desk"])

    port = stack.enter_context(beside_sql.postgres())
    if delay_s:
        proxy = stack.enter_context(FaultProxy("127.0.0.1", port))
        proxy.delay(delay_s, "down")
        port = proxy.port
    url = f"postgresql://bench@127.0.0.1:{port}/postgres"
    pool = [stack.enter_context(psycopg.connect(url, autocommit=True)) for _ in range(_SQL_CONNECTIONS)]
    pool[0].execute(_SQL_TABLES)
    ways = {"PostgreSQL, UPDATE and INSERT": in_transaction, "PostgreSQL, one statement": in_one_statement}
    return {
        title: functools.partial(in_threads, [functools.partial(sell, one) for one in pool])
        for title, sell in ways.items()
    }


async def check(db: pytikv.AsyncTransactionClient, item: str, sold: int) -> None:
    stored = await orders.select(item=item).count(db)
    if stored != sold or await items.get(db, item) != Item(item, _STOCK - sold):
        raise SystemExit(f"error: {item}: the stored rows do not match {sold} sales")


async def compare(db: pytikv.AsyncTransactionClient, url: str, given: argparse.Namespace) -> None:
    """Print the rate of each way."""
    with contextlib.ExitStack() as stack:
        ours = our_rounds(db, given.tasks) | our_rounds(stack.enter_context(pytikv.connect(url)), given.threads)
        await items.insert_many(db, [Item(title, _STOCK) for title in ours])
        rounds = ours | (sql_rounds(stack, given.delay_ms / 1000) if given.postgres else {})
        sold = {title: await sell(0) for title, sell in rounds.items()}
        rates: dict[str, list[float]] = {title: [] for title in rounds}
        for title in [*rounds] * given.rounds:
            began = time.monotonic()
            count = await rounds[title](began + given.seconds)
            rates[title].append(count / (time.monotonic() - began))
            sold[title] += count
    print_head("sales a second", "slowest round", "fastest round")
    for title, found in rates.items():
        print_row([title, *(f"{choose(found):,.0f}" for choose in (statistics.median, min, max))])
    for title in ours:
        await check(db, title, sold[title])


async def overload(db: pytikv.AsyncTransactionClient, buyers: int, seconds: float) -> list[str]:
    """Let each of many buyers call `run` once, while somebody buys another item ten times a second."""
    item, other = f"{buyers} buyers", f"beside {buyers} buyers"
    await items.insert_many(db, [Item(item, _STOCK), Item(other, _STOCK)])
    await db.run(buy, other)
    alone = await in_tasks([functools.partial(db.run, buy, other)], time.monotonic() + seconds) / seconds

    began, waits = time.monotonic(), []
    crowd = asyncio.gather(*(db.run(buy, item) for _ in range(buyers)), return_exceptions=True)
    while not crowd.done():
        asked = time.monotonic()
        await db.run(buy, other)
        waits.append(1000 * (time.monotonic() - asked))
        await asyncio.wait([crowd], timeout=0.1)
    took = time.monotonic() - began

    failures = [end for end in crowd.result() if isinstance(end, BaseException)]
    for error in failures:
        if getattr(error, "outcome", None) is not pytikv.Outcome.NOT_APPLIED:
            raise error
    sold = buyers - len(failures)
    await check(db, item, sold)
    figures = [sold / took, alone, took, len(failures), statistics.median(waits), max(waits)]
    return [item, *(f"{figure:,.0f}" for figure in figures)]


async def measure(url: str, given: argparse.Namespace) -> None:
    async with await pytikv.AsyncTransactionClient.connect(url) as db:
        if not given.overload:
            await compare(db, url, given)
            return
        print_head("sales a second", "one worker", "seconds", "not served", "other item, median ms", "longest ms")
        for buyers in dict.fromkeys(given.overload):
            print_row(await overload(db, buyers, given.seconds))


def _arguments(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="?", help="a folder with pd-server and tikv-server")
    parser.add_argument("--postgres", action="store_true", help="make the same sales on a new PostgreSQL")
    parser.add_argument("--delay-ms", type=float, default=0.0, help="added to each round trip")
    parser.add_argument("--tasks", type=stores.count, default=256)
    parser.add_argument("--threads", type=stores.count, default=64)
    parser.add_argument("--rounds", type=stores.count, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of a round")
    parser.add_argument("--overload", nargs="+", type=stores.count, help="numbers of buyers that arrive at once")
    return parser.parse_args(arguments)


def main(arguments: list[str] | None = None) -> None:
    given = _arguments(arguments)
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with LocalCluster(1, api_version=1, binaries=given.binaries, proxies=given.delay_ms > 0, timeout=120) as cluster:
        for server in (*cluster.stores, cluster.pd) if given.delay_ms else ():
            server.delay(given.delay_ms / 1000)
        asyncio.run(measure(cluster.url, given))


if __name__ == "__main__":
    try:
        main()
    except (harness.Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
