"""Runs followers with short waits, in threads and as processes."""

import concurrent.futures
import contextlib
import signal
import subprocess
import sys
import threading

import pytikv
from pytikv.backup import Follow, restore
from pytikv.client.handover import connect_for_admin
from tests.simulation.watch_judge import Delivery
from tests.support.waiting import until


def now(url):
    with connect_for_admin(pytikv.TransactionClient, url) as db:
        return db.current_timestamp()


def at_once(**options):
    """Return a `Follow` that catches up and returns."""
    follow = Follow(**options)
    follow.stop()
    return follow


def restored(folder, to, **options):
    """Return the pairs that a backup has at a moment."""
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        restore(folder, db, to=to, **options)
        return dict(db.snapshot().scan())


def unwitnessed(watch):
    """Return a watch of a copy's target, which the witness must not compare with the source."""
    watch._core.witnessed = Delivery(watch._core._plan, 0)
    return watch


class Killed(BaseException):
    """Ends a follower without a chance to save anything."""


class Running:
    """A call of `backup` or `copy` that follows in a thread."""

    def __init__(self, pool, function, source, target, follow, options):
        self.position = 0
        self.follow = follow
        self.on_report = lambda: None
        self._source = source
        self._has_news = threading.Condition()
        self._future = pool.submit(function, source, target, follow=follow, on_progress=self._note, **options)
        self._future.add_done_callback(lambda _: self._tell())

    def _tell(self):
        with self._has_news:
            self._has_news.notify_all()

    def _note(self, report):
        self.position = report.position or 0
        try:
            self.on_report()
        finally:
            self._tell()

    def catch_up(self):
        """Wait until the follower has stored all commits, and return a timestamp after them."""
        ts = now(self._source)
        with self._has_news:
            assert self._has_news.wait_for(lambda: self.position >= ts or (self._future.done() and self.result()), 100)
        return ts

    def result(self):
        return self._future.result(100)

    def stop(self):
        self.follow.stop()
        return self.result()

    def kill(self):
        def die():
            raise Killed

        self.on_report = die
        concurrent.futures.wait([self._future], 100)


@contextlib.contextmanager
def running(function, source, target, follow=None, **options):
    """The block begins when the call follows. Its end kills the follower, if that still runs."""
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        follower = Running(pool, function, source, target, follow or Follow(), options)
        try:
            follower.catch_up()
            yield follower
        finally:
            follower.kill()


# The lines of progress stay further apart than the time in which two signals count as one.
IMPATIENT_COMMAND = """
from pytikv.backup.follow import following, mirror, steps
from pytikv.tools.cli import main
from pytikv.tools.cli.backup import runs
runs._LOG_EVERY_S = following.FLUSH_EVERY_S = following.RETRY_AFTER_S = steps.IDLE_EVERY_S = 0.3
mirror.QUIET_S = 0.0
main()
"""


class Process:
    """`pytikv WORDS --follow` as a process. Its output goes to files, so that it never waits for a reader."""

    def __init__(self, output, *words, environment=None):
        self._command = [sys.executable, "-c", IMPATIENT_COMMAND, *map(str, words), "--follow"]
        self._environment = environment
        self._out, self._err = output.with_suffix(".out"), output.with_suffix(".err")
        self._process = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.kill()

    @property
    def stdout(self):
        return self._out.read_text()

    @property
    def stderr(self):
        return self._err.read_text()

    def start(self):
        with self._out.open("w") as out, self._err.open("w") as err:
            self._process = subprocess.Popen(self._command, stdout=out, stderr=err, env=self._environment)

    def is_running(self):
        assert self._process.poll() is None, self.stderr
        return True

    def wait_for(self, text="following,"):
        until(lambda: text in self.stderr or not self.is_running(), 120)

    def kill(self):
        self._process.kill()
        self._process.wait()

    def send(self, number):
        self._process.send_signal(number)

    def stop(self, number=None, code=0):
        """Send a signal, by default the usual one that ends a log or finishes a copy."""
        self.send(number or (signal.SIGINT if "copy" in self._command else signal.SIGTERM))
        assert self._process.wait(180) == code, self.stderr
