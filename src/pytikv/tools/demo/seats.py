"""Sell seats to many concurrent buyers, and check the books afterwards.

Each buyer is a thread with a purse that wants one of the flights. Buyers are distributed evenly, so `buyers / flights`
of them want the same row. To book a seat, a transaction reads the flight's offer for update, waits for `think_s`,
inserts a row for the next free seat, moves the fare from the purse to the offer, and writes the offer back. All
`STRATEGIES` use the same function: *optimistic* transactions detect conflicts on commit and start again, *pessimistic*
transactions wait for the offer's lock, and *grouped* bookings of one flight share a commit (`GroupCommit`).

Buyers continue until their flight is sold out. Audits during and after the sale read everything in one snapshot and
check that no seat has two owners, that sold and free seats add up, that purses match the seats of their buyers, and
that no money was lost or created.

A buyer abandons a booking after `Sale.attempts` attempts (grouped: after the client's timeout), and stops after
`Sale.limit_s`.
"""

import contextlib
import dataclasses
import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from pytikv import Snapshot, Transaction, TransactionClient
from pytikv.errors import TikvError
from pytikv.model.patterns import GroupCommit
from pytikv.tools.demo import tables
from pytikv.tools.demo.latency import Latencies
from pytikv.tools.demo.tables import Offer, Purse, Seat

STRATEGIES: Final = ("optimistic", "pessimistic", "grouped")
FARE: Final = 120
PURSE: Final = 1_000_000
_AUDITS: Final = 5


@dataclasses.dataclass(frozen=True, slots=True)
class Sale:
    """The settings of a sale. `seats` is per flight, `think_s` the pause within a transaction."""

    flights: Sequence[str]
    strategy: str
    buyers: int = 32
    seats: int = 40
    attempts: int = 100
    think_s: float = 0.002
    limit_s: float = 5.0

    @property
    def buyers_a_flight(self) -> int:
        """The number of buyers who want the same row."""
        return -(-self.buyers // len(self.flights))


@dataclasses.dataclass(slots=True)
class SaleReport:
    """The result of a sale. `problems` must be empty."""

    strategy: str
    buyers: int
    buyers_a_flight: int
    seats: int
    latencies: Latencies = dataclasses.field(default_factory=Latencies)
    retries: int = 0
    """Number of transactions that were retried after a conflict."""
    sold: int = 0
    gave_up: int = 0
    audits: int = 0
    moments: list[tuple[float, bool]] = dataclasses.field(default_factory=list)
    """When each booking ended, in seconds since the sale began, and whether it succeeded."""
    problems: list[str] = dataclasses.field(default_factory=list)

    @property
    def ok(self) -> bool:
        return not self.problems

    def summary(self) -> dict[str, Any]:
        sale = ("ok", "strategy", "buyers", "buyers_a_flight", "seats")
        result = ("sold", "gave_up", "retries", "audits", "problems")
        return {name: getattr(self, name) for name in sale + result} | self.latencies.summary()


def sell(db: TransactionClient, sale: Sale) -> SaleReport:
    """Run a sale and check the books. Raises TikvError if the store fails."""
    return _Market(db, sale).run()


class _SoldOut(Exception):
    """The flight has no free seat."""


class _Market:
    """One sale. A lock protects the report, which all buyers update."""

    def __init__(self, db: TransactionClient, sale: Sale) -> None:
        self._db = db
        self._sale = sale
        self._lock = threading.Lock()
        self._run = _runner(db, sale)
        self._started = 0.0
        self.report = SaleReport(sale.strategy, sale.buyers, sale.buyers_a_flight, sale.seats * len(sale.flights))

    def run(self) -> SaleReport:
        self._open()
        started = self._started = time.perf_counter()
        end = started + self._sale.limit_s
        with ThreadPoolExecutor(self._sale.buyers, thread_name_prefix="buyer") as pool:
            buyers = [pool.submit(self._buy, number, end) for number in range(self._sale.buyers)]
            while not all(buyer.done() for buyer in buyers) and self.report.audits < _AUDITS:
                self._audit_if_possible()
            for buyer in buyers:
                buyer.result()
        self.report.latencies.elapsed_seconds = time.perf_counter() - started
        self._audit()
        return self.report

    def _open(self) -> None:
        for table in (tables.seats, tables.offers, tables.purses):
            table.truncate(self._db)
        with self._db.begin() as txn:
            tables.offers.put_many(txn, (Offer(flight, self._sale.seats, 0) for flight in self._sale.flights))
            tables.purses.put_many(txn, (Purse(buyer, PURSE) for buyer in range(self._sale.buyers)))

    # --- a buyer ------------------------------------------------------------------------------------------------------

    def _buy(self, number: int, end: float) -> None:
        """Book seats on one flight until it is sold out or the time limit is reached."""
        flight = self._sale.flights[number % len(self._sale.flights)]
        with contextlib.suppress(_SoldOut):
            while time.perf_counter() < end:
                self._book(number, flight)

    def _book(self, buyer: int, flight: str) -> None:
        """Book one seat. Raises _SoldOut."""
        tries = 0

        def attempt(txn: Transaction) -> None:
            nonlocal tries
            tries += 1
            self._take_seat(txn, buyer, flight)

        booked = True
        started = time.perf_counter_ns()
        try:
            self._run(attempt, flight)
        except TikvError as error:
            if not error.retryable:
                raise
            booked = False
        finally:
            took = time.perf_counter_ns() - started
            with self._lock:
                self.report.retries += max(tries - 1, 0)
        with self._lock:
            self.report.moments.append((time.perf_counter() - self._started, booked))
            if booked:
                self.report.sold += 1
                self.report.latencies.add(took)
            else:
                self.report.gave_up += 1

    def _take_seat(self, txn: Transaction, buyer: int, flight: str) -> None:
        offer = tables.offers.get_for_update(txn, flight)
        if offer is None or not offer.left:
            raise _SoldOut
        time.sleep(self._sale.think_s)
        purse = tables.purses.get_for_update(txn, buyer) or Purse(buyer, 0)
        tables.offers.put(txn, Offer(flight, offer.left - 1, offer.earned + FARE))
        tables.seats.insert(txn, Seat(flight, offer.left, buyer))
        tables.purses.put(txn, Purse(buyer, purse.money - FARE))

    # --- the books ----------------------------------------------------------------------------------------------------

    def _audit_if_possible(self) -> None:
        """Audit during the sale. Skip the audit if the store is too busy."""
        try:
            self._audit()
        except TikvError as error:
            if not error.retryable:
                raise

    def _audit(self) -> None:
        problems = audit(self._db.snapshot(), self._sale)
        self.report.audits += 1
        self.report.problems += [problem for problem in problems if problem not in self.report.problems]


def _runner(db: TransactionClient, sale: Sale) -> Callable[[Callable[[Transaction], None], str], object]:
    """Return a function that runs its argument in a transaction with the sale's strategy."""
    if sale.strategy == "grouped":
        group = GroupCommit(db)
        return lambda fn, flight: group.run(fn, key=flight)
    return lambda fn, flight: db.run(fn, attempts=sale.attempts, pessimistic=sale.strategy == "pessimistic")


def audit(snapshot: Snapshot, sale: Sale) -> list[str]:
    """Compare seats, offers and purses in one snapshot. Return the contradictions."""
    problems = []
    sold = tables.seats.select().all(snapshot)
    held = Counter(seat.buyer for seat in sold)
    sold_by_flight = Counter(seat.flight for seat in sold)
    money_in_all = 0
    for offer in tables.offers.select().iter(snapshot):
        taken = sold_by_flight[offer.flight]
        money_in_all += offer.earned
        if taken > sale.seats or taken + offer.left != sale.seats:
            problems.append(f"{offer.flight}: {taken} sold and {offer.left} free seats are not {sale.seats}")
        if offer.earned != taken * FARE:
            problems.append(f"{offer.flight}: earned {offer.earned} with {taken} seats")
    for purse in tables.purses.select().iter(snapshot):
        money_in_all += purse.money
        if purse.money + held[purse.buyer] * FARE != PURSE:
            problems.append(f"buyer {purse.buyer} has {purse.money} and {held[purse.buyer]} seats")
    if money_in_all != PURSE * sale.buyers:
        problems.append("the total amount of money has changed")
    return problems


# --- contention -------------------------------------------------------------------------------------------------------
# Measure the throughput of each transaction strategy, from one flight per buyer to one flight for all buyers.
#
# The number of buyers and seats stays about the same; only the number of flights changes. Without contention,
# pessimistic transactions pay for locks that nobody else needs. If all buyers want the same row, optimistic
# transactions repeat most of their work.

_LEVELS: Final = 4
SEATS: Final = 640


def levels(buyers: int, flights: int) -> list[int]:
    """Return the numbers of flights to sell, from one per buyer (if there are enough) down to one.

    >>> levels(32, 1000)
    [32, 10, 3, 1]
    """
    most = max(1, min(buyers, flights))
    steps = [round(most ** (1 - step / (_LEVELS - 1))) for step in range(_LEVELS)]
    return sorted(set(steps), reverse=True)


def plan_sales(flights: Sequence[str], buyers: int, seats: int) -> list[Sale]:
    """Return a sale for every strategy at every level. `seats`: approximate number per sale."""
    pairs = itertools.product(levels(buyers, len(flights)), STRATEGIES)
    return [Sale(flights[:count], strategy, buyers, max(1, seats // count)) for count, strategy in pairs]


def throughputs(sales: Sequence[SaleReport]) -> tuple[list[str], dict[str, list[float | None]]]:
    """Return the levels as buyers per flight, and the bookings per second of each strategy, for a chart."""
    found = {(sale.strategy, sale.buyers_a_flight): sale.latencies.per_second for sale in sales}
    contention = sorted({sale.buyers_a_flight for sale in sales})
    return list(map(str, contention)), {name: [found.get((name, count)) for count in contention] for name in STRATEGIES}
