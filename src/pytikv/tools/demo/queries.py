"""The queries of the demo. Each kind runs many times with random rows, and every response is checked.

A kind ends after its number of operations or after `STAGE_SECONDS`, so that the demo also ends on a slow store. One
operation is one call: it may return a row, a hundred rows, the rows of a country, or a page.
"""

import dataclasses
import datetime
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from pytikv import Snapshot, TransactionClient
from pytikv.model import Select
from pytikv.tools.demo.latency import Latencies
from pytikv.tools.demo.tables import Airport, Flight, airports, flights

GET_MANY_KEYS: Final = 100
PAGE_ROWS: Final = 25
STAGE_SECONDS: Final = 3.0
COUNTRY_ROWS: Final = 50
_NEW_CARRIER: Final = "ZZ"
_NEW_DAY: Final = datetime.date(2014, 1, 1)
BY_CARRIER: Final = "carrier_day"
COVERED: Final = ("number", "origin", "dest", "departure_delay")

flight_key = attrgetter("day", "carrier", "number", "origin")
_icao = attrgetter("icao")


@dataclasses.dataclass(slots=True)
class Answers:
    """The latencies of the queries, and the responses that differ from the source."""

    operations: dict[str, Latencies] = dataclasses.field(default_factory=dict)
    compared: int = 0
    mismatches: list[str] = dataclasses.field(default_factory=list)

    def compare(self, what: object, found: object, expected: object) -> None:
        """Compare a value. `what` describes the value in the report of a mismatch."""
        self.compared += 1
        if found != expected:
            self.mismatches.append(str(what))

    def compare_all(self, what: object, found: Sequence[object], expected: Sequence[object]) -> None:
        self.compared += len(expected)
        if len(found) != len(expected):
            self.mismatches.append(f"{what}: {len(found)} rows, not {len(expected)}")
        self.mismatches += [f"{what}: {one}" for one, wanted in zip(found, expected, strict=False) if one != wanted]


class Source:
    """The records of the packages, in the order of their tables, with lookups for the expected responses."""

    def __init__(self, airport_rows: Sequence[Airport], flight_rows: Sequence[Flight]) -> None:
        self.airports = sorted(airport_rows, key=_icao)
        self.flights = sorted(flight_rows, key=flight_key)
        self.with_iata = [airport for airport in self.airports if airport.iata is not None]
        self.by_country: dict[str, list[Airport]] = defaultdict(list)
        for airport in self.airports:
            self.by_country[airport.country].append(airport)
        self.by_carrier_and_day: dict[tuple[str, datetime.date], list[Flight]] = defaultdict(list)
        for flight in self.flights:
            self.by_carrier_and_day[flight.carrier, flight.day].append(flight)


@dataclasses.dataclass
class Questions:
    """Runs the queries. `stage` and `step` report the progress."""

    db: TransactionClient
    source: Source
    answers: Answers
    rng: random.Random
    stage: Callable[[str, int | None], None]
    step: Callable[[int], None]

    def ask(self, times: int) -> None:
        """Run cheap queries `times` times, and expensive queries less often."""
        self._get(times)
        self._by_iata(times)
        self._get_many(times // 20)
        self._by_country(times // 10)
        self._pages(times // 4)
        self._counts(times // 10)
        self._inserts(times // 5)

    def _timed(self, name: str, total: int) -> Iterator[tuple[Latencies, Snapshot]]:
        """Yield until the number of operations or the time limit is reached."""
        self.stage(name, total)
        latencies = self.answers.operations[name] = Latencies()
        # The cache is off, so that the store is measured.
        snapshot = self.db.snapshot(cache=False)
        end = time.perf_counter() + STAGE_SECONDS
        while len(latencies) < total:
            yield latencies, snapshot
            if len(latencies) % 64 == 0 or time.perf_counter() > end:
                self.step(len(latencies))
                if time.perf_counter() > end:
                    break

    # --- airports -----------------------------------------------------------------------------------------------------

    def _get(self, times: int) -> None:
        for latencies, snapshot in self._timed("get", times):
            wanted = self.rng.choice(self.source.flights)
            self.answers.compare(wanted, latencies.measure(flights.get, snapshot, flight_key(wanted)), wanted)

    def _by_iata(self, times: int) -> None:
        for latencies, snapshot in self._timed("by_iata", times if self.source.with_iata else 0):
            wanted = self.rng.choice(self.source.with_iata)
            found = latencies.measure(airports.by, snapshot, iata=wanted.iata)
            self.answers.compare(wanted, found, wanted)

    def _by_country(self, times: int) -> None:
        countries = list(self.source.by_country)
        for latencies, snapshot in self._timed("by_country", times):
            country = self.rng.choice(countries)
            found = latencies.measure(airports.select(country=country).limit(COUNTRY_ROWS).all, snapshot)
            self.answers.compare_all(f"country {country}", found, self.source.by_country[country][:COUNTRY_ROWS])

    # --- flights ------------------------------------------------------------------------------------------------------

    def _get_many(self, times: int) -> None:
        size = min(GET_MANY_KEYS, len(self.source.flights))
        for latencies, snapshot in self._timed("get_many", times):
            wanted = self.rng.sample(self.source.flights, size)
            found = latencies.measure(flights.get_many, snapshot, [flight_key(one) for one in wanted])
            self.answers.compare_all("get_many", found, wanted)

    def _carrier_day(self) -> tuple[str, datetime.date]:
        flight = self.rng.choice(self.source.flights)
        return flight.carrier, flight.day

    def _pages(self, times: int) -> None:
        """Read the same pages in three ways. They take turns, so that the load of the machine affects all alike."""
        by_index, covered = Latencies(), Latencies()
        for by_key, snapshot in self._timed("page", times):
            carrier, day = self._carrier_day()
            what, expected = f"{carrier} on {day}", self.source.by_carrier_and_day[carrier, day]
            query = flights.select(carrier=carrier, day=day).limit(PAGE_ROWS)
            self.answers.compare_all(what, list(_pages(by_key, snapshot, query)), expected)
            self.answers.compare_all(what, list(_pages(by_index, snapshot, query.using(BY_CARRIER))), expected)
            found = list(_pages(covered, snapshot, query.using(BY_CARRIER).only(*COVERED)))
            self.answers.compare_all(f"{what}, from the index", found, list(map(_fields, expected)))
        self.answers.operations |= {"page_by_index": by_index, "covered": covered}

    def _counts(self, times: int) -> None:
        for latencies, snapshot in self._timed("count", times):
            carrier, day = self._carrier_day()
            found = latencies.measure(flights.select(carrier=carrier, day=day).count, snapshot)
            self.answers.compare(f"{carrier} on {day}", found, len(self.source.by_carrier_and_day[carrier, day]))

    def _inserts(self, times: int) -> None:
        """Insert flights of a fictitious carrier, each in a transaction, and delete them again."""
        written: list[Flight] = []
        for latencies, _ in self._timed("insert", times):
            like = self.rng.choice(self.source.flights)
            flight = dataclasses.replace(like, carrier=_NEW_CARRIER, day=_NEW_DAY, number=len(written))
            latencies.measure(self._insert, flight)
            written.append(flight)
        inserted = flights.select(carrier=_NEW_CARRIER, day=_NEW_DAY).order_by("number")
        found = inserted.all(self.db)
        self.answers.compare_all("inserted", found, written)
        with self.db.batch() as writer:
            for flight in written:
                writer.delete(flights, flight_key(flight))
        left = inserted.count(self.db)
        self.answers.compare("deleted", left, 0)

    def _insert(self, flight: Flight) -> None:
        with self.db.begin() as txn:
            flights.insert(txn, flight)


def _fields(flight: Flight) -> dict[str, Any]:
    return {field: getattr(flight, field) for field in COVERED}


def _pages(latencies: Latencies, snapshot: Snapshot, query: Select[Any]) -> Iterator[Any]:
    """Yield the rows of a query, page by page."""
    cursor: str | None = None
    while True:
        page = latencies.measure(query.page, snapshot, cursor)
        yield from page.rows
        cursor = page.cursor
        if cursor is None:
            return


# --- examples ---------------------------------------------------------------------------------------------------------
# Example queries on the demo's tables, with their responses as text.
#
# Each query runs once, so its time includes one-time costs. `queries` has the measurements.

_AIRPORT: Final = "JFK"
_SHOWN: Final = 3


class Example(NamedTuple):
    question: str
    answer: str
    seconds: float

    def record(self) -> dict[str, Any]:
        return {"question": self.question, "answer": self.answer, "ms": round(self.seconds * 1000, 3)}


def examples(snapshot: Snapshot, source: Source) -> Iterator[Example]:
    """Run all example queries that fit the loaded data."""
    if source.with_iata:
        wanted = next((one for one in source.with_iata if one.iata == _AIRPORT), source.with_iata[0])
        yield _ask(
            f'airports.by(txn, iata="{wanted.iata}")',
            lambda: airports.by(snapshot, iata=wanted.iata),
            lambda found: f"{found.name}, {found.city}, {found.country}, {found.elevation_ft:,.0f} ft",
        )
        yield _ask(
            f'airports.select(country="{wanted.country}").count(txn)',
            lambda: airports.select(country=wanted.country).count(snapshot),
            lambda found: f"{found:,}",
        )
    if source.flights:
        first_day = source.flights[0].day
        busiest = max((found for (_, day), found in source.by_carrier_and_day.items() if day == first_day), key=len)
        yield from _of_flights(snapshot, busiest[0])


def _of_flights(snapshot: Snapshot, first: Flight) -> Iterator[Example]:
    """Query the flights of a carrier on one day: two pages, a list from the index only, and one flight."""
    carrier, day = first.carrier, first.day
    conditions = f'carrier="{carrier}", day=date({day.year}, {day.month}, {day.day})'
    query = flights.select(carrier=carrier, day=day)
    pages: list[Any] = []

    def page() -> Any:
        cursor = pages[-1].cursor if pages else None
        pages.append(query.limit(PAGE_ROWS).page(snapshot, cursor))
        return pages[-1]

    yield _ask(f"flights.select({conditions}).limit({PAGE_ROWS}).page(txn)", page, _page_in_words)
    if pages[-1].cursor is not None:
        yield _ask(
            f'flights.select(...).limit({PAGE_ROWS}).page(txn, "{pages[-1].cursor[:8]}...")', page, _page_in_words
        )
    yield _ask(
        f'flights.select(...).using("{BY_CARRIER}").only("number", "origin", "dest", "departure_delay").all(txn)',
        lambda: query.using(BY_CARRIER).only(*COVERED).all(snapshot),
        lambda found: (
            f"{len(found)} flights, from the index only: {found[0]['number']} to {found[0]['dest']},"
            f" {found[0]['departure_delay']} minutes late, ..."
        ),
    )
    key = flight_key(first)
    yield _ask(
        f"flights.get(txn, {key!r})".replace("datetime.", ""),
        lambda: flights.get(snapshot, key),
        lambda found: f"{found.tail or 'an unknown aircraft'} to {found.dest}, {found.distance_miles:,} miles",
    )


def _ask(question: str, ask: Callable[[], Any], in_words: Callable[[Any], str]) -> Example:
    started = time.perf_counter()
    answer = ask()
    seconds = time.perf_counter() - started
    return Example(question, in_words(answer), seconds)


def _page_in_words(page: Any) -> str:
    shown = ", ".join(f"{one.number} to {one.dest}" for one in page.rows[:_SHOWN])
    more = "more pages follow" if page.cursor is not None else "the last page"
    return f"{len(page.rows)} flights: {shown}, ...; {more}"
