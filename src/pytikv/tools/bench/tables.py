"""Workloads on tables: read by key, by a unique index or by an index range, insert rows, and book seats.

The table of people has a unique index on `email` and an index on `age`. A range query reads the rows of one age. An
insert writes a row with both entries. A booking takes a seat from a flight and inserts a ticket in one transaction. At
the end, the number of sold seats must equal the number of tickets.

Rows and index entries are loaded as key-value pairs, together with the catalog row that marks the indexes as complete.
"""

import dataclasses
import random
from collections.abc import Callable, Iterator
from typing import Any, Final

from pytikv.errors import ConfigError
from pytikv.model import Table
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.tools.bench.choosers import make_chooser
from pytikv.tools.bench.stores import Codes, Missing, Steps, Store, TxnStore
from pytikv.tools.bench.workloads import Check, Operation, Records, Worker, Workload

KINDS: Final = ("point", "unique", "range", "insert", "booking")
_SEATS: Final = 1 << 40
_ROWS_AN_AGE: Final = 20


@dataclasses.dataclass(slots=True)
class Person:
    id: int
    email: str
    age: int
    note: str


@dataclasses.dataclass(slots=True)
class Flight:
    id: int
    seats: int


@dataclasses.dataclass(slots=True)
class Ticket:
    worker: int
    number: int
    flight: int


@dataclasses.dataclass
class TableWorkload(Workload):
    """One of the `KINDS` of operations, on tables of `records` rows below `prefix`. Raises ConfigError.

    `note_bytes`: size of a person's largest field. `distribution`: how rows are chosen (see `choosers`).
    """

    kind: str
    prefix: bytes
    records: int = 10_000
    note_bytes: int = 100
    distribution: str = "zipfian"
    seed: int = 1

    def __post_init__(self) -> None:
        if self.kind not in KINDS:
            raise ConfigError(f"unknown table workload {self.kind!r}: use one of {', '.join(KINDS)}")
        if self.records < 1 or self.note_bytes < 0:
            raise ConfigError("records must be at least 1, and note_bytes must not be negative")
        # This raises ConfigError for an unknown name.
        make_chooser(self.distribution)
        self.name = f"table-{self.kind}"
        self.numbers = Records(self.records)
        self.ages = max(1, self.records // _ROWS_AN_AGE)
        self.people = Table("person", Person, key="id", unique=["email"], index=["age"], prefix=self.prefix)
        self.flights = Table("flight", Flight, key="id", prefix=self.prefix)
        self.tickets = Table("ticket", Ticket, key=("worker", "number"), index=["flight"], prefix=self.prefix)
        self._note = "n" * self.note_bytes
        self.operations = (self.kind,)
        self.options = {name: getattr(self, name) for name in ("records", "note_bytes", "distribution", "seed")}

    def person(self, number: int) -> Person:
        return Person(number, f"person-{number}@example.org", number % self.ages, self._note)

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        if self.kind == "booking":
            yield _complete(self.tickets)
            for number in range(self.records):
                yield from self.flights.rows.new_row(Flight(number, _SEATS)).puts.items()
            return
        yield _complete(self.people)
        for number in range(self.records):
            yield from self.people.rows.new_row(self.person(number)).puts.items()

    def worker(self, number: int, store: Store) -> Worker:
        """Raises ConfigError for the raw API."""
        if not isinstance(store, TxnStore):
            raise ConfigError("tables need transactions: use the API txn")
        return _TableWorker(self, number, store).next

    def check(self, store: Store) -> Steps[Check | None]:
        """Compares sold seats with tickets."""
        if self.kind != "booking" or not isinstance(store, TxnStore):
            return None
        snapshot = store.snapshot()
        flights = yield store.collect(self.flights.select().iter(snapshot))
        tickets = yield store.collect(self.tickets.select().iter(snapshot))
        gone = sum(_SEATS - flight.seats for flight in flights)
        is_sound = gone == len(tickets)
        agree = "agree" if is_sound else "DO NOT AGREE"
        return Check(is_sound, f"seats and tickets {agree}: {gone} seats sold, {len(tickets)} tickets")


def _complete(table: Table[Any]) -> tuple[bytes, bytes]:
    return table.rows.catalog.key, CatalogRow(dict.fromkeys(table.schema.indexes, READY), {}).encode()


class _TableWorker:
    """The operations of one thread or task. Each of the `KINDS` has a method of its name."""

    def __init__(self, workload: TableWorkload, number: int, store: TxnStore) -> None:
        self._workload = workload
        self._number = number
        self._store = store
        self._rng = random.Random(f"{workload.seed}/{number}")
        self._chooser = make_chooser(workload.distribution)
        self._booked = 0
        self._make: Callable[[], Steps[Codes]] = getattr(self, f"_{workload.kind}")

    def next(self) -> Operation:
        return self._workload.kind, self._make()

    def _choose(self) -> int:
        return self._chooser.choose(self._rng, self._workload.numbers.count)

    def _point(self) -> Steps[Codes]:
        if (yield self._workload.people.get(self._store.snapshot(), self._choose())) is None:
            raise Missing
        return ()

    def _unique(self) -> Steps[Codes]:
        email = f"person-{self._choose()}@example.org"
        if (yield self._workload.people.by(self._store.snapshot(), email=email)) is None:
            raise Missing
        return ()

    def _range(self) -> Steps[Codes]:
        age = self._choose() % self._workload.ages
        found = yield self._store.collect(self._workload.people.select(age=age).iter(self._store.snapshot()))
        if not found:
            raise Missing
        return ()

    def _insert(self) -> Steps[Codes]:
        numbers = self._workload.numbers
        number = numbers.begin()
        record = self._workload.person(number)

        def body(txn: Any) -> Steps[None]:
            yield self._workload.people.insert(txn, record)

        failed = yield from self._store.transact(body)
        numbers.acknowledge(number)
        return failed

    def _booking(self) -> Steps[Codes]:
        flights, tickets = self._workload.flights, self._workload.tickets
        key = self._choose()
        self._booked += 1
        ticket = Ticket(self._number, self._booked, key)

        def body(txn: Any) -> Steps[None]:
            get = flights.get_for_update if self._store.pessimistic else flights.get
            flight = yield get(txn, key)
            if flight is None:
                raise Missing
            yield flights.put(txn, dataclasses.replace(flight, seats=flight.seats - 1))
            yield tickets.insert(txn, ticket)

        return (yield from self._store.transact(body))
