"""What the reports, listings and errors of small backups say."""

import pyrage
import pytest
from msgspec.structs import replace

import pytikv
from pytikv.backup import (
    BackupDamaged,
    BackupError,
    PartsLost,
    VerifyFailed,
    backup,
    copy,
    list_backups,
    prune_backups,
    restore,
    verify,
)
from pytikv.backup.folder.archives import salvage
from pytikv.backup.folder.encryption import Identity, Recipients
from pytikv.backup.folder.folders import Folder
from pytikv.backup.format import logs, manifests
from pytikv.backup.format.parts import Block, PartBuilder
from pytikv.backup.job import Job
from pytikv.backup.spans import Span
from tests.backup.following import at_once
from tests.backup.format_samples import PLAN
from tests.backup.memory_folders import in_memory

pytestmark = pytest.mark.usefixtures("no_waits")

KEY = pyrage.x25519.Identity.generate()


@pytest.fixture
def source(data):
    """A store with one raw pair of 13 bytes."""
    return data.filled(data.new(unsplit=True), txn=0, raw=1)


@pytest.fixture
def place():
    return in_memory()


def counts(report):
    return report.txn_pairs, report.raw_pairs, report.bytes, report.continued


def test_all_operations_count_the_same_pairs(data, source, place):
    data.put(source, {b"a": b"1", b"b": b"22"})
    saved = backup(source, place.name, encrypt_to=str(KEY.to_public()))
    hashes, contents = verify(place.name), verify(place.name, identity=str(KEY))
    restored = restore(place.name, data.new(), identity=str(KEY))
    sizes = [size for name, size in place.files().items() if name.endswith(".age")]
    for report in (saved, hashes, contents, restored):
        assert counts(report) == (2, 1, 18, False)
        assert (report.ts, report.parts, report.stored_bytes) == (saved.ts, len(sizes), sum(sizes))
        assert (report.hashes_only, report.position, report.changes) == (report is hashes, None, 0)
    with pytest.raises(BackupError, match="--identity"):
        verify(place.name, prefix=b"a")


def test_a_continued_backup_counts_each_pair_once(data, source, place):
    data.put(source, {b"a": b"1", b"b": b"22"})
    with pytest.raises(KeyboardInterrupt):
        backup(source, place.name, jobs=1, on_progress=data.stop_after(3))
    assert counts(backup(source, place.name)) == (2, 1, 18, True)


def test_a_log_is_counted_apart_from_its_backup(data, source, place):
    options = {"kind": "txn", "encrypt_to": str(KEY.to_public())}
    data.put(source, {b"a": b"1"})
    first = backup(source, place.name, follow=at_once(), **options)
    data.put(source, {b"b": b"2", b"c": b"3"})
    second = backup(source, place.name, follow=at_once(), **options)
    assert (counts(first), counts(second), second.changes) == ((1, 0, 2, False), (1, 0, 2, True), 2)
    for identity, changes in ((None, 0), (str(KEY), 2)):
        report = verify(place.name, identity=identity)
        assert (report.ts, report.position, report.changes) == (first.ts, second.position, changes)
    report = restore(place.name, data.new(), identity=str(KEY), to="latest")
    assert (report.ts, report.pairs, report.changes) == (second.position, 3, 2)
    place.remove(next(name for name in place.files() if name.startswith("log-") and name.endswith(".json")))
    [info] = list_backups(place.name)
    assert (info.state, info.until_ts) == ("damaged", first.ts)


@pytest.mark.parametrize(("keys", "more"), [(1, ""), (2, ", and 1 more"), (101, ", and 100 more")])
def test_verify_quotes_the_first_problem_lists_a_hundred_and_counts_all(data, keys, more):
    source = data.new(unsplit=True)
    data.put(source, {b"%03d" % number: b"v" for number in range(keys)})
    with pytest.raises(VerifyFailed, match=f"key b'000' is missing in the copy{more}$") as caught:
        verify(source, data.new(), jobs=1)
    assert (len(caught.value.problems), caught.value.count) == (min(keys, 100), keys)


@pytest.mark.parametrize("moment", [{"same_ts": True}, {"to": "latest"}])
def test_two_stores_are_compared_at_no_other_moment(source, moment):
    with pytest.raises(pytikv.InvalidArgument, match="leave out --same-ts and --to"):
        verify(source, source, **moment)


def test_an_unfinished_copy_is_not_compared(data, source):
    target = data.new()
    with pytest.raises(KeyboardInterrupt):
        copy(source, target, on_progress=data.stop_after(1))
    with pytest.raises(BackupError, match="holds an unfinished copy"):
        verify(source, target)


def test_a_store_that_does_not_exist_is_created_only_to_write_into_it(source, place, tmp_path):
    missing = f"embedded://{tmp_path}/missing"
    backup(source, place.name)
    for function, *stores in (
        (verify, place.name, missing),
        (verify, source, missing),
        (verify, missing, source),
        (copy, missing, source),
    ):
        with pytest.raises(pytikv.InvalidArgument, match="there is no store at"):
            function(*stores)
    assert copy(source, missing).pairs == 1


def test_backups_are_found_up_to_three_levels_down(place):
    for path in ("1/2/3", "1/2/3/4", "lost+found"):
        place.child(path).write(manifests.PLAN, b"")
    [info] = list_backups(place.name)
    assert (info.folder, info.state, info.partial, info.encrypted) == (place.path("1/2/3"), "unreadable", False, False)


def test_a_folder_that_cannot_be_listed_does_not_hide_the_others(place, monkeypatch):
    entries = Folder.entries

    def refuse_one(folder):
        if folder.name.endswith("closed"):
            raise BackupError("access denied")
        return entries(folder)

    for name in ("closed", "open"):
        place.child(name).write(manifests.PLAN, manifests.encode(PLAN))
    monkeypatch.setattr(Folder, "entries", refuse_one)
    closed, other = list_backups(place.name)
    assert (closed.state, closed.problem, closed.stored_bytes) == ("unreadable", "access denied", 0)
    assert other.state == "unfinished"


def test_a_plan_with_an_unreadable_time_is_listed(place):
    place.write(manifests.PLAN, manifests.encode(replace(PLAN, ts=None, started="soon")))
    assert [info.state for info in list_backups(place.name)] == ["unreadable"]


def test_an_error_about_a_key_says_which_one_and_why(tmp_path):
    with pytest.raises(pytikv.InvalidArgument, match="recipient 2 is not a public key"):
        Recipients([str(KEY.to_public()), "other"])
    with pytest.raises(pytikv.InvalidArgument, match="cannot read the identity file"):
        Identity(tmp_path / "key")
    (tmp_path / "key").write_text("# only a comment\n\n")
    with pytest.raises(pytikv.InvalidArgument, match="key is neither an age identity"):
        Identity(tmp_path / "key")


def test_the_timestamp_of_a_backup_is_compared_only_with_its_own_store(source, place):
    place.write(manifests.MANIFEST, manifests.encode(manifests.Manifest(PLAN, [])))
    with pytest.raises(pytikv.InvalidArgument, match="name that database with --against"):
        verify(place.name, same_ts=True)
    with pytest.raises(pytikv.InvalidArgument, match="belongs to tikv://pd, not to"):
        verify(place.name, source, same_ts=True)


def test_a_damaged_manifest_is_ours_if_a_part_lies_beside_it(place):
    place.write(manifests.MANIFEST, b"")
    assert list_backups(place.name) == []
    place.write(f"txn-000000-000000-{'0' * 16}.zst.age", b"")
    assert [info.state for info in list_backups(place.name)] == ["unreadable"]
    with pytest.raises(BackupError, match="the parts are encrypted"):
        restore(place.name, "embedded://:memory:", skip_damaged=True)


def test_pruning_needs_the_confirmation_and_spares_a_log_whose_head_cannot_tell_its_stop(place):
    for ts, name in enumerate(["old", "torn", "new"], 1):
        folder = place.child(name)
        manifest = manifests.Manifest(replace(PLAN, id=name, ts=ts), [add_part(folder, b"", b"", name)])
        folder.write(manifests.MANIFEST, manifests.encode(manifest))
        head = logs.encode_head(logs.Head(name, 9, [], is_stopped=True))
        folder.write(logs.head_name("0" * 12), b"" if name == "torn" else head)
    assert prune_backups(place.name, keep=1, confirm=lambda expired: False) == []
    assert [info.folder for info in prune_backups(place.name, keep=1)] == [place.path("old")]


def test_a_damaged_part_counts_as_data_for_a_store_that_takes_one_kind(data, source, place):
    data.put(source, {b"a": b"1"})
    backup(source, place.name)
    for name, size in place.files().items():
        if name.startswith("raw"):
            place.write(name, bytes(size))
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        with pytest.raises(BackupError, match="cannot hold raw and transactional data together"):
            restore(place.name, db)
        with pytest.raises(BackupError, match="no access to raw data"):
            restore(place.name, db, kind="raw")


# --- without a manifest -----------------------------------------------------------------------------------------------


def add_part(place, start, end, backup_id="id", kind="txn"):
    builder = PartBuilder(backup_id, Span(kind, start, end))
    builder.add(Block(end, [start + b"key"], [b"v"], []))
    part, contents = builder.finish(f"{kind}-000000-000000")
    place.write(part.file, contents)
    return part


def salvaged(place):
    return salvage(place, place.files(), None, Job(1, None, None))


def test_without_a_plan_the_most_frequent_backup_is_rebuilt_from_parts_that_do_not_overlap(place):
    wanted = [add_part(place, *keys) for keys in ((b"a", b"b"), (b"b", b"c"), (b"c", b"d"))]
    add_part(place, b"c", b"e")
    add_part(place, b"d", b"e", "other")
    manifest, lost, [uncertainty] = salvaged(place)
    assert (manifest.parts, manifest.plan.spans) == ([*wanted, *lost], [Span("txn", b"a", b"e")])
    assert [(part.span, part.size, part.payload, part.expiring) for part in lost] == [
        (Span("txn", b"d", b"e"), 0, 0, 0)
    ]
    assert "timestamp is unknown" in uncertainty


@pytest.mark.parametrize(("saved", "lost", "doubts"), [(b"", 1, 0), (b"a", 0, 0), (b"A", 0, 1)])
def test_a_label_tells_whether_the_parts_have_the_whole_range(place, saved, lost, doubts):
    label = manifests.label(replace(PLAN, spans=[Span("txn", saved, b"")]), [])
    place.write(manifests.PLAN, manifests.encode(label))
    add_part(place, b"a", b"b")
    add_part(place, b"b", b"")
    manifest, missing, unknown = salvaged(place)
    assert (manifest.gaps(), len(missing), len(unknown)) == ([], lost, doubts)


def test_a_rebuilt_manifest_quotes_a_few_damaged_parts_and_needs_a_sound_one(data, place):
    place.write(manifests.PLAN, manifests.encode(PLAN))
    place.write(manifests.MANIFEST, b"")
    for number in range(5):
        place.write(f"txn-000000-00000{number}-{'0' * 16}.zst", b"")
    with pytest.raises(BackupDamaged, match=r"no intact part either.*Nothing was written$") as caught:
        restore(place.name, data.new(), skip_damaged=True)
    assert str(caught.value).count(".zst is damaged") == 1
    add_part(place, b"", b"m")
    with pytest.raises(PartsLost, match="restored 1 pairs, but not the transactional keys from b'm': no") as caught:
        restore(place.name, data.new(), skip_damaged=True)
    assert str(caught.value).count(".zst is damaged") == 3
