"""Compares optimistic and pessimistic transactions, from no contention to one hot row.

Each transaction books a seat: it reads a flight for update, sleeps for a while, like a program that asks another
service, and writes the flight and a booking. `--workers` tasks book `hot` flights at the same time: fewer flights mean
more contention. Each level has its own flights. The first rounds warm up and do not count. Rounds of the two kinds
alternate. The result is the pessimistic throughput divided by the optimistic one, taken from neighbouring rounds.

`--prepare-ms` adds a pause before the flight is read.

    python benchmarks/model_contention.py --embedded --serve
"""

import argparse
import asyncio
import contextlib
import dataclasses
import json
import random
import statistics
import time
from collections.abc import AsyncIterator
from typing import Any

import contest
import harness
from report import Line

import pytikv
from pytikv.model import Table

LEVELS = (4096, 256, 64, 16, 4, 1)
WAYS = ("optimistic", "pessimistic")


@dataclasses.dataclass
class Flight:
    id: int
    seats: int


@dataclasses.dataclass
class Booking:
    flight: int
    number: int


FLIGHTS = Table("flight", Flight, key="id")
BOOKINGS = Table("booking", Booking, key=("flight", "number"))


async def book(txn: Any, flight: int, prepare_s: float, think_s: float) -> None:
    """Book a seat."""
    if prepare_s:
        await asyncio.sleep(prepare_s)
    row = await FLIGHTS.get_for_update(txn, flight)
    assert row is not None
    if think_s:
        await asyncio.sleep(think_s)
    await FLIGHTS.put(txn, Flight(flight, row.seats - 1))
    await BOOKINGS.put(txn, Booking(flight, row.seats))


class Level:
    """One level of contention in one store."""

    def __init__(self, db: Any, first: int, hot: int, options: argparse.Namespace) -> None:
        self.db = db
        self.hot = hot
        self.first = first
        self.options = options
        self.rates: dict[str, list[float]] = {way: [] for way in WAYS}
        self.sold = 0

    async def measure(self) -> None:
        """Run all rounds, and check that no update was lost."""
        flights = range(self.first, self.first + self.hot)
        for begin in range(0, self.hot, 512):
            async with self.db.begin() as txn:
                await FLIGHTS.put_many(txn, [Flight(one, 0) for one in flights[begin : begin + 512]])
        for number in range(-self.options.warm, self.options.rounds):
            for way in WAYS if number % 2 else WAYS[::-1]:
                rate = await self.round(way)
                if number >= 0:
                    self.rates[way].append(rate)
        left = await FLIGHTS.select(FLIGHTS.c.id >= flights.start, FLIGHTS.c.id < flights.stop).all(self.db)
        assert -sum(row.seats for row in left) == self.sold, "updates were lost"

    async def round(self, way: str) -> float:
        """Return bookings a second."""
        end = time.perf_counter() + self.options.seconds
        counts = await asyncio.gather(*(self.worker(way, end) for _ in range(self.options.workers)))
        return sum(counts) / self.options.seconds

    async def worker(self, way: str, end: float) -> int:
        """Book seats until the end of the round. Return how many."""
        rng, done = random.Random(), 0
        pauses = self.options.prepare_ms / 1000, self.options.think_ms / 1000
        while time.perf_counter() < end:
            flight = self.first + rng.randrange(self.hot)
            await self.db.run(book, flight, *pauses, attempts=1000, pessimistic=way == "pessimistic")
            self.sold += 1
            done += time.perf_counter() < end
        return done

    def line(self) -> dict[str, Any]:
        """Return the figures of this level."""
        rates = {way: round(statistics.median(found), 1) for way, found in self.rates.items()}
        ratios = [one / other for one, other in zip(self.rates["pessimistic"], self.rates["optimistic"], strict=True)]
        return {"hot": self.hot, **rates, "ratio": round(statistics.median(ratios), 3)}


@contextlib.asynccontextmanager
async def store(kind: str) -> AsyncIterator[Any]:
    """Open a store of this kind."""
    with contextlib.ExitStack() as stack:
        url = "embedded://:memory:" if kind == "embedded" else stack.enter_context(harness.our_server()).url
        async with await pytikv.AsyncTransactionClient.connect(url) as db:
            yield db


async def measure(kind: str, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the figures of each level."""
    found = []
    async with store(kind) as db:
        first = 0
        for hot in options.levels:
            level = Level(db, first, hot, options)
            await level.measure()
            first += hot
            found.append({"store": kind, "think_ms": options.think_ms, **level.line()})
            print(json.dumps(found[-1]), flush=True)
    return found


def lines(effort: contest.Effort) -> list[Line]:
    """Return one line for each level and store, for the table of all benchmarks."""
    options = _parser().parse_args(["--rounds", "5"] if effort is contest.QUICK else [])
    found = [line for kind in ("embedded", "serve") for line in asyncio.run(measure(kind, options))]
    return [
        Line(
            f"pessimistic rate against optimistic, {line['hot']} hot rows, {line['store']}",
            value=line["ratio"],
            lower_is_better=False,
            detail=", ".join(f"{way} {line[way]:,.0f}/s" for way in WAYS),
            load=harness.load(),
        )
        for line in found
    ]


def main() -> None:
    """Measure and print the figures."""
    options = _parser().parse_args()
    for kind in [kind for kind in ("embedded", "serve") if getattr(options, kind)] or ["embedded"]:
        asyncio.run(measure(kind, options))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--embedded", action="store_true")
    parser.add_argument("--serve", action="store_true")
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--seconds", type=float, default=0.3)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--warm", type=int, default=4)
    parser.add_argument("--prepare-ms", type=float, default=0.0)
    parser.add_argument("--think-ms", type=float, default=1.0)
    parser.add_argument("--levels", type=int, nargs="+", default=LEVELS)
    return parser


if __name__ == "__main__":
    main()
