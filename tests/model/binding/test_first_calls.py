"""The code that a table's first call imports does not hold up an event loop, or count against a deadline."""

import asyncio
import subprocess
import sys
import threading
import types

import pytest

import pytikv
from pytikv.model import Table
from pytikv.rt import aio
from tests.model.binding.stores import create, dataclass

PROGRAM = """
import asyncio, dataclasses, sys, threading, time
import pytikv
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model import Table
from pytikv.rt import aio
from pytikv.rt.clock import ambient_clock

aio._BUSY_LOOP_S = 1000
User = dataclasses.make_dataclass("User", [("id", int)])
tables = [Table(name, User, key="id") for name in ("managed", "unmanaged")]
on_loop, skipped_s = [], 0

def now():
    return time.monotonic() + skipped_s

class SlowImports:
    def find_spec(self, name, path=None, target=None):
        if threading.current_thread() is threading.main_thread():
            on_loop.extend([name] * name.startswith("pytikv.model"))
        elif name in ("pytikv.model.binding.rows", "pytikv.model.inferred.catalog.sharing"):
            loop.call_soon_threadsafe(has_begun.set)
            assert may_end.acquire(timeout=60)

async def request(db, table, id):
    with pytikv.deadline(100):
        await table.get(db, id)
        await table.get(db, id + 1)

async def main():
    global loop, has_begun, may_end, skipped_s
    loop, has_begun, may_end = asyncio.get_running_loop(), asyncio.Event(), threading.Semaphore(0)
    async with await pytikv.connect_async(sys.argv[1]) as db:
        backend_of(db).rt.now = now
        ambient_clock.set(now)
        sys.meta_path.insert(0, SlowImports())
        for table in tables:
            has_begun.clear()
            first = asyncio.create_task(request(db, table, 0))
            first.add_done_callback(lambda _: has_begun.set())
            await has_begun.wait()
            assert not on_loop, on_loop
            others = [asyncio.create_task(request(db, table, id)) for id in range(40)]
            first.cancel()
            # The loop and the threads of the runtime serve other calls meanwhile.
            await backend_of(db).rt.run_blocking(int)
            while not all(map(is_importing, others)):
                await db.snapshot().get(b"other")
                await asyncio.sleep(0)
            skipped_s += 1000
            may_end.release()
            await asyncio.gather(*others)
            await table.put(db, User(1))
    assert not on_loop, on_loop

def is_importing(task):
    call = task.get_coro()
    while getattr(call, "cr_await", None) and call.__name__ != "import_module":
        call = call.cr_await
    return task.done() or getattr(call, "__name__", "") == "import_module"

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.process
def test_many_first_calls_share_an_import_in_another_thread(tmp_path):
    url = f"embedded://{tmp_path}/store"
    with pytikv.connect(url) as db:
        create(db, Table("managed", dataclass("User", id=int), key="id"))
    done = subprocess.run([sys.executable, "-c", PROGRAM, url], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_busy_loop_stands_still_for_the_rest_of_an_import(monkeypatch):
    loop_waits, loop_thread = threading.Event(), threading.current_thread()

    def starved_import(name):
        if threading.current_thread() is loop_thread:
            loop_waits.set()
        assert loop_waits.wait(20)

    async def keep_busy():
        importing = asyncio.create_task(aio.AioRuntime().import_module("starved"))
        while not importing.done():  # noqa: ASYNC110 (this keeps the loop busy)
            await asyncio.sleep(0)
        await importing

    monkeypatch.setattr(aio, "importlib", types.SimpleNamespace(import_module=starved_import))
    asyncio.run(keep_busy())


AT_EXIT = """
import asyncio, atexit, dataclasses, pytikv
from pytikv.model import Table

users = Table("user", dataclasses.make_dataclass("User", [("id", int)]), key="id")

async def save():
    async with await pytikv.connect_async("embedded://:memory:") as db:
        print(await users.put(db, users.cls(1)))

atexit.register(lambda: asyncio.run(save()))
"""


@pytest.mark.long
@pytest.mark.process
def test_a_first_call_at_the_exit_of_python():
    done = subprocess.run([sys.executable, "-c", AT_EXIT], capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("User(id=1)\n", "")
