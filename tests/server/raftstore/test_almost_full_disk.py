"""Stores with almost full disks refuse transactions, except those of the jobs that delete data."""

import asyncio
import dataclasses
from datetime import UTC, datetime

import pytest

import pytikv
from pytikv.client.txn.admin import followers
from pytikv.model import Table
from pytikv.model.schema.catalog import leases
from pytikv.model.upkeep.dropping import drop_table
from pytikv.server.raftstore.transport import Faults
from tests.model.migrations.runner.shop import ORDER, USER, Folder, Order, User, orders, users
from tests.support.served_stores import run
from tests.support.table_parts import inner_table, key_ranges_of


@dataclasses.dataclass
class Event:
    id: int
    kind: int
    until: datetime | None


EVENTS = [Event(at, at % 2, datetime(2020, 1, 1, tzinfo=UTC) if at < 3 else None) for at in range(10)]
JOBS = {
    "truncate": (0, lambda table, db: table.truncate(db)),
    "sweep": (7, lambda table, db: table.sweep(db)),
    "steps": (8, lambda table, db: table.select(table.c.id > 7).delete_in_steps(db)),
    "named": (8, lambda table, db: table.select(table.c.id > 7).delete_in_steps(db, name="tidy")),
    "index": (10, lambda table, db: table.drop_index(db, "gone")),
    "drop": (0, lambda table, db: drop_table(db, inner_table(table))),
}


def fill_disks(monkeypatch):
    monkeypatch.setattr(Faults, "is_disk_full", property(lambda _: True))


@pytest.mark.long
def test_jobs_delete_from_almost_full_disks(tmp_path, monkeypatch):
    tables = {name: Table(f"full-{name}", Event, key="id", index=["kind"], expires="until") for name in JOBS}

    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            for table in tables.values():
                await table.put_many(db, EVENTS)
            fill_disks(monkeypatch)
            await asyncio.gather(*(job(tables[name], db) for name, (_, job) in JOBS.items()))
            for name, (left, _) in JOBS.items():
                rows = key_ranges_of(tables[name])[0]
                assert len([pair async for pair in db.snapshot().scan(*rows)]) == left, name
            await db.gc()

    run(test, tmp_path)


@pytest.mark.long
def test_migrations_drop_from_almost_full_disks(tmp_path, monkeypatch):
    folder = Folder(tmp_path / "migrations").write(1, f"{USER % ', index=[MAIL]'}, {ORDER % ''}", code="MAIL = 'email'")
    folder.write(2, 'AddReference("order", "user", "user")')
    monkeypatch.setattr(leases, "LEASE_S", 0.2)

    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            await folder.apply(db)
            await users().put(db, User(1, "secret", 12345))
            await orders().put(db, Order(1, 1))
            fill_disks(monkeypatch)
            drops = 'DropReference("order", "user"), DropTable("order"), DropIndex("user", "email")'
            folder.write(3, "", f'{drops}, DropField("user", "email", fill="")')
            await folder.apply(db)
            await folder.finish(db)
            assert [one.state for one in await folder.status(db)] == ["finished"] * 3
            assert [pair async for pair in db.snapshot().scan() if b"secret" in b"".join(pair)] == []

    run(test, tmp_path)


@pytest.mark.long
def test_other_transactions_need_the_option(tmp_path, monkeypatch):
    async def write(txn):
        await txn.put(b"k", b"v")

    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(f"{cluster.url}?disk_full=almost_full") as db:
            fill_disks(monkeypatch)
            plain = db.with_options(disk_full="not_allowed")
            for pessimistic in (False, True):
                await db.run(write, pessimistic=pessimistic)
                await plain.run(write, pessimistic=pessimistic, disk_full="almost_full")
                with pytest.raises(pytikv.TikvError, match="disk_full=almost_full"), pytikv.deadline(1.5):
                    await plain.run(write, pessimistic=pessimistic, attempts=1)

    run(test, tmp_path)


@pytest.mark.long
def test_delete_range_works_on_almost_full_disks(tmp_path, monkeypatch):
    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            # Keys of this size need several prewrites, and so a commit in two phases.
            await db.run(lambda txn: txn.batch_put({b"k%01000d" % number: b"v" for number in range(300)}))
            fill_disks(monkeypatch)
            await db.delete_range(b"k", b"l")
            assert [pair async for pair in db.snapshot().scan()] == []

    run(test, tmp_path)


@pytest.mark.long
def test_a_range_delete_stops_its_followers_on_almost_full_disks(tmp_path, monkeypatch):
    async def test(cluster):
        async with pytikv.AsyncTransactionClient.connect(cluster.url) as db:
            async with db.begin() as txn:
                await txn.put(b"k", b"v")
                await txn.put(followers.NOTE_PREFIX + b"1", followers.Note(b"a", b"z", 1).encode())
            fill_disks(monkeypatch)
            await db.unsafe_destroy_range(b"a", b"z")
            assert await db.snapshot().batch_get([b"k", followers.NOTE_PREFIX + b"1"]) == {}

    run(test, tmp_path)
