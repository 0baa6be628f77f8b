"""An insert with the client may let its commit find a taken key, and raises what it raises in a transaction."""

import dataclasses
import datetime
import itertools
import random

import pytest

from pytikv import AsyncTransactionClient, TikvError
from pytikv.model import Ref, RowExists, Sequence, Table, UniqueViolation, columns
from tests.model.rows.hotel import Guest, open_hotel
from tests.support.round_trips import simulate, trips_of
from tests.support.table_parts import index_range_of, row_key_of

PAST = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Team:
    id: int


@dataclasses.dataclass
class Player:
    id: int | None
    name: str
    age: int = 20
    team: int | None = None
    photo: bytes = b""
    until: datetime.datetime | None = None


def outcome_of(insert):
    try:
        return insert()
    except TikvError as error:
        return type(error), str(error)


@pytest.mark.parametrize("options", [{}, {"groups": {"photo": ["photo"]}}, {"expires": "until"}], ids=str)
def test_each_mix_of_faults_gives_the_same_error_and_rows(db, options):
    teams = Table("team", Team, key="id")
    rules = {"unique": ["name"], "index": ["team"], "refs": {"team": Ref(teams)}, **options}
    checks = {"age": columns(Player).age >= 0}
    alone, in_run = (Table(name, Player, key="id", checks=checks, **rules) for name in ("alone", "in_run"))
    teams.insert(db, Team(1))
    for table in (alone, in_run):
        table.insert_many(db, [Player(1, "live"), Player(2, "expired", until=PAST)])

    new_ids = itertools.count(10)
    for age, team, id, name in itertools.product([-1, 20], [9, 1, None], [1, None, 2], ["live", None, "expired"]):
        number = next(new_ids)
        player = Player(id or number, name or f"new{number}", age, team)
        expected = outcome_of(lambda player=player: db.run(in_run.insert, player))
        if isinstance(expected, tuple):
            expected = expected[0], expected[1].replace("in_run", "alone")
        assert outcome_of(lambda player=player: alone.insert(db, player)) == expected

    assert alone.select().allow_scan().all(db) == in_run.select().allow_scan().all(db)
    assert alone.check(db).problems == []


@pytest.mark.parametrize("player", [Player(1, "new"), Player(2, "locked")], ids=["key", "unique value"])
def test_a_duplicate_does_not_wait_for_the_lock_on_what_it_repeats(player):
    players = Table("player", Player, key="id", unique=["name"])

    async def insert_duplicate(db):
        with pytest.raises((RowExists, UniqueViolation)):
            await players.insert(db, player)

    async def work(db, rt):
        await players.insert(db, Player(1, "locked"))
        holder = await db.begin(pessimistic=True)
        await players.by_for_update(holder, name="locked")
        trips = await trips_of(rt, insert_duplicate(db))
        await holder.rollback()
        return trips

    # The commit also asks whether the lock's holder is alive.
    assert simulate(work) <= 6


@pytest.mark.long
def test_a_stream_of_duplicates_does_not_starve_a_writer_of_the_row():
    async def work(db, rt):
        guests = (await open_hotel(db, rt)).guests
        await db.split([index_range_of(guests, "email")[0], row_key_of(guests, 0)])
        attempts = []

        async def stay(txn):
            attempts.append(await guests.update(txn, 1, stays=guests.c.stays + 1))
            await rt.sleep(1)

        async def insert_duplicates():
            for _ in range(20):
                await rt.sleep(0.3)
                with pytest.raises(RowExists):
                    await guests.insert(db, Guest(1, "g1"))

        await rt.gather(db.run(stay), insert_duplicates())
        return len(attempts)

    assert simulate(work) == 1


@pytest.mark.parametrize("seed", range(24))
def test_a_duplicate_never_fails_the_only_writer_of_the_row(seed):
    rng = random.Random(seed)
    options = rng.choice([{"index": ["age"]}, {"unique": ["name"]}, {"groups": {"photo": ["photo"]}}])
    players = Table("player", Player, key="id", **options)

    async def work(db, rt):
        await players.put(db, Player(1, "stored"))
        keys = [key async for key, _ in db.snapshot().scan()]
        async with await AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2}) as other:
            for visit in range(3):
                await players.get(other, 1)
                # The other client does not know the new regions until a store refuses one of its requests.
                await db.split(rng.sample(keys, rng.randint(1, len(keys))))
                txn = await db.begin()
                await players.update(txn, 1, team=visit)
                photo = rng.randbytes(rng.choice([0, 0, db._backend.prewrite_bytes]))
                with pytest.raises(RowExists):
                    await players.insert(other, Player(1, rng.choice(["stored", "new"]), photo=photo))
                await rt.sleep(0.01)
                await txn.commit()
        return await players.select().allow_scan().all(db)

    assert simulate(work) == [Player(1, "stored", team=2)]


def test_an_insert_succeeds_after_a_split_that_its_client_does_not_know():
    players = Table("player", Player, key="id", unique=["name"])

    async def work(db, rt):
        await players.insert(db, Player(1, "first"))
        async with await AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2}) as other:
            await other.split([index_range_of(players, "name")[0], row_key_of(players, 0)])
        await players.insert(db, Player(2, "second"))
        return await players.by(db, name="second")

    assert simulate(work) == Player(2, "second")


@pytest.mark.parametrize(
    ("options", "is_split", "expected"),
    [
        ({}, True, {"generated id": 2, "given key": 2, "taken key": 4}),
        ({"unique": ["name"]}, False, {"generated id": 2, "given key": 2, "taken key": 4}),
        ({"unique": ["name"]}, True, {"generated id": 2, "given key": 3, "taken key": 2}),
    ],
    ids=["no index", "one region", "several regions"],
)
def test_an_insert_reads_first_only_with_a_given_key_and_several_requests(options, is_split, expected):
    players = Table("player", Player, key="id", ids=Sequence("player"), **options)

    async def insert_duplicate(db):
        with pytest.raises(RowExists):
            await players.insert(db, Player(1000, "again"))

    async def work(db, rt):
        await players.insert(db, Player(None, "first"))
        if is_split:
            await db.split([key async for key, _ in db.snapshot().scan()])
        await players.insert(db, Player(None, "second"))
        await players.insert(db, Player(1000, "stored"))
        return {
            "taken key": await trips_of(rt, insert_duplicate(db)),
            "generated id": await trips_of(rt, players.insert(db, Player(None, "third"))),
            "given key": await trips_of(rt, players.insert(db, Player(1001, "fourth"))),
        }

    assert simulate(work) == expected


@pytest.mark.long
def test_an_insert_replaces_an_expired_row_after_a_read():
    players = Table("player", Player, key="id", expires="until")

    async def work(db, rt):
        await players.put(db, Player(1, "expired", until=PAST))
        return [await trips_of(rt, players.insert(db, Player(1, "expired", until=PAST))) for _ in range(3)]

    assert simulate(work) == [5, 5, 5]
