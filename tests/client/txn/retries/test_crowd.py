"""A crowd on one rule commits about as fast as one worker, and others do not notice it. Time is virtual."""

import dataclasses
import itertools

import pytest

from pytikv import DeadlineExceeded, Outcome, ReadConflict
from pytikv.model import Sequence, Table
from tests.client.txn.retries.retrying_call.holders import ROW_AND_RANGE, Call, hold_turn
from tests.support.crowds import TRIP_S, Counted, add_one, in_simulation, take_seat


@dataclasses.dataclass
class Seat:
    flight: int
    guest: int


@dataclasses.dataclass
class File:
    name: str
    owner: int
    size: int


@dataclasses.dataclass
class Page:
    id: int
    views: int = 0


class Seats:
    """The rule of the README. A group of guests is a flight."""

    def __init__(self, places):
        self._seats = Table("seat", Seat, key=("flight", "guest"))
        self._places = places

    async def book(self, txn, flight, guest):
        if await self._seats.select(flight=flight).count(txn) >= self._places:
            return False
        await self._seats.insert(txn, Seat(flight, guest))
        return True


class Quota:
    """The files of an owner, found by an index, may take so much space. A group of guests is an owner."""

    def __init__(self, places):
        self._files = Table("file", File, key="name", index=["owner"])
        self._quota = 10 * places

    async def book(self, txn, owner, guest):
        sizes = await self._files.select(owner=owner).values("size").all(txn)
        if sum(sizes) + 10 > self._quota:
            return False
        await self._files.insert(txn, File(f"{owner}/{guest}", owner, 10))
        return True


async def clients_of(sim, rule, count, **options):
    """Return clients that have used the rule's table before."""
    clients = [await sim.connect(**options) for _ in range(count)]
    for number, db in enumerate(clients):
        await db.run(rule.book, -1 - number, 0)
    return clients


async def one_after_another(db, work, group, guests):
    for guest in range(guests):
        await db.run(work, group, guest)


def all_at_once(clients, work, group, guests):
    return [db.run(work, group, guest) for guest, db in zip(range(guests), itertools.cycle(clients))]


# --- the rate ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "clients", "guests"),
    [
        (Seats, 1, 24),
        (Quota, 4, 32),
        *(pytest.param(kind, clients, 128, marks=pytest.mark.long) for kind in (Seats, Quota) for clients in (1, 4)),
    ],
)
@in_simulation
async def test_a_crowd_commits_almost_as_fast_as_one_worker(sim, kind, clients, guests):
    rule = kind(guests)
    dbs, counted = await clients_of(sim, rule, clients), Counted(rule.book)
    alone_s = await sim.seconds_of(one_after_another(dbs[0], rule.book, 1, guests))
    crowd_s = await sim.seconds_of(*all_at_once(dbs, counted, 2, guests))
    assert alone_s / crowd_s >= 0.85
    # A call learns of other clients only from a conflict in its turn.
    assert counted.attempts <= (2.2 if clients == 1 else 3.2) * guests
    assert not await dbs[0].run(rule.book, 2, guests), "not every guest got a place"
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("clients", [1, 3])
@in_simulation
async def test_only_the_first_guests_get_the_few_places(sim, clients):
    rule = Seats(5)
    dbs, counted = await clients_of(sim, rule, clients), Counted(rule.book)
    assert sum(await sim.rt.gather(*all_at_once(dbs, counted, 1, 24))) == 5
    assert counted.attempts <= 2.2 * 24
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("guests", [8, pytest.param(48, marks=pytest.mark.long)])
@in_simulation
async def test_many_clients_with_one_guest_each_queue_at_the_store(sim, guests):
    clients, counted = [await sim.connect() for _ in range(guests)], Counted(take_seat)
    began = sim.rt.now()
    counts = await sim.rt.gather(*(db.run(counted, guest) for guest, db in enumerate(clients)))
    assert sorted(counts) == list(range(guests))
    # A call learns of its rivals in other clients only when it loses in its turn.
    assert counted.attempts <= 3 * guests
    # A transaction that is alone takes six round trips.
    assert sim.rt.now() - began <= 12 * TRIP_S * guests
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("isolation", ["SI", "serializable"])
@pytest.mark.parametrize("clients", [1, 4])
@in_simulation
async def test_a_crowd_that_writes_one_row(sim, clients, isolation):
    guests, counted = 32, Counted(add_one)
    dbs = [await sim.connect(isolation=isolation) for _ in range(clients)]
    alone_s = await sim.seconds_of(dbs[0].run(add_one, b"other"))
    began = sim.rt.now()
    counts = await sim.rt.gather(*(dbs[guest % clients].run(counted) for guest in range(guests)))
    assert sorted(counts) == list(range(guests))
    assert counted.attempts <= (2.4 if clients == 1 else 3.2) * guests
    assert sim.rt.now() - began <= 1.5 * alone_s * guests
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("clients", [1, 4])
@in_simulation
async def test_one_line_calls_that_write_one_row(sim, clients, recorder):
    guests, pages = 32, Table("page", Page, key="id")
    dbs = [await sim.connect() for _ in range(clients)]
    for db in dbs:
        await pages.put(db, Page(1))
    recorder.clear()
    await sim.rt.gather(*(pages.update(dbs[guest % clients], 1, views=pages.c.views + 1) for guest in range(guests)))
    assert guests <= recorder.methods().count("txn_commit") <= 2.4 * guests
    assert await pages.get(dbs[0], 1) == Page(1, guests)
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize(**ROW_AND_RANGE)
@in_simulation
async def test_guests_are_served_in_the_order_of_their_arrival(sim, work):
    db, guests = await sim.connect(), 16
    # A guest arrives at the queue after its reads. No lock delays these while the holder is slow.
    await hold_turn(sim, db, work, 0.1)
    counts = await sim.rt.gather(*(sim.after(2 * TRIP_S * guest, db.run(work, guest)) for guest in range(guests)))
    assert counts == list(range(2, guests + 2))


@pytest.mark.parametrize("guests", [60, pytest.param(1000, marks=pytest.mark.long)])
@in_simulation
async def test_more_guests_than_can_be_served_send_only_the_prewrites_that_succeed(sim, guests):
    db, timeout_s = await sim.connect(watched=True), 0.15
    alone_s = await sim.seconds_of(db.run(add_one, b"other"))
    sim.requests()
    calls = [Call(sim.rt, db.with_options(timeout=timeout_s).run(add_one)) for _ in range(guests)]
    assert await sim.seconds_of(db.run(add_one, b"other")) < 2 * alone_s
    await sim.rt.sleep(2 * timeout_s)

    served = sum(isinstance(call.outcome, int) for call in calls)
    assert served >= 0.85 * timeout_s / alone_s
    assert sim.requests()["KvPrewrite"] == served + 1
    assert {call.outcome.outcome for call in calls if not isinstance(call.outcome, int)} == {Outcome.NOT_APPLIED}
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_crowd_whose_time_is_over_sends_one_prewrite(sim):
    db = await sim.connect(watched=True, timeout=0.1)

    async def late(txn):
        count = await add_one(txn)
        await sim.rt.sleep(ready_at - sim.rt.now())
        return count

    ready_at = sim.rt.now() + 0.2
    calls = [Call(sim.rt, db.run(late)) for _ in range(20)]
    await sim.rt.sleep(0.3)
    assert [call.outcome for call in calls].count(0) == sim.requests()["KvPrewrite"] == 1


@in_simulation
async def test_a_crowd_gets_its_ids_with_few_reservations(sim):
    db, sequence = await sim.connect(watched=True), Sequence("order", block=5)
    assert sorted(await sim.rt.gather(*(sequence.next(db) for _ in range(100)))) == list(range(1, 101))
    assert sim.requests()["KvPrewrite"] <= 3


# --- who does not wait ------------------------------------------------------------------------------------------------


@in_simulation
async def test_readers_of_a_row_do_not_exclude_each_other(sim):
    db, running, most = await sim.connect(), set(), []

    async def copy(txn, reader):
        value = await txn.get(b"row")
        if value is not None:
            running.add(reader)
            most.append(len(running))
        await sim.rt.sleep(0.05)
        running.discard(reader)
        await txn.put(b"copy/%d" % reader, value or b"")

    # The write makes the first attempt of every reader fail.
    seconds = await sim.seconds_of(sim.after(0.01, db.run(add_one)), *(db.run(copy, reader) for reader in range(10)))
    assert max(most) == len(most) == 10
    assert seconds < 0.15
    await sim.assert_nothing_is_left()


@in_simulation
async def test_a_reader_gets_through_beside_a_busy_row(sim):
    db, is_done = await sim.connect(), []

    async def copy(txn):
        value = await txn.get(b"row")
        # Several writes fit into this time.
        await sim.rt.sleep(20 * TRIP_S)
        await txn.put(b"copy", value)

    async def write():
        while not is_done:
            await db.run(add_one)

    async def read():
        try:
            await db.run(counted, attempts=3)
        finally:
            is_done.append(True)

    counted = Counted(copy)
    await sim.rt.gather(write(), write(), write(), sim.after(0.02, read()))
    assert counted.attempts == 3
    await sim.assert_nothing_is_left()


@pytest.mark.parametrize("kind", [Seats, Quota])
@in_simulation
async def test_transactions_without_a_conflict_send_the_same_requests_as_alone(sim, kind):
    rule = kind(10)
    [db], counted = await clients_of(sim, rule, 1, watched=True), Counted(rule.book)
    await sim.rt.sleep(10 * TRIP_S)
    sim.requests()
    alone_s = await sim.seconds_of(db.run(rule.book, 1000, 0))
    await sim.rt.sleep(10 * TRIP_S)
    alone = sim.requests()

    # The keys of these groups are neighbours, also where the length of an integer changes.
    groups = [0, 1, 2, 3, 254, 255, 256, 257]
    seconds = await sim.seconds_of(*(db.run(counted, group, 0) for group in groups))
    await sim.rt.sleep(10 * TRIP_S)
    assert counted.attempts == len(groups)
    assert sim.requests() == {name: count * len(groups) for name, count in alone.items()}
    # A transaction may have to wait for another one's request to PD before it sends its own.
    assert seconds < alone_s + 3 * TRIP_S


@pytest.mark.parametrize("clients", [1, 2])
@pytest.mark.parametrize(("crowded", "neighbours"), [(2, (1, 3)), (255, (254, 256))])
@in_simulation
async def test_a_crowd_does_not_stop_the_flights_next_to_it(sim, clients, crowded, neighbours):
    rule = Seats(100)
    dbs, counted = await clients_of(sim, rule, clients), Counted(rule.book)
    alone_s = await sim.seconds_of(one_after_another(dbs[0], rule.book, 1000, 5))
    others = sim.seconds_of(*(one_after_another(dbs[0], counted, flight, 5) for flight in neighbours))
    seconds, *_ = await sim.rt.gather(others, *all_at_once(dbs, rule.book, crowded, 10))
    assert counted.attempts == 2 * 5
    assert seconds < 1.2 * alone_s


# --- the keys of the attempt before -----------------------------------------------------------------------------------

PRICES = [b"price/%d" % number for number in range(6)]


@in_simulation
async def test_a_retry_that_has_queued_fetches_its_keys_in_one_round_trip(sim):
    db, reading_s = await sim.connect(watched=True), []

    async def order(txn):
        began = sim.rt.now()
        for key in PRICES:
            await txn.get(key)
        reading_s.append(sim.rt.now() - began)
        await add_one(txn)

    guests = 6
    sim.requests()
    await sim.rt.gather(*(db.run(order, isolation="SI") for _ in range(guests)))
    queued = reading_s.count(0.0)
    # The first commits at once, and the second may find no queue.
    assert len(reading_s) == 2 * guests - 1
    assert queued >= guests - 2
    requests = sim.requests()
    assert (requests["KvBatchGet"], requests["KvGet"]) == (queued, (len(reading_s) - queued) * (len(PRICES) + 1))


@pytest.mark.parametrize("reads_again", [False, True])
@in_simulation
async def test_a_fetched_key_counts_as_read_only_if_the_retry_reads_it(sim, reads_again):
    db, other, seen = await sim.connect(), await sim.connect(), []

    async def late_guest(txn):
        is_first = not seen
        began = sim.rt.now()
        seen.append(await txn.get(PRICES[0]) if is_first or reads_again else "not read")
        await txn.get(PRICES[1])
        await add_one(txn)
        if len(seen) == 2:
            assert sim.rt.now() == began, "the keys were not fetched ahead"
            await sim.rt.sleep(0.2)

    async def change_price(txn):
        await txn.put(PRICES[0], b"new")

    crowd = [db.run(add_one) for _ in range(4)]
    await sim.rt.gather(*crowd, sim.after(2 * TRIP_S, db.run(late_guest)), sim.after(0.1, other.run(change_price)))
    assert seen == ([None, None, b"new"] if reads_again else [None, "not read"])


# --- a transaction that cannot win ------------------------------------------------------------------------------------


@pytest.mark.parametrize("limit", [{"attempts": 3}, {}], ids=["attempts", "timeout"])
@in_simulation
async def test_the_error_of_a_reader_of_many_busy_rows_shows_the_snapshot(sim, limit):
    db, other, is_done = await sim.connect(timeout=0.3), await sim.connect(), []
    await db.run(lambda txn: txn.batch_put({b"stock/%04d" % number: b"0" for number in range(2000)}))

    async def total_of(source):
        return sum([int(value) async for _, value in source.scan(b"stock/", b"stock0")])

    async def report(txn):
        await txn.put(b"report", b"%d" % await total_of(txn))
        await sim.rt.sleep(0.05)

    async def report_from_a_snapshot(txn):
        await txn.put(b"report", b"%d" % await total_of(db.snapshot()))
        await sim.rt.sleep(0.05)

    async def sell():
        numbers = itertools.count(0, 7)
        while not is_done:
            await sim.after(0.02, other.run(add_one, b"stock/%04d" % next(numbers)))

    async def fail_and_follow_the_advice():
        try:
            with pytest.raises((ReadConflict, DeadlineExceeded), match=r"has read 2,000 keys.*db\.snapshot\(\)"):
                await db.run(report, **limit)
            await db.run(report_from_a_snapshot, attempts=1)
        finally:
            is_done.append(True)

    await sim.rt.gather(sell(), fail_and_follow_the_advice())
    await sim.assert_nothing_is_left()
