"""A backup that reports success can be restored, whatever else happens to its folder."""

import contextlib
import errno
import itertools
import os
import random
import threading
import uuid

import pytest

import pytikv
from pytikv.backup import BackupError, backup, restore, verify
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format import parts
from tests.backup.conftest import in_family
from tests.backup.running import contents, interrupted_backup

pytestmark = pytest.mark.usefixtures("small_parts")

STEPS = ("entries", "read", "_put", "remove")


class Turns:
    """Lets threads use a folder one step at a time, in an order that a seed decides."""

    def __init__(self, monkeypatch):
        self._changed = threading.Condition()
        self._waiting, self._turn = set(), None
        for step in STEPS:
            monkeypatch.setattr(Folder, step, self._stepwise(getattr(Folder, step)))

    def _stepwise(self, method):
        def step(*args, **options):
            name = threading.current_thread().name
            if name.startswith("run "):
                with self._changed:
                    self._waiting.add(name)
                    self._changed.notify_all()
                    assert self._changed.wait_for(lambda: name not in self._waiting, 60)
            return method(*args, **options)

        return step

    def run(self, calls, rng):
        """Return what each call returned or raised."""
        results, alive = {}, {f"run {number}" for number in range(len(calls))}

        def work(number):
            try:
                results[number] = calls[number]()
            except Exception as error:
                results[number] = error
            with self._changed:
                alive.remove(f"run {number}")
                self._changed.notify_all()

        threads = [threading.Thread(target=work, args=[n], name=f"run {n}") for n in range(len(calls))]
        for thread in threads:
            thread.start()
        with self._changed:
            while self._changed.wait_for(lambda: self._waiting == alive, 60) and alive:
                # Long turns let one run overtake another at any of its steps.
                if self._turn not in alive or rng.random() < 0.25:
                    self._turn = rng.choice(sorted(alive))
                self._waiting.remove(self._turn)
                self._changed.notify_all()
        for thread in threads:
            thread.join()
        return [results[number] for number in range(len(calls))]


@pytest.mark.parametrize("other", ["continues", "starts over", "starts over and is killed"])
@pytest.mark.parametrize("start_over", [False, True])
@pytest.mark.long(on_tikv=True)
def test_a_run_is_overtaken_at_each_of_its_steps(data, tmp_path, monkeypatch, start_over, other):
    source, steps_left, succeeded = data.filled(txn=3, raw=2), [0], []

    def attempt(**options):
        with contextlib.suppress(BackupError, KeyboardInterrupt):
            succeeded.append(backup(source, folder, jobs=1, **options))

    def overtaken(method):
        def step(*args, **options):
            steps_left[0] -= 1
            if steps_left[0] == 0:
                attempt(start_over=other != "continues", on_progress=data.stop_after(1 if "killed" in other else 99))
            return method(*args, **options)

        return step

    for name in STEPS:
        monkeypatch.setattr(Folder, name, overtaken(getattr(Folder, name)))
    for step in itertools.count(1):
        folder = tmp_path / str(step)
        interrupted_backup(source, folder, after=6)
        steps_left[0], succeeded[:] = step, []
        attempt(start_over=start_over)
        if steps_left[0] > 0:
            break
        assert len(succeeded) <= 1
        for report in succeeded:
            assert verify(folder, source).ts == report.ts
    assert step > 5


@pytest.mark.long
@pytest.mark.own_server("tries many orders of steps in a folder, which takes minutes on real TiKV")
def test_of_runs_that_overlap_one_at_most_succeeds_and_its_backup_is_whole(data, tmp_path, monkeypatch):
    seeds = range(60)
    sources = [data.filled(txn=count, raw=2) for count in (3, 5)]
    turns, winners = Turns(monkeypatch), 0
    for seed in seeds:
        rng = random.Random(seed)
        folder = rng.choice([tmp_path / str(seed), f"memory://{uuid.uuid4().hex}"])
        if rng.random() < 0.5:
            interrupted_backup(sources[0], folder, after=6)
        runs = [(rng.choice(sources), rng.random() < 0.5) for _ in range(rng.choice([2, 3]))]
        calls = [lambda run=run, folder=folder: backup(run[0], folder, jobs=1, start_over=run[1]) for run in runs]
        results = turns.run(calls, rng)
        succeeded = [url for (url, _), result in zip(runs, results, strict=True) if not isinstance(result, BackupError)]
        assert len(succeeded) <= 1, (seed, results)
        for url in succeeded:
            verify(folder, url)
            winners += 1
    assert winners > len(seeds) / 2


def test_a_run_that_has_lost_its_folder_takes_its_parts_away(data, folder):
    first, second, started = data.filled(), data.filled(txn=3), []

    def overtake(report):
        if report.pairs > 100 and not started:
            started.append(backup(second, folder, start_over=True))

    with pytest.raises(BackupError, match="another backup has taken over"):
        backup(first, folder, jobs=1, on_progress=overtake)
    assert verify(folder, second).parts == len(list(folder.glob("*.zst")))


@pytest.mark.parametrize("accident", ["delete", "cut"])
@pytest.mark.parametrize("moment", ["before the manifest", "after the manifest"])
def test_a_part_that_is_lost_during_the_run_fails_it(data, folder, monkeypatch, accident, moment):
    source, write_new = data.filled(), Folder.write_new

    def lose_part():
        part = min(folder.glob("txn-*"))
        part.unlink() if accident == "delete" else part.write_bytes(part.read_bytes()[:-1])

    def after_manifest(self, name, content):
        if name == "manifest.json" and moment == "after the manifest":
            lose_part()
        return write_new(self, name, content)

    def before_manifest(report):
        if report.raw_pairs == 1 and moment == "before the manifest":
            lose_part()

    with monkeypatch.context() as patch:
        patch.setattr(Folder, "write_new", after_manifest)
        with pytest.raises(BackupError, match="now missing or changed: run the backup again"):
            backup(source, folder, jobs=1, on_progress=before_manifest)
    assert backup(source, folder).continued
    verify(folder, source)


def test_a_write_whose_response_was_lost_is_not_taken_for_another_run(data, folder, monkeypatch):
    put = Folder._put

    def twice(self, name, content, *, exclusive):
        for _ in range(2):
            put(self, name, content, exclusive=exclusive)

    monkeypatch.setattr(Folder, "_put", twice)
    assert backup(data.filled(), folder).pairs == verify(folder).pairs


def test_a_file_system_without_hard_links(tmp_path, monkeypatch):
    def link(*_):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "link", link)
    assert [Folder(tmp_path).write_new("file", text) for text in (b"one", b"two")] == [True, False]
    assert contents(tmp_path) == {tmp_path / "file": b"one"}


def test_a_server_without_conditional_writes(monkeypatch):
    folder = Folder(f"memory://{uuid.uuid4().hex}")
    pipe_file = folder._fs.pipe_file

    def refuse_conditions(path, content, mode="overwrite"):
        if mode == "create":
            raise OSError(errno.ENOSYS, "A header you provided implies functionality that is not implemented")
        pipe_file(path, content)

    monkeypatch.setattr(folder._fs, "pipe_file", refuse_conditions)
    assert [folder.write_new("file", text) for text in (b"one", b"two")] == [True, False]


@pytest.mark.long
@pytest.mark.own_server("raw data in another column family can crash TiKV")
def test_a_run_continues_only_in_its_column_family(data, tmp_path):
    store = data.new("?api_version=1")
    urls = {cf: in_family(store, cf) for cf in ("default", "write", "lock")}
    for cf, url in urls.items():
        with pytikv.RawClient.connect(url) as kv:
            kv.batch_put({b"key_%03d" % n: cf.encode() for n in range(100)})
    for began, goes_on in [("default", "write"), ("write", "lock"), ("lock", "default")]:
        folder = tmp_path / f"{began}-{goes_on}"
        interrupted_backup(urls[began], folder, kind="raw")
        with pytest.raises(BackupError, match=f"unfinished backup of other data .*column family {began}"):
            backup(urls[goes_on], folder, kind="raw")
        assert backup(urls[began], folder, kind="raw").continued
        target = data.new("?api_version=1")
        target = in_family(target, began)
        restore(folder, target)
        verify(folder, urls[began])
        verify(folder, target)


def test_a_pair_that_no_restore_could_write_is_refused(data, folder, monkeypatch):
    monkeypatch.setattr(parts, "MAX_PAIR_BYTES", 1000)
    source = data.new()
    data.put(source, {b"large": bytes(1000)})
    with pytest.raises(BackupError, match="the pair of b'large' has more than"):
        backup(source, folder)
