"""Generate traffic on the demo's tables, to have something to see in `pytikv heat`.

A clock runs through the loaded days again and again. The flights of its day are written, with the values that they
have. Travellers read flights of the days after it and the timetables of their carriers, and now and then many look up
airports. The tables are small, so they are first split into regions.
"""

import contextlib
import datetime
import random
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Final

from pytikv import TransactionClient
from pytikv.codec.tuples import encode
from pytikv.errors import TikvError
from pytikv.model import Desc
from pytikv.tools.demo.dataset import FIRST_DAY
from pytikv.tools.demo.tables import PREFIX, airports, flights
from pytikv.tools.heat.atlas import split_keys_of

_REGIONS: Final = 30
"""For the rows of the flights."""
_ROUND_S: Final = 60.0
_PAUSE_S: Final = 0.02
_RUSH_EVERY_S: Final = 30.0
_RUSH_S: Final = 8.0


@contextlib.contextmanager
def travellers(db: TransactionClient, flights_by_carrier: Mapping[str, int]) -> Iterator[None]:
    """Use the tables in a thread while the block runs. They must have been loaded."""
    (last,) = flights.select().order_by(Desc("day")).limit(1).all(db)
    crowd = _Crowd(db, (last.day - FIRST_DAY).days + 1, flights_by_carrier)
    db.split(crowd.split_keys())
    stop = threading.Event()
    thread = threading.Thread(target=crowd.run, args=(stop,), name="traffic-travellers")
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


class _Crowd:
    def __init__(self, db: TransactionClient, days: int, flights_by_carrier: Mapping[str, int]) -> None:
        self._db, self._days = db, days
        self._carriers, self._weights = list(flights_by_carrier), list(flights_by_carrier.values())
        self._random = random.Random(2013)

    def _day(self, place: float) -> datetime.date:
        """Return the day at a fraction of the loaded days. They repeat after 1."""
        return FIRST_DAY + datetime.timedelta(int(place * self._days) % self._days)

    def split_keys(self) -> list[bytes]:
        (index,) = flights.schema.indexes
        days = [PREFIX + encode((flights.name, 0, self._day(n / _REGIONS))) for n in range(1, _REGIONS)]
        carriers = [PREFIX + encode((flights.name, index, carrier)) for carrier in sorted(self._carriers)[1:]]
        return [*split_keys_of(airports), *split_keys_of(flights), *days, *carriers]

    def run(self, stop: threading.Event) -> None:
        began = time.monotonic()
        while not stop.wait(_PAUSE_S):
            # `Traffic` runs at the same time, and counts the errors of the store.
            with contextlib.suppress(TikvError):
                self._step(time.monotonic() - began)

    def _step(self, elapsed_s: float) -> None:
        db, rng, now = self._db, self._random, elapsed_s / _ROUND_S
        with db.begin() as txn:
            today = self._day(now - rng.expovariate(40))
            flights.put_many(txn, flights.select(day=today, carrier=self._carrier()).limit(4).all(txn))
        snapshot = db.snapshot()
        for _ in range(3):
            flights.select(day=self._day(now + rng.gauss(0.25, 0.07))).limit(20).all(snapshot)
        flights.select(carrier=self._carrier()).order_by("day").only("dest", "departure_delay").limit(30).page(snapshot)
        if elapsed_s % _RUSH_EVERY_S > _RUSH_EVERY_S - _RUSH_S:
            airports.select(country="US").limit(40).all(snapshot)

    def _carrier(self) -> str:
        return self._random.choices(self._carriers, self._weights)[0]
