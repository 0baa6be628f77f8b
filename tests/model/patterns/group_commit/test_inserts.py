"""Inserts in a group need no reads of their own, and still end as they would alone. Time is virtual."""

import dataclasses

import pytest

from pytikv.model import RowExists, Table, UniqueViolation
from pytikv.model.patterns import GroupCommit
from tests.model.patterns.group_commit.grouped_calls import Refused, ending_of, in_order
from tests.support.crowds import Counted, add_one, in_simulation


@dataclasses.dataclass
class Event:
    id: int
    name: str


EVENTS = Table("event", Event, key="id", unique=["name"])


async def append(txn, event):
    await EVENTS.insert(txn, event)
    return await add_one(txn)


async def connect(sim, *stored):
    db = await sim.connect(watched=True)
    await EVENTS.put_many(db, [Event(-1, "first"), *stored])
    sim.requests()
    return db


@in_simulation
async def test_given_keys_and_unique_values_need_no_read(sim):
    db = await connect(sim)
    group, events = GroupCommit(db), [Event(id, str(id)) for id in range(20)]
    assert await in_order(sim, *(group.run(append, event) for event in events)) == list(range(20))
    # The first call runs alone, and reads twice.
    assert sim.requests().total() == 5
    assert await EVENTS.get_many(db, range(20)) == events


@pytest.mark.parametrize("is_in_group", [False, True])
@pytest.mark.parametrize(("other", "error"), [(Event(5, "other"), RowExists), (Event(99, "5"), UniqueViolation)])
@in_simulation
async def test_a_duplicate_gets_the_error_of_its_insert(sim, other, error, is_in_group):
    db = await (connect(sim) if is_in_group else connect(sim, other))
    group, events = GroupCommit(db), [Event(id, str(id)) for id in range(10)]
    if is_in_group:
        events[2] = other
    ends = await in_order(sim, *(ending_of(group.run(append, event)) for event in events))
    assert isinstance(ends.pop(5), error)
    assert ends == list(range(9))
    assert await EVENTS.get(db, other.id) == other


@in_simulation
async def test_duplicates_repeat_their_group_once_and_share_one_read(sim):
    async def append_once(txn, id):
        try:
            return await append(txn, Event(id, str(id)))
        except RowExists:
            return None

    db = await connect(sim, *(Event(id, f"old {id}") for id in range(1, 30, 2)))
    group, counted = GroupCommit(db), Counted(append_once)
    ends = await in_order(sim, *(group.run(counted, id) for id in range(30)))
    assert (ends[::2], ends[1::2]) == (list(range(15)), [None] * 15)
    assert counted.attempts == 1 + 2 * 29
    assert sim.requests().total() <= 10


@in_simulation
async def test_errors_after_inserts_share_one_read_and_are_not_repeated(sim):
    async def sold_out(txn, id):
        await EVENTS.insert(txn, Event(id, str(id)))
        raise Refused

    group, counted = GroupCommit(await connect(sim)), Counted(sold_out)
    ends = await in_order(sim, *(ending_of(group.run(counted, id)) for id in range(10)))
    assert set(map(type, ends)) == {Refused}
    assert counted.attempts == 10
    assert sim.requests().total() <= 3


@in_simulation
async def test_an_error_after_the_insert_of_a_duplicate_is_not_reported(sim):
    async def sold_out(txn, id):
        await EVENTS.insert(txn, Event(id, str(id)))
        raise Refused

    group = GroupCommit(await connect(sim, Event(2, "old")))
    ends = await in_order(sim, *(ending_of(group.run(sold_out, id)) for id in range(4)))
    assert list(map(type, ends)) == [Refused, Refused, RowExists, Refused]


@in_simulation
async def test_a_duplicate_in_every_group_does_not_stop_the_commits(sim):
    async def duplicate_first(txn, id):
        # Whichever calls form a group, one of them inserts a stored key that no earlier group has tried.
        if txn.start_ts not in groups:
            groups.add(txn.start_ts)
            id = 100 + len(groups)
        return await append(txn, Event(id, str(id)))

    groups = set()
    group = GroupCommit(await connect(sim, *(Event(id, f"old {id}") for id in range(100, 120))))
    ends = await in_order(sim, *(ending_of(group.run(duplicate_first, id)) for id in range(10)))
    assert list(map(type, ends)) == [RowExists] * 2 + [int] * 8
    assert len(groups) == 3
