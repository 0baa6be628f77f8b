"""A program that ends while daemon threads use a store on disk exits with 0 and keeps acknowledged writes."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import pytikv

PROGRAM = """
import asyncio, os, sys, threading
import pytikv

url = "embedded://" + sys.argv[1]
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


@pytest.mark.parametrize("kind", ["raw", "transactions", "tasks"])
def test_daemon_threads_at_the_end(tmp_path: Path, kind: str) -> None:
    for _ in range(3):
        code = textwrap.dedent(PROGRAM).replace("{kind}", kind)
        command = [sys.executable, "-c", code, str(tmp_path / "db")]
        program = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert program.returncode == 0, program.stderr
        keys = [line.encode() for line in program.stdout.split("\n")[:-1]]
        assert len(keys) >= 40
        if kind == "transactions":
            with pytikv.TransactionClient.connect(f"embedded://{tmp_path}/db") as db:
                assert len(db.snapshot().batch_get(keys)) == len(keys)
        else:
            with pytikv.RawClient.connect(f"embedded://{tmp_path}/db") as kv:
                assert len(kv.batch_get(keys)) == len(keys)
