"""freezegun replaces the classes `datetime` and `date`. A table behaves and stores the same as without it."""

import dataclasses
import datetime
import subprocess
import sys

import msgspec
import pytest

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.cases import each_value
from tests.support.frozen_clocks import PAST, with_freezegun
from tests.support.record_kinds import KINDS, record_class


def trip_class(kind):
    moment, day = datetime.datetime, datetime.date
    return record_class(kind, day=(day, PAST.date()), until=(moment | None, None), stops=(tuple[moment, ...], ()))


def class_with_text_annotations(kind):
    """Its annotations are first resolved when a table is declared."""

    @dataclasses.dataclass
    class Trip:
        day: "datetime.date"
        until: "datetime.datetime | None"
        stops: "tuple[datetime.datetime, ...]"

    class TripStruct(msgspec.Struct):
        day: "datetime.date"
        until: "datetime.datetime | None"
        stops: "tuple[datetime.datetime, ...]"

    return {"dataclass": Trip, "struct": TripStruct}[kind]


def declare(cls, **options):
    return Table("trip", cls, key="day", expires="until", **options)


def use(db, trips, folder):
    until = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
    trip = trips.cls(day=datetime.date(2024, 5, 6), until=until, stops=(PAST,))
    trips.put(db, trip)
    assert trips.get(db, trip.day) == trip
    assert trips.select(trips.c.until > PAST).all(db) == [trip]
    assert trips.update(db, trip.day, until=until, stops=(PAST,)) == trip
    for name in ("trips.csv", "trips.jsonl", "trips.parquet"):
        export(db, trips, folder / name)
        assert load(db, trips, folder / name).rows == 1
        assert trips.get(db, trip.day) == trip
    assert trips.check(db).found == 0


CLASSES = [(trip_class, kind) for kind in KINDS] + [
    (class_with_text_annotations, kind) for kind in ("dataclass", "struct")
]


@each_value(
    pytest.mark.parametrize("options", [{}, {"codec": "msgpack"}, {"keys": "text"}], ids=str),
    pytest.mark.parametrize(("make", "kind"), CLASSES),
)
def test_a_table_may_be_declared_and_used_on_either_side_of_a_freeze(tmp_path, make, kind, options):
    earlier, cls = declare(make(kind), **options), make(kind)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        use(db, declare(make(kind), **options), tmp_path)
        with with_freezegun(PAST):
            later = declare(cls, **options)
            use(db, later, tmp_path)
            use(db, earlier, tmp_path)
        use(db, later, tmp_path)


FIRST_IMPORT = """
import dataclasses, datetime, freezegun
with freezegun.freeze_time("2024-01-01") as clock:
    import pytikv.model
    Login = dataclasses.make_dataclass("Login", [("day", datetime.date), ("until", datetime.datetime)])
    logins = pytikv.model.Table("login", Login, key="day", expires="until")
    login = Login(datetime.date.today(), datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=60))
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        logins.put(db, login)
        assert logins.get(db, login.day) == login
        clock.tick(61)
        assert logins.get(db, login.day) is None
"""


@pytest.mark.long
def test_the_import_and_the_class_may_come_during_a_freeze():
    subprocess.run([sys.executable, "-c", FIRST_IMPORT], timeout=120, check=True)
