"""After a pause, a call reads the catalog beside its first read, and uses that read only once the catalog is known."""

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.model import CheckViolation, RowError, SchemaError, Sequence, Sum, Table, multi_get
from pytikv.model.migrations import AddCheck, DropCheck, c
from pytikv.model.schema.catalog.closed_tables import TOMBSTONE
from pytikv.model.schema.catalog.leases import Leases, lease
from tests.model.binding.stores import change, create, dataclass
from tests.model.rows.hotel import Booking, Guest, open_hotel
from tests.support.round_trips import PAUSE_S, TRIP_S, simulate, trips_of
from tests.support.table_parts import catalog_key_of

pytestmark = pytest.mark.long


def leases_of(db, table):
    return Leases.of(backend_of(db), catalog_key_of(table))


def read_at(db, table):
    """Return the timestamp at which the client has last read the table's catalog row."""
    return leases_of(db, table).latest.until - lease()


async def other_client(rt):
    return await AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2})


def delay_reads(db, rt, delay_s):
    """Let each get wait for `delay_s(key)` seconds before it is sent."""
    backend = backend_of(db)
    get = backend.get

    async def delayed(key, *args, **options):
        await rt.sleep(delay_s(key.removeprefix(backend.codec.prefix)))
        return await get(key, *args, **options)

    backend.get = delayed


def test_the_catalog_is_read_at_a_timestamp_that_pd_has_just_given():
    async def work(db, rt):
        guests = (await open_hotel(db, rt)).guests
        await rt.sleep(PAUSE_S)
        async with db.begin() as txn:
            await guests.get(txn, 1)
        assert read_at(db, guests) == txn.start_ts
        await rt.sleep(PAUSE_S)
        snapshot = db.snapshot()
        await guests.get(snapshot, 1)
        assert read_at(db, guests) == snapshot.ts

    simulate(work)


@pytest.mark.parametrize("kind", ["past", "given", "old", "old snapshot", "revoked"])
def test_any_other_timestamp_needs_a_new_one(kind):
    async def work(db, rt):
        guests = (await open_hotel(db, rt)).guests
        await rt.sleep(PAUSE_S)
        if kind == "past":
            reader = db.snapshot(await db.current_timestamp())
        elif kind == "given":
            reader = await db.begin(start_ts=await db.current_timestamp())
        else:
            reader = await (db.snapshot() if kind == "old snapshot" else db.begin())
        if kind == "revoked":
            leases_of(db, guests).revoke()
        await rt.sleep(1 if "old" in kind else 0)
        before = await db.current_timestamp()
        assert await guests.get(reader, 1) == Guest(1, "g1")
        assert read_at(db, guests) > before
        if hasattr(reader, "rollback"):
            await reader.rollback()

    simulate(work)


def test_a_slow_read_of_the_catalog_does_not_replace_a_newer_view():
    async def work(db, rt):
        guests = (await open_hotel(db, rt)).guests
        await rt.sleep(PAUSE_S)
        delays = iter([0.1])
        delay_reads(db, rt, lambda key: next(delays, 0) if key == catalog_key_of(guests) else 0)

        async def read_later():
            await rt.sleep(0.05)
            return await leases_of(db, guests).read(backend_of(db))

        _, newer = await rt.gather(guests.get(db, 1), read_later())
        assert leases_of(db, guests).latest is newer

    simulate(work)


def test_a_table_that_does_not_answer_delays_only_the_calls_that_need_it():
    async def work(db, rt):
        guests, rooms, bookings = await open_hotel(db, rt)
        await guests.insert(db, Guest(99, "leaving"))
        delay_reads(db, rt, lambda key: 1 if key == catalog_key_of(bookings) else 0)
        calls = [
            guests.get(db, 1),
            multi_get(db, {guests: [1], rooms: [1], bookings: []}),
            guests.update(db, 1, stays=1),
            guests.delete(db, 98),
            guests.delete(db, 99),
        ]
        return [await trips_of(rt, call, after_s=PAUSE_S) for call in calls]

    *others, delete_of_a_parent = simulate(work)
    assert others == [2, 2, 3, 2]
    assert delete_of_a_parent > 1 / TRIP_S


def test_no_call_uses_its_first_read_if_the_table_was_dropped_during_the_pause():
    seen = []

    async def work(db, rt):
        bookings = (await open_hotel(db, rt, with_migrations=True)).bookings
        row = await bookings.get(db, 1)
        stored = await db.snapshot().get(catalog_key_of(bookings))
        calls = [
            lambda txn: bookings.get(txn, 1),
            lambda txn: bookings.exists(txn, 1),
            lambda txn: bookings.get(txn, 1, fields=["room"]),
            lambda txn: bookings.get_for_update(txn, 1),
            lambda txn: bookings.by(txn, code="b1"),
            lambda txn: multi_get(txn, {bookings: [1]}),
            lambda txn: bookings.select(seen.append, guest=1).all(txn),
            lambda txn: bookings.select(guest=1, room=1).count(txn),
            lambda txn: bookings.select(guest=1).aggregate(txn, nights=Sum("nights")),
            lambda txn: bookings.select(seen.append, id=1).update(txn, nights=2),
            lambda txn: bookings.select(seen.append, room=1).delete(txn),
            lambda txn: bookings.put(txn, row),
            lambda txn: bookings.upsert(txn, row),
            lambda txn: bookings.insert(txn, Booking(50, 1, 1)),
            lambda txn: bookings.update(txn, 1, nights=2),
            lambda txn: bookings.delete(txn, 1),
        ]
        for pessimistic in (False, True):
            for call in calls:
                # The rows stay, so that a call would find them.
                await db.run(lambda txn: write_all(txn, {catalog_key_of(bookings): TOMBSTONE}))
                await rt.sleep(PAUSE_S)
                with pytest.raises(SchemaError, match="was dropped"):
                    await db.run(call, pessimistic=pessimistic)
                await db.run(lambda txn: write_all(txn, {catalog_key_of(bookings): stored}))
                assert await bookings.get(db, 1) == row

    simulate(work)
    assert seen == []


def test_a_write_follows_the_schema_that_came_during_the_pause():
    Note = dataclass("Note", id=(int | None, None), stars=int)
    notes = Table("note", Note, key="id", index=["stars"], ids=Sequence("note"))

    async def work(db, rt):
        await create(db, notes)
        await notes.insert(db, Note(stars=1))
        async with await other_client(rt) as other:
            await change(other, notes, AddCheck("note", "stars", c.stars < 2))
            with pytest.raises(CheckViolation):
                await db.run(notes.insert, Note(stars=2), attempts=1)
            await change(other, notes, DropCheck("note", "stars"))
            await db.run(notes.insert, Note(stars=2), attempts=1)
        return await notes.select(notes.c.stars > 0).values("stars").all(db)

    assert simulate(work) == [1, 2]


def test_a_write_after_a_pause_takes_one_id_and_reports_a_bad_record():
    Note = dataclass("Note", id=(int | None, None), stars=int)
    notes = Table("note", Note, key="id", ids=Sequence("note"))

    async def work(db, rt):
        ids = []
        for _ in range(3):
            ids.append((await db.run(notes.insert, Note(stars=1))).id)
            await rt.sleep(PAUSE_S)
        with pytest.raises(RowError, match="stars"):
            await db.run(notes.insert, Note(stars="many"))
        return ids

    assert simulate(work) == [1, 2, 3]


def test_a_query_leaves_an_index_that_was_dropped_during_the_pause():
    async def work(db, rt):
        Note = dataclass("Note", id=int, stars=int, topic=int)
        notes = Table("note", Note, key="id", index=["stars", "topic"])
        await notes.insert_many(db, [Note(id=id, stars=id % 2, topic=id % 3) for id in range(6)])
        async with await other_client(rt) as other:
            later = Table("note", Note, key="id", index=["topic"])
            await later.drop_index(other, "stars")
            await rt.sleep(PAUSE_S)
        return await db.run(notes.select(stars=1, topic=0).values("id").all)

    assert simulate(work) == [3]
