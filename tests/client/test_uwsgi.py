"""uWSGI forks its workers in C, and with its default options it runs none of Python's fork handlers."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sysconfig
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import pytikv
from tests.support.paths import ROOT
from tests.support.waiting import until

UWSGI = os.environ.get("PYTIKV_TEST_UWSGI") or shutil.which("uwsgi", path=ROOT / ".cache" / "uwsgi" / "bin")

pytestmark = [
    pytest.mark.long,
    pytest.mark.process,
    pytest.mark.breaks_connections,
    pytest.mark.skipif(UWSGI is None, reason="uWSGI is not installed: run `make uwsgi`"),
    pytest.mark.python_version,
]

APP = """
import json, os
import pytikv
from pytikv.model import Sequence

kv = pytikv.RawClient.connect(os.environ["PYTIKV_URL"], timeout=60)
db = pytikv.TransactionClient.connect(os.environ["PYTIKV_URL"], timeout=60)
ids = Sequence("uwsgi")
for number in range(8):
    kv.put(b"user%d" % number, b"profile of user%d" % number)
ids.next(db)

def application(environ, start_response):
    key = environ["PATH_INFO"][1:].encode()
    found = {"value": kv.get(key).decode(), "id": ids.next(db), "ts": db.current_timestamp(), "pid": os.getpid()}
    db.run(lambda txn: txn.put(b"visit %d" % found["id"], key))
    start_response("200 OK", [])
    return [json.dumps(found).encode()]
"""
# This code keeps the background thread busy, so that the thread often holds the GIL when the master forks.
BACKGROUND_WORK = """
import pathlib, sys, time

async def work():
    until = time.monotonic() + 1
    while time.monotonic() < until:
        sum(range(100_000))
        await db._rt.sleep(0)
    pathlib.Path("finished").touch()

async def begin():
    db._rt.spawn(work(), name="work")

sys.setswitchinterval(1e-6)
db._rt.run(begin())
"""
# A worker's first threads get the stacks of the master's threads, and unmap them at their end. Python keeps the
# waiters of all locks in 257 lists, and the waits below visit each of these.
THREADS_FIRST = """
import threading

plain_application = application

def application(environ, start_response):
    together = threading.Barrier(4)
    threads = [threading.Thread(target=together.wait) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for lock in [threading.Lock() for _ in range(3000)]:
        with lock:
            lock.acquire(timeout=1e-5)
    return plain_application(environ, start_response)
"""


@contextlib.contextmanager
def serving(tmp_path, url, options, app=APP):
    """Run uWSGI, and yield a function that requests a user."""
    (tmp_path / "app.py").write_text(app)
    paths = [str(Path(pytikv.__file__).parents[1]), sysconfig.get_path("purelib")]
    environment = {"PYTIKV_URL": url, "PYTHONPATH": os.pathsep.join(paths), "PYTHONDONTWRITEBYTECODE": "1"}
    # glibc would keep the stacks of ended threads, so that a worker that still uses one would only sometimes crash.
    environment["GLIBC_TUNABLES"] = "glibc.pthread.stack_cache_size=0"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        command = [UWSGI, "--http-socket", f"fd://{listener.fileno()}", "--wsgi-file", "app.py", "--need-app", *options]
        process = subprocess.Popen(
            command, cwd=tmp_path, env=environment, pass_fds=[listener.fileno()], start_new_session=True
        )

    def request(number):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"{address}/user{number % 8}", timeout=40) as response:
            return json.load(response)

    try:
        yield request
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize("options", ["--processes 3", "--master --processes 2 --threads 3"], ids=str)
def test_workers_get_their_own_responses_ids_and_timestamps(new_place, tmp_path, options):
    with serving(tmp_path, new_place("served v2").url, options.split()) as request, ThreadPoolExecutor(6) as pool:
        found = list(pool.map(request, range(120)))
    assert [one["value"] for one in found] == [f"profile of user{number % 8}" for number in range(120)]
    assert len({one["id"] for one in found}) == len({one["ts"] for one in found}) == 120
    assert len({one["pid"] for one in found}) > 1


@pytest.mark.parametrize("options", ["--master", "--master --threads 2"], ids=str)
def test_a_worker_that_replaces_another_works(new_place, tmp_path, options):
    with serving(tmp_path, new_place("served v2").url, options.split()) as request:
        found = [request(0)]
        for _ in range(2):
            os.kill(found[-1]["pid"], signal.SIGKILL)
            found.append(request(0))
    assert len({one["pid"] for one in found}) == len({one["id"] for one in found}) == 3


@pytest.mark.parametrize(
    "options",
    [
        "--master",
        "--master --enable-threads",
        "--master --threads 2",
        "--master --threads 2 --py-call-uwsgi-fork-hooks",
    ],
    ids=str,
)
def test_workers_start_while_the_master_has_background_work(new_place, tmp_path, options):
    with serving(tmp_path, new_place("served v2").url, options.split(), APP + BACKGROUND_WORK) as request:
        assert request(3)["value"] == "profile of user3"


def test_a_worker_may_start_threads_before_its_first_call(new_place, tmp_path):
    # Metrics that processes share have a thread of their own.
    app = 'import os; os.environ["PROMETHEUS_MULTIPROC_DIR"] = "."' + APP.replace("timeout", "metrics=True, timeout")
    with serving(tmp_path, new_place("served v2").url, ["--master"], app + THREADS_FIRST) as request:
        assert request(3)["value"] == "profile of user3"


def test_a_master_with_threads_finishes_its_background_work(new_place, tmp_path):
    with serving(tmp_path, new_place("served v2").url, ["--master", "--enable-threads"], APP + BACKGROUND_WORK):
        until((tmp_path / "finished").exists, 60)
