"""A sweep deletes exactly the expired rows, reads little else, and shares a table with releases that lack expiry."""

import dataclasses
import datetime
import logging
import queue

import pytest

import pytikv
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import InvalidArgument, WriteConflict, WrongType
from pytikv.model import SchemaError, Sweeper
from pytikv.model.patterns import Lease
from pytikv.model.rows.writer import Writer
from pytikv.model.storage.dispatch import in_client
from pytikv.model.storage.walk import Pace
from pytikv.model.upkeep.sweep import Position, Sweep
from pytikv.server.config import ServeConfig
from pytikv.server.serve import Server
from pytikv.testing.sim import World
from pytikv.types import Timestamp
from tests.support.cases import each_value
from tests.support.deployments import deploy, deploy_async
from tests.support.direct_writes import entry_of, write_pairs
from tests.support.expiry import Login, at, logins, stored_ids, sweep_keys
from tests.support.rivals import as_rival
from tests.support.table_parts import encoded_row, inner_table, row_key_of, row_pairs_of, store_schema
from tests.support.two_clients import simulated
from tests.support.waiting import until

__all__ = ["at"]

HOUR = 3600
LAYOUTS = pytest.mark.parametrize("options", [{}, {"shards": 3}, {"keys": "text"}], ids=str)


@LAYOUTS
def test_a_sweep_deletes_the_expired_rows_in_batches(db, at, options):
    table, steps = logins(**options), []
    db.run(table.put_many, [Login(key, str(key), at(20 + key)) for key in range(9)] + [Login(9)])
    at.now = 24
    assert table.sweep(db, batch=2, on_progress=steps.append) == steps[-1]
    assert [(step.changed, step.position is None) for step in steps] == [(2, False), (4, False), (5, False), (5, True)]
    assert stored_ids(db, table) == [5, 6, 7, 8, 9]
    at.now = 25
    assert [table.sweep(db).changed, table.sweep(db).changed] == [1, 0]
    assert table.check(db).is_sound


@LAYOUTS
def test_rows_expire_by_the_running_clock_of_pd(db, options):
    table, now = logins(**options), datetime.datetime.now(datetime.UTC)
    soon, later = now + datetime.timedelta(seconds=0.05), now + datetime.timedelta(days=1)
    db.run(table.put_many, [Login(1, "a", soon), Login(2, "b", soon), Login(3, "c", later)])
    until(lambda: table.get(db.snapshot(), 1) is None)
    db.run(table.insert, Login(4, "a", later))
    assert [row.id for row in table.select().iter(db.snapshot())] in ([3, 4], [4, 3])
    table.sweep(db)
    assert stored_ids(db, table) == [3, 4]
    assert table.check(db).is_sound


@LAYOUTS
def test_a_sweep_scans_neither_live_rows_nor_deleted_entries(db, at, options, monkeypatch):
    table, scanned, scan = logins(**options), [], AsyncSnapshot._scan
    rows = [Login(1, None, at(-5)), Login(2, None, at(20)), Login(3, None, at(40)), Login(4, None, at(99)), Login(5)]
    db.run(table.put_many, rows)
    keys = {key: key_of for key_of, row in enumerate(rows, 1) for key in row_pairs_of(table, row)}
    keys |= dict.fromkeys(sweep_keys(db, table), "note")
    at.now = 30
    assert table.sweep(db).changed == 2

    def noted(self, start, end, *options):
        scanned.extend(of for key, of in keys.items() if start <= key < end)
        return scan(self, start, end, *options)

    monkeypatch.setattr(AsyncSnapshot, "_scan", noted)
    at.now = 50
    assert (table.sweep(db).changed, scanned) == (1, [3])


@pytest.mark.parametrize("options", [{}, {"shards": 3}], ids=str)
def test_the_first_sweep_finds_the_earliest_time_and_deletes_all_notes(db, at, options):
    table, east = logins(**options), datetime.timezone(datetime.timedelta(hours=5))
    db.run(table.put_many, [Login(1, "a", datetime.datetime.min.replace(tzinfo=east)), Login(2, "b"), Login(3)])
    assert table.sweep(db).changed == 1
    assert (stored_ids(db, table), len(sweep_keys(db, table))) == ([2, 3], 1)
    assert table.check(db).is_sound


def put_in_batch(db, table, row):
    with db.batch() as batch:
        batch.put(table, row)


def shorten(db, table, row):
    db.run(table.put, dataclasses.replace(row, until=None))
    db.run(lambda txn: table.update(txn, row.id, until=row.until))


def repair(db, table, row):
    with db.begin() as txn:
        made = encoded_row(table, row)
        txn.put(made.row_key, made.puts[made.row_key])
    assert table.check(db, repair=True).repaired


@each_value(
    LAYOUTS,
    pytest.mark.parametrize(
        "write",
        [
            lambda db, table, row: db.run(table.put, row),
            lambda db, table, row: db.run(table.insert, row, pessimistic=True),
            put_in_batch,
            shorten,
            repair,
        ],
    ),
)
def test_a_time_behind_the_position_is_swept(db, at, options, write):
    table = logins(**options)
    store_schema(db, table)
    table.sweep(db)
    write(db, table, Login(1, "a", at(-1000)))
    at.now = 100
    assert (table.sweep(db).changed, stored_ids(db, table), len(sweep_keys(db, table))) == (1, [], 1)


def test_a_time_that_a_sweep_passes_before_the_commit_is_swept(db, at):
    table = logins()
    with db.begin() as txn:
        table.put_many(txn, [Login(key, None, at(5)) for key in range(300)])
        at.now = 9
        with as_rival():
            assert table.sweep(db).changed == 0
    assert table.sweep(db).changed == 300


def test_only_near_times_leave_notes(db, at):
    table = logins()
    db.run(table.put_many, [Login(1, None, at(11)), Login(2)])
    at.now = 5
    db.run(lambda txn: table.update(txn, 1, user=1))
    assert sweep_keys(db, table) == []


@pytest.mark.parametrize("how", ["full", "an hour later"])
def test_a_sweep_from_the_beginning_finds_the_past_times_that_an_earlier_version_has_written(db, at, how):
    table = logins()
    store_schema(db, table)
    table.sweep(db)
    write_pairs(db, row_pairs_of(table, Login(1, "a", at(-9 * HOUR))))
    at.now = HOUR + 1 if how == "an hour later" else 1
    assert table.sweep(db, full=how == "full").changed == 1


def test_a_class_that_omits_the_expiry_tells_the_next_sweep_of_a_past_time(db, migrations, at):
    table = logins()
    deploy(db, migrations, [table])
    table.sweep(db)
    logins(expires=None).put(db, Login(1, "a", at(-9 * HOUR)))
    at.now = 1
    assert table.sweep(db).changed == 1


def test_the_next_hour_finds_the_rows_of_a_slow_transaction_and_of_an_earlier_version(db, at):
    table = logins()
    table.sweep(db)
    at.now = 64 * HOUR
    with db.begin() as txn:
        table.put_many(txn, [Login(1, None, at(at.now + 20)), Login(2, None, at(-HOUR))])
        at.now += 60
        with as_rival():
            assert table.sweep(db).changed == 0
    write_pairs(db, row_pairs_of(table, Login(3, None, at(at.now - 100))))
    at.now += HOUR
    assert table.sweep(db).changed == 3


def test_a_sweep_begins_at_its_position_two_hours_earlier_or_at_the_beginning():
    hour = Timestamp.compose(HOUR * 1000)
    first = 100 * hour
    for swept, now, wanted in [
        (0, 0, first),
        (5, hour - 1, first + 5),
        (5, hour, 0),
        (hour, 2 * hour, 0),
        (4 * hour, 5 * hour - 1, first + 4 * hour),
        (4 * hour, 5 * hour, first + 2 * hour),
        (7 * hour, 8 * hour, 0),
    ]:
        assert Position(first + swept, first).advanced(first + now, built=0) == (wanted, (first + now, first))


def test_a_position_from_before_the_build_or_from_the_future_is_not_used():
    for position, built in [(Position(), 0), (Position(6, 5), 5), (Position(5, 6), 0), (Position(10, 5), 0)]:
        assert position.advanced(9, built) == (0, (9, 9))


def test_a_sweep_reads_each_entry_once_from_the_microsecond_at_which_it_expires(db, at):
    table = logins()
    db.run(table.put_many, [Login(1, None, at(20)), Login(2, None, at(20.000001))])
    for at.now, left in [(20, [2]), (21, [])]:
        assert (table.sweep(db).rows, stored_ids(db, table)) == (1, left)


def test_the_sweeps_of_a_year_cross_each_deletion_a_few_times():
    start, step = Timestamp.compose(10**12), Timestamp.compose(20 * 60_000)
    position, crossed = Position(), 0
    for now in range(start, start + 365 * 72 * step, step):
        after, position = position.advanced(now, built=start - 1)
        crossed += now - max(after, start)
    assert crossed < 5 * (position.swept - start)


@pytest.mark.parametrize("count", [1, 5])
def test_a_row_that_is_extended_during_the_sweep_stays(db, migrations, at, count, monkeypatch):
    table, older, delete = logins(), logins(expires=None), Writer.delete_expired
    deploy(db, migrations, [table])
    db.run(table.put_many, [Login(key, str(key), at(-1)) for key in range(count)])

    async def extend_meanwhile(self, txn, row_keys):
        monkeypatch.undo()
        await db._core.run(lambda txn: older.put(txn, Login(0, "0", at(9))))
        return await delete(self, txn, row_keys)

    monkeypatch.setattr(Writer, "delete_expired", extend_meanwhile)
    assert table.sweep(db).changed == count - 1
    assert table.by(db.snapshot(), token="0") == Login(0, "0", at(9))
    assert table.check(db).is_sound


def test_an_extension_conflicts_with_the_takeover_of_the_rows_unique_value(db, at):
    table = logins()
    db.run(table.put, Login(1, "a", at(5)))
    slow = db.begin()
    table.update(slow, 1, until=at(99))
    at.now = 5
    db.run(table.put, Login(2, "a"))
    with pytest.raises(WriteConflict):
        slow.commit()
    assert db.run(lambda txn: logins(expires=None).update(txn, 1, until=None)) is None
    assert (table.sweep(db).changed, table.by(db.snapshot(), token="a")) == (0, Login(2, "a"))


@LAYOUTS
def test_a_sweep_corrects_the_entries_of_a_release_that_ignores_the_index(db, at, options):
    """Commit 447a041 writes only the indexes that it declares."""
    table = logins(unique=[], **options)
    db.run(table.put_many, [Login(key, None, at(20)) for key in range(4)])
    with db.begin() as txn:
        for key, expiry in enumerate([at(40), None, at(-99)]):
            made = encoded_row(table, Login(key, None, expiry))
            txn.put(made.row_key, made.puts[made.row_key])
        txn.delete(encoded_row(table, Login(3)).row_key)
    at.now = 30
    assert (table.sweep(db).changed, stored_ids(db, table), table.check(db).problems) == (1, [0, 1], [])
    at.now = 40
    assert (table.sweep(db).changed, stored_ids(db, table)) == (1, [1])


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"shards": 3}], ids=str)
def test_expiry_is_added_to_a_table_in_use_and_removed_again(db, at, migrations, options):
    table, older = logins(**options), logins(expires=None, **options)
    db.run(older.put_many, [Login(1, "a", at(10)), Login(2, "b", at(10)), Login(3, "c", at(40))])
    with pytest.raises(SchemaError, match="needs a migration"):
        table.sweep(db)
    deploy(db, migrations, [older])
    deploy(db, migrations, [table])
    older.update(db, 2, until=at(50))
    at.now = 20
    assert (table.sweep(db).changed, stored_ids(db, table)) == (1, [2, 3])
    deploy(db, migrations, [older])
    at.now = 60
    assert (older.select().count(db), sweep_keys(db, table)) == (2, [])
    with pytest.raises(SchemaError, match="expires"):
        table.sweep(db)


def test_a_release_whose_class_lacks_the_field_keeps_the_time_and_its_entry(db, at):
    table, older = logins(), dataclasses.make_dataclass("Older", [("id", int), ("token", str | None)])
    db.run(table.put_many, [Login(1, "a", at(5)), Login(2, "b", at(5))])
    db.run(logins(cls=older, expires=None).put, older(2, "c"))
    at.now = 5
    assert table.check(db).problems == []
    assert (table.sweep(db).changed, stored_ids(db, table)) == (2, [])


def test_wrong_arguments_are_refused(db, driver):
    for call in (lambda: logins(expires=None).sweep(db), lambda: Sweeper(db, [logins(expires=None)])):
        with pytest.raises(InvalidArgument, match="expires="):
            call()
    for every_s in (0, -1, 1e6):
        with pytest.raises(InvalidArgument, match="every_s"):
            Sweeper(db, [logins()], every_s=every_s)
    with pytest.raises(WrongType, match="list of tables"):
        Sweeper(db, logins())
    sweeper = Sweeper(driver.db, [logins()])
    with pytest.raises(WrongType, match="with Sweeper"):
        sweeper.__aenter__().send(None) if isinstance(driver.db, pytikv.TransactionClient) else sweeper.__enter__()


# --- in the background ------------------------------------------------------------------------------------------------


def test_a_blocking_sweeper_sweeps_at_once_and_releases_its_lease(db, at):
    table, swept = logins(), queue.Queue()
    for key in range(2):
        db.run(table.put, Login(key, None, at(-1)))
        with Sweeper(db, [table], on_sweep=lambda *result: swept.put(result)):
            assert swept.get(timeout=30)[1].changed == 1


async def server_with_two_clients(world):
    addresses = {"pd_addr": "main:2379", "addr": "main:20160", "status_addr": "main:20180"}
    server = Server(world.process("main"), ServeConfig(**addresses, insecure=True, sync=False))
    await server.start()
    return server, *[await pytikv.AsyncTransactionClient._open(server.rt, "tikv://main:2379", {}) for _ in "12"]


def test_a_sweeper_that_always_fails_lets_another_one_sweep():
    table, misfit, swept = logins(), logins(codec="msgpack"), []

    async def main(world):
        server, first, second = await server_with_two_clients(world)
        await first.run(table.put, Login(1))
        async with Sweeper(first, [misfit], every_s=5):
            await server.rt.sleep(1)
            async with Sweeper(second, [table], every_s=5, on_sweep=lambda *result: swept.append(result)):
                await server.rt.sleep(7)
        await first.close()
        await second.close()
        await server.stop()

    with World(1) as world:
        world.run(main(world), 1000)
    assert swept


@pytest.mark.long
def test_one_sweeper_at_a_time_and_another_after_a_crash(caplog, migrations):
    table, swept = logins(), []

    async def main(world):
        server, first, second = await server_with_two_clients(world)
        await first.run(logins(expires=None).put, Login(1))

        def sweeper(db, name):
            return Sweeper(db, [table], every_s=5, on_sweep=lambda *_: swept.append(name))

        async with sweeper(first, "first"):
            await server.rt.sleep(1)
            async with sweeper(second, "second"):
                assert "needs a migration" in caplog.text
                await deploy_async(first, migrations, [table])
                await server.rt.sleep(12)
                (holder,) = set(swept)
                await {"first": first, "second": second}[holder].close()
                await server.rt.sleep(45)
                assert swept[-1] != holder
        await first.close()
        await second.close()
        await server.stop()

    with World(1) as world, caplog.at_level(logging.WARNING, "pytikv"):
        world.run(main(world), 1000)


def test_a_sweeper_needs_a_client_and_runs_once_at_a_time(db):
    with pytest.raises(WrongType, match="needs a transaction client, not str"):
        Sweeper("memory://", [])
    with pytest.raises(InvalidArgument, match="every_s"):
        Sweeper(db, [], every_s=12 * HOUR + 1)
    sweeper = Sweeper(db, [], every_s=12 * HOUR)
    for _ in range(2):
        with sweeper, pytest.raises(InvalidArgument, match="running already"):
            sweeper.__enter__()


def test_a_sweeper_goes_on_each_minute_and_logs_a_traceback_only_for_a_bug(caplog):
    table, times = logins(), []

    async def main(rt, one, other):
        def fail(*result):
            times.append(rt.now())
            raise [KeyError("a bug"), InvalidArgument("no bug")][len(times) - 1]

        async with Sweeper(one, [table], on_sweep=fail):
            await rt.sleep(62)

    simulated(main)
    assert 60 <= times[1] - times[0] < 61
    assert [bool(one.exc_info) for one in caplog.records if "retried in 60 s" in one.message] == [True, False]


def test_a_long_sweep_renews_its_lease(monkeypatch):
    monkeypatch.setattr("pytikv.model.patterns.sweeper._POLL_S", 6)
    table, past = logins(), datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)

    async def main(rt, one, other):
        await table.put_many(one, [Login(key, None, past) for key in range(8)])
        async with Sweeper(one, [table], every_s=1, batch=1):
            await rt.sleep(35)
            assert not await Lease("sweep login", ttl_s=1).acquire(other)
        assert await Lease("sweep login", ttl_s=1).acquire(other)

    simulated(main)


def test_a_sweeper_stops_without_a_warning_if_another_program_has_its_lease(monkeypatch, caplog):
    monkeypatch.setattr("pytikv.model.patterns.sweeper._POLL_S", 32)
    table, past = logins(), datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)

    async def main(rt, one, other):
        await table.put_many(one, [Login(0, None, past), Login(1, None, past)])
        lease = Lease("sweep login", ttl_s=99)
        async with Sweeper(one, [table], every_s=1, batch=1):
            await rt.sleep(30.5)
            assert not await lease.acquire(other)
            await rt.sleep(1)
            assert await lease.acquire(other)
            await rt.sleep(3)
            monkeypatch.undo()
            began = rt.now()
        assert rt.now() - began < 0.5
        assert await other.snapshot().get(row_key_of(table, 1)) is not None
        await lease.renew(other)

    with caplog.at_level(logging.INFO, "pytikv"):
        simulated(main)
    assert [(one.levelname, "taken over" in one.message) for one in caplog.records if "sweep" in one.message] == [
        ("INFO", True)
    ]


def test_a_sweep_reports_the_last_entry_of_each_step(db, at):
    table, steps = logins(unique=[]), []
    table.put_many(db, [Login(key, None, at(20)) for key in range(4)])
    at.now = 20
    table.sweep(db, batch=3, on_progress=steps.append)
    third, fourth = (entry_of(table, key, None, at(20)).key for key in (2, 3))
    assert [(step.rows, step.position) for step in steps] == [(3, third), (4, fourth), (4, None)]


def test_a_sweep_keeps_the_entry_of_a_row_that_it_cannot_read_and_looks_at_it_once(db, at):
    table = logins(unique=[])
    table.sweep(db)
    row = encoded_row(table, table.put(db, Login(1, None, at(0.000001))))
    write_pairs(db, {row.row_key: b"\xff"})
    at.now = 1
    assert [table.sweep(db, full=full).rows for full in (False, False, True)] == [1, 0, 1]
    assert in_client(db, lambda core: Sweep(core, inner_table(table), Pace(), None).run()).rows == 0


def test_the_next_sweep_finds_a_transaction_that_took_ten_seconds(db, at):
    table = logins()
    with db.begin() as txn:
        table.put(txn, Login(1, None, at(-1)))
        at.now = 9.995
        with as_rival():
            table.sweep(db)
    assert table.sweep(db).changed == 1


@pytest.mark.parametrize("value", [b"[]", b"\x15\x01"], ids=["no tuple", "a number"])
def test_a_sweep_deletes_a_damaged_late_note_with_a_warning(db, at, caplog, value):
    table = logins()
    table.put(db, Login(1, None, at(-HOUR)))
    (note,) = sweep_keys(db, table)
    write_pairs(db, {note: value})
    assert table.sweep(db).changed == 1
    assert note not in sweep_keys(db, table)
    assert "full=True" in caplog.text
