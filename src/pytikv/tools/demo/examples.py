"""Example queries on the demo's tables, with their responses as text.

Each query runs once, so its time includes one-time costs. `queries` has the measurements.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from pytikv import Snapshot
from pytikv.tools.demo.queries import BY_CARRIER, COVERED, PAGE_ROWS, Source, flight_key
from pytikv.tools.demo.tables import Flight, airports, flights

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
