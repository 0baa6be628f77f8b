"""Run the demo: load the tables, run queries, read everything back, put rules to the test, and sell seats.

All results are compared with the source, and differences are reported. Counting by index shows whether the indexes are
complete. The rows stay in the store under `pytikv-demo/`. Flights that the queries insert are deleted again.
"""

import contextlib
import dataclasses
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from typing import Any, Final, Protocol

from pytikv import IncompleteWrite, Transaction, TransactionClient
from pytikv.introspection.collector import fewer_collections
from pytikv.model import RowError, Table, UniqueViolation, bulk
from pytikv.tools.demo import dataset
from pytikv.tools.demo.queries import Answers, Example, Questions, Source, examples
from pytikv.tools.demo.seats import SEATS, Sale, SaleReport, plan_sales, sell
from pytikv.tools.demo.tables import PREFIX, TABLES, airports, flights

_STEP = 1024
_FLIGHTS_ON_SALE = 8


@dataclasses.dataclass(frozen=True, slots=True)
class DemoPlan:
    """How much to do.

    Attributes:
        rows: Maximum number of rows in each table.
        days: Number of days of flights, from January 1. None: all.
        questions: How often cheap queries run, at most once per flight.
        buyers: Number of concurrent buyers of seats. 0: no sale.
        seats: Approximate number of seats in each sale.
        compare: Whether to repeat the sale with each strategy and at each level of contention.
        jobs: Number of transactions at once while loading.
        seed: Seed for random choices.
    """

    rows: int | None = None
    days: int | None = 90
    questions: int = 1_000
    buyers: int = 32
    seats: int = SEATS
    jobs: int = 4
    seed: int = 2013
    compare: bool = False


class Listener(Protocol):
    def stage(self, name: str, total: int | None) -> None:
        """Begin a stage with `total` steps, if known."""

    def step(self, done: int) -> None:
        """Report the number of finished steps."""

    def answered(self, report: DemoReport) -> None:
        """Report the results of all queries. The rules and the sale of seats follow."""


@dataclasses.dataclass(slots=True)
class DemoReport:
    rows: dict[str, int] = dataclasses.field(default_factory=dict)
    load_seconds: float = 0.0
    examples: list[Example] = dataclasses.field(default_factory=list)
    answers: Answers = dataclasses.field(default_factory=Answers)
    flights_by_carrier: Counter[str] = dataclasses.field(default_factory=Counter)
    scan_rows_per_second: float = 0.0
    rules: dict[str, str] = dataclasses.field(default_factory=dict)
    sales: list[SaleReport] = dataclasses.field(default_factory=list)
    seconds: float = 0.0

    @property
    def ok(self) -> bool:
        """Whether all results match the source and the books of the sales are correct."""
        return not self.answers.mismatches and all(sale.ok for sale in self.sales)

    @property
    def load_rows_per_second(self) -> float:
        """Loaded rows per second, with their index entries."""
        return sum(self.rows.values()) / self.load_seconds if self.load_seconds else 0.0


class Demo:
    def __init__(self, db: TransactionClient, plan: DemoPlan, listener: Listener) -> None:
        self._db = db
        self._plan = plan
        self._listener = listener
        self._random = random.Random(plan.seed)
        self.report = DemoReport()

    def run(self) -> DemoReport:
        """Run everything. Errors of the store are raised, differences are in the report."""
        started = time.perf_counter()
        self._clear()
        source = Source(self._load(dataset.AIRPORTS), self._load(dataset.FLIGHTS))
        if self._plan.questions:
            self.report.examples += examples(self._db.snapshot(), source)
            stage, step = self._listener.stage, self._listener.step
            asked = Questions(self._db, source, self.report.answers, self._random, stage, step)
            asked.ask(min(self._plan.questions, len(source.flights)))
        self._read_everything(source)
        self._count_in_indexes(source)
        self._listener.answered(self.report)
        self._listener.stage("test the rules", None)
        self.report.rules = show_rules(self._db, self.report.answers)
        self._sell_seats(source)
        self.report.seconds = time.perf_counter() - started
        return self.report

    # --- loading ------------------------------------------------------------------------------------------------------

    def _clear(self) -> None:
        """Delete the rows of an earlier run, which may have loaded more data."""
        self._listener.stage("clear the tables", None)
        # Seats refer to offers, so they must go first.
        for table in reversed(TABLES):
            clear(self._db, table, self._listener.step)

    def _load[R](self, data: dataset.DataSet[R]) -> list[R]:
        self._listener.stage(f"read {data.name}", None)
        records = list(islice(dataset.read(data, self._plan.days), self._plan.rows))
        self._listener.stage(f"load {data.name}", len(records))
        started = time.perf_counter()
        self.report.rows[data.name] = load(
            self._db, data.table, records, jobs=self._plan.jobs, step=self._listener.step
        )
        self.report.load_seconds += time.perf_counter() - started
        return records

    # --- comparing ----------------------------------------------------------------------------------------------------

    def _read_everything(self, source: Source) -> None:
        started = time.perf_counter()
        snapshot = self._db.snapshot()
        self._compare("airports", airports, airports.select().order_by("icao").iter(snapshot), source.airports)
        self._compare("flights", flights, flights.select().order_by("day").iter(snapshot), source.flights)
        rows = len(source.airports) + len(source.flights)
        self.report.scan_rows_per_second = rows / (time.perf_counter() - started)

    def _compare[R](self, name: str, table: Table[R], found: Iterable[R], expected: list[R]) -> None:
        """Compare all rows of a table with the source, in order."""
        self._listener.stage(f"read {name} back", len(expected))
        answers = self.report.answers
        rows = iter(found)
        for number, record in enumerate(expected):
            if number % _STEP == 0:
                self._listener.step(number)
            row = next(rows, None)
            answers.compared += 1
            if row == record:
                continue
            answers.mismatches.append(f"{name}: {row}, not {record}")
            if row is None or table.rows.encoded_of(row) != table.rows.encoded_of(record):
                # A row is missing or extra, so all later rows would differ too.
                return
        answers.mismatches += [f"{name}: {row} is not in the source" for row in rows]

    def _count_in_indexes(self, source: Source) -> None:
        """Count rows by index and compare with the source, to find missing and extra entries."""
        expected = Counter(flight.carrier for flight in source.flights)
        snapshot = self._db.snapshot()
        self._listener.stage("count by index", len(expected))
        for number, carrier in enumerate(expected):
            found = flights.select(carrier=carrier).count(snapshot)
            self.report.flights_by_carrier[carrier] = found
            self.report.answers.compare(f"flights of {carrier} in the index", found, expected[carrier])
            self._listener.step(number)
        for index in ("country", "iata"):
            found = airports.select().using(index).count(snapshot)
            self.report.answers.compare(f"airports in the index by {index}", found, len(source.airports))

    # --- transactions -------------------------------------------------------------------------------------------------

    def _sell_seats(self, source: Source) -> None:
        """Sell seats on the last flights: once, or with every strategy at every level of contention."""
        buyers = self._plan.buyers
        names = [f"{flight.carrier}{flight.number} {flight.day} {flight.origin}" for flight in source.flights[-buyers:]]
        if not names or not buyers:
            return
        if self._plan.compare:
            sales = plan_sales(names, buyers, self._plan.seats)
        else:
            wanted = names[:_FLIGHTS_ON_SALE]
            sales = [Sale(wanted, "optimistic", buyers, max(1, self._plan.seats // len(wanted)))]
        self._listener.stage("sell seats", len(sales))
        for number, sale in enumerate(sales, 1):
            self.report.sales.append(sell(self._db, sale))
            self._listener.step(number)


# --- loading ----------------------------------------------------------------------------------------------------------
# Load the demo's tables, and delete the rows of an earlier run.

_ROWS_A_TRANSACTION: Final = 2048


def clear(db: TransactionClient, table: Table[Any], step: Callable[[int], None]) -> None:
    """Delete all rows of a table with their index entries. `step` is called with the number of rows so far."""
    table.truncate(db, batch=_ROWS_A_TRANSACTION, on_progress=lambda progress: step(progress.rows))


def load[R](
    db: TransactionClient, table: Table[R], records: Iterable[R], *, jobs: int, step: Callable[[int], None]
) -> int:
    """Write records in bulk, `jobs` transactions at once; return how many were written.

    `step` is called with the number of records so far. Raises the error of the store, or RowError if the table refuses
    a record, which means that the data is not as expected.
    """
    try:
        with fewer_collections():
            report = bulk.load(db, table, records, concurrency=jobs, on_progress=lambda report: step(report.rows))
    except IncompleteWrite as incomplete:
        # The cause says more, and decides the command's exit code.
        report = incomplete.result
    if report.error is not None:
        raise report.error
    for refused in report.errors:
        raise RowError(f"row {refused.line} of table {table.name!r} was refused: {refused.reason}", table=table.name)
    return report.rows


# --- rules ------------------------------------------------------------------------------------------------------------
# Show that rules hold under concurrency, and that two releases of a program can share a table.
#
# Each scene returns what happened as text, and compares it with what must happen.

_GUESTS: Final = 8
_SEATS: Final = 3
_MEETING_S: Final = 5.0


@dataclasses.dataclass
class Booking:
    flight: str
    guest: int


@dataclasses.dataclass
class Guest:
    id: int
    email: str
    city: str


@dataclasses.dataclass
class GuestWithMiles(Guest):
    """The class of the next release."""

    miles: int = 0


bookings = Table("booking", Booking, key=("flight", "guest"), prefix=PREFIX)
old_guests = Table("guest", Guest, key="id", unique=["email"], prefix=PREFIX)
new_guests = Table("guest", GuestWithMiles, key="id", unique=["email"], prefix=PREFIX)


def show_rules(db: TransactionClient, answers: Answers) -> dict[str, str]:
    """Play all scenes on empty tables. Return the outcome of each by its title."""
    bookings.truncate(db)
    old_guests.truncate(db)
    return {
        f"{_GUESTS} guests count the bookings at the same moment, and each sees a free seat": _book(db, answers),
        f"{_GUESTS} guests register with the same email at once": _register(db, answers),
        "A new release adds the field miles, while the old release still writes the row": _deploy(db, answers),
    }


def _book(db: TransactionClient, answers: Answers) -> str:
    all_have_counted = threading.Barrier(_GUESTS)
    attempts: list[int] = []

    def book(txn: Transaction, guest: int) -> None:
        sold = bookings.select(flight="UA15").count(txn)
        if guest not in attempts:
            # Without this meeting, each guest could be done before the next thread starts.
            with contextlib.suppress(threading.BrokenBarrierError):
                all_have_counted.wait(_MEETING_S)
        attempts.append(guest)
        if sold < _SEATS:
            bookings.insert(txn, Booking("UA15", guest))

    with ThreadPoolExecutor(_GUESTS) as pool:
        list(pool.map(lambda guest: db.run(book, guest), range(_GUESTS)))
    sold = bookings.select(flight="UA15").count(db)
    answers.compare(f"{sold} bookings for {_SEATS} seats", sold, _SEATS)
    return f"{sold} of {_SEATS} seats sold, after {len(attempts) - _GUESTS} automatic retries"


def _register(db: TransactionClient, answers: Answers) -> str:
    def register(guest: int) -> bool:
        try:
            old_guests.insert(db, Guest(guest, "bob@example.org", "Rome"))
        except UniqueViolation:
            return False
        return True

    with ThreadPoolExecutor(_GUESTS) as pool:
        accepted = sum(pool.map(register, range(_GUESTS)))
    answers.compare(f"{accepted} guests with one email", accepted, 1)
    return f"{accepted} accepted, {_GUESTS - accepted} refused with UniqueViolation"


def _deploy(db: TransactionClient, answers: Answers) -> str:
    ada = Guest(_GUESTS, "ada@example.org", "Oslo")
    old_guests.insert(db, ada)
    new_guests.update(db, ada.id, miles=1400)
    old_guests.put(db, dataclasses.replace(ada, city="Bergen"))
    found = new_guests.get(db, ada.id)
    answers.compare(f"the row of two releases, {found}", found, GuestWithMiles(ada.id, ada.email, "Bergen", 1400))
    return f"the new one sets the miles, the old one the city: {found}"
