"""Restores and copies are started, suspended, killed and continued in any order, beside a program that writes."""

import threading
import uuid

import pytest
from hypothesis import HealthCheck, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

import pytikv
from pytikv.backup import BackupError, backup, copy, restore, unfinished
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.store import target_range
from pytikv.backup.store.marking import Markers

KEYS = [b"%s%d" % (group, n) for group in (b"a", b"b") for n in range(3)]
WAIT_S = 600


class Killed(BaseException):
    """Raised wherever a killed run tries to write."""


class Run(threading.Thread):
    """A restore or a copy that stops before each write and before each commit, until it gets a turn."""

    def __init__(self, call, expected, prefix, deletes):
        super().__init__()
        self.call, self.expected, self.prefix, self.deletes = call, expected, prefix, deletes
        self.is_killed = self.is_superseded = self.has_ended = False
        self.error = None
        self.later = {}
        """What the program has written since the run's last check of the range."""
        self._turn, self._paused = threading.Semaphore(0), threading.Semaphore(0)

    def run(self):
        try:
            self.call()
        except BaseException as error:
            self.error = error
        self.has_ended = True
        self._paused.release()

    def pause(self):
        if not self.is_killed:
            self._paused.release()
            assert self._turn.acquire(timeout=WAIT_S)
        if self.is_killed:
            raise Killed

    def step(self):
        self._turn.release() if self.ident else self.start()
        assert self._paused.acquire(timeout=WAIT_S)
        if self.has_ended:
            self.join()


def before(monkeypatch, owner, name, action):
    original = getattr(owner, name)

    def hooked(*args, **options):
        if isinstance(run := threading.current_thread(), Run):
            action(run)
        return original(*args, **options)

    monkeypatch.setattr(owner, name, hooked)


class Restores(RuleBasedStateMachine):
    def __init__(self, sources):
        super().__init__()
        self.sources = sources
        self.url = f"embedded://:memory:{uuid.uuid4().hex}"
        self.db = pytikv.TransactionClient.connect(self.url)
        self.kv = pytikv.RawClient.connect(self.db)
        self.runs = []
        self.last_choice = None

    def contents(self, prefix=b""):
        views = {"txn": self.db.snapshot(), "raw": self.kv}
        pairs = {(kind, key): value for kind, view in views.items() for key, value in view.scan()}
        return {at: value for at, value in pairs.items() if at[1].startswith(prefix) and at[1] < MARKER_PREFIX}

    def launch(self, choice, flag, steps):
        function, source, prefix = self.last_choice = choice
        url, folder, pairs = self.sources[source]
        options = {"prefix": prefix or None} | dict.fromkeys(flag.split(), True)
        expected = {at: value for at, value in pairs.items() if at[1].startswith(prefix)}
        run = Run(lambda: function(folder if function is restore else url, self.url, **options), expected, prefix, flag)
        self.runs.append(run)
        self.advance(run, steps)
        return run

    def advance(self, run, steps):
        for _ in range(steps):
            old = self.contents()
            run.step()
            new = self.contents()
            assert new == old or not run.is_superseded, "a run has written after its successor finished"
            assert run.deletes or old.items() <= new.items(), "a run has overwritten or deleted a pair"
            if run.has_ended:
                return self.judge(run)

    def judge(self, run):
        self.runs.remove(run)
        if isinstance(run.error, (BackupError, Killed)):
            return
        if run.error is not None:
            raise run.error
        model = run.expected | {at: value for at, value in run.later.items() if at[1].startswith(run.prefix)}
        assert self.contents(run.prefix) == {at: value for at, value in model.items() if value is not None}
        for other in self.runs:
            other.is_superseded = True

    choices = st.tuples(st.sampled_from([restore, copy]), st.sampled_from([0, 1]), st.sampled_from([b"", b"", b"b"]))
    flags = st.sampled_from(["", "", "start_over", "replace", "start_over replace"])
    kinds = st.sampled_from(["txn", "raw"])
    keys = st.sampled_from([*KEYS, b"a9", b"c"])
    steps = st.sampled_from([*range(1, 20), 200, 200, 200])

    @initialize(choice=choices, flag=flags, steps=steps)
    def begin(self, choice, flag, steps):
        self.launch(choice, flag, steps)

    @rule(choice=choices, flag=flags, steps=steps)
    def start_another(self, choice, flag, steps):
        self.launch(choice, flag, steps)

    @rule(flag=flags, steps=steps)
    def run_the_same_again(self, flag, steps):
        self.launch(self.last_choice, flag, steps)

    # Preconditions would make the choice of rules depend on timestamps, which decide whether a transaction is repeated.
    @rule(which=st.integers(0, 5), steps=steps)
    def wake(self, which, steps):
        if self.runs:
            self.advance(self.runs[which % len(self.runs)], steps)

    @rule(which=st.integers(0, 5))
    def kill(self, which):
        if self.runs:
            run = self.runs[which % len(self.runs)]
            run.is_killed = True
            self.advance(run, 1)

    @rule(kind=kinds, key=keys, continues=st.booleans())
    def write_and_let_a_run_finish(self, kind, key, continues):
        self.write(kind, key, deletes=False)
        self.launch(self.last_choice, "", 200) if continues else self.wake(-1, 200)

    @rule(kind=kinds, key=keys, deletes=st.booleans())
    def write(self, kind, key, deletes):
        def change(target):
            target.delete(key) if deletes else target.put(key, value)

        value = None if deletes else uuid.uuid4().bytes
        self.db.run(change) if kind == "txn" else change(self.kv)
        for run in self.runs:
            run.later[kind, key] = value

    def teardown(self):
        try:
            # Whatever has happened, the advice to start over works, and the runs that wake up later change nothing.
            # The last source shares no key with the others, so no conflict over a pair stops them by chance.
            waiting = list(self.runs)
            assert self.launch((restore, 2, b""), "start_over replace", 500).error is None
            self.write("txn", KEYS[-1], deletes=False)
            self.write("raw", KEYS[-1], deletes=True)
            for run in waiting:
                self.advance(run, 500)
            assert not self.runs
            assert unfinished(self.url) == []
        finally:
            for run in self.runs:
                run.is_killed = True
                if not run.has_ended:
                    run.step()
            self.kv.close()
            self.db.close()


TOO_SLOW = pytest.mark.own_server("takes minutes on real TiKV")


@pytest.mark.parametrize(("examples", "number"), [(4, 0), pytest.param(35, 1, marks=[pytest.mark.long, TOO_SLOW])])
@pytest.mark.timeout(600)
def test_each_run_fails_or_its_result_equals_the_model(data, tmp_path, monkeypatch, examples, number):
    monkeypatch.setattr("pytikv.backup.format.parts.BLOCK_PAIRS", 2)
    monkeypatch.setattr("pytikv.client.txn.admin.range_deletes._MOST_PAIRS", 3)
    # The marker is saved with the first block only, so it is behind when a run is killed.
    monkeypatch.setattr("pytikv.backup.store.writer.SAVE_EVERY_S", 1e3)
    before(monkeypatch, pytikv.TransactionClient, "run", Run.pause)
    before(monkeypatch, pytikv.Transaction, "lock_keys", Run.pause)
    before(monkeypatch, Markers, "guard", Run.pause)
    before(monkeypatch, target_range, "refuse_changes", lambda run: run.later.clear())
    sources = []
    for index, keys in enumerate([KEYS, KEYS[1:5], [b"z"]]):
        url, pairs = data.new(), dict.fromkeys(keys, b"source %d" % index)
        data.put(url, pairs)
        with pytikv.RawClient.connect(url) as kv:
            kv.batch_put(pairs)
        backup(url, tmp_path / str(index))
        both = {(kind, key): value for kind in ("txn", "raw") for key, value in pairs.items()}
        sources.append((url, tmp_path / str(index), both))
    limits = settings(max_examples=examples, stateful_step_count=12, deadline=None, suppress_health_check=HealthCheck)
    run_state_machine_as_test(seed(number)(lambda: Restores(sources)), settings=limits)
