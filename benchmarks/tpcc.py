"""The five transactions of TPC-C on pytikv, and with `--postgres` on PostgreSQL: commits a second, and attempts.

    python benchmarks/tpcc.py --simulate                  # virtual time, 1 ms a round trip
    python benchmarks/tpcc.py                             # starts `pytikv serve`
    python benchmarks/tpcc.py ~/.tiup                     # starts one real PD and TiKV
    python benchmarks/tpcc.py tikv://127.0.0.1:2379       # a cluster for tests; deletes its keys afterwards

    apt-get install postgresql && pip install 'psycopg[binary]'
    python benchmarks/tpcc.py --simulate --postgres       # starts PostgreSQL, which also runs in virtual time
    python benchmarks/tpcc.py ~/.tiup --postgres          # real TiKV beside PostgreSQL, in real time
    python benchmarks/tpcc.py ~/.tiup --postgres --delay-ms 1    # the same, with 1 ms more for each round trip

pytikv has two rows: the plain form of the shop, and a form that reads ahead with `multi_get` and related rows.

This measures contention, and its figures are no tpmC. The shop is small, with 30 customers in a district. Workers are
tasks of one process, do not pause, and choose a warehouse for each call. The rate counts all five transactions. Times
and the client's CPU time are those of a call with its retries.

After each row of the table, the twelve consistency conditions of the specification are checked, and the totals are
compared with the acknowledged commits. The exit code is 1 if a check fails.
"""

import argparse
import contextlib
import importlib.util
import itertools
import math
import random
import statistics
from collections.abc import AsyncIterator, Iterable

import beside_sql
import harness
import links
import stores
from harness import Unavailable
from on_tikv import duration, print_head, print_row
from shop import reading_ahead
from shop.calls import MIX, Terminal
from shop.conditions import Totals, faults_of
from shop.on_pytikv import PytikvShop, Tables
from shop.race import Race, Shop, Tally
from shop.rows import Rows, Size, population
from stores import Store

import pytikv

ISOLATIONS = {
    "serializable": {},
    "pessimistic": {"pessimistic": True},
    "SI": {"isolation": "SI"},
}
_REAL_SECONDS = 10.0
_VIRTUAL_SECONDS = 2.0
_SPARE_CONNECTIONS = 10
_LONGEST_DELAY_MS = 100


@contextlib.asynccontextmanager
async def pytikv_shops(store: Store, rows: Rows, given: argparse.Namespace) -> AsyncIterator[dict[str, Shop]]:
    """Load the tables, and yield a shop on them for each isolation and form, by its title."""
    async with store.new_prefix() as prefix, await store.connect() as db:
        tables = Tables(prefix)
        await PytikvShop(db, tables).load(rows)
        if store.link is not None:
            await store.link.delay(given.delay_ms / 1e3, await _probes(db, prefix))
        ahead = reading_ahead.form(db)
        shops: dict[str, Shop] = {}
        for name in given.isolation:
            shops[f"pytikv, {name}"] = PytikvShop(db, tables, **ISOLATIONS[name])
            # `multi_get` takes no locks, and they are the purpose of a pessimistic transaction.
            if name != "pessimistic":
                shops[f"pytikv, {name}, reads ahead"] = PytikvShop(db, tables, ahead, **ISOLATIONS[name])
        yield shops


async def _probes(db: pytikv.AsyncTransactionClient, prefix: bytes) -> dict[str, links.Probe]:
    snapshot = db.snapshot(await db.current_timestamp(), cache=False)
    return {"PD": db.current_timestamp, "the store": lambda: snapshot.get(prefix)}


@contextlib.asynccontextmanager
async def postgres_shops(store: Store, rows: Rows, given: argparse.Namespace) -> AsyncIterator[dict[str, Shop]]:
    """Start and load PostgreSQL, and yield its shop by its title. Raises Unavailable."""
    if importlib.util.find_spec("psycopg") is None:
        raise Unavailable("--postgres needs psycopg: pip install 'psycopg[binary]'")
    # The imports are here because only this comparison needs psycopg.
    from shop.on_postgres import PostgresShop
    from shop.sessions import sessions

    workers = max(given.workers)
    # PostgreSQL would scan the small tables, and a serializable scan conflicts with every write to its table.
    settings = ["enable_seqscan=off", "jit=off", f"max_connections={workers + _SPARE_CONNECTIONS}"]
    if store.is_simulated:
        settings.append("fsync=off")
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(beside_sql.postgres(*settings))
        link = None if store.link is None else stack.enter_context(links.to_port(port))
        address = f"127.0.0.1:{port}" if link is None else link.address
        async with sessions(store, f"postgresql://bench@{address}/postgres", workers) as opened:
            shop = PostgresShop(store.rt, opened)
            await shop.load(rows)
            if link is not None:
                await link.delay(given.delay_ms / 1e3, {"PostgreSQL": lambda: opened[0].execute("SELECT 1")})
            yield {"PostgreSQL, SERIALIZABLE": shop}


def _attempts(tallies: Iterable[Tally]) -> str:
    calls = attempts = 0
    for tally in tallies:
        calls += tally.calls
        attempts += tally.attempts
    return f"{attempts / calls:.2f}" if calls else "-"


def _cells(race: Race, store: Store) -> list[str]:
    by_kind = " / ".join(_attempts([tally]) for tally in race.tallies.values())
    attempts = _attempts(race.tallies.values())
    times = [duration(pick(race.latencies)) for pick in (statistics.median, harness.p99, max)]
    # In the simulation, the server runs in this process too.
    cpu = "-" if store.is_simulated else duration(race.cpu_s / len(race.latencies))
    return [f"{race.commits_a_second:,.0f}", attempts, by_kind, *times, cpu, str(race.gave_up)]


async def compare(store: Store, given: argparse.Namespace) -> list[str]:
    """Print the table. Return the faults of the first row that has any, since all later rows would inherit them."""
    rows = population(Size(max(given.warehouses), given.items), random.Random(given.seed))
    async with contextlib.AsyncExitStack() as stack:
        sql_shops = {}
        if given.postgres:
            sql_shops = await stack.enter_async_context(postgres_shops(store, rows, given))
        shops = await stack.enter_async_context(pytikv_shops(store, rows, given)) | sql_shops

        kinds = " / ".join(kind.__name__ for kind in MIX)
        times = ("median", "P99", "longest call", "client CPU")
        print_head("warehouses", "workers", "commits a second", "attempts", kinds, *times, "gave up")
        for warehouses, workers, (title, shop) in itertools.product(given.warehouses, given.workers, shops.items()):
            before = Totals.of(await shop.rows())
            # Every shop gets the same calls.
            terminal = Terminal(Size(warehouses, given.items), random.Random(f"{given.seed}/{warehouses}/{workers}"))
            race = Race(store.rt, shop, terminal, given.seconds)
            await race.run(workers)
            print_row([title, str(warehouses), str(workers), *_cells(race, store)])
            if faults := faults_of(before, race.added, await shop.rows()):
                return faults
    return []


def _arguments(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    stores.add_arguments(parser)
    parser.add_argument("--warehouses", nargs="+", type=stores.count, default=[1, 4])
    parser.add_argument("--workers", nargs="+", type=stores.count, default=[1, 32])
    parser.add_argument(
        "--isolation",
        nargs="+",
        choices=ISOLATIONS,
        default=["serializable"],
        help="of pytikv; `pessimistic` is serializable with locks",
    )
    parser.add_argument("--seconds", type=float, help="of each row; default: 10, or 2 in the simulation")
    parser.add_argument("--items", type=stores.count, default=5000, help="in the catalog of the shop")
    parser.add_argument("--postgres", action="store_true", help="run the same calls on a new PostgreSQL")
    parser.add_argument(
        "--delay-ms",
        type=float,
        help="add this to each round trip to PD, the store and PostgreSQL, with proxies; without a folder, it starts "
        "a local cluster of pytikv's own servers",
    )
    given = parser.parse_args(arguments)
    if given.seconds is None:
        given.seconds = _VIRTUAL_SECONDS if given.simulate else _REAL_SECONDS
    if not 0 < given.seconds < math.inf:
        parser.error("--seconds must be a positive number")
    if given.delay_ms is not None:
        if not 0 <= given.delay_ms <= _LONGEST_DELAY_MS:
            parser.error(f"--delay-ms must be between 0 and {_LONGEST_DELAY_MS}")
        if given.simulate or "://" in (given.target or ""):
            parser.error("--delay-ms needs servers that this program starts, so it takes no URL and no --simulate")
    return given


def main(arguments: list[str] | None = None) -> None:
    given = _arguments(arguments)
    if faults := stores.run(lambda store: compare(store, given), given, has_proxies=given.delay_ms is not None):
        raise SystemExit("\n".join(f"error: {fault}" for fault in faults))
    print("\nThe twelve conditions held, and the totals match the commits.")


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
