"""Whole programs that fork while they are busy, and whose children end like any program."""

import subprocess
import sys

import pytest

from tests.support.runtimes import Authority
from tests.support.serving import Serving

pytestmark = [pytest.mark.long, pytest.mark.process, pytest.mark.timeout(300), pytest.mark.python_version]

BUSY = """
import sys
url, forks, mode = sys.argv[1], int(sys.argv[2]), sys.argv[3]
if mode == "gevent":
    import gevent.monkey
    gevent.monkey.patch_all()

import dataclasses, gc, os, signal, threading
import pytikv
from pytikv.model import Sequence, Table

@dataclasses.dataclass
class Job:
    id: int
    pid: int

jobs, ids, parent = Table("job", Job, key="id", index=["pid"]), Sequence("jobs", block=3), os.getpid()
options = {"timeout": 60, "metrics": mode == "observed", "tracing": mode == "observed"}
kv, db = pytikv.RawClient.connect(url, **options), pytikv.TransactionClient.connect(url, **options)
done, is_over = [], False

def add(txn, id):
    txn.put(b"count", b"%d" % (int(txn.get_for_update(b"count") or 0) + 1))
    jobs.insert(txn, Job(id, os.getpid()))

def step():
    kv.increment(b"count")
    db.run(add, ids.next(db))
    assert jobs.select(pid=os.getpid()).limit(2).page(db).rows
    done.append(None)

def work():
    try:
        while not is_over and os.getpid() == parent:
            step()
    except pytikv.ClientClosed as error:
        # Only a greenlet goes on in a child.
        assert os.getpid() != parent and "fork" in str(error), error

with db.watch(b"count") as watch, db.begin(pessimistic=True) as txn:
    txn.put(b"held", b"parent")
    threads = [(gevent.Greenlet(work) if mode == "gevent" else threading.Thread(target=work)) for _ in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(forks):
        if (pid := os.fork()) == 0:
            signal.alarm(90)
            gc.collect()
            kv.put(b"child %d" % os.getpid(), b"")
            jobs.insert(db, Job(ids.next(db), -1))
            step()
            kv.close()
            db.close()
            sys.exit()
        assert os.waitpid(pid, 0)[1] == 0
    is_over = True
    for thread in threads:
        thread.join()
    count = int(db.snapshot().get(b"count"))
    assert [int(watch.poll(60).value) for _ in range(count)] == list(range(1, count + 1))
assert db.snapshot().get(b"held") == b"parent"
assert jobs.select(pid=-1).count(db) == len(list(kv.scan_prefix(b"child"))) == forks
assert jobs.select(pid=parent).count(db) == len(done)
assert int(kv.get(b"count")) == count == len(done) + forks
kv.close()
db.close()
print("done")
"""


def run_busy(url, forks, mode):
    # Python warns of every fork of a process with threads.
    warnings = ["-W", "error", "-W", "ignore:This process:DeprecationWarning"]
    command = [sys.executable, *warnings, "-c", BUSY, url, str(forks), mode]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280, check=False)
    assert (done.stdout, done.stderr) == ("done\n", ""), done.stderr


@pytest.mark.parametrize(("forks", "mode"), [(2, "observed"), (2, "gevent")])
def test_forks_in_the_middle_of_calls(new_place, forks, mode):
    run_busy(new_place("served v2").url, forks, mode)


@pytest.mark.own_server("a server with TLS")
def test_forks_in_the_middle_of_calls_with_tls(tmp_path):
    files = Authority(tmp_path).sign("both", "127.0.0.1")
    with Serving("2", tls=files) as server:
        run_busy(f"{server.url}?ca={files.ca}&cert={files.cert}&key={files.key}", 2, "threads")
