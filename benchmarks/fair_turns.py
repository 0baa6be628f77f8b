"""Whether every call gets its turn: a sale in two processes, three writers of a row, and many bookings at once.

    python benchmarks/fair_turns.py sale                # starts `pytikv serve`
    python benchmarks/fair_turns.py sale ~/.tiup        # starts one real PD and TiKV
    python benchmarks/fair_turns.py row tikv://127.0.0.1:2379
    python benchmarks/fair_turns.py bookings --runs 300

In the *sale*, each process has three buyers of one item, and the second has 30 ms more on each request to a store. The
exit code is 1 if a buyer has waited more than 5 s. In *row*, two processes increment one row with `run` in four tasks
each, and a third does so in its own loop around `begin`. The exit code is 1 if a writer has waited more than 5 s. In a
run of *bookings*, all guests want a seat on one flight at once. The exit code is 1 if a call has failed, and its
traceback is printed. All three also check the stored rows.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import multiprocessing
import random
import statistics
import time
import traceback
import uuid
from concurrent.futures import ProcessPoolExecutor
from threading import Barrier

import harness
import stores
from on_tikv import print_head, print_row

import pytikv
from pytikv.model import Table
from pytikv.model.patterns import GroupCommit

_START_S = 120.0
_BUYERS = 3
_LAGS_S = (0.0, 0.03)
_LONGEST_WAIT_S = 5.0
_WRITERS = (("run", 4), ("run", 4), ("begin", 1))
"""How each process writes the row, and in how many tasks."""


async def buy(txn: pytikv.AsyncTransaction, item: bytes) -> None:
    sold = int(await txn.get(item) or 0)
    await txn.batch_put({item: b"%d" % (sold + 1), item + b"/order/%d" % sold: b""})


async def _sell(url: str, item: bytes, way: str, lag_s: float, seconds: float) -> list[float]:
    async def delay(rpc: pytikv.RpcInfo, proceed: pytikv.Proceed) -> bytes:
        await asyncio.sleep(lag_s / 2)
        response = await proceed(rpc)
        await asyncio.sleep(lag_s / 2)
        return response

    async def buy_again_and_again() -> list[float]:
        waits: list[float] = []
        while not waits or time.monotonic() < end:
            began = time.monotonic()
            await run(buy, item)
            waits.append(time.monotonic() - began)
            await asyncio.sleep(0.1 * random.random())
        return waits

    async with await pytikv.AsyncTransactionClient.connect(url, interceptors=(delay,)) as db:
        run, end = GroupCommit(db).run if way == "GroupCommit" else db.run, time.monotonic() + seconds
        results = await asyncio.gather(*(buy_again_and_again() for _ in range(_BUYERS)))
    return [wait for waits in results for wait in waits]


def sell(url: str, item: bytes, way: str, lag_s: float, seconds: float) -> list[float]:
    """Return the time of each sale of one process."""
    return asyncio.run(_sell(url, item, way, lag_s, seconds))


def sale(url: str, seconds: float) -> list[str]:
    """Print the share of each process, and return what is wrong."""
    faults = []
    print_head("sales", "share", "median wait, ms", "longest, ms")
    with ProcessPoolExecutor(len(_LAGS_S), multiprocessing.get_context("spawn")) as pool, pytikv.connect(url) as db:
        for way in "run", "GroupCommit":
            item = b"fair turns/%s" % uuid.uuid4().hex.encode()
            selling = [pool.submit(sell, url, item, way, lag_s, seconds) for lag_s in _LAGS_S]
            results = [one.result() for one in selling]
            sold = sum(map(len, results))
            for lag_s, waits in zip(_LAGS_S, results, strict=True):
                times = [f"{1000 * choose(waits):,.0f}" for choose in (statistics.median, max)]
                print_row([f"{way}, {1000 * lag_s:.0f} ms more", f"{len(waits):,}", f"{len(waits) / sold:.0%}", *times])
            if max(map(max, results)) > _LONGEST_WAIT_S:
                faults.append(f"{way}: a buyer has waited more than {_LONGEST_WAIT_S:.0f} s")
            stored = dict(db.snapshot().scan_prefix(item))
            if int(stored[item]) != sold or len(stored) != 1 + sold:
                faults.append(f"{way}: the stored rows do not match {sold} sales")
            db.run(pytikv.Transaction.batch_delete, list(stored))
    return faults


async def increment(txn: pytikv.AsyncTransaction, key: bytes) -> None:
    await txn.put(key, b"%d" % (int(await txn.get(key) or 0) + 1))


async def _increment_with_begin(db: pytikv.AsyncTransactionClient, key: bytes) -> None:
    while True:
        with contextlib.suppress(pytikv.WriteConflict):
            async with db.begin() as txn:
                return await increment(txn, key)


async def _write_row(url: str, key: bytes, way: str, tasks: int, seconds: float, ready: Barrier) -> list[float]:
    async def write_again_and_again() -> list[float]:
        waits: list[float] = []
        while not waits or time.monotonic() < end:
            began = time.monotonic()
            await (db.run(increment, key) if way == "run" else _increment_with_begin(db, key))
            waits.append(time.monotonic() - began)
        return waits

    async with await pytikv.AsyncTransactionClient.connect(url) as db:
        # A process that began early would have the row to itself.
        await asyncio.to_thread(ready.wait, _START_S)
        end = time.monotonic() + seconds
        results = await asyncio.gather(*(write_again_and_again() for _ in range(tasks)))
    return [wait for waits in results for wait in waits]


def write_row(url: str, key: bytes, way: str, tasks: int, seconds: float, ready: Barrier) -> list[float]:
    """Return the time of each increment of one process, including its retries."""
    return asyncio.run(_write_row(url, key, way, tasks, seconds, ready))


def one_row(url: str, seconds: float) -> list[str]:
    """Print the commits and the longest wait of each process, and return what is wrong."""
    key, context = b"fair turns/%s" % uuid.uuid4().hex.encode(), multiprocessing.get_context("spawn")
    with pytikv.connect(url) as db, context.Manager() as manager, ProcessPoolExecutor(len(_WRITERS), context) as pool:
        ready = manager.Barrier(len(_WRITERS))
        writing = [pool.submit(write_row, url, key, way, tasks, seconds, ready) for way, tasks in _WRITERS]
        results = [one.result() for one in writing]
        stored = int(db.snapshot().get(key) or 0)
        db.run(pytikv.Transaction.delete, key)

    faults, commits = [], sum(map(len, results))
    print_head("commits", "share", "median wait, ms", "longest, ms")
    for number, ((way, _), waits) in enumerate(zip(_WRITERS, results, strict=True), 1):
        times = [f"{1000 * choose(waits):,.0f}" for choose in (statistics.median, max)]
        print_row([f"process {number}, {way}", f"{len(waits):,}", f"{len(waits) / commits:.0%}", *times])
        if max(waits) > _LONGEST_WAIT_S:
            faults.append(f"process {number} has waited more than {_LONGEST_WAIT_S:.0f} s")
    if stored != commits:
        faults.append(f"the row is {stored} after {commits} commits")
    return faults


@dataclasses.dataclass
class Seat:
    flight: str
    guest: int


seats = Table("fair_turns_seat", Seat, key=("flight", "guest"))


async def book(txn: pytikv.AsyncTransaction, flight: str, guest: int, places: int) -> None:
    if await seats.select(flight=flight).count(txn) < places:
        await seats.insert(txn, Seat(flight, guest))


async def _book_flight(url: str, guests: int, places: int) -> str:
    """Run all guests in a new client, and return what is wrong."""
    flight = uuid.uuid4().hex
    async with await pytikv.AsyncTransactionClient.connect(url) as db:
        calls = (db.run(book, flight, guest, places) for guest in range(guests))
        failures = [end for end in await asyncio.gather(*calls, return_exceptions=True) if end is not None]
        sold = await seats.select(flight=flight).count(db)
        await seats.select(flight=flight).delete(db)
    if failures:
        return f"{len(failures)} calls have failed. The first:\n{''.join(traceback.format_exception(failures[0]))}"
    return "" if sold == min(guests, places) else f"{sold} seats were sold"


def bookings(url: str, runs: int, guests: int, places: int) -> list[str]:
    """Print the times of the runs, and return what is wrong."""
    faults, seconds = [], []
    for number in range(runs):
        began = time.monotonic()
        if fault := asyncio.run(_book_flight(url, guests, places)):
            faults.append(f"run {number}: {fault}")
        seconds.append(time.monotonic() - began)
    print_head("runs", "failed", "median, s", "longest, s")
    times = [f"{choose(seconds):.2f}" for choose in (statistics.median, max)]
    print_row([f"{guests} guests, {places} seats", str(runs), str(len(faults)), *times])
    return faults


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workload", choices=["sale", "row", "bookings"])
    parser.add_argument("target", nargs="?", help="a folder with pd-server and tikv-server, or a URL")
    parser.add_argument("--seconds", type=float, default=30.0, help="of each sale, and of the writes of the row")
    parser.add_argument("--runs", type=stores.count, default=10, help="of the bookings")
    parser.add_argument("--guests", type=stores.count, default=400)
    parser.add_argument("--seats", type=stores.count, default=3)
    given = parser.parse_args(arguments)
    if given.target == "":
        parser.error("the target must not be empty")
    with stores.started(given.target) as url:
        if given.workload == "sale":
            faults = sale(url, given.seconds)
        elif given.workload == "row":
            faults = one_row(url, given.seconds)
        else:
            faults = bookings(url, given.runs, given.guests, given.seats)
    if faults:
        raise SystemExit("\n".join(f"error: {fault}" for fault in faults))


if __name__ == "__main__":
    try:
        main()
    except (harness.Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
