"""Times of day and durations in keys. `test_every_scalar` has the conditions and the kinds of index."""

from datetime import UTC, time, timedelta

import pytest

from pytikv.codec.tuples import decode, encode
from pytikv.model import Desc, RowError, Table
from tests.support.record_kinds import KINDS, record_class

TIMES = [time.min, time(0, 0, 0, 1), time(9, 59), time(10), time.max]
SPANS = [timedelta.min, -timedelta.resolution, timedelta(0), timedelta(hours=25), timedelta.max]
FIELDS = {"start": (time, time.min), "span": (timedelta, timedelta(0))}


@pytest.mark.parametrize("values", [TIMES, SPANS])
def test_all_values_keep_their_order(values):
    for parts in (values, [Desc(value) for value in reversed(values)]):
        assert [decode(key)[0] for key in sorted(encode([part]) for part in parts)] == parts


def test_the_stored_bytes():
    assert encode([time(0, 0, 1)]).hex() == "4300000f4240"
    assert encode([-timedelta.resolution]).hex() == "447fffffffffffffffff"


@pytest.mark.parametrize("kind", KINDS)
def test_pages_and_reflection(db, kind):
    table = Table("shift", record_class(kind, **FIELDS), key="start", index=["span"])
    rows = [table.cls(start=start, span=timedelta(hours=2 - at)) for at, start in enumerate(TIMES)]
    table.put_many(db, rows)
    page = table.select().order_by(Desc("span")).limit(3).page(db)
    assert [*page.rows, *table.select().order_by(Desc("span")).limit(3).page(db, page.cursor).rows] == rows
    assert Table.reflect(db, "shift").get(db, time(10)) == {"start": time(10), "span": timedelta(hours=-1)}


@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_ranges_work_and_a_time_with_a_zone_is_refused(db, keys):
    table = Table(f"rota-{keys}", record_class("dataclass", **FIELDS), key="start", unique=["span"], keys=keys)
    table.put_many(db, [table.cls(time(at), timedelta(seconds=at)) for at in (2, 9, 10)])
    assert table.select(table.c.start > time(2)).count(db) == 2
    assert table.select(table.c.span > timedelta(seconds=2)).allow_scan().count(db) == 2
    with pytest.raises(RowError, match="time of day with a zone"):
        table.put(db, table.cls(time(9, tzinfo=UTC)))
