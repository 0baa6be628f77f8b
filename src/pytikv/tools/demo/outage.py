"""Sell seats while a store is killed and restarted, and record what buyers notice.

The killed store is the leader of the region with the offers, so every booking is affected. The buyers' code does
nothing about the outage: their client finds the new leader.
"""

import dataclasses
import itertools
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import pytikv
from pytikv.cluster import LocalCluster
from pytikv.tools.demo.seats import Sale, SaleReport, sell

SLOT_S: Final = 0.5
_KILL_S: Final = 3.0
_RESTART_S: Final = 8.0
_END_S: Final = 13.0
_FLIGHTS: Final = 64
_SEATS: Final = 100_000


@dataclasses.dataclass(frozen=True, slots=True)
class Slot:
    start_s: float
    booked: int
    failed: int
    events: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True, slots=True)
class OutageReport:
    """The sale, and the events of the store with their time in seconds since the start of the sale."""

    sale: SaleReport
    events: tuple[tuple[float, str], ...]

    @property
    def gap_s(self) -> float:
        """The longest time without a booking."""
        times = [0.0, *sorted(when for when, booked in self.sale.moments if booked)]
        return max((after - before for before, after in itertools.pairwise(times)), default=0.0)

    def summary(self) -> dict[str, Any]:
        return {
            **self.sale.summary(),
            "longest_gap_seconds": round(self.gap_s, 3),
            "events": [{"seconds": round(when, 3), "what": what} for when, what in self.events],
            "slots": [dataclasses.asdict(slot) for slot in slots(self.sale.moments, self.events)],
        }


def sell_through_outage(cluster: LocalCluster, buyers: int, say: Callable[[str], None]) -> OutageReport:
    """Sell for 13 s. Kill the leader after 3 s and restart it after 8 s. Raises TikvError."""
    flights = [f"PY {number}" for number in range(_FLIGHTS)]
    sale = Sale(flights, "pessimistic", buyers=buyers, seats=_SEATS, limit_s=_END_S)
    events: list[tuple[float, str]] = []
    with pytikv.connect(cluster.url) as db, ThreadPoolExecutor(1) as pool:
        selling = pool.submit(sell, db, sale)
        began = time.perf_counter()

        def happen(at_s: float, what: str, do: Callable[[], None]) -> None:
            time.sleep(max(0.0, began + at_s - time.perf_counter()))
            events.append((time.perf_counter() - began, what))
            say(what)
            do()

        store = cluster.leader()
        happen(_KILL_S, f"{store.name} is killed", store.kill)
        happen(_RESTART_S, f"{store.name} starts again", store.restart)
        events.append((time.perf_counter() - began, f"{store.name} has caught up"))
        return OutageReport(selling.result(), tuple(events))


def slots(moments: Sequence[tuple[float, bool]], events: Sequence[tuple[float, str]]) -> list[Slot]:
    """Return the number of booked seats and failed bookings, and the events, of each half second.

    >>> slots([(0.1, True), (0.2, True), (0.7, False)], [(0.6, "a store is killed")])[1]
    Slot(start_s=0.5, booked=0, failed=1, events=('a store is killed',))
    """
    last = int(max((when for when, _ in moments), default=0.0) / SLOT_S)
    counts = Counter((int(when / SLOT_S), is_booked) for when, is_booked in moments)
    said: defaultdict[int, list[str]] = defaultdict(list)
    for when, what in events:
        # A store may catch up after the sale.
        said[min(last, int(when / SLOT_S))].append(what)
    return [Slot(one * SLOT_S, counts[one, True], counts[one, False], tuple(said[one])) for one in range(last + 1)]
