"""The round trips that the calls of a table wait for, one after the other.

The real client talks to the real server in the simulation. Every message takes the same virtual time and nothing else
takes any, so the length of a call is exactly its number of trips.
"""

import contextlib
import dataclasses

import pytest

from pytikv.model import Index, RowExists, Sum, Table, multi_get
from tests.model.rows.hotel import Booking, Guest, Room, open_hotel
from tests.support.round_trips import CITIES, KINDS, PAUSE_S, ROWS, User, filled, simulate, trips_of


async def rows_of(query, count):
    assert len([row async for row in query]) == count


def everyday_calls(db, users, seventh):
    c, keys, cities = users.c, range(1, ROWS, 2), range(0, CITIES, 5)
    emails = [f"u{id}" for id in keys]

    async def three_inserts(txn):
        for name in "abc":
            await users.insert(txn, User(None, name, 1))

    async def visit(txn):
        user = await users.get_for_update(txn, 5)
        await users.put(txn, dataclasses.replace(user, visits=user.visits + 1))

    async def query_after_a_write(txn):
        await txn.put(b"other", b"1")
        await rows_of(users.select(c.city.in_(cities)).iter(txn), 40)
        await txn.rollback()

    return {
        "get": lambda: users.get(db, 5),
        "get of fields": lambda: users.get(db, 5, fields=["city"]),
        "exists": lambda: users.exists(db, 5),
        "get_many": lambda: users.get_many(db, keys),
        "by": lambda: users.by(db, email="u5"),
        "page by an index": lambda: users.select(c.email >= "u").order_by("email").limit(25).page(db),
        "query of keys": lambda: rows_of(users.select(c.id.in_(keys)).iter(db), 100),
        "query of unique values": lambda: rows_of(users.select(c.email.in_(emails)).iter(db), 100),
        "query of other values": lambda: rows_of(users.select(c.city.in_(cities)).iter(db), 40),
        "the same in a transaction": lambda: db.run(query_after_a_write),
        "count of keys": lambda: users.select(c.id.in_(keys)).count(db),
        "count of other values": lambda: users.select(c.city.in_(cities)).count(db),
        "page of keys": lambda: users.select(c.id.in_(keys)).limit(25).page(db),
        "page of other values": lambda: users.select(c.city.in_(cities)).using("city").limit(25).page(db),
        "insert": lambda: users.insert(db, User(None, "new", 1)),
        "insert_many": lambda: users.insert_many(db, [User(None, f"n{n}", 1) for n in range(10)]),
        "put": lambda: users.put(db, dataclasses.replace(seventh, email="seven", city=8)),
        "update": lambda: users.update(db, 5, visits=1),
        "update of a unique field": lambda: users.update(db, 9, email="nine"),
        "delete": lambda: users.delete(db, 2),
        "three inserts in run": lambda: db.run(three_inserts),
        "pessimistic read and put": lambda: db.run(visit, pessimistic=True),
        "pessimistic update": lambda: db.run(lambda txn: users.update(txn, 4, email="four", city=3), pessimistic=True),
        "update of keys": lambda: users.select(c.id.in_(range(10, 49))).update(db, visits=2),
        "update of keys, one of them missing": lambda: users.select(c.id.in_(range(1, 40))).update(db, visits=3),
        "delete of other values": lambda: users.select(c.city.in_(range(50, 60))).delete(db),
    }


TRIPS = {
    "get": 2,
    "get of fields": 2,
    "exists": 2,
    "get_many": 2,
    "by": 3,
    "page by an index": 3,
    "query of keys": 2,
    "query of unique values": 3,
    "query of other values": 3,
    "the same in a transaction": 3,
    "count of keys": 2,
    "count of other values": 2,
    "page of keys": 2,
    "page of other values": 3,
    "insert": 2,
    "insert_many": 3,
    "put": 3,
    "update": 3,
    "update of a unique field": 3,
    "delete": 3,
    "three inserts in run": 6,
    "pessimistic read and put": 4,
    "pessimistic update": 5,
    "update of keys": 3,
    # A serializable commit must also check the keys and ranges that it has only read.
    "update of keys, one of them missing": 6,
    "delete of other values": 7,
}
# A transaction's first lock goes alone.
WITH_GROUPS = {"pessimistic read and put": 5, "pessimistic update": 6}
EXCEPTIONS = {
    "groups": WITH_GROUPS,
    # Only the rows say whether they are expired.
    "expiry": {"count of other values": 3},
    "everything": WITH_GROUPS | {"count of other values": 3, "delete of other values": 8},
}


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_the_trips_of_everyday_calls(kind):
    async def work(db, rt):
        users = await filled(db, kind)
        calls = everyday_calls(db, users, await users.get(db, 7))
        return {name: await trips_of(rt, call()) for name, call in calls.items()}

    assert simulate(work) == TRIPS | EXCEPTIONS.get(kind, {})


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_a_pause_costs_everyday_calls_no_trip(kind):
    async def work(db, rt):
        users = await filled(db, kind)
        calls = everyday_calls(db, users, await users.get(db, 7))
        return {name: await trips_of(rt, call(), after_s=PAUSE_S) for name, call in calls.items()}

    # This insert has no read beside which it could read the catalog.
    assert simulate(work) == TRIPS | EXCEPTIONS.get(kind, {}) | {"insert": 3}


def hotel_calls(db, hotel):
    """Return calls by their names. Each takes an id, and needs a different id each time it runs."""
    guests, rooms, bookings = hotel

    def in_run(work, **options):
        return lambda n: db.run(work, n, **options)

    async def read_three(txn, n):
        await multi_get(txn, {guests: [n], rooms: [n, 1], bookings: [n]}, fields={rooms: ["free"]})

    async def book(txn, n):
        await guests.update(txn, n, stays=guests.c.stays + 1)
        await rooms.update(txn, n, free=rooms.c.free - 1)
        await bookings.insert(txn, Booking(100 + n, n, n))

    async def book_reading_ahead(txn, n):
        await multi_get(txn, {guests: [n], rooms: [n], bookings: [200 + n]})
        await guests.update(txn, n, stays=guests.c.stays + 1)
        await rooms.update(txn, n, free=rooms.c.free - 1)
        await bookings.insert(txn, Booking(200 + n, n, n))

    async def insert_duplicate(n):
        with pytest.raises(RowExists):
            await rooms.insert(db, Room(n))

    async def read_and_put(txn, n):
        await bookings.put(txn, dataclasses.replace(await bookings.get(txn, n), nights=2))

    async def read_and_move(txn, n):
        await bookings.put(txn, dataclasses.replace(await bookings.get(txn, n), room=n + 1, code=f"m{n}"))

    return {
        "get": lambda n: guests.get(db, n),
        "multi_get": lambda n: read_three(db, n),
        "multi_get in run": in_run(read_three),
        "multi_get without a cache": in_run(read_three, cache=False),
        "insert": lambda n: guests.insert(db, Guest(100 + n, f"new{n}")),
        "insert of a duplicate": insert_duplicate,
        "insert of a child": lambda n: bookings.insert(db, Booking(300 + n, n, n, f"c{n}")),
        "insert of a child in run": lambda n: db.run(bookings.insert, Booking(400 + n, n, n, f"r{n}")),
        "update of a reference in run": lambda n: db.run(lambda txn: bookings.update(txn, n, guest=n + 1)),
        "booking": in_run(book),
        "booking that reads ahead": in_run(book_reading_ahead),
        "get and put": in_run(read_and_put),
        "get and put of a new parent and unique value": in_run(read_and_move),
        "upsert": lambda n: guests.upsert(db, Guest(n, f"g{n}", 5)),
        "upsert by a unique index in run": lambda n: db.run(
            lambda txn: guests.upsert(txn, Guest(500 + n, f"u{n}"), by="email", update=["email"])
        ),
        "select in run": lambda n: db.run(bookings.select(guest=n).all),
        "select with two indexes": lambda n: bookings.select(guest=n, room=n).all(db),
        "sum": lambda n: bookings.select(room=n).aggregate(db, nights=Sum("nights")),
        "update by a query": lambda n: bookings.select(room=n).update(db, nights=3),
        "update by a query of keys": lambda n: bookings.select(id=n).update(db, nights=4),
        "delete of a parent": lambda n: guests.delete(db, 100 + n),
    }


HOTEL_TRIPS = {
    "get": 2,
    "multi_get": 2,
    "multi_get in run": 2,
    "multi_get without a cache": 2,
    "insert": 2,
    "insert of a duplicate": 4,
    "insert of a child": 3,
    "insert of a child in run": 4,
    "update of a reference in run": 4,
    "booking": 6,
    "booking that reads ahead": 4,
    "get and put": 4,
    "get and put of a new parent and unique value": 5,
    "upsert": 3,
    "upsert by a unique index in run": 4,
    "select in run": 3,
    "select with two indexes": 3,
    "sum": 3,
    "update by a query": 7,
    "update by a query of keys": 3,
    "delete of a parent": 4,
}


@pytest.mark.parametrize("with_migrations", [True, False], ids=["with migrations", "without"])
@pytest.mark.parametrize("pause_s", [PAUSE_S, 0], ids=["after a pause", "busy"])
def test_the_trips_of_related_tables(with_migrations, pause_s):
    async def work(db, rt):
        calls = hotel_calls(db, await open_hotel(db, rt, with_migrations=with_migrations))
        # The first calls compare the declarations with the catalog.
        for call in calls.values():
            await call(1)
        return {name: await trips_of(rt, call(5), after_s=pause_s) for name, call in calls.items()}

    # Only the catalog's trip is added to these. The second finds the taken key in it, and so saves a commit.
    without_a_read = {"insert": 3, "insert of a duplicate": 2} if pause_s else {}
    assert simulate(work) == HOTEL_TRIPS | without_a_read


@pytest.mark.long
@pytest.mark.parametrize("pause_s", [1.4, 1.6, 1.8, 1.999])
def test_a_lease_that_is_about_to_end_costs_the_commit_no_trip(pause_s):
    async def work(db, rt):
        book = hotel_calls(db, await open_hotel(db, rt))["booking that reads ahead"]
        await book(1)
        await trips_of(rt, book(2), after_s=PAUSE_S)
        return await trips_of(rt, book(3), after_s=pause_s)

    assert simulate(work) == HOTEL_TRIPS["booking that reads ahead"]


READS = {
    "get": lambda table, txn, key: table.get(txn, key),
    "exists": lambda table, txn, key: table.exists(txn, key),
    "get_many": lambda table, txn, key: table.get_many(txn, [1, key]),
    "fields": lambda table, txn, key: table.get(txn, key, fields=["nights"]),
    "multi_get": lambda table, txn, key: multi_get(txn, {table: [key]}),
    "get_for_update": lambda table, txn, key: table.get_for_update(txn, key),
    "keys": lambda table, txn, key: table.select(table.c.id.in_([1, key])).all(txn),
    "range": lambda table, txn, key: table.select(table.c.id > 0).all(txn),
    "index": lambda table, txn, key: table.select(table.c.room > 0).all(txn),
}
LATER_CALLS = {
    "get": lambda table, txn, row: table.get(txn, row.id),
    "update": lambda table, txn, row: table.update(txn, row.id, nights=9, code=row.code, room=row.room),
    "put": lambda table, txn, row: table.put(txn, dataclasses.replace(row, nights=9)),
    "upsert": lambda table, txn, row: table.upsert(txn, dataclasses.replace(row, nights=9)),
    "insert": lambda table, txn, row: table.insert(txn, row),
    "delete": lambda table, txn, row: table.delete(txn, row.id),
}


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["serializable", "SI"])
@pytest.mark.parametrize("with_migrations", [True, False], ids=["with migrations", "without"])
def test_an_optimistic_transaction_fetches_no_row_twice(with_migrations, isolation):
    async def trips_after(db, rt, hotel, read, later, row):
        txn = await db.begin(isolation=isolation)
        await multi_get(txn, {hotel.guests: [row.guest], hotel.rooms: [row.room]})
        await READS[read](hotel.bookings, txn, row.id)

        async def call():
            with contextlib.suppress(RowExists):
                await LATER_CALLS[later](hotel.bookings, txn, row)

        trips = await trips_of(rt, call())
        await txn.rollback()
        return trips

    async def work(db, rt):
        hotel = await open_hotel(db, rt, with_migrations=with_migrations, rows=40)
        stored, absent = await hotel.bookings.get(db, 40), Booking(99, 1, 1)
        # A range does not name the keys that it lacks.
        cases = [(read, stored) for read in READS] + [(read, absent) for read in READS.keys() - {"range", "index"}]
        trips = {
            (read, later, row.id): await trips_after(db, rt, hotel, read, later, row)
            for read, row in cases
            for later in LATER_CALLS
        }
        return {case: count for case, count in trips.items() if count}

    assert simulate(work) == {}


@pytest.mark.long
@pytest.mark.parametrize(("limit_bytes", "kept"), [(0, 32), (8000, 100)])
def test_a_transaction_keeps_only_the_beginning_of_a_long_scan(monkeypatch, limit_bytes, kept):
    monkeypatch.setattr("pytikv.model.queries.running.index_scan._CACHED_BYTES", limit_bytes)

    async def work(db, rt):
        guests = (await open_hotel(db, rt, rows=300)).guests
        async with db.begin() as txn:
            assert len(await guests.select(guests.c.id > 0).all(txn)) == 300
            return [await trips_of(rt, guests.get(txn, id)) for id in (kept, 300)]

    assert simulate(work) == [0, 1]


@pytest.mark.long
@pytest.mark.parametrize(("options", "trips"), [({"cache": False}, 1), ({"isolation": "RC"}, 2)])
def test_a_transaction_without_a_cache_reads_again(options, trips):
    async def work(db, rt):
        guests = (await open_hotel(db, rt)).guests
        await rt.sleep(PAUSE_S)
        async with db.begin(**options) as txn:
            await multi_get(txn, {guests: [1]})
            return await trips_of(rt, guests.get(txn, 1))

    assert simulate(work) == trips


@pytest.mark.long
def test_a_snapshot_with_a_timestamp_for_each_read_reads_nothing_ahead():
    async def work(db, rt):
        guests, rooms, bookings = await open_hotel(db, rt)
        snapshot, wanted = db.snapshot(isolation="RC"), {guests: [1], rooms: [1], bookings: [1]}
        await multi_get(snapshot, wanted)
        return await trips_of(rt, guests.get(snapshot, 1)), await trips_of(rt, multi_get(snapshot, wanted))

    get, several = simulate(work)
    assert get == 2
    assert several <= 4


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "shards"])
def test_ranges_fetch_their_further_pages_together(kind):
    async def work(db, rt):
        users = await filled(db, kind, rows=600, cities=3)
        return await trips_of(rt, rows_of(users.select(users.c.city.in_(range(3))).only("id").iter(db), 600))

    assert simulate(work) <= 4


@pytest.mark.long
def test_the_shards_of_a_table_fetch_their_pages_together_in_a_transaction():
    async def work(db, rt):
        users = Table("user", User, key="id", shards=16, prefix=b"sixteen")
        await users.put_many(db, [User(id, None, 0) for id in range(1500)])
        async with db.begin() as txn:
            return await trips_of(rt, rows_of(users.select().iter(txn), 1500))

    assert simulate(work) <= 4


@pytest.mark.long
@pytest.mark.parametrize("field", ["id", "email"])
def test_a_long_list_of_keys_is_read_in_few_pieces(field):
    async def work(db, rt):
        users = await filled(db, "shards")
        values = range(5000) if field == "id" else [f"u{id}" for id in range(5000)]
        return await trips_of(rt, rows_of(users.select(users.c[field].in_(values)).iter(db), ROWS + (field == "id")))

    assert simulate(work) == (4 if field == "id" else 7)


def counted_scans(db):
    """Return a list that gets, for each scan that the client sends, the number of scans that are running with it."""
    scan, counts, running = db._backend.scan, [], []

    async def counting(*args):
        running.append(None)
        counts.append(len(running))
        try:
            return await scan(*args)
        finally:
            running.pop()

    db._backend.scan = counting
    return counts


def test_a_limit_spares_the_later_ranges_and_empty_ones_take_few_trips():
    async def work(db, rt):
        users = await filled(db, "plain", rows=2, cities=2)
        scans = counted_scans(db)
        assert (await users.select(users.c.city.in_(range(1000))).order_by("city").first(db)).city == 0
        assert scans == [1]
        return await trips_of(rt, users.select(users.c.city.in_(range(-199, 1))).order_by("city").first(db))

    assert simulate(work) <= 7


def test_no_more_scans_run_at_once_than_batch_concurrency_allows():
    async def work(db, rt):
        users = await filled(db, "shards")
        scans = counted_scans(db)
        assert await users.select(users.c.city.in_(range(30))).count(db) == 60
        return len(scans), max(scans)

    assert simulate(work, batch_concurrency=8) == (120, 8)


@pytest.mark.parametrize(("server", "remote_driver"), [("1", "blocking"), ("2", "asyncio")], indirect=True)
def test_the_scans_of_either_client_run_at_once(remote_driver):
    users = Table("user", User, key="id", index=[Index("city")], prefix=b"twins")
    db = remote_driver.db
    remote_driver.do(users.put_many(db, [User(id, None, id) for id in range(20)]))
    assert remote_driver.do(users.select(city=1).count(db)) == 1
    scans = counted_scans(getattr(db, "_core", db))
    txn = remote_driver.begin()
    for reader in (db, txn):
        scans.clear()
        assert len(remote_driver.rows(users.select(users.c.city.in_(range(0, 20, 2))).iter(reader))) == 10
        assert max(scans) == 10
    remote_driver.do(txn.rollback())


@pytest.mark.long
def test_expiry_costs_a_build_no_trip_if_it_rewrites_no_row():
    def trips(**options):
        async def work(db, rt):
            await Table("user", User, key="id", **options).put_many(db, [User(id, None, 0) for id in range(5)])
            # The field has a default, so the build looks for rows that lack it.
            users = Table("user", User, key="id", index=["visits"], **options)
            return await trips_of(rt, users.build_index(db, "visits"))

        return simulate(work)

    assert trips(expires="until") == trips()
