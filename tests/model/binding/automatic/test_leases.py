"""Programs with different leases on an automatic schema. The real client and server are simulated."""

import contextlib
import random

import pytest

from pytikv import AsyncTransactionClient
from pytikv.client.resilience.admission import gather_parts
from pytikv.model import SchemaError
from pytikv.model.binding import rows
from tests.model.binding.automatic.tables import table
from tests.support.round_trips import simulate, trips_of

TEXT = (str, "")


def with_programs(count, work):
    async def main(db, rt):
        async with contextlib.AsyncExitStack() as stack:
            opening = [AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2}) for _ in range(count)]
            return await work(rt, *[await stack.enter_async_context(await one) for one in opening])

    return simulate(main)


def cities_after_a_race(seed):
    """An old class puts two rows again and again, while two other programs give them a value in a new field."""
    old, rng = table(name=TEXT), random.Random(seed)

    async def work(rt, keeper, *adders):
        await old.put_many(keeper, [old.cls(0), old.cls(1)])

        async def keep_putting():
            end = rt.now() + 6
            while rt.now() < end:
                await old.put_many(keeper, [old.cls(0, "old"), old.cls(1, "old")])
                await rt.sleep(rng.uniform(0.1, 0.3))

        async def add(key):
            await rt.sleep(key * rng.uniform(0.2, 1))
            await table(name=TEXT, city=TEXT).update(adders[key], key, city="Oslo")

        await gather_parts(rt, keep_putting(), add(0), add(1))
        return [row.city for row in await table(name=TEXT, city=TEXT).get_many(keeper, [0, 1])]

    return with_programs(3, work)


@pytest.mark.parametrize("seed", range(4))
def test_a_writer_with_an_older_lease_erases_no_new_field(seed):
    assert cities_after_a_race(seed) == ["Oslo", "Oslo"]


def test_the_race_loses_the_field_without_the_wait(monkeypatch):
    monkeypatch.setattr(rows._BoundRules, "_writes_new_fields", lambda self, row: False)
    assert cities_after_a_race(0) != ["Oslo", "Oslo"]


@pytest.mark.parametrize("seed", range(4))
def test_of_classes_that_write_first_at_once_each_is_stored_or_refused(seed):
    rng = random.Random(seed)
    classes = [table(name=TEXT), table(name=TEXT, city=TEXT), table(name=TEXT, city=TEXT), table(title=TEXT)]

    async def work(rt, *programs):
        async def write(key):
            one = classes[key]
            await rt.sleep(rng.uniform(0, 0.05))
            with contextlib.suppress(SchemaError):
                return await one.put(programs[key], one.cls(key, "a"))

        written = await gather_parts(rt, *map(write, range(len(classes))))
        assert [row is not None for row in written] in ([True, True, True, False], [False, False, False, True])
        for key, row in enumerate(written):
            assert row is None or await classes[key].get(programs[0], key) == row

    with_programs(len(classes), work)


def test_a_new_program_reads_the_schema_with_the_catalog_row():
    async def work(rt, writer, reader):
        one = table(name=TEXT)
        await one.put(writer, one.cls(1, "a"))
        # The region, a timestamp for the snapshot and one for the lease, the catalog row, and the row.
        assert await trips_of(rt, table(name=TEXT).get(reader, 1)) == 5

    with_programs(2, work)


def test_a_new_table_stores_its_schema_without_a_trial_on_a_snapshot():
    async def work(rt, db):
        await db.put(b"opens", b"the connection")
        one = table(name=TEXT, options={"unique": ["name"]})
        assert await trips_of(rt, one.put(db, one.cls(1, "a"))) <= 21

    with_programs(1, work)


def test_a_new_table_waits_for_no_lease():
    async def work(rt, db):
        one, began = table(name=TEXT, options={"unique": ["name"]}), rt.now()
        await one.put(db, one.cls(1, "a"))
        assert rt.now() - began < 1
        assert await trips_of(rt, one.get(db, 1)) == 2

    with_programs(1, work)
