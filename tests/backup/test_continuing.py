"""A continued run does only the rest of the work, and still notices what has happened to the earlier work."""

import json
import subprocess
import sys

import pytest

import pytikv
from pytikv.backup import RangeChanged, backup, copy, restore, unfinished, verify
from pytikv.backup.format.manifests import LEDGER
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.backup.store import target_range, writer
from pytikv.backup.store.marking import Markers
from pytikv.client.handover import connect_for_admin
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.jobs import dispatch
from pytikv.jobs.errors import JobCancelled
from tests.backup.part_reads import age_parts, read_parts
from tests.backup.running import collect, command, interrupted_backup
from tests.support.executors import Elsewhere
from tests.support.releases import environment_of

__all__ = ["read_parts"]


pytestmark = pytest.mark.usefixtures("small_parts")

PAIRS, STEP = 202, 16


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("executor", [None, Elsewhere()], ids=["threads", "workers"])
def test_a_continued_backup_reads_neither_its_files_nor_their_pairs(data, keyspaces, folder, read_parts, executor):
    source, counts = data.filled(keyspaces(), raw=0), []
    for after in (100, 180):
        interrupted_backup(source, folder, after=after)
        age_parts(folder)
    report = backup(source, folder, executor=executor, on_progress=lambda now: counts.append(now.pairs))
    assert (read_parts, report.pairs) == ([], PAIRS)
    assert counts[0] > 150
    assert len(list(folder.iterdir())) == verify(folder, source).parts + 2, "only the plan and the manifest stay"


@pytest.mark.parametrize("damage", ["overwritten", "cut long ago", "deleted", "ledger"])
def test_a_continued_backup_does_not_believe_its_ledger_about_a_changed_file(data, folder, damage):
    source = data.filled(raw=0)
    interrupted_backup(source, folder, after=180)
    path = folder / LEDGER if damage == "ledger" else sorted(folder.glob("*.zst"))[1]
    if damage == "cut long ago":
        path.write_bytes(path.read_bytes()[:-1])
    age_parts(folder)
    if damage == "deleted":
        path.unlink()
    elif damage != "cut long ago":
        path.write_bytes(path.read_bytes().replace(b"a", b"b")[::-1])
    assert backup(source, folder).continued
    assert verify(folder, source).pairs == PAIRS


def test_the_ledger_of_an_encrypted_backup_has_no_keys(data, folder):
    recipient = pytest.importorskip("pyrage").x25519.Identity.generate().to_public()
    interrupted_backup(data.filled(), folder, after=100, prefix=b"key_", encrypt_to=str(recipient))
    stored = json.loads((folder / LEDGER).read_bytes())["content"]["parts"]
    assert stored[0]["counts"]["bytes"]
    assert not any(part[name] for part in stored for name in ("start", "end", "position", "notes"))


def test_a_backup_is_listed_limited_and_cancelled_in_its_folder(data, folder, monkeypatch):
    def listed():
        return [json.loads(line) for line in command("jobs", "ls", "--folder", folder, "--json").stdout.splitlines()]

    def steer(report):
        if report.pairs >= 60 and not seen:
            command("jobs", "limit", "backup", "1GB", "--folder", folder)
            seen.extend(listed())
        elif rates and listed():
            command("jobs", "cancel", "backup", "--folder", folder, "--yes")

    def poll_before_each_turn(one):
        one._poll_at = 0
        return admit(one)

    source, seen, rates, admit = data.filled(raw=0), [], [], dispatch.Dispatcher._admit
    monkeypatch.setattr(dispatch.Dispatcher, "_admit", poll_before_each_turn)
    monkeypatch.setattr(dispatch.TokenBucket, "limit", lambda budget, rate, now: rates.append(rate))
    with pytest.raises(JobCancelled, match="run it again to continue"):
        backup(source, folder, jobs=1, on_progress=steer)
    [status] = seen
    assert (status["name"], status["unit"], [status["rate"]]) == ("backup", "bytes", rates)
    assert status["units"] > 0
    assert backup(source, folder).continued, "the order was for the earlier call"
    assert listed() == []
    assert "no unfinished job" in command("jobs", "cancel", "backup", "--folder", folder, "--yes", code=1).output


@pytest.fixture(params=["restore", "copy"])
def run(request, data, folder):
    """Return a function that writes the transactional pairs of a source into a store."""
    source = data.filled(raw=0)
    if request.param == "restore":
        backup(source, folder)
    function, origin = (restore, folder) if request.param == "restore" else (copy, source)
    return lambda target, **options: function(origin, target, kind="txn", **options)


@pytest.fixture
def kill(data, run, monkeypatch):
    """Return a function that leaves a run at 90 %, with a marker that knows nothing of its steps."""

    def kill(target):
        with monkeypatch.context() as patch:
            patch.setattr(Markers, "save", lambda *_: None)
            patch.setattr(writer.Writer, "_stop", lambda *_: None)
            with pytest.raises(KeyboardInterrupt):
                run(target, jobs=1, on_progress=data.stop_after(180))
        assert not unfinished(target)[0].done

    return kill


def reserved(url):
    with connect_for_admin(pytikv.TransactionClient, url) as db:
        return [key for key, _ in db.snapshot().scan_prefix(MARKER_PREFIX + b"running/")]


@pytest.mark.long(on_tikv=True)
def test_a_killed_run_repeats_no_step_and_reads_few_pairs_again(data, run, kill, monkeypatch):
    target, written, read = data.new(), [], []
    kill(target)
    left = PAIRS - sum(not key.startswith(MARKER_PREFIX) for key in data.txn(target))
    # The stores also confirm steps that are older than the safe point.
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    collect(target)
    own_keys, digest = target_range.own_keys, target_range.digest
    monkeypatch.setattr(target_range, "own_keys", lambda *given: written.extend(given[2].keys) or own_keys(*given))
    monkeypatch.setattr(target_range, "digest", lambda block: read.extend(block.keys) or digest(block))
    assert run(target).pairs == len(data.txn(target)) == PAIRS
    assert len(written) == left
    assert len(set(read)) <= 2 * STEP, "the last step of each run may be unconfirmed"
    assert reserved(target) == []


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("run", "change"),
    [("restore", "value"), ("copy", "new key"), ("restore", "collected delete"), ("copy", "range delete")],
    indirect=["run"],
)
def test_a_change_in_any_earlier_step_fails_the_run(data, run, kill, monkeypatch, change):
    monkeypatch.setattr(Visibility, "notice_s", 0.0)
    target = data.new()
    kill(target)
    if change == "range delete":
        with connect_for_admin(pytikv.TransactionClient, target) as db:
            db.unsafe_destroy_range(b"key_0070", b"key_0071")
    else:
        key = b"key_0070+" if change == "new key" else b"key_0070"
        data.put(target, {key: None if change == "collected delete" else b"theirs"})
    collect(target)
    with pytest.raises(RangeChanged):
        run(target)
    assert unfinished(target)


@pytest.mark.long(on_tikv=True)
def test_the_steps_of_a_run_that_was_given_up_do_not_count_for_the_next(data, run, kill):
    target = data.new()
    kill(target)
    data.put(target, dict.fromkeys(set(data.txn(target)) - set(reserved(target))))
    with pytest.raises(KeyboardInterrupt):
        run(target, jobs=1, on_progress=data.stop_after(1))
    assert run(target).pairs == len(data.txn(target)) == PAIRS
    assert reserved(target) == []


IN_THE_RELEASE = """
import contextlib, os, sys
import pytikv
from pytikv.backup import backup, copy, restore
from pytikv.backup.format import parts

def stop(report):
    if report.pairs >= 150:
        raise KeyboardInterrupt

assert "pytikv-f4ee9b90" in pytikv.__file__
parts.PART_BYTES, parts.BLOCK_PAIRS = 600, 16
source, copied, restored, whole, half = sys.argv[1:]
backup(source, whole)
with contextlib.suppress(KeyboardInterrupt):
    backup(source, half, jobs=1, on_progress=stop)
with contextlib.suppress(KeyboardInterrupt):
    copy(source, copied, jobs=1, on_progress=stop)
restore(whole, restored, kind="txn", jobs=1, on_progress=lambda report: report.pairs >= 150 and os._exit(9))
"""


@pytest.mark.long(on_tikv=True)
@pytest.mark.process
def test_what_version_0_3_0_left_unfinished_continues(data, keyspaces, tmp_path):
    source, copied, restored = data.filled(keyspaces()), keyspaces(), keyspaces()
    whole, half, before = tmp_path / "whole", tmp_path / "half", data.both(source)
    program = [sys.executable, "-c", IN_THE_RELEASE, source, copied, restored, whole, half]
    done = subprocess.run(program, env=environment_of("f4ee9b90", tmp_path), capture_output=True, text=True)
    assert done.returncode == 9, done.stderr
    data.put(source, {b"key_0199": b"later"})
    kept = {path: path.stat().st_ino for path in half.glob("*.zst")}

    reports = [backup(source, half), copy(source, copied), restore(whole, restored, kind="txn")]
    assert [(report.continued, report.txn_pairs) for report in reports] == [(True, PAIRS)] * 3
    assert kept
    assert {path: path.stat().st_ino for path in kept} == kept
    assert (data.both(copied), data.txn(restored)) == (before, before[0])
    verify(half, copied)
