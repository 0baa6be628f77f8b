"""The runner waits until no other client trusts an older schema. These tests run in virtual time."""

import contextlib

import pytest

from pytikv import AsyncTransactionClient
from pytikv.model import SchemaError, Table
from pytikv.model.migrations.runner.lock import FolderLock
from tests.model.binding.stores import dataclass
from tests.model.migrations.runner.shop import USER, User, users
from tests.support.round_trips import simulate


@pytest.fixture
def beside_old_client(folder, monkeypatch):
    """Run `work(db, other, rt)`, where the other client has just taken a lease on the first schema."""
    # Without its waits, a command would end well within this time.
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 20.0)

    async def prepared(work, db, rt):
        await folder.write(1, USER % "").apply(db)
        async with await AsyncTransactionClient._open(rt, "tikv://server:2379", {"api_version": 2}) as other:
            await users().put(other, User(1, "ann"))
            return await work(db, other, rt)

    return lambda work: simulate(lambda db, rt: prepared(work, db, rt))


def test_a_call_says_what_it_waits_for(folder, beside_old_client):
    async def join(other, rt, told):
        await rt.sleep(1)
        await folder.apply(other, on_wait=told.append)

    async def work(db, other, rt):
        folder.write(2, 'AddIndex("user", "email")')
        told, second = [], []
        start = rt.now()
        rt.spawn(join(other, rt, second), name="second replica")
        await folder.apply(db, on_wait=lambda text: told.append((rt.now(), text)))
        waited = sum(end - begin for (begin, _), (end, _) in zip(told[::2], told[1::2], strict=True))
        share = waited / (rt.now() - start)
        await rt.sleep(5)
        return [text for _, text in told], second, share

    told, second, share = beside_old_client(work)
    assert set(told[::2]) == {"waiting for other processes to see the new schema"}
    assert set(second[::2]) == {"waiting for another process that runs the migrations"}
    assert set(told[1::2]) == set(second[1::2]) == {None}
    assert share > 0.9


def test_after_apply_every_client_keeps_a_new_field(folder, beside_old_client):
    new = Table("user", dataclass("User", id=int, level=int), key="id")

    async def work(db, other, rt):
        await folder.write(2, 'AddField("user", "level", int, missing=0)').apply(db)
        await new.update(db, 1, level=7)
        await users().put(other, User(1, "bob"))
        return await new.get(db, 1)

    assert beside_old_client(work).level == 7


@pytest.mark.long
def test_the_scan_for_a_check_sees_what_was_written_under_the_older_schema(folder, beside_old_client):
    async def write_late(other, rt):
        await rt.sleep(15)
        await users().put(other, User(0, "bob", -1))

    async def work(db, other, rt):
        folder.write(2, 'AddCheck("user", "no_debt", c.credit >= 0)')
        with pytest.raises(SchemaError, match="failed to add the check"):
            await rt.gather(folder.apply(db), write_late(other, rt))

    beside_old_client(work)


@pytest.mark.long
def test_a_client_with_an_older_lease_reads_no_default_for_a_dropped_field(folder, beside_old_client):
    new = Table("user", dataclass("User", id=int, email=str), key="id")

    async def read_beside_new_release(db, other, rt):
        await rt.sleep(5)
        await new.put(db, new.cls(id=1, email="bob"))
        with contextlib.suppress(SchemaError):
            assert (await users().get(other, 1)).credit == 7

    async def work(db, other, rt):
        await users().update(other, 1, credit=7)
        folder.write(2, 'DropField("user", "credit")')
        await rt.gather(folder.apply(db), read_beside_new_release(db, other, rt))

    beside_old_client(work)


def test_a_holder_whose_lock_was_taken_over_notices_and_leaves_it_alone():
    async def take_over(client, rt):
        first, second = FolderLock(client, b"folder"), FolderLock(client, b"folder")
        try:
            assert await first.acquire()
            # A missing lock is as free as an expired one.
            await client.run(first._delete)
            assert await second.acquire()
            await client.run(first._extend)
            assert not first.is_held
            assert (await client.run(second._read))[0] == second._token
        finally:
            await first.release()
            await second.release()

    simulate(take_over)
