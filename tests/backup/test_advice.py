"""Each test does what a message of `restore` or `copy` advises, with API v1 and v2.

Both commands write through the same code, so each meets one of the versions, and they take turns.
"""

import json
import re
import shlex
import time

import pyrage
import pytest

import pytikv
from pytikv.backup import BackupError, backup, copy, restore, unfinished, verify
from pytikv.backup.markers import MARKER_PREFIX
from pytikv.files.escape import escape
from tests.support.command_results import fails, run, succeeds
from tests.support.damaged_backups import damage

pytestmark = pytest.mark.usefixtures("small_parts")


@pytest.fixture(params=["v1", "v2"])
def target(request, data):
    return data.new("?api_version=1" if request.param == "v1" else "")


@pytest.fixture
def source(data, folder):
    url = data.filled(txn=80, raw=0)
    backup(url, folder, kind="txn")
    return url


@pytest.fixture(params=["restore", "copy"])
def words(request, source, folder, target):
    return ["restore", folder, "--url", target] if request.param == "restore" else ["copy", source, target]


restore_v1_and_copy_v2 = pytest.mark.parametrize(
    ("words", "target"), [("restore", "v1"), ("copy", "v2")], indirect=True
)
restore_v2_and_copy_v1 = pytest.mark.parametrize(
    ("words", "target"), [("restore", "v2"), ("copy", "v1")], indirect=True
)


def interrupt(data, words, target):
    with pytest.raises(KeyboardInterrupt) as caught:
        {"restore": restore, "copy": copy}[words[0]](words[1], target, on_progress=data.stop_after(20))
    return caught.value.__notes__[-1]


@pytest.fixture
def ahead(monkeypatch):
    """Return a list with the seconds by which the clock is ahead."""
    now, seconds = time.time, [0]
    monkeypatch.setattr(time, "time", lambda: now() + seconds[0])
    return seconds


@restore_v1_and_copy_v2
def test_run_it_again(data, words, source, target, tmp_path):
    assert interrupt(data, words, target).endswith("run it again to continue")
    later = ["backup", tmp_path / "later", "--url", target, "--kind", "txn"]
    fails(later, f"run that {words[0]} again to finish it")
    assert "continued" in succeeds(*words).stdout
    assert data.txn(target) == data.txn(source)
    succeeds(*later)


@pytest.mark.long(on_tikv=True)
@restore_v2_and_copy_v1
def test_start_over_after_a_change(data, words, source, target, tmp_path):
    interrupt(data, words, target)
    data.put(target, {b"\xff" * 9: b"x" * 400})
    fails(words, "run it again with --start-over")
    succeeds(*words, "--start-over")
    assert data.txn(target) == data.txn(source)
    succeeds("backup", tmp_path / "later", "--url", target, "--kind", "txn")


@pytest.mark.long(on_tikv=True)
@restore_v1_and_copy_v2
def test_start_over_for_another_run(data, words, source, target):
    interrupt(data, ["copy", data.filled(txn=40, raw=0)], target)
    fails(words, "run that copy again to finish it, or add --start-over")
    succeeds(*words, "--start-over")
    assert data.txn(target) == data.txn(source)


@pytest.mark.parametrize("target", ["v2"], indirect=True)
def test_a_refused_start_over_leaves_the_way_to_continue(data, source, folder, target):
    with pytest.raises(KeyboardInterrupt):
        restore(folder, target, prefix=b"key_", on_progress=data.stop_after(20))
    data.put(target, {b"outside": b""})
    fails(["restore", folder, "--url", target, "--start-over"], "already has data")
    assert restore(folder, target, prefix=b"key_").continued


@restore_v2_and_copy_v1
def test_give_up(data, words, target, tmp_path):
    interrupt(data, words, target)
    succeeds("restore", "--give-up", "--url", target)
    succeeds("backup", tmp_path / "later", "--url", target, "--kind", "txn")


@restore_v1_and_copy_v2
def test_replace_what_is_in_the_way(data, words, source, target):
    data.put(target, {b"key_0001": b"x" * 400, b"other": b""})
    fails(words, "add --replace")
    fails([*words, "--replace"], "ALL keys.* needs a confirmation; add --yes", code=2)
    assert len(data.txn(target)) == 2
    succeeds(*words, "--replace", "--yes")
    assert data.txn(target) == data.txn(source)


def test_a_copy_does_not_replace_its_own_source(data, source):
    fails(["copy", source, source, "--replace", "--yes"], "is the source itself", code=2)
    assert len(data.txn(source)) == 82


@pytest.mark.parametrize(
    ("target", "prefix"), [("v1", "key_"), ("v1", "key_00000000"), ("v2", "key_")], indirect=["target"]
)
def test_delete_the_range_with_a_transactional_command(request, data, source, folder, target, prefix):
    data.put(target, {b"key_00000000" + bytes([n]): b"x" * 400 for n in range(3)})
    done = run("delete", "--prefix", prefix, "--yes", "--url", target)
    assert done.exit_code == (2 if request.node.callspec.params["target"] == "v1" else 0)
    assert set(data.txn(target).values()) == {b"x" * 400}
    command = re.search(r"`pytikv (txn .*?)`", done.stderr)[1].replace("START END", "key_ kez")
    arguments = shlex.split(command) + ([prefix] if command.endswith("prefix") else [])
    fails([*arguments, "--url", target], "add --yes", code=2)
    assert succeeds(*arguments, "--yes", "--url", target).stdout == "deleted 3 keys\n"
    succeeds("restore", folder, "--url", target)


@restore_v2_and_copy_v1
def test_delete_a_reserved_key_that_is_no_marker(data, words, target):
    data.put(target, {MARKER_PREFIX + b"mine": b"?"})
    fails(words, "delete that key")
    succeeds("txn", "delete", escape(MARKER_PREFIX + b"mine"), "--url", target)
    succeeds(*words)


@pytest.mark.parametrize(
    ("target", "number", "how"), [("v1", 1, "flip"), ("v2", -1, "flip"), ("v2", 1, "delete")], indirect=["target"]
)
def test_put_a_sound_copy_in_place_of_a_damaged_part(source, folder, target, number, how):
    part = sorted(folder.glob("*.zst"))[number]
    good = damage(part, how)
    assert "to continue" not in fails(["restore", folder, "--url", target], "with an intact copy").stderr
    part.write_bytes(good)
    succeeds("restore", folder, "--url", target)
    verify(folder, target)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("target", "number", "how"), [("v2", 1, "flip"), ("v1", -1, "flip"), ("v2", 0, "delete")], indirect=["target"]
)
def test_skip_a_damaged_part_and_fill_its_range_from_another_backup(data, source, folder, target, number, how):
    backup(source, folder.with_name("older"))
    part = sorted(folder.glob("*.zst"))[number]
    damage(part, how)
    words = ["restore", folder, "--url", target]
    fails(words, "add --skip-damaged")
    done = run(*words, "--skip-damaged", "--json")
    result = json.loads(done.stdout)
    [lost], [problem] = result["lost"], result["problems"]
    assert (done.exit_code, unfinished(target), part.name in problem) == (1, [], True)
    assert 0 < result["pairs"] == len(data.txn(target)) < 82
    bounds = ["--kind", lost["kind"], "--start", lost["start"], "--end", lost["end"]]
    succeeds("restore", folder.with_name("older"), "--url", target, *bounds)
    assert data.txn(target) == data.txn(source)


@pytest.mark.parametrize("target", ["v2"], indirect=True)
def test_the_steps_that_write_nothing_show_their_progress(data, source, folder, target, monkeypatch):
    monkeypatch.setattr("pytikv.backup.job.STEP_EVERY_S", 0)
    data.put(target, {b"live": b"1"})
    seen = {}
    report = restore(folder, target, replace=True, on_progress=lambda now: seen.update({now.step: now.step_pairs}))
    assert list(seen.items()) == [("reading the backup", 82), ("deleting", 1), (None, 0), ("checking the range", 82)]
    assert (report.pairs, report.step) == (82, None)


@pytest.mark.parametrize("target", ["v2"], indirect=True)
def test_replace_deletes_nothing_for_a_damaged_backup(data, source, folder, target):
    damage(sorted(folder.glob("*.zst"))[1])
    data.put(target, {b"live": b"1"})
    fails(["restore", folder, "--url", target, "--replace", "--yes"], "Nothing was written")
    assert data.txn(target) == {b"live": b"1"}


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("target", "flag"), [("v1", "--allow-old"), ("v2", "--start-over")], indirect=["target"])
def test_an_old_copy_needs_a_flag(data, source, target, ahead, flag):
    words, before = ["copy", source, target], data.txn(source)
    interrupt(data, words, target)
    data.put(source, {b"later": b""})
    ahead[0] = 3 * 86_400 + 60
    fails(words, f"began 3 days ago.*{flag}")
    with pytest.raises(BackupError, match="began 3 days ago"):
        copy(source, target)
    done = succeeds(*words, flag)
    assert ("warning: continuing a copy that began 3 days ago" in done.stderr) == (flag == "--allow-old")
    assert data.txn(target) == (before if flag == "--allow-old" else data.txn(source))


def test_a_copy_of_raw_data_has_an_age_too(data, target, ahead):
    words = ["copy", data.filled(data.new(), txn=0), target, "--kind", "raw"]
    with pytest.raises(KeyboardInterrupt):
        copy(words[1], target, kind="raw", on_progress=data.stop_after(20))
    ahead[0] = 3700
    fails(words, "began 61 minutes ago")
    ahead[0] = 3500
    succeeds(*words)


@pytest.mark.own_server("moves the store's clock")
@pytest.mark.parametrize(("query", "later_s"), [("", 110), ("?api_version=1&ttl=on", 1000)])
def test_continue_after_all_written_keys_have_expired(data, folder, ahead, query, later_s):
    source, target = data.new(), data.new(query)
    with pytikv.RawClient.connect(source) as kv:
        kv.batch_put([*((b"cache_%02d" % n, b"", 100) for n in range(50)), (b"settings", b"1", None)])
    backup(source, folder)
    interrupt(data, ["restore", folder], target)
    ahead[0] = later_s
    assert restore(folder, target).continued
    assert data.raw(target) == {b"settings": b"1"}


def test_name_one_kind_and_use_a_store_with_ttl(data, folder):
    source, plain = data.filled(txn=5, raw=5), data.new("?api_version=1")
    with pytikv.RawClient.connect(source) as kv:
        kv.put(b"session", b"", ttl=1000)
    backup(source, folder)
    fails(["restore", folder, "--url", plain], "name one kind")
    fails(["restore", folder, "--url", plain, "--kind", "raw"], "use a store with API v2 or v1ttl")
    succeeds("restore", folder, "--url", plain, "--kind", "txn")
    for query in ("", "?api_version=1&ttl=on"):
        succeeds("restore", folder, "--url", data.new(query), "--kind", "raw")


def test_correct_a_source_whose_key_is_too_long_for_the_target(data):
    source, target, key = data.filled(data.new("?api_version=1"), txn=5, raw=0), data.new(), b"l" * 7279
    data.put(source, {key: b""})
    words = ["copy", source, target, "--kind", "txn"]
    fails(words, "correct the source, and run it again with --start-over")
    data.put(source, {key: None})
    succeeds(*words, "--start-over")


@pytest.mark.parametrize("query", ["", "?api_version=1", "?api_version=1&ttl=on"])
def test_a_service_asks_for_unfinished_runs_at_its_first_start(data, tmp_path, query):
    assert unfinished(f"embedded://{tmp_path}/new{query}") == unfinished(data.new(query)) == []
    assert unfinished(f"embedded://{tmp_path}") == unfinished("embedded://:memory:") == []
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("target", ["v2"], indirect=True)
def test_give_the_identity_of_an_encrypted_backup(data, source, target, tmp_path):
    key = pyrage.x25519.Identity.generate()
    (tmp_path / "key.txt").write_text(f"{key}\n")
    backup(source, tmp_path / "secret", kind="txn", encrypt_to=[str(key.to_public())])
    words = ["restore", tmp_path / "secret", "--url", target]
    fails(words, "--identity")
    succeeds(*words, "--identity", tmp_path / "key.txt")
    assert data.txn(target) == data.txn(source)
