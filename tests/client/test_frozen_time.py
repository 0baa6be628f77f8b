"""While a test freezes the time, waits and deadlines keep real time, and an embedded store follows the date."""

import asyncio
import contextlib
import dataclasses
import datetime
import math
import re
import subprocess
import sys
import threading
import time
from unittest import mock

import pytest
import time_machine

import pytikv
from pytikv import backup
from pytikv.model import Table
from pytikv.model.patterns import Lease
from pytikv.rt import aio_timers
from tests.support.frozen_clocks import PAST, with_freezegun
from tests.support.paths import ROOT
from tests.support.places import EMBEDDED
from tests.support.rivals import as_rival
from tests.support.waiting import until

pytestmark = pytest.mark.python_version

HOUR = datetime.timedelta(hours=1)
KINDS = [pytest.param("embedded", marks=EMBEDDED), "served v2"]
moves_the_store = pytest.mark.own_server("only a store in this process follows the test's clock")


@contextlib.contextmanager
def with_time_machine(moment):
    with time_machine.travel(moment, tick=False) as traveller:
        yield traveller.shift


@pytest.fixture(params=[with_freezegun, with_time_machine])
def freeze(request):
    """`with freeze(moment) as advance` stops the time, and `advance(timedelta)` moves it."""
    return request.param


def work(db):
    """Retry a conflict under a watch, and let two waits time out."""

    def lose_once(txn):
        attempts.append(txn.get(b"k"))
        if len(attempts) == 1:
            with as_rival():
                db.run(lambda rival: rival.put(b"k", b"rival"))
        txn.put(b"k", b"own")

    attempts = []
    with db.watch(b"k") as changes:
        db.run(lose_once)
        assert [changes.poll(20).value for _ in range(2)] == [b"rival", b"own"]
        assert changes.poll(0.01) is None
    with db.begin(pessimistic=True) as owner, as_rival(), db.begin(pessimistic=True) as waiter:
        owner.lock_keys([b"lock"])
        with pytest.raises(pytikv.LockTimeout):
            waiter.lock_keys([b"lock"], wait=0.01)


async def work_async(db):
    async def lose_once(txn):
        attempts.append(await txn.get(b"k"))
        if len(attempts) == 1:
            with as_rival():
                await db.run(lambda rival: rival.put(b"k", b"rival"))
        await txn.put(b"k", b"own")

    attempts = []
    async with db.watch(b"k") as changes:
        await db.run(lose_once)
        assert [(await changes.poll(20)).value for _ in range(2)] == [b"rival", b"own"]
        assert await changes.poll(0.01) is None
    owner, waiter = await db.begin(pessimistic=True), await db.begin(pessimistic=True)
    async with owner, waiter:
        await owner.lock_keys([b"lock"])
        with pytest.raises(pytikv.LockTimeout):
            await waiter.lock_keys([b"lock"], wait=0.01)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", KINDS)
def test_blocking_clients_work_across_the_start_and_the_end_of_a_freeze(new_place, kind, freeze):
    place = new_place(kind)
    with place.connect() as earlier, freeze(PAST):
        work(earlier)
        later = place.connect()
    with later:
        work(later)


@pytest.mark.parametrize("kind", KINDS)
def test_asyncio_clients_work_across_the_start_and_the_end_of_a_freeze(new_place, kind, freeze):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as earlier:
            with freeze(PAST):
                await work_async(earlier)
                later = await pytikv.AsyncTransactionClient.connect(place.url, **place.options)
        async with later:
            await work_async(later)

    place = new_place(kind)
    asyncio.run(main())


def test_a_jump_ends_no_deadline_and_no_wait(new_place, freeze):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(place.url, **place.options) as db, db.watch(b"k") as changes:
            waiting = asyncio.ensure_future(changes.poll(60))
            await asyncio.sleep(0)
            with freeze(PAST) as advance, pytikv.deadline(60):
                advance(HOUR)
                for _ in range(5):
                    await asyncio.sleep(0)
                await db.run(lambda txn: txn.put(b"k", b"v"))
                assert (await waiting).value == b"v"

    place = new_place()
    asyncio.run(main())


@moves_the_store
def test_keys_and_leases_expire_when_the_test_moves_the_time(new_place, freeze):
    place = new_place()
    with place.connect() as db, place.connect_raw() as kv, freeze(PAST) as advance:
        kv.put(b"k", b"v", ttl=60)
        assert Lease("job", ttl_s=60).acquire(db)
        assert not Lease("job", ttl_s=60).acquire(db)
        assert kv.get(b"k") == b"v"
        advance(HOUR)
        assert kv.get(b"k") is None
        assert Lease("job", ttl_s=60).acquire(db)


@dataclasses.dataclass
class Login:
    id: int
    until: datetime.datetime


@moves_the_store
def test_rows_expire_when_the_test_moves_the_time(db, freeze):
    logins = Table("login", Login, key="id", expires="until")
    with freeze(PAST) as advance:
        login = Login(1, datetime.datetime.now(datetime.UTC) + HOUR)
        logins.put(db, login)
        assert logins.get(db, 1) == login
        advance(HOUR)
        assert logins.get(db, 1) is None


@moves_the_store
def test_the_threads_of_an_asyncio_client_see_the_frozen_date(freeze):
    async def main():
        async with pytikv.AsyncTransactionClient.connect("embedded://:memory:") as db:
            # After a jump, a thread saves the oracle's new limit and takes the timestamp.
            advance(HOUR)
            return await db.current_timestamp()

    with freeze(PAST) as advance:
        assert asyncio.run(main()).physical_ms == (PAST + HOUR).timestamp() * 1000


FIRST_IMPORT = """
import freezegun
with freezegun.freeze_time("2024-01-01"):
    from pytikv.rt.clock import monotonic
    during = monotonic()
import time
assert 0 <= time.monotonic() - during < 120
"""


@pytest.mark.long
def test_the_first_import_may_come_during_a_freeze():
    subprocess.run([sys.executable, "-c", FIRST_IMPORT], timeout=120, check=True)


@pytest.mark.long
def test_the_library_waits_by_one_clock():
    other_clocks = re.compile(
        r"time\.monotonic\(|loop(\(\))?\.time\b|asyncio\.(sleep\((?!0\))|timeout\w*\(|wait_for\()"
    )
    package = ROOT / "src" / "pytikv"
    users = [path.relative_to(package) for path in package.rglob("*.py") if other_clocks.search(path.read_text())]
    assert [path.as_posix() for path in users if path.parts[0] != "tools"] == ["rt/aio_timers.py"]


def test_a_pause_and_a_timeout_outside_a_client_end(freeze):
    async def main():
        with freeze(PAST):
            async with aio_timers.timeout(60):
                await aio_timers.sleep(0.001)
            with pytest.raises(TimeoutError):
                async with aio_timers.timeout(0.001):
                    await aio_timers.sleep(60)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        ("served v2", lambda db, key: db.current_timestamp()),
        ("served v2", lambda db, key: db.snapshot(1 << 18).get(key)),
        ("on disk", lambda db, key: db.run(lambda txn: txn.put(key, b"v"))),
    ],
    ids=["timestamps", "regions", "flushes"],
)
def test_the_thread_of_the_timers_ends_with_the_client(new_place, tmp_path, kind, call):
    async def main():
        async with pytikv.AsyncTransactionClient.connect(url, timeout=600, use_query_region=True) as db:
            with with_freezegun(PAST):
                # Concurrent requests share a timer, which stays armed after their responses.
                await asyncio.gather(*(call(db, b"%d" % number) for number in range(3)))

    url = f"embedded://{tmp_path}/db" if kind == "on disk" else new_place(kind).url
    # The loop stays open, like one that all tests of a session share.
    with asyncio.Runner() as runner:
        runner.run(main())
        until(lambda: "pytikv-timers" not in [thread.name for thread in threading.enumerate()])


def test_a_backup_is_made_and_restored(tmp_path, freeze):
    connect = pytikv.TransactionClient.connect
    with freeze(PAST), connect(f"embedded://{tmp_path}/a") as source, connect(f"embedded://{tmp_path}/b") as target:
        source.run(lambda txn: txn.put(b"k", b"v"))
        backup.backup(source, tmp_path / "saved")
        backup.restore(tmp_path / "saved", target)
        assert target.snapshot().get(b"k") == b"v"


def test_a_transaction_does_not_call_a_mock_of_the_clock(new_place):
    place, callers = new_place("served v2"), set()

    def mocked(real=time.time):
        # The server's threads need the time.
        callers.add(threading.current_thread())
        return real()

    with pytikv.connect(place.url, **place.options) as db, mock.patch("time.time", mocked):
        db.run(lambda txn: txn.put(b"k", txn.get(b"k") or b"v"))
    assert threading.current_thread() not in callers


def test_an_import_under_a_mock_of_the_clock_does_not_keep_the_mock():
    program = (
        "import time, unittest.mock\n"
        "with unittest.mock.patch('time.time'):\n"
        "    from pytikv.rt.clock import system_time\n"
        "assert abs(system_time() - time.time()) < 3600"
    )
    subprocess.run([sys.executable, "-c", program], check=True, cwd=ROOT, timeout=120)


def test_a_timer_without_a_limit_does_not_stop_the_others(monkeypatch):
    is_waiting, wait = threading.Event(), threading.Condition.wait

    def note_and_wait(condition, timeout=None):
        if threading.current_thread().name == "pytikv-timers":
            is_waiting.set()
        return wait(condition, timeout)

    async def main():
        loop, alarms, fired = asyncio.get_running_loop(), aio_timers.Alarms(), asyncio.Event()
        endless = aio_timers.AioTimer(loop, alarms, math.inf, lambda: None)
        is_waiting.wait()
        aio_timers.AioTimer(loop, alarms, 0.001, fired.set)
        await fired.wait()
        endless.cancel()

    monkeypatch.setattr(aio_timers, "is_frozen", lambda: True)
    monkeypatch.setattr(threading.Condition, "wait", note_and_wait)
    asyncio.run(main())
