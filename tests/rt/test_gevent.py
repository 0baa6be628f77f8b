"""Blocking clients with gevent's monkey patching, as in gunicorn and celery workers."""

import subprocess
import sys

import pytest

from tests.support.serving import Serving

pytest.importorskip("gevent")

PATCH = "from gevent import monkey; monkey.patch_all()"
IMPORT = "import pytikv; pytikv.RawClient, pytikv.TransactionClient"
PROGRAM = """
import socket, sys, time
import gevent

# A wait that its own limit does not end makes the program hang, so the program measures no durations.
FOREVER = 3600

def connect(kind, url, timeout=FOREVER):
    return kind.connect(url, timeout=timeout, connect_timeout=FOREVER, pd_timeout=FOREVER)

def add(txn):
    txn.put(b"sum", b"%d" % (int(txn.get_for_update(b"sum") or 0) + 1))

def work(number):
    key = b"%d" % number
    for round in range(5):
        kv.put(key, b"%d" % round)
        assert kv.get(key) == b"%d" % round
    db.run(add, pessimistic=True)

kv = connect(pytikv.RawClient, sys.argv[1])
db = connect(pytikv.TransactionClient, sys.argv[1])
gevent.joinall([gevent.spawn(work, number) for number in range(12)], raise_error=True)
assert db.snapshot().get(b"sum") == b"12"
print("many at once")

holder = db.begin(pessimistic=True)
holder.get_for_update(b"held")

def wait(seconds):
    with db.begin(pessimistic=True) as txn:
        return txn.get_for_update(b"held", wait=seconds)

waiting = gevent.spawn(wait, FOREVER)
gevent.sleep(0.05)
for number in range(20):
    kv.put(b"k", b"%d" % number)
assert not waiting.ready()
print("one waits, others go on")

began = time.monotonic()
try:
    wait(0.1)
except pytikv.LockTimeout:
    assert 0.1 <= time.monotonic() - began
with gevent.Timeout(0.05, False):
    wait(FOREVER)
    raise AssertionError("gevent.Timeout did not end the call")
doomed = gevent.spawn(wait, FOREVER)
gevent.sleep(0.05)
doomed.kill()
assert doomed.ready()
holder.put(b"held", b"free")
holder.commit()
assert waiting.get() == b"free"
print("timeouts end calls, and leave no lock")

with socket.create_server(("127.0.0.1", 0)) as silent:
    try:
        connect(pytikv.RawClient, "tikv://127.0.0.1:%d" % silent.getsockname()[1], timeout=0.2)
    except pytikv.TikvError:
        print("a silent server")
if "close" in sys.argv:
    kv.close()
    db.close()
"""


@pytest.mark.parametrize(
    ("first", "second", "end"),
    [
        pytest.param(PATCH, IMPORT, "exit", marks=pytest.mark.core),
        pytest.param(IMPORT, PATCH, "close", marks=pytest.mark.long),
    ],
)
def test_clients_work_in_greenlets(first: str, second: str, end: str) -> None:
    with Serving() as server:
        command = [sys.executable, "-W", "ignore", "-c", f"{first}\n{second}\n{PROGRAM}", server.url, end]
        done = subprocess.run(command, capture_output=True, text=True, timeout=110, check=False)
    assert done.stderr == ""
    assert done.returncode == 0
    assert done.stdout.splitlines() == [
        "many at once",
        "one waits, others go on",
        "timeouts end calls, and leave no lock",
        "a silent server",
    ]
