"""A program that ends while other threads use a client exits quietly with 0 and keeps acknowledged writes."""

import subprocess
import sys
from pathlib import Path

import pytest

import pytikv
from pytikv.settings.disk_support import require_disk_support

PROGRAM = """
import asyncio, os, sys, threading
import pytikv

url = sys.argv[1]
busy = threading.Semaphore(0)

def acknowledged(key):
    os.write(1, key + b"\\n")  # Python aborts at exit if a daemon thread holds the lock of sys.stdout
    busy.release()

def raw():
    kv = pytikv.RawClient.connect(url)
    def work(name):
        for n in range(1 << 30):
            key = b"%s/%d" % (name, n)
            kv.put(key, b"v") if n % 2 else kv.batch_put({key: b"v"})
            acknowledged(key)
            kv.batch_get([key, b"k"])
    for name in (b"a", b"b", b"c", b"d"):
        threading.Thread(target=work, args=(name,), daemon=True).start()

def transactions():
    def work():
        with pytikv.TransactionClient.connect(url) as db:
            for n in range(1 << 30):
                key = b"t/%d" % n
                db.run(lambda txn: txn.put(key, b"v" * 2000))
                acknowledged(key)
    threading.Thread(target=work, daemon=True).start()

def tasks():
    async def work():
        async with await pytikv.AsyncRawClient.connect(url) as kv:
            for n in range(1 << 30):
                key = b"k/%d" % n
                await kv.put(key, b"v")
                acknowledged(key)
    threading.Thread(target=asyncio.run, args=(work(),), daemon=True).start()

{kind}()
for _ in range(40):
    busy.acquire()
"""


# Registered before pytikv's handlers, so it runs after them.
SLOW_EXIT = """
import atexit, threading
atexit.register(lambda: [thread.join(30) for thread in threading.enumerate() if thread.name.startswith("Thread-")])
"""

AFTER_THE_MAIN_THREAD = """
import asyncio, atexit, sys, threading
import pytikv

async def work():
    async with pytikv.AsyncTransactionClient.connect(sys.argv[1]) as db:
        async def write(n):
            async with db.begin() as txn:
                for k in range(600):
                    await txn.put(b"%d/%d" % (n, k), b"v")
        await asyncio.gather(*map(write, range(3)))

def late():
    threading.main_thread().join()
    asyncio.run(work())
"""


# At exit, Python empties the modules that are still referenced, the newest first. Those that `connect` imports are
# newer than the module that holds the transaction, as a test module does in pytest.
OPEN_TRANSACTION = """
import sys, types
from pytikv import TransactionClient

holder = sys.modules["holder"] = types.ModuleType("holder")
with TransactionClient.connect(sys.argv[1]) as db:
    holder.txn = db.begin(pessimistic=True)
    holder.txn.get_for_update(b"k")
sys.kept = list(sys.modules.values())
"""


def run(code: str, url: str) -> str:
    if url.startswith("embedded:///"):
        # A program whose thread cannot open the store would wait until the time limit.
        require_disk_support()
    program = subprocess.run([sys.executable, "-c", code, url], capture_output=True, text=True, timeout=60, check=False)
    assert (program.returncode, program.stderr) == (0, "")
    return program.stdout


@pytest.mark.long
@pytest.mark.parametrize("kind", ["raw", "transactions", "tasks"])
def test_daemon_threads_at_the_end(tmp_path: Path, kind: str) -> None:
    keys = run(PROGRAM.replace("{kind}", kind), f"embedded://{tmp_path}/db").encode().split()
    assert len(keys) >= 40
    if kind == "transactions":
        with pytikv.TransactionClient.connect(f"embedded://{tmp_path}/db") as db:
            assert len(db.snapshot().batch_get(keys)) == len(keys)
    else:
        with pytikv.RawClient.connect(f"embedded://{tmp_path}/db") as kv:
            assert len(kv.batch_get(keys)) == len(keys)


@pytest.mark.parametrize("kind", ["raw", "transactions", "tasks"])
def test_daemon_threads_end_without_a_traceback(tmp_path: Path, kind: str) -> None:
    run(SLOW_EXIT + PROGRAM.replace("{kind}", kind), f"embedded://{tmp_path}/db")


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("kind", ["raw", "transactions"])
def test_daemon_threads_that_use_a_server_end_without_a_traceback(new_place, kind: str) -> None:
    run(SLOW_EXIT + PROGRAM.replace("{kind}", kind), new_place("served").url)


@pytest.mark.long
@pytest.mark.parametrize("start", ["threading.Thread(target=late).start()", "atexit.register(asyncio.run, work())"])
def test_asyncio_after_the_main_thread_has_ended(tmp_path: Path, start: str) -> None:
    run(AFTER_THE_MAIN_THREAD + start, f"embedded://{tmp_path}/db")
    with pytikv.TransactionClient.connect(f"embedded://{tmp_path}/db") as db:
        assert db.snapshot().get(b"2/599") == b"v"


@pytest.mark.long
def test_a_transaction_with_locks_is_dropped_at_the_end_without_a_traceback() -> None:
    run(OPEN_TRANSACTION, "embedded://:memory:")
