"""A table whose rows expire, and a clock that moves the timestamps of an embedded store."""

import dataclasses
import datetime
from typing import Any

import pytest

from pytikv.codec.tuples import prefix_range
from pytikv.model import Table
from tests.support.table_parts import layout_of


class Clock:
    """Stops the clock of a client's embedded store at a whole second. Times are seconds from then."""

    def __init__(self, db: Any) -> None:
        self._start = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(seconds=2)
        self.now = 0.0
        getattr(db, "_core", db)._backend._pd.oracle._time = lambda: self._start.timestamp() + self.now

    def __call__(self, seconds: float | None) -> datetime.datetime | None:
        return None if seconds is None else self._start + datetime.timedelta(seconds=seconds)


@pytest.fixture(params=[pytest.param(None, id=pytest.HIDDEN_PARAM, marks=pytest.mark.own_server("moves PD's clock"))])
def at(db: Any) -> Clock:
    return Clock(db)


@dataclasses.dataclass
class Login:
    id: int
    token: str | None = None
    until: datetime.datetime | None = None
    user: int = 0


def logins(**options: Any) -> Table[Login]:
    return Table("login", options.pop("cls", Login), **{"key": "id", "unique": ["token"], "expires": "until"} | options)


def stored_ids(db: Any, table: Table[Any]) -> list[int]:
    """Return the keys of the rows in the store, expired or not."""
    layout = layout_of(table)
    return sorted(layout.key_of_row(key)[0] for span in layout.ranges(None) for key, _ in db.snapshot().scan(*span))


def sweep_keys(db: Any, table: Table[Any]) -> list[bytes]:
    """Return the stored keys of the sweeps' position and of the late notes."""
    return [key for key, _ in db.snapshot().scan(*prefix_range(layout_of(table).sweep_key(table.schema.expiry_index)))]
