"""The example for Django, Flask and Celery: its own tests, and its guide's commands on real servers and workers."""

import collections
import contextlib
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import httpx2
import pytest

import pytikv
from pytikv.model import Table
from tests.project.examples.running import environment
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(400)]

GUIDE = (ROOT / "docs" / "howto" / "django-flask-celery.md").read_text()
PATIENCE_S = 120

LOCAL_BROKER = """
import os

from celery.signals import worker_process_init
from polls.tasks import app, close_poll

folders = dict.fromkeys(["data_folder_in", "data_folder_out", "control_folder"], "broker")
app.conf.update(broker_url="filesystem://", broker_transport_options=folders | {"polling_interval": 0.05})
worker_process_init.connect(lambda **_: os.write(2, b"child has started\\n"), weak=False)
"""


@pytest.fixture
def folder(tmp_path):
    """A folder with a copy of the example."""
    shutil.copytree(ROOT / "examples" / "polls", tmp_path / "polls", ignore=shutil.ignore_patterns("__pycache__"))
    return tmp_path


@pytest.fixture
def url(new_place):
    return new_place("served v2").url


def command_with(words):
    """Return the arguments of Python for the guide's command that has these words."""
    (line,) = re.findall(rf"^(?=gunicorn|celery|flask|python|pytest).*?{re.escape(words)}.*", GUIDE, re.MULTILINE)
    return ["-m", *shlex.split(line.removeprefix("python -m "))]


@contextlib.contextmanager
def running(folder, url, arguments, **options):
    """Run Python until the block ends, and yield a function that returns its output so far."""
    log = folder / "log"
    variables = environment(PYTIKV_URL=url, PYTHONUNBUFFERED="1", HOME=str(folder), XDG_RUNTIME_DIR=str(folder))
    with (
        log.open("w") as file,
        subprocess.Popen(
            [sys.executable, *arguments],
            cwd=folder,
            env=variables,
            stdout=file,
            stderr=file,
            process_group=0,
            **options,
        ) as process,
    ):

        def output():
            text = log.read_text()
            assert process.poll() is None, text
            assert "Traceback" not in text, text
            return text

        try:
            yield output
            process.terminate()
            process.wait(PATIENCE_S)
        finally:
            # A reloader leaves its server behind.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    assert "Traceback" not in log.read_text(), log.read_text()


def web_client(port):
    # A new connection for each request spreads the requests over the workers.
    limits = httpx2.Limits(max_keepalive_connections=0)
    return httpx2.Client(
        base_url=f"http://127.0.0.1:{port}", timeout=PATIENCE_S, trust_env=False, verify=False, limits=limits
    )


def create(web):
    return web.post("/polls", data={"question": "Tea?"}).raise_for_status().json()


def test_the_guide_shows_real_code():
    excerpts = re.findall(r'^```py title="(.*?)"\n(.*?)^```', GUIDE, re.MULTILINE | re.DOTALL)
    assert len(excerpts) == GUIDE.count("```py")
    for path, excerpt in excerpts:
        assert excerpt in (ROOT / "examples" / path).read_text()


@pytest.mark.long
def test_a_copy_passes_its_own_tests(folder):
    command = [sys.executable, *command_with("pytest polls")]
    done = subprocess.run(command, cwd=folder, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("application", "more"),
    [
        ("polls.wsgi", ""),
        ("polls.wsgi", "--threads 4"),
        ("polls.flask_app:app", ""),
        ("polls.flask_app:app", "--worker-class gevent"),
    ],
)
def test_preloaded_workers_of_gunicorn(folder, url, application, more):
    def workers():
        return set(re.findall(r"^served by <(\d+)>", output(), re.MULTILINE))

    with socket.create_server(("127.0.0.1", 0)) as listening, web_client(listening.getsockname()[1]) as web:
        arguments = [*command_with(application), *more.split(), f"--bind=fd://{listening.fileno()}"]
        arguments += ["--access-logfile=-", "--access-logformat=served by %(p)s", f"--timeout={PATIENCE_S}"]
        with running(folder, url, arguments, pass_fds=[listening.fileno()]) as output, ThreadPoolExecutor(4) as pool:
            until(lambda: output().count("Booting worker") == 2, PATIENCE_S)
            assert create(web) == {"question": "Tea?", "votes": 0, "is_open": True, "id": 1}
            ids = [1]

            def visit(_):
                web.post("/polls/1/votes").raise_for_status()
                ids.append(create(web)["id"])

            until(lambda: list(pool.map(visit, range(12))) and len(workers()) == 2, PATIENCE_S)
            # The master forks another worker in place of one that ends.
            os.kill(int(min(workers())), signal.SIGTERM)
            until(lambda: output().count("Booting worker") == 3, PATIENCE_S)
            until(lambda: list(pool.map(visit, range(12))) and len(workers()) == 3, PATIENCE_S)
            assert web.get("/polls/1").json()["votes"] + 1 == len(ids) == len(set(ids))
            assert web.post("/polls/0/votes").status_code == 404


@pytest.mark.long
def test_a_celery_worker_with_prefork(folder, url):
    (folder / "broker").mkdir()
    (folder / "local_broker.py").write_text(LOCAL_BROKER)
    queue = """
from local_broker import close_poll
from polls.store import Poll, db, polls

for _ in range(6):
    close_poll.delay(polls.insert(db, Poll("Tea?")).id)
"""
    subprocess.run([sys.executable, "-c", queue], cwd=folder, env=environment(PYTIKV_URL=url), check=True)
    arguments = [word.replace("polls.tasks", "local_broker") for word in command_with("prefork")]
    with running(folder, url, [*arguments, "--loglevel=info", "--max-tasks-per-child=2"]) as output:
        until(lambda: output().count("succeeded") == 6, PATIENCE_S)
        tasks = collections.Counter(re.findall(r"ForkPoolWorker-\d+(?=.*succeeded)", output()))
        assert len(tasks) >= 3
        # Celery's shutdown can hang while it replaces a child that has run its last task.
        replaced = list(tasks.values()).count(2)
        until(lambda: output().count("child has started") == 2 + replaced, PATIENCE_S)
        assert "Retry" not in output()
    with pytikv.TransactionClient.connect(url) as db:
        assert [poll["is_open"] for poll in Table.reflect(db, "poll").select().iter(db)] == [False] * 6


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "address", "start"),
    [
        ("runserver", "127.0.0.1:{}", "development server at"),
        ("--debug", "--host=127.0.0.1 --port={}", "Debugger is active"),
    ],
    ids=["django", "flask"],
)
def test_the_data_outlasts_a_reload(folder, url, words, address, start):
    port, source = free_port(), folder / "polls" / "store.py"
    # With this package, which the docs need, Flask would watch all installed packages.
    (folder / "watchdog.py").write_text("raise ImportError")

    def post(path):
        with contextlib.suppress(httpx2.TransportError):
            return web.post(path).raise_for_status().json()
        return {}

    def is_reloaded():
        if output().count(start) > 1:
            return post("/polls/1/votes").get("votes", 0) >= 1000
        # The reloader may not have seen the file before its change.
        if "reloading" not in output():
            source.touch()
        return False

    with running(folder, url, [*command_with(words), *address.format(port).split()]) as output, web_client(port) as web:
        until(lambda: start in output() and post("/polls"), PATIENCE_S)
        (folder / "changed").write_text(source.read_text().replace("votes += 1", "votes += 1000"))
        (folder / "changed").replace(source)
        until(is_reloaded, PATIENCE_S)
