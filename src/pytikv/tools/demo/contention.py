"""Measure the throughput of each transaction strategy, from one flight per buyer to one flight for all buyers.

The number of buyers and seats stays about the same; only the number of flights changes. Without contention, pessimistic
transactions pay for locks that nobody else needs. If all buyers want the same row, optimistic transactions repeat most
of their work.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

from pytikv.tools.demo.seats import STRATEGIES, Sale, SaleReport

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
