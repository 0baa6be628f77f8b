"""Guests who all need the same rule checked, at once, beside one worker who serves them one after another.

    python benchmarks/crowd.py --simulate                     # virtual time, 1 ms a round trip
    python benchmarks/crowd.py                                # starts `pytikv serve`
    python benchmarks/crowd.py ~/.tiup --threads              # starts one real PD and TiKV
    python benchmarks/crowd.py tikv://127.0.0.1:2379          # a cluster for tests; deletes its keys afterwards
    python benchmarks/crowd.py --guests 1000 --places 100     # most guests come too late

With the rule `seats`, a guest counts the seats of a flight and books one, as in the README. With `quota`, a guest sums
the sizes of an owner's files, by an index, and adds a file. Each guest calls `run` once. A guest is served if the call
returns, with or without a place, and fails if it gives up. Several clients share this process, but nothing else.

The exit code is 1 if the stored rows break the rule, or differ from what the guests were told.
"""

import argparse
import contextlib
import dataclasses
import functools
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import stores
from harness import Unavailable
from on_tikv import print_head, print_row
from stores import Store

import pytikv
from pytikv import AsyncTransaction, AsyncTransactionClient, Transaction
from pytikv.model import Table

_FILE_SIZE = 10
_WARM_UP = "warm-up"
_THREADS_START_S = 120.0


@dataclasses.dataclass
class Seat:
    flight: str
    guest: int


@dataclasses.dataclass
class File:
    name: str
    owner: str
    guest: int
    size: int


class Seats:
    """A flight has so many seats. The group of guests is its name."""

    def __init__(self, prefix: bytes, places: int) -> None:
        self._seats = Table("seat", Seat, key=("flight", "guest"), prefix=prefix)
        self._places = places

    async def book(self, txn: AsyncTransaction, flight: str, guest: int) -> bool:
        if await self._seats.select(flight=flight).count(txn) >= self._places:
            return False
        await self._seats.insert(txn, Seat(flight, guest))
        return True

    def book_blocking(self, txn: Transaction, flight: str, guest: int) -> bool:
        if self._seats.select(flight=flight).count(txn) >= self._places:
            return False
        self._seats.insert(txn, Seat(flight, guest))
        return True

    async def stored_guests(self, db: AsyncTransactionClient, flight: str) -> list[int]:
        return await self._seats.select(flight=flight).values("guest").all(db)


class Quota:
    """The files of an owner may take so much space. The group of guests is the owner."""

    def __init__(self, prefix: bytes, places: int) -> None:
        self._files = Table("file", File, key="name", index=["owner"], prefix=prefix)
        self._quota = places * _FILE_SIZE

    async def book(self, txn: AsyncTransaction, owner: str, guest: int) -> bool:
        sizes = await self._files.select(owner=owner).values("size").all(txn)
        if sum(sizes) + _FILE_SIZE > self._quota:
            return False
        await self._files.insert(txn, File(f"{owner}/{guest}", owner, guest, _FILE_SIZE))
        return True

    def book_blocking(self, txn: Transaction, owner: str, guest: int) -> bool:
        sizes = self._files.select(owner=owner).values("size").all(txn)
        if sum(sizes) + _FILE_SIZE > self._quota:
            return False
        self._files.insert(txn, File(f"{owner}/{guest}", owner, guest, _FILE_SIZE))
        return True

    async def stored_guests(self, db: AsyncTransactionClient, owner: str) -> list[int]:
        return await self._files.select(owner=owner).values("guest").all(db)


RULES = {"seats": Seats, "quota": Quota}


@dataclasses.dataclass
class Guest:
    """One call of `run`, and how it ended."""

    rule: Seats | Quota
    group: str
    number: int
    attempts: int = 0
    has_place: bool = False
    has_failed: bool = False

    async def visit(self, db: AsyncTransactionClient) -> None:
        async def attempt(txn: AsyncTransaction) -> bool:
            self.attempts += 1
            return await self.rule.book(txn, self.group, self.number)

        with self._noting_failure():
            self.has_place = await db.run(attempt)

    def visit_blocking(self, db: pytikv.TransactionClient) -> None:
        def attempt(txn: Transaction) -> bool:
            self.attempts += 1
            return self.rule.book_blocking(txn, self.group, self.number)

        with self._noting_failure():
            self.has_place = db.run(attempt)

    @contextlib.contextmanager
    def _noting_failure(self) -> Iterator[None]:
        try:
            yield
        except pytikv.TikvError as error:
            # After an unknown outcome, the stored rows could not be checked.
            if error.outcome is not pytikv.Outcome.NOT_APPLIED:
                raise
            self.has_failed = True


class Case(NamedTuple):
    """How the guests arrive."""

    clients: int
    is_at_once: bool

    @property
    def title(self) -> str:
        if not self.is_at_once:
            return "one worker"
        return "at once, one client" if self.clients == 1 else f"at once, {self.clients} clients"


def _warm_up_guest(like: Guest, client: int) -> Guest:
    """Return a guest of another group. It pays for a client's first use of the table, which is not timed."""
    return Guest(like.rule, f"{_WARM_UP} {client} {like.group}", client)


async def with_tasks(store: Store, guests: list[Guest], case: Case) -> float:
    """Serve the guests with asyncio clients, and return the seconds."""
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(await store.connect()) for _ in range(case.clients)]
        for number, db in enumerate(clients):
            await _warm_up_guest(guests[0], number).visit(db)
        began = store.rt.now()
        if case.is_at_once:
            await store.rt.gather(*map(Guest.visit, guests, itertools.cycle(clients)))
        else:
            for guest in guests:
                await guest.visit(clients[0])
        return store.rt.now() - began


def with_threads(url: str, guests: list[Guest], case: Case) -> float:
    """Serve the guests with blocking clients, and return the seconds."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(pytikv.TransactionClient.connect(url)) for _ in range(case.clients)]
        for number, db in enumerate(clients):
            _warm_up_guest(guests[0], number).visit_blocking(db)
        if case.is_at_once:
            return _in_a_thread_each(guests, clients)
        began = time.monotonic()
        for guest in guests:
            guest.visit_blocking(clients[0])
        return time.monotonic() - began


def _in_a_thread_each(guests: list[Guest], clients: list[pytikv.TransactionClient]) -> float:
    # Without the barrier, the first guests would be done before the last thread has started.
    start = threading.Barrier(len(guests) + 1, timeout=_THREADS_START_S)

    def visit(guest: Guest, db: pytikv.TransactionClient) -> None:
        start.wait()
        guest.visit_blocking(db)

    with ThreadPoolExecutor(len(guests)) as pool:
        visits = pool.map(visit, guests, itertools.cycle(clients))
        start.wait()
        began = time.monotonic()
        list(visits)
        return time.monotonic() - began


def fault_of(guests: list[Guest], stored: list[int], places: int) -> str | None:
    """Tell what is wrong with the stored rows, if anything."""
    if len(stored) > places:
        return f"{len(stored)} guests have one of {places} places"
    if sorted(stored) != [guest.number for guest in guests if guest.has_place]:
        return "the stored guests are not those who were given a place"
    if len(stored) < places and any(not guest.has_place and not guest.has_failed for guest in guests):
        return "a guest was turned away although places are free"
    return None


async def measure(store: Store, prefix: bytes, name: str, crowd: int, given: argparse.Namespace) -> list[str]:
    """Print the rows of one rule and one size of the crowd, and return the faults."""
    places = given.places or crowd
    rule = RULES[name](prefix, places)
    cases = [Case(1, is_at_once=False), *(Case(clients, is_at_once=True) for clients in given.clients)]
    rates, faults = [], []
    for number, case in enumerate(cases):
        group = f"{crowd}-{number}"
        guests = [Guest(rule, group, guest) for guest in range(crowd)]
        if given.threads:
            seconds = await store.rt.run_blocking(with_threads, store.url, guests, case)
        else:
            seconds = await with_tasks(store, guests, case)

        failed = sum(guest.has_failed for guest in guests)
        attempts = sum(guest.attempts for guest in guests) / crowd
        rates.append((crowd - failed) / seconds)
        share = f"{100 * rates[-1] / rates[0]:.0f} %" if rates[0] else "-"
        title = f"{name}, {crowd:,} guests for {places:,} places, {case.title}"
        print_row([title, f"{seconds:.2f}", f"{rates[-1]:,.0f}", share, f"{attempts:.2f}", str(failed)])

        async with await store.connect() as db:
            stored = await rule.stored_guests(db, group)
        if fault := fault_of(guests, stored, places):
            faults.append(f"{title}: {fault}")
    return faults


async def compare(store: Store, given: argparse.Namespace) -> list[str]:
    """Print the table, and return the faults."""
    print_head("seconds", "served a second", "of one worker's rate", "attempts", "failed")
    faults = []
    async with store.new_prefix() as prefix:
        # A repeated argument would find the rows of its first run.
        for name, crowd in dict.fromkeys(itertools.product(given.rules, given.guests)):
            faults += await measure(store, prefix, name, crowd, given)
    return faults


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    stores.add_arguments(parser)
    parser.add_argument("--rules", nargs="+", choices=RULES, default=list(RULES))
    parser.add_argument("--guests", nargs="+", type=stores.count, default=[128])
    parser.add_argument("--places", type=stores.count, help="default: one for each guest")
    parser.add_argument("--clients", nargs="+", type=stores.count, default=[1, 4], help="that the guests share")
    parser.add_argument("--threads", action="store_true", help="a thread for each guest, instead of a task")
    given = parser.parse_args(arguments)
    if given.threads and given.simulate:
        parser.error("the simulation has no threads")
    if faults := stores.run(functools.partial(compare, given=given), given):
        raise SystemExit("\n".join(f"error: {fault}" for fault in faults))
    print("\nThe rules held.")


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
